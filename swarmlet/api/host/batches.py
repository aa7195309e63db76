"""Builds long lists in batches, so that other work goes on meanwhile."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import trio

#: Rows that are made before other work has its turn: about a millisecond, since another
#: client's request takes many turns.
ROWS_AT_ONCE = 25


async def in_turns[T, R](make: Callable[[T], R], items: Iterable[T]) -> list[R]:
    """Return what *make* gives for each of *items*, which must not change meanwhile."""
    made = []
    for number, item in enumerate(items):
        if number % ROWS_AT_ONCE == 0:
            await trio.lowlevel.checkpoint()
        made.append(make(item))
    return made
