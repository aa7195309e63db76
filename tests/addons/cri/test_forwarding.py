"""Port-forward over SPDY, with a daemon of the test's whose pod talks without end."""

from __future__ import annotations

import struct
from typing import Any, cast

import trio
from trio.testing import lockstep_stream_pair, wait_all_tasks_blocked

from swarmlet.addons.cri.spdy import RST_STREAM, Data, Session
from swarmlet.addons.cri.streaming import SpdyForwarding
from swarmlet.client.asyncclient import Daemon
from swarmlet.http.exchange import RawStream

PIECE = b"x" * 1000
#: The status of RST_STREAM by which a client gives a stream up.
CANCEL = 5


class Pod:
    async def upgrade(self, path: str, **query: Any) -> Pod:
        return self

    async def receive_some(self) -> bytes:
        await trio.lowlevel.checkpoint()
        return PIECE

    async def aclose(self) -> None:
        pass


async def test_a_download_that_is_given_up_in_the_middle_of_a_frame_harms_no_other() -> None:
    ours, theirs = map(RawStream, lockstep_stream_pair())
    client = Session(is_client=True)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(SpdyForwarding(theirs, cast(Daemon, Pod()), "pod").run)
            first = client.open({"streamtype": "data", "port": "80", "requestid": "1"})
            await ours.send_all(client.take_out())
            while not client.feed(await ours.receive_some(1)):
                pass
            client.feed(await ours.receive_some(100))
            second = client.open({"streamtype": "data", "port": "80", "requestid": "2"})
            reset = struct.pack(">HHIII", 0x8003, RST_STREAM, 8, first, CANCEL)
            await ours.send_all(reset + client.take_out())
            await wait_all_tasks_blocked()
            heard: list[object] = []
            while heard.count(Data(second, PIECE, False)) < 3:
                heard += client.feed(await ours.receive_some())
            whole = [Data(first, PIECE, False), Data(first, b"", True), Data(second, PIECE, False)]
            assert all(event in whole for event in heard)
            nursery.cancel_scope.cancel()
