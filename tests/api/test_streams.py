"""A process's streams over a connection whose client goes away, or does not read."""

from __future__ import annotations

import os
import random
import tracemalloc
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from swarmlet.api.containers import streams
from swarmlet.api.containers.streams import BEHIND_MAX, UNSENT_BYTES_MAX, ClientLeft, Wanted, carry
from swarmlet.http.exchange import RawStream
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.state import ExitStatus


@pytest.mark.parametrize("ends_input", [True, False])
async def test_input_ends_with_a_client_that_dies_with_output_unread(ends_input: bool) -> None:
    ours, client = trio.socket.socketpair()
    await ours.send(b"unread")
    client.close()
    stdin, stdout = trio.testing.memory_stream_one_way_pair()
    ends: list[bool] = []

    async def end_input() -> None:
        ends.append(True)

    session = Session(
        stdin=stdin, stdout=stdout, stderr=None, wait=trio.sleep_forever, end_input=end_input
    )
    async with session, RawStream(trio.SocketStream(ours)) as raw:
        with pytest.raises(ClientLeft):
            await carry(raw, session, Wanted(stdin=True, ends_input=ends_input))
    assert bool(ends) == ends_input


async def test_a_client_that_dies_with_input_unread_is_let_go_and_its_input_kept() -> None:
    ours, client = trio.socket.socketpair()
    typed = random.Random(0).randbytes(100_000)
    async with trio.SocketStream(client) as stream:
        await stream.send_all(typed)
    reader, stdin = map(trio.lowlevel.FdStream, os.pipe())
    stdout = trio.testing.MemoryReceiveStream()
    session = Session(stdin=stdin, stdout=stdout, stderr=None, wait=trio.sleep_forever)
    async with reader, session, RawStream(trio.SocketStream(ours)) as raw:
        with trio.fail_after(10), pytest.raises(ClientLeft):
            await carry(raw, session, Wanted(stdin=True))
        assert b"".join([data async for data in reader]) == typed


@pytest.mark.parametrize("size", [10, UNSENT_BYTES_MAX * 9 // 10, UNSENT_BYTES_MAX * 2])
async def test_a_client_may_read_only_after_the_end_within_a_bound(
    size: int, autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """testcontainers-go asks until an exec has ended, and reads its output then."""
    monkeypatch.setattr(RawStream, "wait_hung_up", staticmethod(trio.sleep_forever))
    ours, client = trio.testing.lockstep_stream_pair()
    pipe, stdout = trio.testing.lockstep_stream_one_way_pair()
    output = random.Random(0).randbytes(size)
    ends: list[ExitStatus] = []

    async def process() -> ExitStatus:
        async with pipe:
            for at in range(0, size, 10_000):
                await pipe.send_all(output[at : at + 10_000])
        return ExitStatus(3)

    async def serve() -> None:
        session = Session(stdin=None, stdout=stdout, stderr=None, wait=process)
        async with RawStream(ours) as raw:
            await carry(raw, session, Wanted(framed=False), ended=ends.append)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        await trio.sleep(5)
        assert [end.code for end in ends] == ([3] if size < UNSENT_BYTES_MAX else [])
        assert b"".join([data async for data in client]) == output


async def test_clients_that_do_not_read_share_a_bound_and_hold_up_no_other(
    autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RawStream, "wait_hung_up", staticmethod(trio.sleep_forever))
    output = random.Random(0).randbytes(UNSENT_BYTES_MAX // 4)
    ends: list[ExitStatus] = []

    async def serve(ours: trio.abc.HalfCloseableStream) -> None:
        pipe, stdout = trio.testing.lockstep_stream_one_way_pair()

        async def process() -> ExitStatus:
            async with pipe:
                await pipe.send_all(output)
            return ExitStatus(0)

        session = Session(stdin=None, stdout=stdout, stderr=None, wait=process)
        async with RawStream(ours) as raw:
            await carry(raw, session, Wanted(framed=False), ended=ends.append)

    async with trio.open_nursery() as nursery:
        clients = []
        for _ in range(BEHIND_MAX + 3):
            ours, client = trio.testing.lockstep_stream_pair()
            clients.append(client)
            nursery.start_soon(serve, ours)
            await trio.sleep(5)
        assert len(ends) == BEHIND_MAX
        assert b"".join([data async for data in clients[-1]]) == output
        # One that catches up makes room for the next, and so does one that leaves.
        assert b"".join([data async for data in clients[0]]) == output
        await clients[1].aclose()
        await trio.sleep(5)
        assert len(ends) == BEHIND_MAX + 2
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("size", [10, UNSENT_BYTES_MAX])
async def test_the_memory_of_a_client_that_was_behind_is_given_back(
    size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "give_back_gaps", give_back := Mock())
    ours, client = trio.testing.lockstep_stream_pair()
    pipe, stdout = trio.testing.memory_stream_one_way_pair()
    await pipe.send_all(bytes(size))

    async def process() -> ExitStatus:
        await trio.testing.wait_all_tasks_blocked()
        await client.aclose()
        await trio.sleep_forever()

    session = Session(stdin=None, stdout=stdout, stderr=None, wait=process)
    with pytest.raises(ClientLeft):
        await carry(RawStream(ours), session, Wanted())
    assert give_back.called == (size > 10)


@pytest.mark.parametrize("only_watches", [False, True])
async def test_output_that_waits_for_a_client_is_kept_once(
    only_watches: bool, autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RawStream, "wait_hung_up", staticmethod(trio.sleep_forever))
    monkeypatch.setattr(streams, "_behind", trio.Semaphore(0))
    pipe, stdout = trio.testing.memory_stream_one_way_pair()

    async def stall(_: bytes) -> None:
        await trio.sleep_forever()

    raw = RawStream(Mock(send_all=stall))
    session = Session(stdin=None, stdout=stdout, stderr=None, wait=trio.sleep_forever)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(carry, raw, session, Wanted(only_watches=only_watches))
        await pipe.send_all(bytes(8 * streams.CHUNK_BYTES))
        tracemalloc.start()
        await trio.sleep(2 * streams.WATCHER_SECONDS)
        blocks = tracemalloc.take_snapshot().traces
        tracemalloc.stop()
        nursery.cancel_scope.cancel()
    chunks = sum(block.size // streams.CHUNK_BYTES for block in blocks)
    assert chunks == streams.UNSENT_BYTES_MIN // streams.CHUNK_BYTES


async def test_a_child_in_the_background_is_heard_for_two_seconds(
    autojump_clock: trio.abc.Clock, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    monkeypatch.setattr(RawStream, "wait_hung_up", staticmethod(trio.sleep_forever))
    ours, client = trio.testing.memory_stream_pair()
    pipe, stdout = trio.testing.memory_stream_one_way_pair()

    async def child() -> None:
        for word in (b"heard", b"too late"):
            await trio.sleep(1.7)
            await pipe.send_all(word)

    nursery.start_soon(child)
    session = Session(stdin=None, stdout=stdout, stderr=None, wait=AsyncMock())
    async with RawStream(ours) as raw:
        await carry(raw, session, Wanted(framed=False))
    assert b"".join([data async for data in client]) == b"heard"
