"""A node behind a router that listens at one address is also reached through the NAT tunnel."""

from __future__ import annotations

import socket
from contextlib import closing
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from swarmlet.daemon import listeners
from swarmlet.daemon.listenretry import LISTEN_RETRY
from swarmlet.swim.sealing import Keyring
from tests.daemon.nodes import founder
from tests.swim.group import eventually, group


def listens(host: str, port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex((host, port)) == 0


@pytest.mark.parametrize("is_local", [True, False])
async def test_it_listens_at_its_present_address_there_unless_it_keeps_to_loopback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock, is_local: bool
) -> None:
    if is_local:
        monkeypatch.setattr(listeners, "is_loopback", lambda _: False)
    hosts = "127.0.0.2", "127.0.0.3"
    with closing(await founder(tmp_path)) as node:
        first = await listeners.open_node_port("127.0.0.1", 0)
        node._listen = first.listeners[0].socket.getsockname()
        node.gossip.configure(Keyring(b"cluster", {1: bytes(32)}, 1), "lan", {})
        async with trio.open_nursery() as nursery:
            await nursery.start(node._serve, first)
            for own in (*hosts, ""):
                monkeypatch.setattr(node._network.nat_tunnel, "own_address", own)
                await trio.sleep(2 * LISTEN_RETRY)
                for host in hosts:
                    assert listens(host, node.port) is (is_local and host == own)
            nursery.cancel_scope.cancel()


async def test_gossip_hears_at_a_second_socket(autojump_clock: MockClock) -> None:
    async with group() as members, trio.open_nursery() as nursery:
        a, b = await members.start("a"), await members.start("b", listen="127.0.0.2")
        with trio.socket.socket(type=socket.SOCK_DGRAM) as second:
            await second.bind(b.address)
            nursery.start_soon(b.gossip.run_beside, second, lambda _: True)
            a.gossip.join([b.address])
            await eventually(lambda: a.state_of(b) is not None, 10)
            await eventually(lambda: a.gossip.members[b.gossip.member].rtt is not None, 10)
            nursery.cancel_scope.cancel()
