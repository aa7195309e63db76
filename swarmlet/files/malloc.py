"""When malloc gives memory back to the kernel: at once, but not while files are being moved.

Memory that went back costs a page fault for each 4 KiB when it is taken again. For a stream whose
pieces are made and freed a thousand times a second, that is as much as all the rest of its work.
Another libc than glibc has no such switches, and nothing is done then.
"""

from __future__ import annotations

import ctypes
import threading
from collections.abc import Iterator
from contextlib import contextmanager

#: mallopt(3): the parameters' numbers in <malloc.h>.
M_TRIM_THRESHOLD, M_MMAP_THRESHOLD = -1, -3
#: Blocks from this size on are mapped alone and go back when they are freed. It is glibc's own
#: default, but set, it stays: unset it grows with the blocks that are freed, up to 32 MiB.
MMAP_BYTES_MIN = 128 * 1024
#: This much may lie free at the end of the heap before it is cut.
TRIM_BYTES = 128 * 1024
#: Both, while files are being moved: more than their largest pieces.
MOVING_BYTES = 4 << 20

_libc = ctypes.CDLL(None)
_lock = threading.Lock()
_moving = 0


def set_option(parameter: int, value: int) -> None:
    """As mallopt(3)."""
    if hasattr(_libc, "mallopt"):
        _libc.mallopt(parameter, value)


def give_back_at_once() -> None:
    set_option(M_MMAP_THRESHOLD, MMAP_BYTES_MIN)
    set_option(M_TRIM_THRESHOLD, TRIM_BYTES)


def give_back_gaps() -> None:
    """Give back what is free in the middle of the heap. By itself malloc cuts only the end."""
    if hasattr(_libc, "malloc_trim"):
        _libc.malloc_trim(ctypes.c_size_t(0))


@contextmanager
def moving_files() -> Iterator[None]:
    """Within the block freed pieces are used again. They go back when the last such block ends."""
    global _moving
    with _lock:
        _moving += 1
        set_option(M_MMAP_THRESHOLD, MOVING_BYTES)
        set_option(M_TRIM_THRESHOLD, MOVING_BYTES)
    try:
        yield
    finally:
        with _lock:
            _moving -= 1
            if not _moving:
                give_back_at_once()
                give_back_gaps()
