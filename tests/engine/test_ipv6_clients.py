"""A server of IPv6 behind a port of its own host sees its clients; one of IPv4 is reached, too."""

from __future__ import annotations

import socket
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.engine.box import Box, box
from tests.engine.test_routing import CLIENT_6, HOST_6, OWN_6, create, on_a_lan_with_ipv6
from tests.lab import eventually
from tests.overlay.lab import answering as answering_by_ipv4
from tests.overlay.test_dual_stack import KINDS, PORT, answering, ask, socket_in

pytestmark = pytest.mark.level5

IDLE = "busybox", "sleep", "100000"


def _outside(b: Box) -> Path:
    return Path(f"/proc/{b.lab.network.pid}/ns/net")


async def _inside(b: Box, name: str) -> Path:
    return Path(
        f"/proc/{b.host.pid}/root{(await b.inspect(name))['NetworkSettings']['SandboxKey']}"
    )


async def _seen(namespace: Path, address: str) -> set[str]:
    """Who the server takes the client for, by TCP and by UDP; "" where it does not answer."""
    found = set()
    for kind in KINDS:
        said = ""
        with trio.move_on_after(1):
            try:
                said = await ask(namespace, address, kind)
            except ConnectionError:
                said = ""
        found.add(said)
    return found


def _is_host(seen: set[str]) -> bool:
    """Whether the server was asked by IPv4, which the daemon does."""
    return all("." in one for one in seen)


def _both(place: str) -> list[str]:
    return [word for kind in ("tcp", "udp") for word in ("-p", f"{place}{PORT}:{PORT}/{kind}")]


async def test_the_kernel_takes_clients_to_a_server_of_ipv6() -> None:
    async with box() as b:
        await on_a_lan_with_ipv6(b)
        await create(b)
        on = "--network", "plant", "--stop-signal", "KILL"
        await b.docker("run", "-d", "--name", "web", *on, "--ip6", OWN_6, *_both(""), *IDLE)
        inside, seen = await _inside(b, "web"), partial(_seen, _outside(b), HOST_6)
        async with answering_by_ipv4(inside, "old", PORT):
            await eventually(seen, until=_is_host)
        async with answering(inside):
            await eventually(seen, until={CLIENT_6}.__eq__)
            await b.host.stop_daemon()
            await eventually(seen, until={CLIENT_6}.__eq__)
            await b.host.start_daemon()
            await b.host.wait_ready()
            await b.docker("run", "-d", "--name", "near", *on, *IDLE)
            # These have no way back but by the daemon.
            await eventually(partial(_seen, await _inside(b, "near"), HOST_6), until=_is_host)
            own = Path(f"/proc/{b.host.pid}/ns/net")
            await eventually(partial(_seen, own, "::1"), until=_is_host)
            await b.lab.client("ip", "route", "add", f"{OWN_6}/128", "via", HOST_6)
            assert await _seen(_outside(b), OWN_6) == {""}, "only by the published port"

            with socket_in(_outside(b), socket.SOCK_DGRAM) as lasting:
                await lasting.connect((HOST_6, PORT))
                await eventually(partial(_again, lasting), until=CLIENT_6.__eq__)
                await b.docker("rm", "-f", "web")
                # Its address is another one's now, which publishes nothing.
                await b.docker("run", "-d", "--name", "next", *on, "--ip6", OWN_6, *IDLE)
                async with answering(await _inside(b, "next")):
                    assert await _again(lasting) == ""


async def _again(flow: trio.socket.SocketType) -> str:
    with trio.move_on_after(1):
        try:
            await flow.send(b"?")
            return (await flow.recv(100)).decode()
        except ConnectionError:
            pass
    return ""


async def test_a_task_with_a_port_of_its_host_sees_its_clients() -> None:
    async with box() as b:
        await on_a_lan_with_ipv6(b)
        await b.swarmlet("init", "--advertise-addr", b.host.address)
        await b.swarmlet("network", "create", "--ipv6", "shop")
        script = (
            "mkdir -p /w/cgi-bin; cd /w; printf '#!/bin/sh\\necho; echo $REMOTE_ADDR' >cgi-bin/me"
        )
        await b.swarmlet(
            *("service", "create", "--name", "web", "--no-resolve-image", "--network", "shop"),
            *("--publish", "mode=host,published=8080,target=80", "--stop-signal", "KILL"),
            *("busybox", "sh", "-c", f"{script}; chmod +x cgi-bin/me; exec httpd -f"),
        )
        fetch = partial(
            b.lab.client, "curl", "-gs", f"http://[{HOST_6}]:8080/cgi-bin/me", check=False
        )
        await eventually(fetch, until=lambda found: CLIENT_6 in found.stdout)
