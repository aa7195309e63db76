"""The files of a task's containers that have ended, such as a dump or a program's own log.

Only the container's own layer stays. It keeps neither an image nor a volume from being removed, and
all such layers together take a small share of the disk's free room, so they shrink as it fills up.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import trio

from swarmlet.runtime.diskusage import measure_usage
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.rootfs import upper_of
from swarmlet.runtime.state import ContainerState, KeptFiles
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.waiting import Bell

logger = logging.getLogger(__name__)

#: Of the room that would be free without them.
SHARE = 1 / 20
#: Seconds between two looks at the disk while any are kept.
LOOK_EVERY = 30.0
#: Up to this they wait for the next look, which goes through all: hundreds may end at once.
SMALL_BYTES = 1 << 20
#: What a file takes besides its length, at most: the rest of its last block.
BLOCK_BYTES = 4096


class Room(NamedTuple):
    size: float
    inodes: float


def surplus(states: Iterable[ContainerState], free: Room) -> list[str]:
    """Return the containers whose files have to go. Pure.

    Those that ended last stay. One that is too large does not push out the others.
    """
    kept = [(one.exit.finished_at, one.id, one.files) for one in states if one.exit and one.files]
    size = (free.size + sum(_on_disk(files) for _, _, files in kept)) * SHARE
    inodes = (free.inodes + sum(files.inodes for _, _, files in kept)) * SHARE
    found = []
    for _, id_, files in sorted(kept, reverse=True):
        if _on_disk(files) <= size and files.inodes <= inodes:
            size, inodes = size - _on_disk(files), inodes - files.inodes
        else:
            found.append(id_)
    return found


def _on_disk(files: KeptFiles) -> int:
    return files.size + files.inodes * BLOCK_BYTES


def _free_at(folder: Path) -> Room:
    disk = os.statvfs(folder)
    # Some file systems have as many inodes as there is room for, and say 0 of 0.
    return Room(disk.f_bavail * disk.f_frsize, disk.f_favail if disk.f_files else float("inf"))


class Keeper:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._added = Bell()

    async def keep(self, state: ContainerState) -> None:
        """Clear an ended container away but for its log and, if there is room, its files."""
        files = state.files if state.is_reduced else await self._measure(state)
        await self._supervisor.keep_log(state.id, files)
        if files is not None:
            self._added.ring()
            if _on_disk(files) > SMALL_BYTES:  # it may have filled the disk for its successor
                await self._trim()

    async def run(self) -> None:
        """Give files up as the disk fills."""
        while True:
            rung = self._added.rung
            if not self._kept():
                await self._added.wait_beyond(rung)
            await self._trim()
            await trio.sleep(LOOK_EVERY)

    async def _measure(self, state: ContainerState) -> KeptFiles | None:
        layer, _ = upper_of(state.spec, self._supervisor.table.place_of(state.id))
        if not state.started_at or not os.path.isdir(layer):  # noqa: ASYNC240 (just used)
            return None
        ((size, inodes),) = await measure_usage([layer])
        return KeptFiles(size=size, inodes=inodes, mounts=state.spec.mounts)

    def _kept(self) -> list[ContainerState]:
        return [state for state in self._supervisor.containers.values() if state.files]

    async def _trim(self) -> None:
        try:
            free = await trio.to_thread.run_sync(_free_at, self._supervisor.table.state_dir)
        except OSError:
            free = Room(0, 0)
        for container in surplus(self._kept(), free):
            try:
                await self._supervisor.keep_log(container)
                logger.info("files of an ended container removed for room id=%s", container)
            except (RuntimeFailure, OSError) as exc:
                if self._supervisor.state_of(container):  # else it was removed meanwhile
                    logger.warning("files not removed id=%s reason=%s", container, exc)
