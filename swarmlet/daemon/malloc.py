"""How the process takes memory from the kernel and gives it back, on hosts that have little.

glibc's malloc is made for speed with many threads: each worker thread may get an arena of its
own, which keeps what it once had, and after the first large block that is freed even larger ones
are kept for later use. A daemon that works for a moment and then waits for hours wants the
opposite.
"""

from __future__ import annotations

from swarmlet.files.heap import give_back_at_once, set_option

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
