"""The table of this host's containers, kept in step with the zygote and the state files.

`ContainerTable` has the connection to the zygote, follows exits, and tells subscribers. What
changes a container on purpose is in supervisor.py. Each entry is a frozen `ContainerState`; the
truth is the zygote's list and the state files, from which adoption.py builds the table again
after a restart.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import math
import os
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

import trio

from swarmlet.files.bootid import boot_id
from swarmlet.runtime import adoption, cgroups, hoststeps
from swarmlet.runtime.client import Answer, Client, connect, greet
from swarmlet.runtime.failures import NoSuchContainer, RuntimeFailure, ZygoteLost, of_step
from swarmlet.runtime.fdstore import DescriptorStore
from swarmlet.runtime.freezer import Freezer
from swarmlet.runtime.host import Host
from swarmlet.runtime.logs import journald as journal
from swarmlet.runtime.logs.options import log_request
from swarmlet.runtime.plan import removal
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.sessions import close_all
from swarmlet.runtime.spec import ContainerSpec
from swarmlet.runtime.state import (
    ContainerState,
    ExitStatus,
    Status,
    write_state,
)
from swarmlet.runtime.steps import ChildStep, HostStep, RemoveCgroup, RemoveTree
from swarmlet.util.backoff import Backoff
from swarmlet.util.prefixes import ByPrefix
from swarmlet.util.waiting import Notifier, run_long

logger = logging.getLogger(__name__)

#: Seconds that an operation waits for a lost zygote to be replaced.
RECONNECT_TIMEOUT = 10.0
#: Seconds between two tries to have a zygote, doubled up to the second.
BACKOFF_MIN, BACKOFF_MAX = 0.1, 5.0
#: Tries before `run` says that it cannot begin. The first may meet a zygote of another version.
FIRST_TRIES_MAX = 3
#: Seconds between two looks at what could not be removed.
LOOK_AGAIN = 60.0
#: Seconds that a pause waits for execs that are being made: one that hangs must not keep it out.
BIRTH_TIMEOUT = 5.0


class Subscription:
    """Which containers have changed since the last look.

    Bounded by the number of containers: changes of one that were not yet taken become one. The
    value is the state as it is when it is taken, None when the container is gone.
    """

    def __init__(self, find: Callable[[str], ContainerState | None]) -> None:
        self.find = find
        self._changed: dict[str, None] = {}
        self._wake = trio.Event()

    def _note(self, container_id: str) -> None:
        self._changed[container_id] = None
        self._wake.set()

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> tuple[str, ContainerState | None]:
        while not self._changed:
            self._wake = trio.Event()
            await self._wake.wait()
        container_id = next(iter(self._changed))
        del self._changed[container_id]
        return container_id, self.find(container_id)


class Record:
    """An entry of the table, and who may change it: the holder of *lock*, and the event loop."""

    def __init__(self, state: ContainerState) -> None:
        self.state = state
        self.lock = trio.Lock()
        self.stillness = Freezer()
        self._births: set[trio.Event] = set()  # of execs; each is set when it is over
        self.exited = trio.Event()  # also when it is removed
        self.at_end: set[Callable[[], None]] = set()  # called then, before a next run can begin
        self.early_exit: dict[str, Any] | None = None  # it died before "created" was noted
        #: its terminal or the end of its input, which would hang up or end with the zygote's; None:
        #: the zygote was not asked
        self.held: list[int] | None = None
        if state.exit is not None:
            self.exited.set()

    @asynccontextmanager
    async def entering(self) -> AsyncIterator[None]:
        """Within the block an exec is made, and a pause waits. Raises RuntimeFailure.

        A child that is born frozen would keep all that the zygote has open, of every container.
        """
        if self.state.status is Status.RUNNING and self.lock.locked():
            async with self.lock:  # a pause may be under way
                pass
        if self.state.status is not Status.RUNNING:
            text = f"the container is {self.state.status.value}, not running"
            raise RuntimeFailure(self.state.id, text)
        self._births.add(birth := trio.Event())
        try:
            yield
        finally:
            self._births.remove(birth)
            birth.set()

    async def wait_for_births(self) -> None:
        """Wait for the execs that are being made. With *lock* held no further ones begin."""
        with trio.move_on_after(BIRTH_TIMEOUT):
            for birth in list(self._births):
                await birth.wait()

    def end(self) -> None:
        """It has exited, or is gone altogether."""
        self.exited.set()
        while self.at_end:
            self.at_end.pop()()
        self.let_go()

    def let_go(self) -> None:
        """Let its input end."""
        close_all(self.held or [])
        self.held = []


class ExecEnd:
    """The exit of an exec, for the caller that waits."""

    def __init__(self) -> None:
        self.facts: dict[str, Any] = {}  # from when it runs on
        self.done = trio.Event()
        self.status = ExitStatus.of(None, 0.0, oom_killed=False)

    def finish(self, wait_status: int | None, at: float) -> None:
        self.status = ExitStatus.of(wait_status, at, oom_killed=False)
        self.done.set()


class ContainerTable:
    """All containers under one run directory, state directory and cgroup. One task runs `run`."""

    #: where the journal listens
    journal = journal.SOCKET

    def __init__(self, run_dir: Path, state_dir: Path, host: Host, driver: cgroups.Driver) -> None:
        self.run_dir = run_dir
        self.state_dir = state_dir
        self._folders = str(state_dir / "containers"), str(run_dir / "containers")
        self.host = host
        self.driver = driver
        self.zygote_pid = 0
        self.records = ByPrefix[Record]()
        self.added = 0  # how many records there ever were
        self.execs: dict[tuple[str, str], ExecEnd] = {}
        self._subscriptions: list[Subscription] = []
        self.client: Client | None = None
        self.deposit = DescriptorStore()
        self._connected = trio.Event()
        self.left_over = Notifier()  # something could not be removed
        self.boot_id = boot_id()

    # Life.

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Supervise until cancelled, which leaves zygote and containers as they are.

        Usable when every container that was left by an earlier daemon is in the table.
        """
        for folder in (self.run_dir, self.state_dir):
            await trio.to_thread.run_sync(hoststeps.make_directory, str(folder))
        for folder in (self.run_dir / "containers", self.state_dir / "containers"):
            await trio.to_thread.run_sync(hoststeps.make_directory, str(folder))
        await adoption.load(self)
        try:
            await self._stay_connected(task_status)
        finally:
            for record in self.records.values():
                record.let_go()
            if not self.records:
                # The parents of all groups: a few rmdirs, so not worth a thread.
                hoststeps.execute(self.driver.prunes())

    async def _stay_connected(self, task_status: trio.TaskStatus[None]) -> None:
        backoff, started, tries = Backoff(BACKOFF_MIN, BACKOFF_MAX), False, 0
        while True:
            try:
                client = await connect(self.run_dir)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._listen, client, nursery.cancel_scope)
                    await self._hold_all(client)
                    self.zygote_pid = await greet(client, self.deposit.rescue)
                    await self.deposit.connect(client)
                    # What is removed from now on, this one has to forget.
                    self.client = client
                    await adoption.adopt(self, client)
                    await self._hold_all(client)
                    nursery.start_soon(self._remove_left_over)
                    self._connected.set()
                    logger.info(
                        "zygote connected pid=%d containers=%d", self.zygote_pid, len(self.records)
                    )
                    backoff.reset()
                    if not started:
                        started = True
                        task_status.started()
                    await trio.sleep_forever()
            except* (ZygoteLost, OSError) as failures:
                tries += 1
                if not started and tries >= FIRST_TRIES_MAX:
                    raise
                logger.warning("zygote failed reason=%s", failures.exceptions[0])
            self.client = None
            self._connected = trio.Event()
            logger.warning("zygote lost pid=%d", self.zygote_pid)
            await backoff.sleep()

    @contextlib.contextmanager
    def contained(self, container_id: str) -> Iterator[None]:
        """Log what fails for one container, so that the others are served; raise ZygoteLost."""
        try:
            yield
        except ZygoteLost:
            raise
        except Exception as exc:
            logger.error("container not followed id=%s reason=%s", container_id, exc, exc_info=exc)

    async def _hold_all(self, client: Client) -> None:
        for container_id, record in list(self.records.items()):
            with self.contained(container_id):
                await self.hold(client, record)

    async def _listen(self, client: Client, scope: trio.CancelScope) -> None:
        await client.run(self._hear)
        scope.cancel()

    async def hold(self, client: Client, record: Record) -> None:
        """Take descriptors that keep the container's input open, for the next zygote."""
        state = record.state
        has_input = state.spec.process.stdin or state.spec.process.terminal
        if has_input and state.status.alive and record.held is None:
            answer = await client.request("hold", id=state.id)
            if record.held is not None:  # since it was asked: it has ended, or been let go
                close_all(answer.descriptors)
            elif "failed" not in answer.fields:
                record.held = answer.descriptors

    async def take_facts(self, record: Record, facts: dict[str, Any]) -> None:
        if record.state.exit is not None:
            return  # the event of its end has overtaken this answer
        if facts["status"] == "exited":
            await self.note_exit(record, facts["wait_status"], facts["exited_at"])
            return
        status = Status(facts["status"])
        if status is Status.RUNNING and record.state.status is Status.PAUSED:
            status = Status.PAUSED
        self.change(
            record,
            status=status,
            pid=facts["pid"],
            start_ticks=facts["start_ticks"],
            started_at=facts["started_at"],
        )

    # Events.

    async def _hear(self, event: dict[str, Any]) -> None:
        with self.contained(event["id"]):
            await self._on_event(event)

    async def _on_event(self, event: dict[str, Any]) -> None:
        if event["exec"]:
            end = self.execs.pop((event["id"], event["exec"]), None)
            if end is not None:
                end.finish(event["wait_status"], event["exited_at"])
            return
        record = self.records.get(event["id"])
        if record is None:
            return
        if record.state.status is Status.CREATING:
            record.early_exit = event
            return
        if record.state.status is Status.CREATED and event["started_at"]:
            # Its end has overtaken the answer to its start.
            self.change(record, status=Status.RUNNING, started_at=event["started_at"])
        await self.note_exit(record, event["wait_status"], event["exited_at"])

    async def note_exit(self, record: Record, wait_status: int | None, at: float) -> None:
        state = record.state
        if state.exit is not None:
            return
        kills = 0
        with self.contained(state.id):  # even if this fails, the exit is noted
            kills = self.driver.oom_kills(state.id)  # one read of a file that is not on a disk
            if state.spec.namespaces.pid != "private":
                # No PID namespace dies with the first process: the rest of the group ends here.
                await trio.to_thread.run_sync(self.driver.kill, state.id)
        status = ExitStatus.of(wait_status, at, oom_killed=kills > 0)
        if status.lost and self._is_of_this_boot(state):
            status = replace(status, unseen=True)
        found = record.state.status
        after = found if found is Status.REMOVING else Status.EXITED
        self.change(record, status=after, exit=status, oom_kills=kills)
        record.end()
        logger.info(
            "container exited id=%s code=%d signal=%s oom_killed=%s",
            state.id,
            status.code,
            status.signal,
            status.oom_killed,
        )

    def _is_of_this_boot(self, state: ContainerState) -> bool:
        """A host that is a container itself keeps its boot id, but not its run directory."""
        return state.boot_id == self.boot_id and os.path.isdir(self.place_of(state.id).run)

    def change(self, record: Record, **changes: Any) -> None:
        record.state = record.state.changed(**changes)
        self._notify(record.state.id)

    def _notify(self, container_id: str) -> None:
        for subscription in self._subscriptions:
            subscription._note(container_id)

    @asynccontextmanager
    async def subscribe(self) -> AsyncIterator[Subscription]:
        """Within the block, tell of each container that changes.

        The containers that are there now are told of first, so nothing is missed in between.
        """
        subscription = Subscription(self.state_of)
        self._subscriptions.append(subscription)
        for container_id in self.records:
            subscription._note(container_id)
        try:
            yield subscription
        finally:
            self._subscriptions.remove(subscription)

    # What is there.

    @property
    def containers(self) -> Mapping[str, ContainerState]:
        """A picture of every container, by id."""
        return {container_id: record.state for container_id, record in self.records.items()}

    def add(self, state: ContainerState) -> Record:
        record = self.records[state.id] = Record(state)
        self.added += 1
        return record

    def state_of(self, container_id: str) -> ContainerState | None:
        """The container as it is now; None if there is none."""
        record = self.records.get(container_id)
        return record.state if record is not None else None

    def has(self, record: Record) -> bool:
        """Whether it is not removed. If it is, its id may be that of the next run already."""
        return self.records.get(record.state.id) is record

    def find(self, container_id: str) -> Record:
        record = self.records.get(container_id)
        if record is None:
            raise NoSuchContainer(container_id, f"no such container: {container_id}")
        return record

    def place_of(self, container_id: str) -> Place:
        state, run = self._folders
        return Place(container_id, f"{state}/{container_id}", f"{run}/{container_id}")

    # The zygote and the host, with their failures.

    def streams_of(self, container_id: str, spec: ContainerSpec) -> dict[str, Any]:
        place = self.place_of(container_id)
        return {
            "stdin": spec.process.stdin and not spec.process.terminal,
            "stdout": place.stdout,
            "stderr": place.stderr,
            "terminal": spec.process.terminal,
            "log": log_request(container_id, spec.log, place.log, self.journal),
            "folder": place.state,
        }

    async def request(
        self, operation: str, descriptors: Iterable[int] = (), **fields: Any
    ) -> Answer:
        if not self._connected.is_set():
            with trio.move_on_after(RECONNECT_TIMEOUT):
                await self._connected.wait()
        client = self.client
        if client is None:
            raise ZygoteLost(fields["id"], "no zygote can be started", advice="see the log")
        return await client.request(operation, list(descriptors), **fields)

    async def ask(
        self,
        operation: str,
        container_id: str,
        descriptors: Iterable[int] = (),
        *,
        steps: Callable[[], Awaitable[Sequence[ChildStep]]] | None = None,
        **fields: Any,
    ) -> Answer:
        """Return the zygote's answer; raise RuntimeFailure for what failed.

        *steps* are the child's, in order: asked for when one of them has failed.
        """
        waits_for_next = not self._connected.is_set()
        answer = await self.request(operation, descriptors, id=container_id, **fields)
        if "failed" in answer.fields:
            if waits_for_next and answer.fields["failed"]["errno"] == errno.ESRCH:
                # The next zygote adopts what runs: a container that was only created is gone.
                text = "the container ended while the zygote was gone"
                raise ZygoteLost(container_id, text, errno=errno.ESRCH, advice="start it again")
            known = await steps() if steps is not None else ()
            await self._raise_failed(container_id, answer.fields["failed"], known)
        return answer

    async def _raise_failed(
        self, container_id: str, failed: Mapping[str, Any], steps: Sequence[ChildStep]
    ) -> NoReturn:
        state = self.state_of(container_id)
        kills = await trio.to_thread.run_sync(self.driver.oom_kills, container_id)
        # In one that has started, any process may have been killed, and long ago.
        if kills and state is not None and not state.started_at:
            text = "the memory limit killed the container before it could start"
            raise RuntimeFailure(container_id, text, advice="raise resources.memory_bytes")
        if 0 <= failed["step"] < len(steps):
            step = steps[failed["step"]]
            raise of_step(container_id, step, failed["errno"], failed["text"], failed["path"])
        # The zygote's own failures say what to do after a semicolon.
        text, _, advice = failed["text"].partition("; ")
        if failed["errno"] == errno.EAGAIN:  # clone3 into a group that is full
            text, advice = "the container has as many processes as it may", "raise its pids limit"
        raise RuntimeFailure(
            container_id, text, errno=failed["errno"], path=failed["path"], advice=advice
        )

    async def forget(self, container_id: str, *, is_dead: bool = False) -> None:
        """Have the zygote forget the container; without a zygote there is nothing to do."""
        if self.client is not None:
            with contextlib.suppress(ZygoteLost):
                # For a dead container the answer need not be awaited.
                forget = self.client.tell if is_dead else self.client.request
                await forget("forget", id=container_id)

    async def drain(self, container_id: str, exec_id: str, outputs: Iterable[int]) -> None:
        """Have the zygote, too, discard an exec's *outputs*: they must not break with us."""
        with contextlib.suppress(ZygoteLost):
            await self.request("drain", outputs, id=container_id, exec=exec_id)

    def removal_of(self, container_id: str) -> list[HostStep]:
        steps = removal(self.driver, self.place_of(container_id))
        known = self.records.get(container_id)
        if known is None or known.state.spec.runtime:
            # Before the last directory, by which remains are found.
            steps[-1:-1] = self.driver.others(container_id)
        return steps

    async def remove_groups(self, container_id: str) -> None:
        """Remove the control groups of a container that has ended, unless a process hangs in them.

        A kill for memory is stored first: the next daemon could learn of it only from them. What
        cannot be removed now goes with the container.
        """
        record = self.records.get(container_id)
        if record is None or record.state.exit is None:
            return
        steps = [RemoveCgroup(path) for path in self.driver.all_paths(container_id)]
        if record.state.spec.runtime:
            steps += self.driver.others(container_id)
        async with record.lock:
            state = record.state
            with contextlib.suppress(RuntimeFailure, OSError):
                if state.status is Status.EXITED and not self.driver.processes(container_id):
                    await self.execute(
                        container_id, steps, first=state if state.oom_kills else None
                    )

    async def remove_leftovers(self, container_id: str) -> None:
        """Remove everything but the zygote's memory of the container, and its entry."""
        await self.execute(container_id, self.removal_of(container_id))
        self.driver.put_below(container_id, "")
        record = self.records.pop(container_id, None)
        if record is not None:
            record.end()
            self._notify(container_id)

    async def sweep(self, container_id: str) -> None:
        """Remove a container's leftovers. If the host refuses they stay, and the daemon goes on."""
        try:
            await self.remove_leftovers(container_id)
        except RuntimeFailure as failure:
            logger.warning(
                "leftovers of a container not removed id=%s reason=%s", container_id, failure
            )

    async def _remove_left_over(self) -> None:
        """Remove containers whose removal failed, once their processes no longer hang."""
        while True:
            since = self.left_over.rung
            found = [
                (container_id, record)
                for container_id, record in self.records.items()
                if record.state.status is Status.REMOVING and not record.lock.locked()
            ]
            for container_id, record in found:
                if not self.driver.processes(container_id):
                    with self.contained(container_id):
                        async with record.lock:
                            if self.has(record):
                                await self.sweep(container_id)
            with trio.move_on_after(LOOK_AGAIN if found else math.inf):
                await self.left_over.wait_beyond(since)

    async def execute(
        self, container_id: str, steps: Iterable[HostStep], *, first: ContainerState | None = None
    ) -> list[int]:
        """Do *steps* on the host, in one worker thread; leave *first* as the state before.

        Return the descriptors of the trees that were held, which the caller closes.
        """
        steps = list(steps)
        removes = first is None and any(isinstance(step, RemoveTree) for step in steps)

        def work() -> list[int]:
            if first is not None:
                hoststeps.make_directory(self.place_of(container_id).state)
                write_state(self.place_of(container_id).state, first)
            return hoststeps.execute(steps)

        try:
            return await (run_long if removes else trio.to_thread.run_sync)(work)
        except hoststeps.StepFailure as failed:
            raise failed.explained(container_id) from failed.failure
