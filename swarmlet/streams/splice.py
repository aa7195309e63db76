"""Copies data between two streams in both directions."""

from __future__ import annotations

from contextlib import suppress
from typing import Protocol

import trio


class TwoWay(Protocol):
    """What a trio.SocketStream can, and whatever else has two ends that close one by one."""

    async def receive_some(self) -> bytes: ...
    async def send_all(self, data: bytes, /) -> None: ...
    async def send_eof(self) -> None: ...


class Client(TwoWay, Protocol):
    async def wait_hung_up(self) -> None: ...


async def splice(client: Client, server: TwoWay) -> None:
    """Carry bytes both ways until the server has ended, or the client has gone."""
    async with trio.open_nursery() as nursery:

        async def to_server() -> None:
            await _carry(client, server)
            await client.wait_hung_up()
            nursery.cancel_scope.cancel()

        nursery.start_soon(to_server)
        while data := await server.receive_some():
            await client.send_all(data)
        nursery.cancel_scope.cancel()


async def splice_equals(left: TwoWay, right: TwoWay) -> None:
    """Carry bytes both ways until both have ended: one that says no more may still listen."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_carry, left, right)
        nursery.start_soon(_carry, right, left)


async def _carry(source: TwoWay, sink: TwoWay) -> None:
    """A sink that takes no more is not a fault here: what it has said before is still to arrive."""
    while data := await source.receive_some():
        try:
            await sink.send_all(data)
        except trio.BrokenResourceError:
            return
    with suppress(trio.BrokenResourceError):
        await sink.send_eof()
