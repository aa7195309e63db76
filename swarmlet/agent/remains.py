"""What is left of a task's containers that have ended: how they did, and the ends of their logs.

A container that ends is replaced on its host, and nothing of that is written by the managers. So
its host keeps the last few, for `service ps` and `service logs`: with no more of their logs than
two files each, and their own files while there is room (keptfiles.py). They go when newer ones take
their places, or with the task.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import aclosing
from pathlib import Path

import trio

from swarmlet.agent import filling, imagevolumes
from swarmlet.agent.causes import Cause, leave_cause, read_cause
from swarmlet.agent.container import TASK_ID
from swarmlet.agent.entry import Entry
from swarmlet.agent.ids import attempt_of
from swarmlet.agent.keptfiles import Keeper
from swarmlet.agent.lifecycle import LOCAL_WINDOW, Exit, Phase
from swarmlet.agent.notes import leave_note, read_note
from swarmlet.agent.plaintext import plain
from swarmlet.agent.standalone.volumes import Volumes
from swarmlet.model import (
    ENDS_KEPT,
    LOG_TAIL_LINE_CHARACTERS,
    LOG_TAIL_LINES,
    Desired,
    End,
    TaskId,
    last_words,
)
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Beside the log of each container of a task, from its second attempt on.
EARLIER_NOTE = "earlier"


@dataclass(frozen=True, slots=True)
class Earlier:
    ends: tuple[End, ...]


class Remains:
    """*why* puts a failure into words (Worker._why); *is_removed* says what a user removes."""

    def __init__(
        self,
        supervisor: Supervisor,
        volumes: Volumes,
        why: Callable[[str, BaseException], str],
        is_removed: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._is_removed = is_removed
        self._supervisor = supervisor
        self._volumes = volumes
        self._why = why
        self.files = Keeper(supervisor)

    async def blame(self, entry: Entry, container: str, fault: str) -> None:
        """Note that *container* is to be stopped for a *fault* that a check or a hook has found."""
        await self.note_cause(entry, container, Cause(fault=fault))

    async def note_cause(self, entry: Entry, container: str, cause: Cause) -> None:
        """Keep why one of the entry's containers is ended, also for the next daemon."""
        there = self._supervisor.state_of
        entry.causes = {id_: one for id_, one in entry.causes.items() if there(id_)}
        entry.causes[container] = cause
        await leave_cause(self._supervisor, container, cause)

    def recall_cause(self, entry: Entry, container: str) -> None:
        if cause := read_cause(self._supervisor, container):
            entry.causes[container] = cause

    async def note_ends(self, entry: Entry, container: str) -> None:
        """Keep with a new *container* how earlier attempts ended: their containers may not stay."""
        if entry.ends:
            note = self._note(container)
            await trio.to_thread.run_sync(leave_note, note, Earlier(entry.ends))

    def recall_ends(self, entry: Entry, states: Sequence[ContainerState]) -> None:
        """From the newest of the task's containers that has the note."""
        notes = (read_note(self._note(one.id), Earlier) for one in reversed(states))
        entry.ends = next((note.ends for note in notes if note), ())

    def _note(self, container: str) -> Path:
        return Path(self._supervisor.table.place_of(container).state, EARLIER_NOTE)

    async def lay_aside(self, entry: Entry, exited: Exit) -> None:
        """The entry's container has ended, and another one is to take its place."""
        container, entry.container = entry.container, ""
        end = _end_of(container, exited, entry.log_tail, entry.error)
        earlier = [known for known in entry.ends if known.container != container]
        await self._remember(entry, [*earlier, end])
        await self.keep_log(entry, container)

    async def find_again(self, entry: Entry, states: Iterable[ContainerState]) -> None:
        """Take over what an earlier daemon laid aside, and add the ends that it did not note."""
        ends = {end.container: end for end in entry.ends}
        for state in states:
            if state.status is not Status.EXITED:
                await self.remove(state.id)
            elif state.id not in ends:
                ends[state.id] = _end_of(state.id, entry.exit_of(state), await self.tail(state.id))
        await self._remember(entry, sorted(ends.values(), key=lambda end: end.attempt))

    async def _remember(self, entry: Entry, ends: Sequence[End]) -> None:
        entry.ends = tuple(ends[-ENDS_KEPT:])
        for forgotten in ends[:-ENDS_KEPT]:
            await self.remove(forgotten.container)

    async def keep_log(self, entry: Entry, container: str) -> None:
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
            await self._remove_volumes(state)
        except* Exception as failures:
            reason = self._why(f"container/{container}", failures)
            logger.warning("log of a container not kept id=%s reason=%s", container, reason)
            await self.remove(container)

    async def remove_unwanted(self, entry: Entry, desired: Desired) -> None:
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

    async def forget(self, entry: Entry) -> None:
        """Remove the entry's container, if it has one, and keep nothing of it."""
        if entry.container:
            await self.remove(entry.container)
            entry.container = ""

    async def remove(self, container: str) -> None:
        try:
            state = self._supervisor.state_of(container)
            await self._supervisor.remove(container, force=True)
            if state is not None:
                await self._remove_volumes(state)
        except* Exception as failures:
            reason = self._why(f"container/{container}", failures)
            logger.warning("container not removed id=%s reason=%s", container, reason)

    async def _remove_volumes(self, state: ContainerState) -> None:
        names = (point.source for point in imagevolumes.of_container(state))
        await filling.remove_unused(self._volumes, names)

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
    """The containers of each task, oldest first, without those that were run by hand."""
    found: dict[TaskId, list[ContainerState]] = {}
    for state in sorted(states, key=lambda state: attempt_of(state.id)):
        if task := state.spec.annotations.get(TASK_ID, ""):
            found.setdefault(TaskId(task), []).append(state)
    return found


def is_own_end(end: End) -> bool:
    """A power cut is not the task's doing, nor is an end that a user brought about."""
    return end.exit_code is not None and not end.by_hand


def recall_failure(entry: Entry) -> None:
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
        by_hand=exited.by_hand,
    )
