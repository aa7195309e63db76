"""Raft over the daemon's transport: real streams, two servers in one process."""

from __future__ import annotations

import gc
import os
import weakref
from itertools import pairwise
from pathlib import Path
from unittest.mock import Mock

import msgpack
import pytest
import trio
from trio.testing import MockClock, memory_stream_pair

from raft.config import Config
from raft.machine import Committed
from raft.messages import ServerId
from swarmlet.cluster import wire
from swarmlet.cluster.session import ManagerView, RaftHello
from swarmlet.daemon import rafttransport
from swarmlet.daemon.rafttransport import SILENCE, RaftLink
from swarmlet.model import NodeId
from swarmlet.streams import tcp
from swarmlet.transport import FrameStream, Peer, Protocol
from tests.lab import eventually
from tests.raft import kv, node, nodes

#: Of this process: other runs on this machine have theirs.
NETWORK = f"127.79.{os.getpid() % 256}"
HOSTS = (f"{NETWORK}.1", f"{NETWORK}.2")
THIRD_HOST, BAD_LINK = f"{NETWORK}.3", f"{NETWORK}.4"


async def test_a_follower_finds_out_that_its_leader_is_gone_without_a_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It only ever answers, so it has to make the broken stream again by itself to be refused."""
    for_hours = Config(election_ticks=100_000)
    monkeypatch.setitem(node.CONFIGS, "patient", for_hours)
    nodes.make(tmp_path, HOSTS, preset="patient")
    leader, follower = (node.Node(tmp_path / name) for name in ("n1", "n2"))
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            life = trio.CancelScope()

            async def lead() -> None:
                with life:
                    await leader.run()

            nursery.start_soon(lead)
            nursery.start_soon(follower.run)
            await eventually(lambda: follower.replica.server)
            status = follower.replica.status
            while len(status.voters) < len(HOSTS) or status.leader != leader.replica.server:
                status = await follower.replica.wait_for_change(status)
            life.cancel()
            while status.leader is not None:
                status = await follower.replica.wait_for_change(status)
            nursery.cancel_scope.cancel()


async def test_followers_are_ready_to_vote_without_a_handshake(tmp_path: Path) -> None:
    """They have nothing to say to each other before their leader is gone."""
    nodes.make(tmp_path, (*HOSTS, THIRD_HOST))
    servers = [node.Node(tmp_path / name) for name in ("n1", "n2", "n3")]
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for server in servers:
                nursery.start_soon(server.run)
            await eventually(
                lambda: [server.transport.statistics().connections for server in servers],
                until=lambda streams: streams == [2, 2, 2],
            )
            nursery.cancel_scope.cancel()


async def test_the_election_timeout_follows_the_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As it is when a stream is made, and as it becomes when queues fill."""
    monkeypatch.setattr(tcp, "round_trip", lambda stream, lately=False: 2.0 if lately else 1.0)
    monkeypatch.setattr(rafttransport, "MEASURE_AFTER", 1 << 30)
    nodes.make(tmp_path, HOSTS)
    servers = [node.Node(tmp_path / name) for name in ("n1", "n2")]

    def timeouts() -> set[float]:
        cores = [server.replica._core for server in servers]
        return {round(core.election_ticks * core.config.tick) for core in cores}

    async with trio.open_nursery() as nursery:
        for server in servers:
            nursery.start_soon(server.run)
        await eventually(lambda: all(server.replica.server for server in servers))
        await eventually(timeouts, until=lambda seconds: seconds == {4})
        monkeypatch.setattr(rafttransport, "MEASURE_AFTER", 1)
        await eventually(timeouts, until=lambda seconds: seconds == {8})
        nursery.cancel_scope.cancel()


class BadLink:
    """A link to *host* that breaks whenever it has carried so many bytes there, for good or ill."""

    def __init__(self, host: str, *, bytes_max: int) -> None:
        self._host = host
        self._bytes_max = bytes_max
        self.carried = 0
        self.breaks = 0

    async def run(self, *, task_status: trio.TaskStatus[object]) -> None:
        await trio.serve_tcp(self._serve, nodes.RAFT_PORT, host=BAD_LINK, task_status=task_status)

    async def _serve(self, near: trio.SocketStream) -> None:
        far = await trio.open_tcp_stream(self._host, nodes.RAFT_PORT)
        left = self._bytes_max
        async with near, far, trio.open_nursery() as nursery:

            async def back() -> None:
                await self._copy(far, near)
                nursery.cancel_scope.cancel()

            nursery.start_soon(back)
            while left > 0 and (data := await near.receive_some(64 << 10)):
                left -= len(data)
                self.carried += len(data)
                await far.send_all(data)
            self.breaks += left <= 0
            nursery.cancel_scope.cancel()

    @staticmethod
    async def _copy(source: trio.SocketStream, to: trio.SocketStream) -> None:
        while data := await source.receive_some(64 << 10):
            await to.send_all(data)


