"""Tunes Python's garbage collector and malloc, so that free memory returns to the kernel.

The whole process waits meanwhile, the longer the more there is: for 50 ms with the modules alone,
for 100 beside 600 containers. So each look is at what is new since the one before, and only once an
hour, or after a crowd of clients, at everything: what has become garbage since it was looked at is
found then.
"""

from __future__ import annotations

import gc
from typing import Any

import trio

from swarmlet.files.malloc import give_back_at_once, give_back_gaps, set_option
from swarmlet.util.waiting import sleep_about

#: The generation with which all others are looked at.
OLDEST = 2
#: The oldest is collected after so many collections of the middle one. With Python's ten, that
#: takes 120 ms when a thousand nodes come to a new leader.
BETWEEN_WHOLE_LOOKS = 3
#: Seconds from one look at everything to the next.
LOOK_AT_ALL = 3600.0
#: A crowd has gone when so many of Trio's tasks have ended, and at least half of all.
CROWD = 1000
#: Seconds between two counts of them.
COUNT_EVERY = 3.0
#: Seconds for which free memory in the middle of the heap stays with the process at most.
GIVE_BACK = 60.0


def look_at_what_is_new() -> None:
    """From now on, leave out what each full collection has found in use."""
    young, middle, _ = gc.get_threshold()
    gc.set_threshold(young, middle, BETWEEN_WHOLE_LOOKS)
    gc.callbacks.append(_leave_out)


def _leave_out(phase: str, look: dict[str, Any]) -> None:
    if phase == "stop" and look["generation"] == OLDEST:
        gc.freeze()


async def look_at_all_seldom() -> None:
    """Do so until cancelled."""
    while True:
        with trio.move_on_after(LOOK_AT_ALL):
            await _wait_for_crowd_to_go()
        gc.unfreeze()
        gc.collect()


async def _wait_for_crowd_to_go() -> None:
    """Cancelled tasks leave cycles. Those of 500 followers of a log keep 70 MB."""
    most = living = 0
    while most - living < max(CROWD, living):
        await sleep_about(COUNT_EVERY)
        living = trio.lowlevel.current_statistics().tasks_living
        most = max(most, living)
    await trio.sleep(COUNT_EVERY)  # for the rest of it


async def give_back_free_memory() -> None:
    """Do so until cancelled. Else a burst of clients or tasks would leave the daemon large."""
    while True:
        await trio.sleep(GIVE_BACK)
        give_back_gaps()


# How the process takes memory from the kernel and gives it back, on hosts that have little.
#
# glibc's malloc is made for speed with many threads: each worker thread may get an arena of its
# own, which keeps what it once had, and after the first large block that is freed even larger ones
# are kept for later use. A daemon that works for a moment and then waits for hours wants the
# opposite.


#: mallopt(3): the parameter's number in <malloc.h>.
M_ARENA_MAX = -8
#: Python's lock lets one thread compute at a time, so that they seldom wait for an arena.
ARENAS_MAX = 1


def keep_little() -> None:
    """Make malloc give back what is free. Call it before there are threads.

    Another libc than glibc has no such switch, and keeps less by itself.
    """
    set_option(M_ARENA_MAX, ARENAS_MAX)
    give_back_at_once()
