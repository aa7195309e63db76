"""What a repository holds, what may be removed from it, and what a restore takes. Pure.

Every snapshot has the tags `swarmlet`, `cluster=ID` and `run=ID`. A manifest also has `manifest`,
`outcome=complete` or `outcome=partial`, and `part=ID` for each snapshot of an older run that it
needs. Release 1.0.0 wrote `uses=RUN` for those, which keeps all snapshots of that run.
"""

from __future__ import annotations

import hashlib
import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, field
from datetime import datetime
from typing import Any

from swarmlet.util.records import dataclass

TAG = "swarmlet"
FORMAT = 2
_SINCE_2 = frozenset({"directories", "is_live", "index", "patch", "is_busy"})
MANIFEST_FILE, STATE_FILE = "manifest.json", "swarm.backup"
#: Snapshots without a manifest may be of a run that is still going on, for this many seconds.
UNFINISHED_SECONDS = 2 * 86_400


@dataclass(frozen=True, slots=True)
class Snapshot:
    id: str
    at: float
    tags: tuple[str, ...]
    tree: str = ""

    @classmethod
    def read(cls, row: Mapping[str, Any]) -> Snapshot:
        at = datetime.fromisoformat(row["time"]).timestamp()
        return cls(row["id"], at, tuple(row["tags"]), row["tree"])

    def values(self, key: str) -> list[str]:
        return [tag.partition("=")[2] for tag in self.tags if tag.startswith(f"{key}=")]

    def value(self, key: str) -> str:
        return next(iter(self.values(key)), "")


@dataclass(frozen=True, slots=True, kw_only=True)
class Volume:
    """A volume, or the directory of a bind mount, whose name is its absolute path."""

    name: str
    node: str  # "" for a replicated volume, which is saved once
    hostname: str
    is_used: bool = False  # by a service
    labels: Mapping[str, str] = field(default_factory=dict)
    options: Mapping[str, str] = field(default_factory=dict)
    run: str = ""  # that saved it; "" if none could
    snapshot: str = ""  # "" also if it is excluded, or its files are on a file server
    is_live: bool = False  # it was read while it could change, for lack of room for a copy
    #: The snapshots of archives.py. With an *index*, the tar may be that of an older run.
    index: str = ""
    patch: str = ""
    is_busy: bool = False  # too much had changed for a patch, so the next run does not try one

    @property
    def is_directory(self) -> bool:
        return self.name.startswith("/")

    @property
    def snapshots(self) -> list[str]:
        return list(filter(None, (self.snapshot, self.index, self.patch)))

    @property
    def title(self) -> str:
        return f"{'directory' if self.is_directory else 'volume'} {self.name}"

    @property
    def file(self) -> str:
        if self.is_directory:
            return f"{self.node}-{hashlib.sha256(self.name.encode()).hexdigest()[:16]}.tar"
        return f"{self.node or 'replicated'}-{self.name[:200]}.tar"


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    run: str
    node: str  # the manager whose identity is in the state
    state: str  # its snapshot
    volumes: tuple[Volume, ...]
    directories: tuple[Volume, ...] = ()

    def parts(self) -> Iterator[tuple[str, list[str]]]:
        """Yield what is in the backup, and the snapshots that it needs."""
        yield "the swarm's state", [self.state]
        for one in (*self.volumes, *self.directories):
            yield one.title, one.snapshots

    def write(self) -> bytes:
        """Format 1 if that can say it all, so that 1.0.0 can still restore it."""
        found = asdict(
            self,
            dict_factory=lambda pairs: {
                key: value for key, value in pairs if value or key not in _SINCE_2
            },
        )
        is_new = any(_SINCE_2 & one.keys() for one in (found, *found["volumes"]))
        return json.dumps({"format": FORMAT if is_new else 1, **found}).encode()

    @classmethod
    def read(cls, content: bytes) -> Manifest:
        """Raises ValueError."""
        try:
            found = json.loads(content)
            if found.pop("format") > FORMAT:
                raise ValueError("a newer release of swarmlet wrote it")
            for key in ("volumes", "directories"):
                found[key] = tuple(Volume(**one) for one in found.get(key, ()))
            return cls(**found)
        except (KeyError, TypeError, AttributeError) as exc:
            raise ValueError(repr(exc)) from None


