"""Two streams made one: what comes from the one goes to the other."""

from __future__ import annotations

from typing import Protocol

import trio


class TwoWay(Protocol):
    """What a trio.SocketStream can, and whatever else has two ends that close one by one."""

    async def receive_some(self) -> bytes: ...
    async def send_all(self, data: bytes, /) -> None: ...
    async def send_eof(self) -> None: ...


async def splice(left: TwoWay, right: TwoWay) -> None:
    """Carry bytes both ways until *right*, the side that answers, has ended."""
    async with trio.open_nursery() as nursery:

        async def to_right() -> None:
            while data := await left.receive_some():
                await right.send_all(data)
            await right.send_eof()

        nursery.start_soon(to_right)
        while data := await right.receive_some():
            await left.send_all(data)
        nursery.cancel_scope.cancel()
