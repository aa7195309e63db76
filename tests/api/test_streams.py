"""A process's streams over a connection whose client goes away, or does not read."""

from __future__ import annotations

import random

import pytest
import trio
import trio.testing

from swarmlet.api.calls.exchange import RawStream
from swarmlet.api.containers.streams import UNSENT_BYTES_MAX, ClientLeft, Wanted, carry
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
