"""Deadlines for callers that wait for an answer, without a Trio timeout for each.

A timeout of Trio's for each caller costs as much as the rest of a command. Here callers only give a
deadline, and the job that keeps the time wakes those whose deadline has passed.
"""

from __future__ import annotations

import math
from typing import Final

import trio

#: Seconds that a caller may wait past its deadline: deadlines are checked no more often.
LATE_MAX: Final = 0.05


class Deadlines:
    """All callers that wait. The owner calls wake_late() when it is due, and end() at the end."""

    def __init__(self) -> None:
        self._waiting: dict[trio.Event, float] = {}
        self.ended = False
        #: When wake_late() is due.
        self.deadline = math.inf

    async def wait(self, event: trio.Event, deadline: float) -> None:
        """Return once *event*, the caller's own, is set: soon after *deadline* at the latest."""
        if self.ended:
            event.set()
        if deadline < self.deadline:
            self.deadline = deadline
        self._waiting[event] = deadline
        try:
            await event.wait()
        finally:
            del self._waiting[event]

    def wake_late(self, now: float) -> None:
        """Wake those whose deadline has passed, if it is time to look for them."""
        if now < self.deadline:
            return
        following = math.inf
        for event, deadline in self._waiting.items():
            if deadline <= now:
                event.set()
            else:
                following = min(following, deadline)
        self.deadline = max(following, now + LATE_MAX)

    def end(self) -> None:
        """Wake all callers, and let no later one wait: no answer will come any more."""
        self.ended = True
        for event in self._waiting:
            event.set()
