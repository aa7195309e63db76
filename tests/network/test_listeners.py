"""Which ports belong to programs of the host, and which programs those are."""

from __future__ import annotations

import socket
from ipaddress import ip_network
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from overlay.sockets import Socket
from overlay.topology import Listener, Protocol
from swarmlet.cluster.session import HostView
from swarmlet.daemon.config import GATEWAY_SUBNET
from swarmlet.network import host
from swarmlet.network.host import BEHIND, RELEASE, HostObserver, Memory, Precedence

SSH = Listener(protocol=Protocol.TCP, port=22)
DNS = Listener(protocol=Protocol.UDP, port=53)


def test_a_port_stays_with_a_program_that_is_started_again() -> None:
    memory = Memory()
    assert memory.step([SSH], 0.0) == {SSH}
    assert memory.step([], 1.0) == {SSH}
    assert memory.step([], RELEASE) == frozenset()


def test_a_port_that_was_closed_is_free_for_who_wants_it_next() -> None:
    """`systemctl stop nginx`, then a container at port 80, and a client at once."""
    memory = Memory()
    memory.step([SSH, DNS], 0.0)
    memory.forget({("tcp", 22), ("udp", 53)})
    assert memory.step([DNS], 1.0) == {DNS}


def test_who_asks_for_a_moment_has_no_port() -> None:
    memory = Memory()
    memory.step([], 0.0)
    assert memory.step([DNS], 1.0) == frozenset()
    assert memory.step([DNS], 2.0) == {DNS}
    # After a long time without a look nothing tells them apart.
    later = Listener(protocol=Protocol.UDP, port=99)
    assert memory.step([later], 100.0) == {later}


@pytest.mark.parametrize("version_6_only", [False, True])
async def test_programs_are_found_and_named(version_6_only: bool, tmp_path: Path) -> None:
    """A socket that is bound to all IPv6 addresses has those of IPv4, unless it says no."""
    around = HostObserver(ip_network(GATEWAY_SUBNET), tmp_path)
    with socket.socket(socket.AF_INET6) as server:
        server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, version_6_only)
        server.bind(("::", 0))
        server.listen()
        port = server.getsockname()[1]
        around.look_at_ports(frozenset({("tcp", port), ("tcp", 1)}))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(around.run)
            while around.view == HostView():
                await around.changed.wait_beyond(around.changed.rung)
            nursery.cancel_scope.cancel()
        found = [held for held in around.view.ports if held.port == port]
        assert len(around.disputed) == 1
        assert [held.address for held in found] == ["::" if version_6_only else ""]
        assert all("(pid " in held.program for held in found)


@pytest.mark.parametrize(("cost", "pause"), [(0.001, 1.0), (0.02, 2.0), (1.0, RELEASE - 1)])
async def test_many_ports_are_looked_at_less_often(
    cost, pause, tmp_path, monkeypatch, autojump_clock
) -> None:
    looks = []

    def look() -> None:
        looks.append(trio.current_time())
        if len(looks) == 2:
            scope.cancel()

    around = HostObserver(ip_network(GATEWAY_SUBNET), tmp_path)
    monkeypatch.setattr(around, "look_at_ports", look)
    monkeypatch.setattr(host, "time", Mock(thread_time=count(0, cost).__next__))
    with trio.CancelScope() as scope:
        await around.run()
    assert looks[1] - looks[0] == pytest.approx(pause)


def test_only_root_and_who_was_first_have_a_published_port() -> None:
    root, first, late = (Socket(SSH, inode=uid + 1, uid=uid) for uid in (0, 1000, 65534))
    ports = frozenset({("tcp", 22)})
    precedence = Precedence()
    precedence.publish(ports, [first])
    assert precedence.heeded([], 0.0) == []  # it restarts
    precedence.publish(ports | {("tcp", 80)}, [late])
    assert precedence.heeded([root, first, late], 1.0) == [root, first]

    restarted = Precedence(precedence.to_store)
    restarted.publish(ports, [first, late])
    assert restarted.heeded([first, late], 0.0) == [first]

    for now, heeded in (1.0, []), (1.0 + BEHIND, [late]):  # a task is replaced; one comes later
        restarted.publish(frozenset(), [late])
        assert restarted.to_store is None
        restarted.heeded([late], now + (BEHIND if heeded else 0))
        restarted.publish(ports, [late])
        assert restarted.heeded([late], now) == heeded
