"""Docker's client over TCP, from another host: with a certificate of the CA that was given."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.e2e.cluster import wait_listening
from tests.engine.box import Box
from tests.lab import Lab

pytestmark = pytest.mark.level5
#: Makes a CA, and certificates of it for $1 as server and for a client; and a stranger's.
CERTIFY = """
set -e
new="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
for name in ca stranger; do
    openssl req -x509 $new -days 9 -subj /CN=$name -keyout $name-key.pem -out $name.pem
done
for name in server client; do
    openssl req $new -subj /CN=$name -keyout $name-key.pem -out $name.csr
    printf "subjectAltName=IP:$1\nextendedKeyUsage=serverAuth,clientAuth" > extensions
    openssl x509 -req -in $name.csr -CA ca.pem -CAkey ca-key.pem -CAcreateserial -days 9 \
        -extfile extensions -out $name.pem
done
"""


def files(folder: Path, who: str) -> list[str]:
    """Docker's names of them, for its daemon and its client alike."""
    names = {"tlscacert": "ca.pem", "tlscert": f"{who}.pem", "tlskey": f"{who}-key.pem"}
    return ["--tlsverify", *(f"--{name}={folder / file}" for name, file in names.items())]


async def test_a_client_needs_a_certificate(tmp_path: Path) -> None:
    async with Lab(2) as lab:
        b, (host, other) = Box(lab), lab.hosts
        try:
            await host.run("sh", "-c", f"cd {tmp_path}; {CERTIFY}", "sh", host.address)
            where = f"tcp://{host.address}:2376"
            await host.run("ip", "address", "flush", "dev", "eth0")  # DHCP is late
            await host.start_daemon("--listen-api", where, *files(tmp_path, "server"))
            await host.wait_ready()
            await b.load_busybox()
            await host.renumber(host.address)
            await wait_listening(host, 2376)
            remote = ["docker", "-H", where, *files(tmp_path, "client")]
            await other.run(*remote, "run", "-d", "--name", "box", "busybox", "sleep", "1000")
            # The end of the input is told over TLS, too.
            counted = await other.run(*remote, "exec", "-i", "box", "wc", "-c", stdin="12345")
            assert counted.stdout.strip() == "5"

            stranger = ["docker", "-H", where, *files(tmp_path, "stranger")]
            refused = await other.run(*stranger, "ps", check=False)
            assert refused.code == 1
            assert "certificate" in refused.stderr
            plain = await other.run("docker", "-H", where, "ps", check=False)
            assert "--tlsverify" in plain.stderr
        except BaseException:
            print(host.last_words(80))
            raise
