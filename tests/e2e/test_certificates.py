"""Certificates that look after themselves: from Pebble, Let's Encrypt's test CA, and our own."""

from __future__ import annotations

import json
import shutil
import time
from functools import partial
from pathlib import Path

import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa

from swarmlet.identity import siteca
from tests.addons.ingress.pairs import pair, pair_of
from tests.e2e.cluster import Swarm, swarm, wait_listening
from tests.lab import Host, eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(not shutil.which("pebble"), reason="needs Debian's pebble"),
]

ENABLE = "swarmlet", "ingress", "enable"


class Pebble:
    """An ACME CA on *host*, with a DNS server of its own."""

    def __init__(self, host: Host, directory: Path, port: int) -> None:
        self._host, self._port, self._directory = host, port, directory
        self._log, self._own_root = directory / f"{port}.log", directory / f"{port}.crt"
        self.root = directory / f"{port}-root.crt"
        url = f"https://{host.address}:{port}/dir"
        self.flags = "--acme=ops@example.com", f"--acme-directory={url}"
        self.trust = f"--acme-ca={self._own_root}"

    async def start(self, site: str, seconds_valid: int) -> None:
        """Every name resolves to the address *site*."""
        host, port = self._host, self._port
        root, key = siteca.new_root("pebble")
        self._own_root.write_bytes(root)
        (own := self._directory / f"{port}.pem").write_bytes(
            siteca.sign(root, key, [host.address], time.time())
        )
        settings = {
            "listenAddress": f"{host.address}:{port}",
            "managementListenAddress": f"{host.address}:{port + 1}",
            "certificate": str(own),
            "privateKey": str(own),
            "httpPort": 80,
            "certificateValidityPeriod": seconds_valid,
        }
        (config := self._directory / f"{port}.json").write_text(json.dumps({"pebble": settings}))
        dns = f"127.0.0.1:{port + 2}"
        await host.popen(
            *("pebble-challtestsrv", f"-dns01={dns}", f"-management=127.0.0.1:{port + 3}"),
            *(f"-defaultIPv4={site}", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="),
        )
        command = f"PEBBLE_VA_NOSLEEP=1 exec pebble -config {config} -dnsserver {dns}"
        await host.popen("sh", "-c", f"{command} > {self._log} 2>&1")
        for listening in port, port + 1, port + 2, port + 3:
            await wait_listening(host, listening)
        url = f"https://{host.address}:{port + 1}/roots/0"
        await host.run("curl", "-sf", "--cacert", str(self._own_root), "-o", str(self.root), url)

    async def resolve(self, name: str, address: str) -> None:
        body = json.dumps({"host": name, "addresses": [address]})
        await self._host.run("curl", "-sf", "-d", body, f"127.0.0.1:{self._port + 3}/add-a")

    def count(self, words: str) -> int:
        return self._log.read_text().count(words)


async def serial_at(s: Swarm, host: Host, name: str, root: Path) -> str:
    """Of the certificate with which *host* serves the page; "" unless *root* vouches for it."""
    words = "curl", "-sfL", "-m", "5", "--cacert", str(root), "-o", "/dev/null", "-w", "%{certs}"
    there = "--connect-to", f"::{host.address}:"
    done = await s.lab.client(*words, *there, f"http://{name}/", check=False)
    lines = done.stdout.splitlines() if done.code == 0 else []
    return next((line for line in lines if line.startswith("Serial Number")), "")


async def listed(host: Host) -> dict[str, str]:
    form = "{{.Host}} {{.Certificate}} {{.Error}}"
    lines = (await host.run("swarmlet", "ingress", "ls", "--format", form)).stdout.splitlines()
    return {name: rest.strip() for name, _, rest in (line.partition(" ") for line in lines)}


async def test_certificates_are_checked_ordered_once_renewed_and_signed_offline(tmp_path) -> None:
    async with swarm(3, 0) as s:
        h1, h2, h3 = s.hosts
        pebble, brief = Pebble(h3, tmp_path, 14000), Pebble(h3, tmp_path, 15000)
        await pebble.start(h2.address, 90 * 86400)
        await brief.start(h2.address, 12)

        # A user's certificate is checked, also when the label comes later.
        create = partial(h1.run, "swarmlet", "secret", "create", "-l", "swarmlet.tls", "own", "-")
        weak = pair_of(rsa.generate_private_key(65537, 1024), "own.test")
        for parts, reason in ((pair("a")[0], pair("b")[1]), "is not the one"), (weak, "too small"):
            assert reason in (await create(stdin=b"".join(parts).decode(), check=False)).stderr
        await h1.run("swarmlet", "secret", "create", "junk", "-", stdin="junk")
        row = json.loads((await h1.api("GET", "/secrets/junk")).body)
        path = f"/secrets/junk/update?version={row['Version']['Index']}"
        answer = await h1.api("POST", path, b'{"Labels": {"swarmlet.tls": ""}}')
        assert (answer.status, b"has no certificate" in answer.body) == (400, True)
        await create(stdin=b"".join(pair("own.test")).decode())

        routes = "--route", "shop.test", "--route", "host=own.test,port=80"
        await s.create("shop", *routes, "--constraint", "node.hostname==h2")
        update = partial(h2.run, "swarmlet", "service", "update", "--detach", "shop")
        refused = await update("--label-add", "swarmlet.routes=shop:80", check=False)
        assert "is not a route" in refused.stderr

        await h1.run(*ENABLE, *pebble.flags)
        await eventually(partial(listed, h1), until=lambda x: "--acme-ca" in x["shop.test"])

        # The leader dies while it waits for an ingress to answer the challenge.
        proxy = int((await h3.run("pgrep", "-f", "swarmlet[.]addons[.]ingress")).stdout)
        await h3.run("kill", "-STOP", str(proxy))
        await h1.run(*ENABLE, *pebble.flags, pebble.trust)
        table = partial(h2.api, "GET", "/swarmlet/routes?secrets=1")
        await eventually(table, until=lambda answer: b"acme-challenge" in answer.body)
        await h1.kill()
        await h3.run("kill", "-CONT", str(proxy))
        shop = partial(serial_at, s, name="shop.test", root=pebble.root)
        first = await eventually(partial(shop, h2), until=bool)
        await eventually(partial(shop, h3), until=lambda serial: serial == first)
        assert await listed(h2) == {"own.test": "own", "shop.test": "acme"}
        assert pebble.count("Added order") == pebble.count("Issued certificate") == 1

        # What ACME cannot give, the swarm's CA does. Its root is not the nodes'.
        await pebble.resolve("lost.test", s.lab.client_address)  # nothing listens there
        await update(f"--route-add=lost.test, *.wild.test, {h2.address}, {h3.address}")
        await eventually(partial(listed, h2), until=lambda x: "validate" in x.get("lost.test", ""))
        assert "failed HTTP-01 cannot validate a wildcard" in (await listed(h2))["*.wild.test"]
        assert "(next try in 2 min)" in (await h2.run("swarmlet", "ingress", "ls")).stderr
        await h2.run(*ENABLE, *pebble.flags, pebble.trust, "--swarm-ca")
        root = tmp_path / "root.crt"
        root.write_text((await h3.run("swarmlet", "ingress", "ca")).stdout)
        for name in "lost.test", "a.wild.test", h2.address, h3.address:
            await eventually(partial(serial_at, s, h3, name, root), until=bool)
        nodes_root = json.loads((await h2.api("GET", "/swarm")).body)["TLSInfo"]["TrustRoot"]
        roots = map(x509.load_pem_x509_certificate, (root.read_bytes(), nodes_root.encode()))
        assert next(roots).public_key() != next(roots).public_key()
        assert await shop(h2) == first
        in_clear = "grep", "-rlF", root.read_text().splitlines()[2], str(h2.state_dir)
        assert (await trio.run_process(in_clear, check=False)).returncode == 1

        # Another CA's certificate replaces the first, and is renewed.
        await update(*(f"--route-rm={one}" for one in ("lost.test", h2.address, h3.address)))
        await h2.run(*ENABLE, *brief.flags, brief.trust)
        short = partial(serial_at, s, h2, "shop.test", brief.root)
        second = await eventually(short, until=bool)
        await eventually(short, until=lambda serial: serial not in ("", second))
        assert int((await h3.run("pgrep", "-f", "swarmlet[.]addons[.]ingress")).stdout) == proxy
