"""The disk usage of earlier builds, and the filters of a prune. It does not load the builder."""

from __future__ import annotations

import math
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from swarmlet.runtime.diskusage import measure_trees
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.images.store import ImageStore

# What a prune of builds is to remove, as Docker's API and BuildKit's ask for it.


#: BuildKit's types for what is kept here: steps, directories of `--mount=type=cache`, and contexts.
KINDS = STEPS, CACHES, CONTEXTS = "regular", "exec.cachemount", "source.local"
#: What `buildx du` calls all of a kind.
IDS = {STEPS: "steps", CACHES: "caches", CONTEXTS: "contexts"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Pruning:
    """All of *kinds* that was not used for *older_than* seconds; the bytes are bounds, if not 0."""

    kinds: frozenset[str] = frozenset(KINDS)
    older_than: float = 0.0
    reserved_bytes: int = 0  # stay in any case
    used_bytes_max: int = 0
    free_bytes_min: int = 0  # of the disk

    def bytes_kept(self, used: int, free: int) -> int:
        """How much may stay of the *used* bytes, on a disk that has *free* ones."""
        bounds = [self.used_bytes_max] if self.used_bytes_max else []
        bounds += [used + free - self.free_bytes_min] if self.free_bytes_min else []
        return max(min(bounds, default=0), self.reserved_bytes)

    def age_limit(self, found: Iterable[tuple[float, int]], used: int, free: int) -> float:
        """Return the age from which on all goes. *found*: the age and size of each thing."""
        if not (self.reserved_bytes or self.used_bytes_max or self.free_bytes_min):
            return self.older_than
        youngest, excess = math.inf, used - self.bytes_kept(used, free)
        for age, size in sorted(found, reverse=True):
            if excess <= 0 or age < self.older_than:
                break
            youngest, excess = age, excess - size
        return youngest


def kinds_of(conditions: Iterable[str]) -> frozenset[str]:
    """Return the kinds that meet all *conditions*, such as `type==regular` or `id!=steps`.

    One about something that is not known here, such as a label, is met by none: a prune must not
    remove more than was meant.
    """
    kinds = set(KINDS)
    for text in filter(None, conditions):
        field, _, value = text.partition("=")
        is_negated = field.endswith("!")
        field, value = field.rstrip("!~"), value.removeprefix("=").strip('"')
        if field in ("type", "id"):
            named = {kind for kind in KINDS if value == (kind if field == "type" else IDS[kind])}
            kinds = kinds - named if is_negated else kinds & named
        elif (field, value) != ("inuse", "false"):  # what is in use stays anyway
            return frozenset()
    return frozenset(kinds)


#: The builder's directory in the daemon's state directory.
FOLDER = "build"
WHAT = {
    STEPS: "steps of builds",
    CACHES: "directories of --mount=type=cache",
    CONTEXTS: "contexts of builds",
}


@dataclass(frozen=True, slots=True)
class Usage:
    """All of one kind as one row: the layers of steps are shared, and have no size each."""

    kind: str
    count: int
    size: int

    @property
    def description(self) -> str:
        return f"{WHAT[self.kind]}: {self.count}"


def folder_of(state_dir: Path, kind: str) -> Path:
    """Where the caches or the contexts are, each in a directory of its own."""
    return state_dir / FOLDER / IDS[kind]


async def measure(state_dir: Path, images: ImageStore) -> list[Usage]:
    """Return the kinds of which there is something."""
    found = [Usage(STEPS, len(images.builds), images.steps_size)]
    for kind in (CACHES, CONTEXTS):
        folder = folder_of(state_dir, kind)
        if count := await trio.to_thread.run_sync(_count, folder):
            found.append(Usage(kind, count, *await measure_trees([folder])))
    return [usage for usage in found if usage.count]


def _count(folder: Path) -> int:
    return len(list(folder.iterdir())) if folder.is_dir() else 0
