"""Bounded waiting: the one way in which a test waits for the real world."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, overload

import trio

#: How often `eventually` looks: often enough for a test, seldom enough for a command line a look.
LOOK_EVERY = 0.1
#: In a long wait it pauses for a tenth of the time that has passed, up to this: the looks would
#: take the processor from what they wait for, and from the tests beside.
PAUSE_MAX = 0.5
#: Seconds after which it does not come any more. Machines that test have more to do: a program that
#: starts in one has taken twenty.
TIMEOUT = 60.0


@overload
async def eventually[T](
    look: Callable[[], Awaitable[T]],
    *,
    until: Callable[[T], object] = ...,
    within: float = ...,
    every: float | None = ...,
) -> T: ...
@overload
async def eventually[T](
    look: Callable[[], T],
    *,
    until: Callable[[T], object] = ...,
    within: float = ...,
    every: float | None = ...,
) -> T: ...
async def eventually[T](
    look: Callable[[], object],
    *,
    until: Callable[[T], object] = bool,
    within: float = TIMEOUT,
    every: float | None = None,
) -> object:
    """Return the first value of *look* for which *until* holds.

    An `AssertionError` or `OSError` of either (a `LabError` is an OSError) counts as "not yet".
    Raises `AssertionError` after *within* seconds, with the last thing that was seen: it is
    usually the whole scenario. A look that hangs is cut off too.
    """
    last = "nothing: the first look did not end"
    began = trio.current_time()
    with trio.move_on_after(within):
        while True:
            try:
                found = look()
                value: Any = await found if inspect.isawaitable(found) else found
                last = f"{value}"
                if until(value):
                    return value
            except (AssertionError, OSError) as error:
                last = f"{type(error).__name__}: {error}"
            pause = min(max(LOOK_EVERY, (trio.current_time() - began) / 10), PAUSE_MAX)
            await trio.sleep(pause if every is None else every)
    raise AssertionError(f"not within {within:g} s; the last look saw:\n{last}")
