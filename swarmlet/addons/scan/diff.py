"""Compares two images: the files and packages that were added, removed or changed.

Pure. The letters are those of `diff` for a container: A for added, C for changed, D for deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TypeAlias

from swarmlet.addons.scan.filesystem import Tree
from swarmlet.addons.scan.packages import Package
from swarmlet.images.tarstream import show

Change: TypeAlias = tuple[str, str]


def of_files(old: Tree, new: Tree) -> Iterator[Change]:
    """Yield the letter and the path of what differs; of a directory that is new or gone, it alone.

    Times do not count: each build has its own.
    """
    for path in sorted(old.keys() | new.keys()):
        if path not in new:
            if path[:-1] not in old or path[:-1] in new:
                yield "D", show(path)
        elif path not in old:
            if path[:-1] not in new or path[:-1] in old:
                yield "A", show(path)
        elif old[path] != new[path]:
            yield "C", show(path)


def of_packages(old: Iterable[Package], new: Iterable[Package]) -> Iterator[Change]:
    """Yield the letter and "NAME VERSION" of what differs, of a change "NAME OLD -> NEW"."""
    before, after = _by_name(old), _by_name(new)
    for key in sorted(before.keys() | after.keys()):
        _, name = key
        was, is_ = before.get(key, ""), after.get(key, "")
        if key not in before:
            yield "A", f"{name} {is_}".rstrip()
        elif key not in after:
            yield "D", f"{name} {was}".rstrip()
        elif was != is_:
            yield "C", f"{name} {was} -> {is_}"


def _by_name(packages: Iterable[Package]) -> Mapping[tuple[str, str], str]:
    """A language's package may be there in several versions."""
    found: dict[tuple[str, str], set[str]] = {}
    for package in packages:
        found.setdefault((package.kind, package.name), set()).add(package.version)
    return {key: ", ".join(sorted(versions)) for key, versions in found.items()}
