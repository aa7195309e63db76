"""Debounces a loop of the leader, so that it handles a flood of changes together.

A pass looks at all tasks, and so does each node for what it is told. With a pass for every few
changes, hundreds of them would cost the square of their number. A single change never waits, nor
does a swarm whose passes are cheap.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

#: Seconds without news that are a quiet period: longer than a busy node pauses between its reports.
QUIET_PERIOD = 0.1
#: Passes that may follow each other without one: enough for a service to start.
PASSES_FREE = 8
#: How long a quiet period is waited for: so many times what a pass takes, and at most so many
#: seconds.
WAIT_PASSES, WAIT_MAX = 20, 0.5


class Debounce:
    """*news* returns another value after each change."""

    def __init__(self, news: Callable[[], object]) -> None:
        self._news = news
        self._passes = 0  # since the last quiet period

    async def wait(self, began: float, ended: float) -> None:
        """For a loop that was just woken, and whose last pass *began* and *ended* then."""
        self._passes = self._passes + 1 if trio.current_time() - ended < QUIET_PERIOD else 0
        if self._passes < PASSES_FREE:
            return
        for _ in range(int(min(WAIT_MAX, WAIT_PASSES * (ended - began)) / QUIET_PERIOD)):
            seen = self._news()
            await trio.sleep(QUIET_PERIOD)
            if self._news() == seen:
                self._passes = 0
                return
