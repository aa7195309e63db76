"""How much room trees of files take. A look may last minutes, and monitors ask again and again.

Trio. One thread does it for all who ask at the same time.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

import trio

from swarmlet.files.trees import usage_of
from swarmlet.waiting import Together


async def _measure(paths: set[str]) -> dict[str, tuple[int, int]]:
    return await trio.to_thread.run_sync(lambda: {path: usage_of(path) for path in paths})


_measuring = Together(_measure)


async def measure_trees(paths: Iterable[str | os.PathLike[str]]) -> list[int]:
    """Return the bytes below each path."""
    return [size for size, _ in await measure_usage(paths)]


async def measure_usage(paths: Iterable[str | os.PathLike[str]]) -> list[tuple[int, int]]:
    """Return the bytes and the inodes below each path."""
    asked = [os.fspath(path) for path in paths]
    found = await _measuring.ask(asked) if asked else {}
    return [found[path] for path in asked]
