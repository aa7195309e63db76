"""Measures the disk usage of directory trees. That may take minutes, and monitors ask often.

Trio. One thread does it for all who ask at the same time. Small trees have another, so that they do
not wait for large ones.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from functools import partial

import trio

from swarmlet.files.trees import usage_of
from swarmlet.runtime.mounttable import mounts_around, read_mountinfo
from swarmlet.util.waiting import Batcher

#: A tree with so many is a large one.
LARGE_INODES = 500


async def _measure(inodes_max: int | None, paths: set[str]) -> dict[str, tuple[int, int]]:
    def measure() -> dict[str, tuple[int, int]]:
        # What is mounted in a tree takes no room there, and its server may never answer.
        mounted = {mount.target for mount in mounts_around("", read_mountinfo())}
        return {path: _own_usage(path, mounted, inodes_max) for path in paths}

    return await trio.to_thread.run_sync(measure)


def _own_usage(path: str, mounted: set[str], inodes_max: int | None) -> tuple[int, int]:
    folder, name = os.path.split(path)
    real = os.path.join(os.path.realpath(folder), name)  # as the kernel's table has it
    return (0, 0) if real in mounted else usage_of(real, mounted, inodes_max)


_small, _large = Batcher(partial(_measure, LARGE_INODES)), Batcher(partial(_measure, None))


async def measure_trees(paths: Iterable[str | os.PathLike[str]]) -> list[int]:
    """Return the bytes below each path."""
    return [size for size, _ in await measure_usage(paths)]


async def measure_usage(paths: Iterable[str | os.PathLike[str]]) -> list[tuple[int, int]]:
    """Return the bytes and the inodes below each path."""
    asked = [os.fspath(path) for path in paths]
    found = await _small.ask(asked) if asked else {}
    if large := [path for path in asked if found[path][1] == LARGE_INODES]:
        whole = await _large.ask(large)
        found = {**found, **{path: whole[path] for path in large}}
    return [found[path] for path in asked]
