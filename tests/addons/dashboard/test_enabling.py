"""`swarmlet dashboard` on a manager and a worker, and the API at its port without a browser."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path

import pytest

from swarmlet.model.proxies import DASHBOARD_UID
from tests.addons.ingress.pairs import pair
from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

UNTRUSTED = 60  # the exit code of curl


def dashboards(host):
    return [one.pid for one in host.processes() if "addons.dashboard" in str(one.command)]


async def test_enable_serve_change_and_disable():
    async with swarm(managers=1, workers=1) as site:
        manager, worker = site.hosts
        cli = partial(manager.run, "swarmlet")
        assert (
            "`swarmlet dashboard enable`" in (await cli("dashboard", "status", check=False)).stderr
        )
        taken = await cli("dashboard", "enable", "--listen", "7947", check=False)
        assert taken.code == 1
        assert "h1: 7947 cannot be listened on: Address already in use" in taken.stderr
        assert "the dashboard runs on no node" in (await cli("status", check=False)).stdout

        said = (await cli("dashboard", "enable")).stdout
        address = f"https://{manager.address}:9443"
        assert re.search(rf"Address: +{address}\n.*{address}/ui/welcome#\S+\n\Z", said, re.DOTALL)
        (pid,) = dashboards(manager)
        status = Path(f"/proc/{pid}/status").read_text()  # noqa: ASYNC240
        assert f"Uid:{f'\t{DASHBOARD_UID}' * 4}\n" in status
        assert re.search(r"CapEff:\t0+\n.*NoNewPrivs:\t1", status, re.DOTALL)
        assert dashboards(worker) == []

        # A client that trusts the root verifies the address, and is shown the printed certificate.
        root = site.lab.folder / "root.crt"
        root.write_text((await cli("dashboard", "ca")).stdout)

        async def curl(url: str, *options: str):
            words = "curl", "-sS", "--max-time", "30", "--cacert", str(root), *options, url
            return (await site.lab.client(*words)).stdout

        assert "<title>swarmlet</title>" in await curl(address.replace("https", "http"), "-L")
        served = f"openssl s_client -connect {manager.address}:9443 </dev/null 2>&1"
        shown = await site.lab.client("sh", "-c", f"{served} | openssl x509 -fingerprint -sha256")
        assert f"SHA-256 {shown.stdout.split('=')[1].split()[0]}\n" in said

        # The API needs a token, and then takes an upload and a hijacked connection.
        assert "Bearer" in await curl(f"{address}/v1.50/nodes")
        await cli("user", "add", "ci", "--role", "admin", "--no-password")
        token = (await cli("user", "token", "create", "ci", "test")).stdout.strip()
        bearer = "-H", f"Authorization: Bearer {token}"
        tar = "--data-binary", f"@{site.lab.folder}/busybox.tar"
        assert "sha256:" in await curl(f"{address}/images/create?fromSrc=-&repo=up", *bearer, *tar)
        await cli("run", "-d", "--name", "box", "up", "sleep", "999")
        wanted = json.dumps({"Cmd": ["echo", "hijacked"], "AttachStdout": True, "Tty": True})
        made = json.loads(await curl(f"{address}/containers/box/exec", *bearer, "--json", wanted))
        start = f"{address}/exec/{made['Id']}/start"
        assert "hijacked" in await curl(start, *bearer, "--json", '{"Tty": true}')
        node = (await site.nodes())["h2"]["ID"]
        assert json.loads(await curl(f"{address}/swarmlet/usage?node={node}", *bearer))["Capacity"]

        # It outlives its daemon, and the next one adopts it.
        await manager.stop_daemon()
        assert "daemon does not answer" in await curl(f"{address}/nodes", *bearer)
        await manager.start_daemon()
        await eventually(lambda: curl(f"{address}/nodes", *bearer), until=lambda it: "h2" in it)
        assert "welcome" not in (await cli("dashboard", "enable")).stdout  # there is an admin
        assert dashboards(manager) == [pid]

        # It answers at a floating IP that a worker holds, but not at the worker's own address.
        floating = f"{manager.address.rpartition('.')[0]}.100"
        await cli("node", "update", "--availability", "drain", "h1")
        await cli("floating-ip", "add", floating)
        await eventually(lambda: curl(f"https://{floating}:9443/nodes", *bearer))
        assert f"https://{floating}:9443\n" in (await cli("dashboard", "status")).stdout
        own = await site.lab.client("curl", "-sk", f"https://{worker.address}:9443/", check=False)
        assert own.code != 0

        # A later domain needs a new root. Both roots are valid until the overlap ends.
        named = "--name", "swarm.example.org", "--domain", "example.org"
        late = await cli("dashboard", "enable", *named)
        assert "does not permit example.org, swarm.example.org" in late.stderr
        assert f"https://{floating}:9443\n" in late.stdout
        assert "leave out swarm.example.org" in (await cli("status", check=False)).stdout
        (old := site.lab.folder / "old.crt").write_text(root.read_text())
        root.write_text((await cli("dashboard", "ca", "--rotate")).stdout)
        await eventually(lambda: curl(f"{address}/ui/"))
        await curl(f"{address}/ui/", "--cacert", str(old))
        await cli("dashboard", "ca", "--finish")
        by_name = "--resolve", f"swarm.example.org:9443:{manager.address}"
        await eventually(lambda: curl("https://swarm.example.org:9443/ui/", *by_name))
        old.write_text(root.read_text())
        root.write_text((await cli("dashboard", "ca", "--rotate", "--overlap", "1s")).stdout)
        with_old = partial(
            site.lab.client, "curl", "-s", "--cacert", str(old), address, check=False
        )
        await eventually(with_old, until=lambda done: done.code == UNTRUSTED)
        await eventually(lambda: curl(f"{address}/ui/"))

        # A certificate of the user's own.
        missing = await cli("dashboard", "enable", "--certificate", "site", check=False)
        assert "there is no secret site" in missing.stderr
        chain, key = pair("swarm.example.com")
        await cli("secret", "create", "site", "-", stdin=chain + key)
        said = (await cli("dashboard", "enable", "--certificate", "site", "--listen", "443")).stdout
        assert "https://swarm.example.com\n" in said
        root.write_bytes(chain)
        resolved = "--resolve", f"swarm.example.com:443:{manager.address}"
        assert "<title>" in await curl("https://swarm.example.com/ui/", *resolved)

        await cli("dashboard", "disable")
        await eventually(lambda: dashboards(manager) + dashboards(worker), until=lambda it: not it)
        await eventually(lambda: not manager.outside("/run/swarmlet/dashboard").exists())
