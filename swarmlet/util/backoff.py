"""The pause between two tries, which doubles with each failure."""

from __future__ import annotations

lazy import trio


class Backoff:
    """Its pauses grow from *first* to *last* seconds."""

    def __init__(self, first: float, last: float) -> None:
        self._first, self._last, self._next = first, last, first

    def reset(self) -> None:
        self._next = self._first

    def take(self) -> float:
        """Return the next pause."""
        seconds, self._next = self._next, min(2 * self._next, self._last)
        return seconds

    async def sleep(self) -> None:
        await trio.sleep(self.take())
