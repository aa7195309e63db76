"""Containers that share another's namespaces have them still when that one was started again."""

from __future__ import annotations

import pytest

from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5
#: What each partner shares, and the file of /proc/PID/ns.
SHARED = {"network": "net", "ipc": "ipc", "pid": "pid"}
AGAIN = ("--restart", "always")
SERVE = ("busybox", "sh", "-c", "echo It works. > /tmp/index.html; exec httpd -f -p 80 -h /tmp")


async def pid_of(b: Box, name: str) -> int:
    return int(await b.out("inspect", "-f", "{{.State.Pid}}", name))


async def apart(b: Box) -> list[str]:
    """The partners that do not run in the owner's namespaces."""
    return [
        name
        for name, kind in SHARED.items()
        if await namespace(b, name, kind) != await namespace(b, "vpn", kind)
    ]


async def namespace(b: Box, name: str, kind: str) -> str:
    path = f"/proc/{await pid_of(b, name)}/ns/{kind}"
    return (await b.host.run("readlink", path, check=False)).stdout or f"{name} does not run"


async def wait_together(b: Box) -> None:
    assert await eventually(lambda: apart(b), until=lambda found: not found) == []
    await b.wait_serving(8080)


async def test_who_shares_a_namespace_has_it_after_a_restart() -> None:
    async with box() as b:
        owner = ("--name", "vpn", *AGAIN, "-p", "8080:80", "busybox", "sleep", "100000")
        await b.docker("run", "-d", *owner)
        await b.docker("run", "-d", "--name", "network", "--network", "container:vpn", *SERVE)
        for kind in ("ipc", "pid"):
            options = ("--name", kind, f"--{kind}", "container:vpn", "--stop-timeout", "0")
            await b.docker("run", "-d", *options, "busybox", "sleep", "100000")
        await wait_together(b)
        server = await pid_of(b, "network")

        await b.docker("restart", "-t", "0", "vpn")
        assert await b.ask(8080) == "It works."
        await wait_together(b)
        killed = await pid_of(b, "vpn")
        await b.host.run("kill", "-9", str(killed))
        await eventually(lambda: pid_of(b, "vpn"), until=lambda pid: pid not in (0, killed))
        await wait_together(b)
        await b.restart_daemon()
        await wait_together(b)
        assert await pid_of(b, "network") == server, "its network had no gap"

        # While somebody is in it the network stays, also by way of another one, and across
        # another life of the daemon.
        share = ("--network", "container:network", "busybox", "sleep", "100000")
        await b.docker("run", "-d", "--name", "behind", *share)
        await b.docker("stop", "-t", "0", "vpn", "network")
        assert await b.out("exec", "behind", "cat", "/sys/class/net/eth0/operstate") == "up"
        await b.docker("start", "vpn", "network")
        await wait_together(b)
        await b.docker("rm", "-f", "behind")
        server = await pid_of(b, "network")
        await b.docker("stop", "-t", "0", "vpn")
        await b.restart_daemon()
        assert await b.ask(8080) == "It works."
        await b.wait_state("pid", "exited")
        await b.docker("start", "vpn")
        await wait_together(b)
        assert await pid_of(b, "network") == server

        await b.docker("update", *AGAIN, *SHARED)
        await b.host.reboot()
        await b.host.start_daemon()
        await b.host.wait_ready()
        await wait_together(b)
        await b.docker("rm", "-f", "vpn", *SHARED)
