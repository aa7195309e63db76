"""Reading many sysctls of the calling thread's network namespace. Sync."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import ExitStack
from functools import cache
from pathlib import Path

#: More than any of ours has.
VALUE_BYTES = 4096


def read(root: Path, names: Iterable[str]) -> list[str | None]:
    """Return the value of each below *root*; None where there is none. Raises OSError.

    To find a directory such as ipv4/conf, the kernel goes through those of all namespaces. So each
    is opened once: a host has some sysctls for each of its networks.
    """
    with ExitStack() as stack:

        @cache
        def folder(name: str) -> int:
            descriptor = os.open(root / name, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            stack.callback(os.close, descriptor)
            return descriptor

        def value(name: str) -> str | None:
            *above, rest = name.split("/", 2)
            try:
                file = os.open(rest, os.O_RDONLY | os.O_CLOEXEC, dir_fd=folder("/".join(above)))
            except FileNotFoundError:
                return None
            try:
                return os.read(file, VALUE_BYTES).decode().strip()
            finally:
                os.close(file)

        return list(map(value, names))
