"""Anonymous files in memory: memfd_create(2)."""

from __future__ import annotations

import os
lazy import ctypes


def memory_file(name: str) -> int:
    """Return the descriptor of a new file in memory, which the next program does not get.

    Python has memfd_create(2) only where it was built for glibc 2.27 or newer. That of uv and of
    conda is built for older ones, whatever it runs on.
    """
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)

    made: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), 1)  # MFD_CLOEXEC
    if made < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return made
