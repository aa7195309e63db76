"""One task that writes to a stream on behalf of the many whose frames share it.

Whoever wrote for itself could be cancelled in the middle, with half a frame sent or with the frames
of others in its hands. That would end the stream for all of them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from swarmlet.util.waiting import Notifier


class SharedWriter:
    """*take* returns the bytes that wait to be sent, and *send* sends them."""

    def __init__(self, take: Callable[[], bytes], send: Callable[[bytes], Awaitable[None]]) -> None:
        self._take, self._send = take, send
        self._asked, self._moved = Notifier(), Notifier()
        self._served = 0  # of the rings of _asked
        self._is_over = False

    async def run(self) -> None:
        """Write until cancelled, or until the stream breaks."""
        try:
            while True:
                await self._asked.wait_beyond(self._served)
                asked = self._asked.rung
                if data := self._take():
                    await self._send(data)
                self._served = asked
                self._moved.ring()
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        finally:
            self._is_over = True
            self._moved.ring()

    async def flush(self) -> None:
        """Return when what waits now is sent; that is done even if the caller is cancelled.

        Raises:
            trio.BrokenResourceError: run() has ended.
        """
        self._asked.ring()
        mine = self._asked.rung
        while self._served < mine:
            if self._is_over:
                raise trio.BrokenResourceError("the other side has gone")
            await self._moved.wait()
