"""Which names mean replicated volumes, and whether a container on this host may use one now.

This is all that the engine knows of them. The node fills it in from its assignment, and
agent/storage/ mounts the volumes whose writer this node is.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import NamedTuple

from swarmlet.model import ReplicatedVolume
from swarmlet.util.waiting import Notifier

#: In the state directory it has this node's copies, and in the run directory their mounts.
FOLDER = "replicated"
REQUIREMENTS = FUSE, LOOP, E2FSPROGS = "FUSE", "loop devices", "e2fsprogs"
PROGRAMS = ("mke2fs", "e2fsck", "resize2fs")
#: Not the daemon's own, which may lead to a file server: the event loop looks for the programs.
PATH = "/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin"
#: A size is reported with so many significant bits, so that few changes are news.
SIZE_BITS = 6


def missing_requirements() -> dict[str, str]:
    """Return what this host lacks to hold a copy, each with the remedy."""
    missing = {}
    if not os.path.exists("/dev/fuse"):
        missing[FUSE] = "modprobe fuse"
    if not os.path.exists("/dev/loop-control"):
        missing[LOOP] = "modprobe loop"
    if not all(shutil.which(program, path=PATH) for program in PROGRAMS):
        missing[E2FSPROGS] = "apt install e2fsprogs"
    return missing


def rounded(size: int) -> int:
    shift = max(0, size.bit_length() - SIZE_BITS)
    return size >> shift << shift


class Obstacle(NamedTuple):
    """Why a volume cannot be used now."""

    text: str
    #: It is expected to pass within seconds, so a client may wait for that.
    is_brief: bool = False


class Mounted(NamedTuple):
    name: str
    epoch: int


class ReplicatedVolumes:
    """Changed by the event loop only. Threads may read *by_name*, which is replaced as a whole."""

    def __init__(self) -> None:
        self.by_name: Mapping[str, ReplicatedVolume] = {}
        self.by_id: Mapping[str, ReplicatedVolume] = {}  # with those that were removed
        self.changed = Notifier()
        #: Returns a block within which a directory has the volume of this id as of one instant.
        self.snapshot: Callable[[str], AbstractAsyncContextManager[Path]] | None = None
        self._node = ""
        self._name_of: Callable[[str], str] = str
        self._local: dict[str, Mounted | Obstacle] = {}

    def assign(
        self, records: Iterable[ReplicatedVolume], node: str, name_of: Callable[[str], str]
    ) -> None:
        """Take the swarm's *records*. This host is *node*, and *name_of* names any node."""
        self._node, self._name_of = node, name_of
        self.by_id = {record.id: record for record in records}
        self.by_name = {one.name: one for one in self.by_id.values() if not one.removed}
        self._local = {id_: one for id_, one in self._local.items() if id_ in self.by_id}
        self.changed.ring()

    def note(self, id_: str, state: Mounted | Obstacle) -> None:
        """Say how far this node is with a volume whose writer it is."""
        if self._local.get(id_) != state:
            self._local[id_] = state
            self.changed.ring()

    def obstacle(self, name: str) -> Obstacle | None:
        """Return None if the volume of the swarm's that has this name is mounted for new users."""
        record = self.by_name[name]
        if not record.writer:
            return Obstacle(f"volume {name} has not been placed on a node yet", is_brief=True)
        if record.writer != self._node:
            writer, here = self._name_of(record.writer), self._name_of(self._node)
            return Obstacle(
                f"volume {name} is mounted on {writer}: use it there, or bring it here with "
                f"`swarmlet volume move {name} {here}`",
                is_brief=record.next_writer == self._node,
            )
        if record.next_writer:
            return Obstacle(f"volume {name} is moving to {self._name_of(record.next_writer)}")
        local = self._local.get(record.id)
        if isinstance(local, Obstacle):
            return Obstacle(f"volume {name} {local.text}", local.is_brief)
        if local != (name, record.epoch) or not record.formatted:
            return Obstacle(f"volume {name} is being mounted", is_brief=True)
        return None