def manifests(snapshots: Iterable[Snapshot]) -> list[Snapshot]:
    """Return one snapshot for each backup, the oldest first."""
    return sorted((one for one in snapshots if one.value("outcome")), key=lambda one: one.at)


def needs(manifest: Manifest, earlier: Iterable[Volume], *, by_run: bool) -> list[str]:
    """Return the tags that name what a backup takes from the *earlier* one."""
    if by_run:
        runs = {one.run for one in manifest.volumes} - {"", manifest.run}
        return [f"uses={run}" for run in sorted(runs)]
    older = {part for one in earlier for part in one.snapshots}
    return sorted({f"part={one[:8]}" for _, ids in manifest.parts() for one in ids if one in older})


def damaged(snapshots: Collection[Snapshot], lacking: Collection[str]) -> set[str]:
    """Return the backups that need a snapshot which is gone, or is one of *lacking*."""
    runs = {one.value("run") for one in snapshots if one.id in lacking}
    intact = {one.id[:8] for one in snapshots if one.id not in lacking}
    return {
        one.value("run")
        for one in manifests(snapshots)
        if runs & {one.value("run"), *one.values("uses")} or not {*one.values("part")} <= intact
    }


def other_swarms(snapshots: Iterable[Snapshot], cluster: str) -> set[str]:
    return {one.value("cluster") for one in snapshots} - {"", cluster}


def with_older_copies(
    volumes: Iterable[Volume], silent_nodes: Collection[str], earlier: Iterable[Volume]
) -> tuple[Volume, ...]:
    """Fill the gaps of a partial run from the run before, so that no last copy is ever removed."""
    found = {(one.node, one.name): one for one in volumes}
    for old in earlier:
        new = found.get((old.node, old.name))
        if (old.node in silent_nodes) if new is None else not new.run:
            found[old.node, old.name] = old
    return tuple(found.values())


def removable(
    snapshots: Collection[Snapshot], expired: Collection[str], now: float
) -> tuple[list[str], list[str]]:
    """Return the manifests, and the other snapshots, that may go if the *expired* manifests do."""
    backups = manifests(snapshots)
    kept = [one for one in backups if one.id not in expired]
    needed = {run for one in kept for run in (one.value("run"), *one.values("uses"))}
    finished = {run for one in backups for run in (one.value("run"), *one.values("uses"))}
    needed_parts = {part for one in kept for part in one.values("part")}
    known_parts = {part for one in backups for part in one.values("part")}
    parts = [
        one.id
        for one in snapshots
        if not one.value("outcome") and one.value("run") not in needed
        if one.id[:8] not in needed_parts
        if one.value("run") in finished
        or one.id[:8] in known_parts
        or one.at < now - UNFINISHED_SECONDS
    ]
    return [one.id for one in backups if one.id in expired], parts


def volumes_for_host(manifest: Manifest) -> tuple[list[Volume], list[Volume]]:
    """Return the plain volumes that a restored manager gets, and those that it does not get.

    A host has one volume of a name. One that a service uses goes first, and then the manager's
    own. Between equal claims of other nodes nothing is guessed.
    """
    by_name: defaultdict[str, list[Volume]] = defaultdict(list)
    plain = [one for one in manifest.volumes if one.node]
    replicated = {one.name for one in manifest.volumes if not one.node}
    for one in (one for one in plain if one.name not in replicated):
        by_name[one.name].append(one)
    chosen: list[Volume] = []
    for same in by_name.values():
        rivals: Sequence[Volume] = [one for one in same if one.is_used] or same
        rivals = [one for one in rivals if one.node == manifest.node] or rivals
        if len(rivals) == 1 and rivals[0].run:
            chosen += rivals
    taken = {(one.node, one.name) for one in chosen}
    return chosen, [one for one in plain if (one.node, one.name) not in taken]