async def test_a_state_of_50_mb_comes_over_a_link_that_breaks_all_the_time(tmp_path: Path) -> None:
    """Each try gets a fifth of it through; without what came before none would ever do."""
    size, value = 50 << 20, 64 << 10
    nodes.make(tmp_path, HOSTS)
    leader, follower = (node.Node(tmp_path / name) for name in ("n1", "n2"))
    link = BadLink(HOSTS[1], bytes_max=size // 5)
    (other,) = (server for server, number in leader.numbers.items() if number == 2)
    leader.servers[other]["host"] = follower.told_host = BAD_LINK
    with trio.fail_after(200):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(leader.run)
            await eventually(lambda: leader.replica.server and leader.replica.status.leads)
            for number in range(size // value):
                command = msgpack.packb([kv.PUT, b"%d" % number, os.urandom(value)])
                assert isinstance(await leader.replica.propose(command, timeout=20), Committed)
            await leader.replica.take_snapshot()
            await nursery.start(link.run)
            nursery.start_soon(follower.run)
            await eventually(
                lambda: follower.store.values.keys(),
                until=lambda keys: len(keys) == size // value,
                within=150,
            )
            assert follower.store.values == leader.store.values
            nursery.cancel_scope.cancel()
    assert link.breaks >= 4
    assert link.carried < 1.5 * size


async def test_a_peer_that_ends_each_stream_at_once_is_dialled_with_pauses(
    autojump_clock: MockClock,
) -> None:
    """As a manager does that takes no part. After a stream that lasted there is no pause."""
    dialled: list[float] = []

    async def connect(*_: object, **__: object) -> FrameStream:
        dialled.append(trio.current_time())
        near, far = memory_stream_pair()
        nursery.start_soon(hang_up, far, 5 if len(dialled) == 10 else 0.001)
        return FrameStream(near, Peer(protocol=Protocol.RAFT, address=("far", 1)), wire)

    async def hang_up(stream: trio.abc.Stream, seconds: float) -> None:
        await trio.sleep(seconds)
        await stream.aclose()

    link = RaftLink(
        transport=Mock(connect=connect),
        address=lambda: ("near", 1),
        find_server=lambda server: ManagerView(node=NodeId("far"), address="far", port=1),
        server_of=lambda node: None,
        whereabouts=lambda managers: [],
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(link.run, Mock(server=1))
        link.meet([ServerId(2)])
        await trio.sleep(12)
        nursery.cancel_scope.cancel()
    apart = [round(later - earlier, 1) for earlier, later in pairwise(dialled)]
    assert apart[:12] == [0, 0.1, 0.2, 0.4, 0.8, 1, 1, 1, 1, 5, 0, 0.1]


async def test_the_stream_of_a_server_that_has_left_is_not_kept(autojump_clock: MockClock) -> None:
    streams: list[weakref.ref[FrameStream]] = []

    async def connect(*_: object, **__: object) -> FrameStream:
        if streams:
            raise OSError("not reached")
        near, far = memory_stream_pair()
        await far.send_eof()
        stream = FrameStream(near, Peer(protocol=Protocol.RAFT, address=("far", 1)), wire)
        streams.append(weakref.ref(stream))
        return stream

    link = RaftLink(
        transport=Mock(connect=connect),
        address=lambda: ("near", 1),
        find_server=lambda server: ManagerView(node=NodeId("far"), address="far", port=1),
        server_of=lambda node: None,
        whereabouts=lambda managers: [],
    )
    async with trio.open_nursery() as nursery:
        await nursery.start(link.run, Mock(server=1))
        link.meet([ServerId(2)])
        await trio.sleep(5)
        gc.collect()
        assert [stream() for stream in streams] == [None]
        nursery.cancel_scope.cancel()


async def test_a_server_is_silent_when_it_has_had_no_stream_for_a_while(
    autojump_clock: MockClock,
) -> None:
    async def connect(*_: object, **__: object) -> FrameStream:
        raise OSError("not reached")

    link = RaftLink(
        transport=Mock(connect=connect),
        address=lambda: ("near", 1),
        find_server=lambda server: None,
        server_of=lambda node: None,
        whereabouts=lambda managers: [],
    )
    peer = Peer(protocol=Protocol.RAFT, address=("far", 1), node="far")
    near, far = (FrameStream(end, peer, wire) for end in memory_stream_pair())
    other = ServerId(2)
    async with trio.open_nursery() as nursery:
        await nursery.start(link.run, Mock(server=1))
        assert not link.is_silent(other)
        await trio.sleep(SILENCE + 1)
        assert link.is_silent(other)
        nursery.start_soon(link.serve, near)
        await far.send(RaftHello(server=other, to=1, address="far", port=1))
        await trio.sleep(10 * SILENCE)
        assert not link.is_silent(other)
        await far.aclose()
        await trio.sleep(SILENCE - 1)
        assert not link.is_silent(other)
        await trio.sleep(2)
        assert link.is_silent(other)
        nursery.cancel_scope.cancel()
