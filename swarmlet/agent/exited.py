"""Keeps the exit status, the log tail and the files of a task's containers that have exited.

A container that ends is replaced on its host, and nothing of that is written by the managers. So
its host keeps the last few, for `service ps` and `service logs`: with no more of their logs than
two files each, and their own files while there is room (exited.py). They go when newer ones take
their places, or with the task.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import NamedTuple

import trio

from swarmlet.agent.lifecycle import LOCAL_WINDOW, Exit, Phase
from swarmlet.agent.task import LocalTask
from swarmlet.engine.executor import Executor
from swarmlet.engine.health.checker import plain
from swarmlet.engine.taskids import TASK_ID, attempt_of
from swarmlet.engine.volumes.anonymous import image_volumes_of, remove_unused
from swarmlet.model import (
    ENDS_KEPT,
    LOG_TAIL_LINE_CHARACTERS,
    LOG_TAIL_LINES,
    Desired,
    End,
    TaskId,
    last_words,
)
from swarmlet.runtime.diskusage import measure_usage
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.rootfs import upper_of
from swarmlet.runtime.state import ContainerState, KeptFiles, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

# The files of a task's containers that have ended, such as a dump or a program's own log.
#
# Only the container's own layer stays. It keeps neither an image nor a volume from being removed,
# and all such layers together take a small share of the disk's free room, so they shrink as it
# fills up.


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


class FileRetention:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._added = Notifier()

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
            since = self._added.rung
            if not self._kept():
                await self._added.wait_beyond(since)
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
                logger.info("files of an ended container removed to free space id=%s", container)
            except (RuntimeFailure, OSError) as exc:
                if self._supervisor.state_of(container):  # else it was removed meanwhile
                    logger.warning("files not removed id=%s reason=%s", container, exc)


class ExitedContainers:
    """*why* puts a failure into words (Worker._why)."""

    def __init__(self, executor: Executor, why: Callable[[str, BaseException], str]) -> None:
        self._runs = executor.records
        self._executor = executor
        self._supervisor = executor.supervisor
        self._why = why
        self.files = FileRetention(executor.supervisor)

    def _is_removed(self, container: str) -> bool:
        return self._runs.of(container).is_removed

    async def note_ends(self, entry: LocalTask, container: str) -> None:
        """Keep with a new *container* how earlier attempts ended: their containers may not stay."""
        if entry.ends:
            await self._runs.store(container, earlier=entry.ends)

    def recall_ends(self, entry: LocalTask, states: Sequence[ContainerState]) -> None:
        """From the newest of the task's containers whose record has any."""
        recorded = (self._runs.of(one.id).earlier for one in reversed(states))
        entry.ends = next(filter(None, recorded), ())

    async def retire(self, entry: LocalTask, exited: Exit) -> None:
        """The entry's container has ended, and another one is to take its place."""
        container, entry.main.container = entry.container, ""
        end = _end_of(container, exited, entry.log_tail, entry.error)
        earlier = [known for known in entry.ends if known.container != container]
        await self._remember(entry, [*earlier, end])
        await self.keep_log(entry, container)

    async def find_again(self, entry: LocalTask, states: Iterable[ContainerState]) -> None:
        """Take over what an earlier daemon laid aside, and add the ends that it did not note."""
        ends = {end.container: end for end in entry.ends}
        for state in states:
            if state.status is not Status.EXITED:
                await self.remove(state.id)
            elif state.id not in ends:
                ends[state.id] = _end_of(state.id, entry.exit_of(state), await self.tail(state.id))
        await self._remember(entry, sorted(ends.values(), key=lambda end: end.attempt))

    async def _remember(self, entry: LocalTask, ends: Sequence[End]) -> None:
        entry.ends = tuple(ends[-ENDS_KEPT:])
        for forgotten in ends[:-ENDS_KEPT]:
            await self.remove(forgotten.container)

    async def keep_log(self, entry: LocalTask, container: str) -> None:
        """Clear an ended container away but for its log and files; if that fails, remove it."""
        state = self._supervisor.state_of(container)
        if state is None or state.exit is None:
            await self.remove(container)  # it never ran
            return
        is_going = entry.task is None or entry.task.desired is Desired.REMOVE
        try:
            if is_going or self._is_removed(container):
                await self._supervisor.keep_log(container)
            else:
                await self.files.keep(state)
            await remove_unused(self._executor.volumes, image_volumes_of(state))
        except* Exception as failures:
            reason = self._why(f"container/{container}", failures)
            logger.warning("log of a container not kept id=%s reason=%s", container, reason)
            await self.remove(container)

    async def remove_unwanted(self, entry: LocalTask, desired: Desired) -> None:
        """Finish a user's `rm` once a successor runs, or the managers know that none will.

        Until then only that container tells the next daemon that the task has run.
        """
        replaced = [end.container for end in entry.ends]
        if entry.progress.phase is Phase.ENDED and desired > Desired.RUNNING:
            replaced.append(entry.container)
        elif entry.progress.phase is not Phase.RUNNING:
            return
        for container in filter(self._is_removed, replaced):
            if self._supervisor.state_of(container):
                await self.remove(container)

    async def forget(self, entry: LocalTask) -> None:
        """Remove the entry's container, if it has one, and keep nothing of it."""
        if entry.container:
            await self.remove(entry.container)
            entry.main.container = ""

    async def remove(self, container: str) -> None:
        try:
            await self._executor.remove(container)
        except* Exception as failures:
            reason = self._why(f"container/{container}", failures)
            logger.warning("container not removed id=%s reason=%s", container, reason)

    async def tail(self, container: str) -> tuple[str, ...]:
        """The last lines that a container wrote."""
        lines: list[str] = []
        state = self._supervisor.state_of(container)
        if state is None or not state.spec.log.has_file:
            return ()  # each restart would wait for the journal
        try:
            log = self._supervisor.log_pieces(container, tail=LOG_TAIL_LINES)
            async with aclosing(log):
                async for piece in log:
                    found = [line for _, _, written in piece for line in written]
                    texts = [plain(line.decode(errors="replace")) for line in found]
                    lines += [text[:LOG_TAIL_LINE_CHARACTERS] for text in texts]
        except Exception as exc:
            logger.debug("log not read container=%s reason=%s", container, exc)
        return tuple(lines[-LOG_TAIL_LINES:])


def by_task(states: Iterable[ContainerState]) -> dict[TaskId, list[ContainerState]]:
    """The containers of each task, oldest first, without the standalone ones."""
    found: dict[TaskId, list[ContainerState]] = {}
    for state in sorted(states, key=lambda state: attempt_of(state.id)):
        if task := state.spec.annotations.get(TASK_ID, ""):
            found.setdefault(TaskId(task), []).append(state)
    return found


def is_own_end(end: End) -> bool:
    """A power cut is not the task's doing, nor is an end that a user brought about."""
    return end.exit_code is not None and not end.by_hand


def recall_failure(entry: LocalTask) -> None:
    """Of a task that was stopped just after it had failed, show the failure."""
    last = entry.ends[-1] if entry.ends else None
    if last is None or not is_own_end(last):
        return
    if not entry.error and time.time() - last.at < LOCAL_WINDOW:
        entry.error, entry.exit_code = last.error, last.exit_code
        entry.log_tail = (last.last_words,) if last.last_words else ()


def _end_of(container: str, exited: Exit, log_tail: Sequence[str], error: str = "") -> End:
    return End(
        attempt=attempt_of(container),
        at=exited.at,
        container=container,
        exit_code=None if exited.lost else exited.code,
        error=error or exited.text,
        last_words=last_words(log_tail),
        by_hand=exited.by_user,
    )
