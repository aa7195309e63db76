"""Reads what the page cache has of a file, without ever waiting for the disk."""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from functools import cache

#: Of preadv2(2).
RWF_NOWAIT = 8


class _Vector(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


def read_cached(fd: int, size: int, offset: int) -> bytearray:
    """Return up to *size* bytes at *offset*; none if that needs the disk, or may need it."""
    buffer, count = bytearray(size), 0
    if size and (read := _preadv2()):
        vector = _Vector(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), size)
        count = read(fd, ctypes.byref(vector), 1, ctypes.c_int64(offset), RWF_NOWAIT)
    del buffer[max(count, 0) :]
    return buffer


@cache
def _preadv2() -> Callable[..., int] | None:
    """Return the C library's function.

    os.preadv() refuses flags in a Python that was built for an old C library, as conda's is.
    """
    library = ctypes.CDLL(None)
    for name in ("preadv64v2", "preadv2"):  # with 64 bits of offset: glibc's, then musl's
        if hasattr(library, name):
            function = library[name]
            function.restype = ctypes.c_ssize_t
            return function
    return None
