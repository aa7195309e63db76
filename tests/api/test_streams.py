"""A process's streams over a connection whose client goes away."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from swarmlet.api.calls.exchange import RawStream
from swarmlet.api.containers.streams import ClientLeft, Wanted, carry
from swarmlet.runtime.sessions import Session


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
