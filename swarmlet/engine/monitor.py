"""Follows each container from its start to its removal, and restores them when the daemon starts.

What happens by itself; what may be asked of containers is in engine.py. A shell around
lifecycle.py: look, decide, do, look again.
"""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from signal import SIGKILL

import trio

from swarmlet.engine import recordfiles
from swarmlet.engine.container import Container, Phase
from swarmlet.engine.errors import (
    FAILED,
    Conflict,
    LocalError,
    NoSuch,
    StartFailed,
    Taken,
    command_failure,
)
from swarmlet.engine.health.config import as_asked
from swarmlet.engine.lifecycle import (
    Again,
    Follows,
    Operation,
    Remove,
    Rest,
    Stage,
    after_boot,
    after_exit,
    next_operation,
)
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.networks.links import renamed
from swarmlet.engine.records import (
    NO_NETWORK,
    WITH_HOST,
    ContainerConfig,
    ContainerRecord,
    Ended,
    Health,
    MountPoint,
)
from swarmlet.engine.run import Checks
from swarmlet.engine.spec import MARK
from swarmlet.engine.state import EngineState
from swarmlet.engine.volumes.mounts import may_wait, unmount_idle, wait_until_mounted
from swarmlet.fields.errors import SpecError
from swarmlet.images.errors import ImageError
from swarmlet.network.controller import ATTACH_AT_ONCE, NetworkFailed
from swarmlet.runtime.failures import RuntimeFailure, explained
from swarmlet.runtime.state import Status
from swarmlet.runtime.validation import is_container_id
from swarmlet.runtime.values import changed
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.recordfile import DamagedRecord
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import wait_any

logger = logging.getLogger(__name__)


def checks_of(record: ContainerRecord) -> Checks:
    """As in Docker, a container that is not a task's runs on when it is unhealthy."""
    return Checks(health=as_asked(record.config.healthcheck), is_fatal=False)


# The containers that a daemon finds on the disk when it starts, whole or damaged.


#: Of a container whose record is damaged: a digest that no image has.
NO_IMAGE = "sha256:" + "0" * 64


def read_all(own: EngineState) -> tuple[list[ContainerRecord], dict[str, str]]:
    """The records, and what is wrong with the others, by the ids of their containers."""
    if not own.folder.is_dir():
        return [], {}
    found, damaged = [], {}
    for place in sorted(p for p in own.folder.iterdir() if is_container_id(p.name)):
        try:
            record = recordfiles.find(place)
        except DamagedRecord as exc:
            logger.error("container not read reason=%s", exc)
            if place.is_dir():
                damaged[place.name] = str(exc)
            continue
        if record is None:
            # The record is removed last, or was never written: no container has what is left.
            own.starter.remove_leftovers(place)
        else:
            found.append(recordfiles.sharing(record))
    return found, damaged


async def stand_in(own: EngineState, id_: str, damage: str) -> None:
    """List a container whose record is damaged, for its user to see, and to remove.

    Its process is ended, for nobody knows its networks and ports. Its files and its log stay.
    """
    state = own.supervisor.state_of(id_)
    if state is not None and state.status.alive:
        with suppress(RuntimeFailure, OSError):
            await own.supervisor.kill(id_, "SIGKILL")
    name = state.spec.annotations.get(MARK, "") if state is not None else ""
    if not name or own.holder_of(name):
        name = f"damaged-{id_[:SHORT_ID]}"
    now = time.time()
    record = ContainerRecord(
        id=id_,
        name=name,
        created_at=state.created_at if state is not None else now,
        config=ContainerConfig(image="unknown", command=("unknown",), network=NO_NETWORK),
        image=NO_IMAGE,
        image_id=NO_IMAGE,
        started_at=now,
        ended=Ended(code=FAILED, at=now),
    )
    container = own.table[id_] = own.new(record, Stage.RESTING)
    container.damage = f"{damage}; `swarmlet rm {name}` removes the container"


# What the user is told of a start that failed.


#: Failures that a start may meet on this host; everything else is a bug.
WORLD = (
    RuntimeFailure,
    SpecError,
    NetworkFailed,
    ImageError,
    UnusableTemplate,
    Taken,
    OSError,
)


def start_failure(exc: Exception, explain: Callable[[Exception], str]) -> LocalError:
    """What the user is told, in words that Docker's client knows the exit code by.

    *explain* has the words for a bug.
    """
    if isinstance(exc, LocalError):
        return exc
    if not isinstance(exc, WORLD):
        return StartFailed(explain(exc), FAILED)
    text, code = explained(exc) if isinstance(exc, OSError) else str(exc), FAILED
    if isinstance(exc, RuntimeFailure) and exc.step == "execute":
        text, code = command_failure(exc)
    elif isinstance(exc, Taken):
        text = f"driver failed programming external connectivity: {text}"
    return StartFailed(text, code)


#: Starts at once that no user waits for, as after a reboot. Each waits for a pass of the network,
#: and with this many they have half of its places beside a crowd of tasks.
STARTS_MAX = ATTACH_AT_ONCE // 2
#: Seconds until what could not be stopped is tried again.
LOOK_AGAIN = 10.0
#: Seconds from its start that a container with `--rm` stays if nobody was attached. Clients that
#: ask for its log and exit code only after the start count on the time that Docker takes.
SHORTEST_STAY = 0.2


class Monitor:
    """load() first, then run(); everything else may be called from any task."""

    def __init__(self, own: EngineState) -> None:
        self._own = own
        self._nursery: trio.Nursery | None = None
        self._starts = trio.Semaphore(STARTS_MAX)
        #: The host shuts down: no container is started any more.
        self.is_halted = False

    # Life.

    async def load(self) -> None:
        """Read what is on the disk, and take over what runs. Before the network is opened."""
        await trio.to_thread.run_sync(self._own.volumes.recover)
        await trio.to_thread.run_sync(self._own.image_mounts.recover)
        await self._own.networks.load()
        await self._own.overrides.load()
        await self._own.executor.records.load()
        records, damaged = await trio.to_thread.run_sync(read_all, self._own)
        for record in records:
            if record.config.of_build:  # its build ended with the daemon before
                record = record.changed(removing=True)
            container = self._own.table[record.id] = self._own.new(record, Stage.FOUND)
            state = container.state
            if state is not None and checks_of(record).health:
                self._own.executor.adopt(container.run, state)
                if container.health.status is Health.NONE:  # it has had no verdict yet
                    container.health.status = Health.STARTING
            if state is not None and state.status.running and not record.removing:
                container.stage = Stage.RUNNING
                logger.info("local container adopted id=%s name=%s", record.id, record.name)
            elif _rests_on(container):
                container.stage = Stage.RESTING
        for id_, damage in damaged.items():
            await stand_in(self._own, id_, damage)
        for state in list(self._own.supervisor.containers.values()):
            if state.status is Status.REMOVING:
                continue  # it hangs, and the supervisor removes it when it can
            if MARK in state.spec.annotations and state.id not in self._own.table:
                logger.warning("container without a record removed id=%s", state.id)
                await self._own.remove_from_runtime(state.id)
        self._own.sandboxes.adopt()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Live with every container until cancelled, which leaves them running."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            await nursery.start(self._follow_supervisor)
            own, keep_up = self._own, self._own.boundary.keep_up
            nursery.start_soon(keep_up, unmount_idle, own.volumes, own.supervisor, own.left)
            nursery.start_soon(keep_up, own.overlays.run, own.reconnect, own.overrides.readdress)
            nursery.start_soon(keep_up, own.overrides.run)
            nursery.start_soon(keep_up, own.starter.unstored.run)
            for container in list(self._own.table.values()):
                nursery.start_soon(self._live, container)
            task_status.started()
            await trio.sleep_forever()

    def follow(self, container: Container) -> None:
        """Begin to live with a new container."""
        assert self._nursery is not None
        self._nursery.start_soon(self._live, container)

    async def _follow_supervisor(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        async with self._own.supervisor.subscribe() as changes:
            task_status.started()
            while True:
                try:
                    async for id_, _ in changes:
                        if container := self._own.table.get(id_):
                            self._tell_oom_kills(container)
                            container.notifier.ring()
                except Exception as exc:
                    self._own.boundary.explain("containers", exc)
                    for container in self._own.table.values():  # which one had changed is not known
                        container.notifier.ring()

    def _tell_oom_kills(self, container: Container) -> None:
        state = container.state
        kills = state.oom_kills if state is not None else 0
        if kills > container.oom_kills_told:
            self._own.tell(container, "oom")
        container.oom_kills_told = kills

    # Who may change a container.

    @asynccontextmanager
    async def hold(self, container: Container, *, at_rest: bool = False) -> AsyncIterator[None]:
        """Hold the container's lock, in order to change it, with its latest state noted.

        With *at_rest*, wait until no call writes to the files of the resting container. Raises
        NoSuch: it is gone, or is being removed, which waits for no other call. Raises Conflict: its
        record is damaged.
        """
        container.require_record()
        async with container.held(at_rest=at_rest):
            if not container.is_condemned:
                await self.settle(container)
            with container.giving_way():
                yield

    async def settle(self, container: Container) -> None:
        """Note what has become of it by itself, and do what follows. The caller has the lock."""
        try:
            if container.stage is Stage.FOUND:
                await self._resume(container)
            elif container.stage is Stage.RUNNING and not container.runs:
                await self._note_end(container)
        except* Exception as failures:
            # It rests with the reason, so that it can be started again, and removed.
            container.fault = self._own.boundary.explain(container.key, failures)
            if container.stage in (Stage.FOUND, Stage.RUNNING):
                container.move(Stage.RESTING)
                self._own.sandboxes.tell_partners(container)

    async def relink(self, before: str, name: str) -> None:
        """Have links follow the container that was called *before*. The caller has no lock."""
        for other in list(self._own.table.values()):
            if any(link.startswith(f"{before}:") for link in other.record.config.links):
                with suppress(NoSuch):
                    async with self.hold(other):
                        other.record = renamed(other.record, before, name)
                        await self._own.starter.store(other.record, asked=True)

    # Starting.

    def refuse_if_halted(self) -> None:
        if self.is_halted:
            raise Conflict("no container can be started: this host is shutting down")

    async def start(self, container: Container) -> None:
        """The caller has the lock."""
        self.refuse_if_halted()
        before = container.record
        try:
            container.move(Stage.STARTING)
            with (
                self._own.executor.creating(container.id),
                self._own.boundary.handling(container.key),
            ):
                async with self._own.image_mounts.in_place(before.config.mounts) as points:
                    await self._make(container, points)
        except BaseException as exc:
            failure = None
            if isinstance(exc, Exception):
                failure = start_failure(exc, partial(self._own.boundary.explain, container.key))
            try:
                await self._unmake(container, before, failure)
            finally:
                container.move(Stage.RESTING)
                self._own.sandboxes.tell_partners(container)
                container.dismiss_attachers()
            if failure is exc or failure is None:
                raise
            raise failure from exc
        container.had_ports = ()
        container.move(Stage.RUNNING)
        self._own.sandboxes.tell_partners(container)
        logger.info("local container started id=%s name=%s", container.id, container.name)
        self._own.tell_around(container, began=True)
        self._own.tell(container, "start")
        with suppress(RuntimeFailure):  # it has ended already
            await self._serve_attachers(container)  # those that came during its launch
        for other in [c for c in self._own.table.values() if c.record.config.links and c.runs]:
            await self._own.starter.follow_links(other.record, container)

    async def _make(self, container: Container, points: tuple[MountPoint, ...]) -> None:
        executor = self._own.executor
        record = container.record = await self._own.with_awaited(container.record)
        layers = await self._own.starter.layers(record.image)
        with container.preparing(), container.waiting() as tell:
            await self._own.starter.prepare(record, layers, tell)
        await self._own.sandboxes.connect(container)
        record = container.record
        before = record.ended.at if record.ended is not None else record.ended_before
        container.record = record.changed(wanted=True, ended=None, ended_before=before)
        container.error = container.fault = ""
        await self._own.starter.store(container.record.changed(started_at=time.time()))
        with container.preparing():
            devices = await executor.assign_devices(record.id, record.config, record.owner)
            spec = await self._own.starter.spec(container.record, layers, points, devices)
        if container.files or container.variables:
            process = changed(spec.process, env=(*spec.process.env, *container.variables))
            spec = changed(spec, files=container.files, process=process)
        log = self._own.starter.saved_log(record)
        if container.state is not None:
            if container.state.exit is not None:
                # First: until then the zygote may rename files of the log that it has compressed.
                await self._own.supervisor.table.forget(container.id)
            await trio.to_thread.run_sync(log.save)
            await executor.remove(container.id)
        if log.exists():
            await trio.to_thread.run_sync(log.restore)
        with container.preparing():
            await executor.create(container.id, spec)
        if log.exists():
            await trio.to_thread.run_sync(log.drop)
        stays = record.config.auto_remove and not container.attachers
        await self._serve_attachers(container)
        with container.preparing():
            state = await executor.start(container.id)
        container.stays_until = trio.current_time() + SHORTEST_STAY if stays else 0.0
        container.record = container.record.changed(started_at=state.started_at)
        # As in Docker the last checks stay: they say why a container had to be restarted.
        last_checks = container.health.checks
        container.run.begin(checks_of(container.record))
        container.health.checks = last_checks

    async def _serve_attachers(self, container: Container) -> None:
        while container.attachers:
            session = await self._own.supervisor.attach(container.id)
            if container.attachers:
                container.attachers.pop(0).give(session)
            else:  # the client that asked for it has given up meanwhile
                await session.aclose()

    async def _unmake(
        self, container: Container, before: ContainerRecord, failure: LocalError | None
    ) -> None:
        """A start has failed: the container is as it was, with the reason."""
        with trio.CancelScope(shield=True):
            if container.state is not None:
                await self._remove_run(before)
            ended = before.ended
            if failure is not None:
                container.error = str(failure)
                code = failure.code if isinstance(failure, StartFailed) else FAILED
                ended = Ended(code=code, at=time.time(), error=str(failure))
                logger.warning("local container not started id=%s reason=%s", before.id, failure)
            container.record = container.record.changed(
                wanted=before.wanted,
                ended=ended,
                ended_before=before.ended_before,
                started_at=before.started_at,
            )
            await self._own.sandboxes.disconnect(container)
            await self._own.starter.store(container.record)

    async def _remove_run(self, record: ContainerRecord) -> None:
        """Remove a run that never began, but not the log of those before."""
        try:
            await trio.to_thread.run_sync(self._own.starter.saved_log(record).save)
        except OSError as exc:
            if (run := self._own.supervisor.state_of(record.id)) and run.status is Status.EXITED:
                return  # its directory keeps the log, and the next start tries again
            logger.warning("log of a container not kept id=%s reason=%s", record.id, exc)
        await self._own.remove_from_runtime(record.id)

    # The loop.

    async def _live(self, container: Container) -> None:
        """Follow one container until it is removed."""
        while container.stage is not Stage.GONE:
            try:
                await self._look(container)
            except* Exception as failures:
                container.fault = self._own.boundary.explain(container.key, failures)
                await trio.sleep(LOOK_AGAIN)
                if container.runs:
                    container.fault = ""  # it is looked at again, and may be well

    async def _look(self, container: Container) -> None:
        since = container.notifier.rung
        match self._next(container):
            case Operation.WATCH:
                await self._watch(container, since)
            case Operation.SETTLE if trio.current_time() < container.stays_until:
                with trio.move_on_at(container.stays_until):
                    await container.notifier.wait_beyond(since)
            case Operation.SETTLE:
                async with container.lock:
                    await self.settle(container)
            case Operation.REJOIN:
                with container.returning():
                    await self._rejoin(container, since)
            case Operation.START:
                await self._start_when_due(container, since)
            case Operation.WAIT:
                await container.notifier.wait_beyond(since)

    def _next(self, container: Container) -> Operation:
        dependency = self._own.sandboxes.dependency_of(container)
        operation = next_operation(container.stage, runs=container.runs, dependency=dependency)
        starts = operation in (Operation.START, Operation.REJOIN)
        return Operation.WAIT if starts and self.is_halted else operation

    async def _resume(self, container: Container) -> None:
        """Decide what becomes of one that has no process when the daemon starts."""
        record, state = container.record, container.state
        if record.removing:
            await self._remove_unasked(container, volumes=False)
            return
        if state is not None and state.status is not Status.EXITED:
            await self._remove_run(record)  # cut off between making and starting
            state = None
        end = state.exit if state is not None else None
        with_host = record.wanted and self._went_with_host(container)
        if record.wanted and end is not None and not (end.lost or with_host):
            # It ended while the daemon was away.
            container.is_up = True
            container.move(Stage.RUNNING)
            await self._note_end(container)
            return
        code = end.code if end is not None else container.code
        last = code if record.wanted else container.code
        follows = _after_boot(record, FAILED if with_host else last)
        if record.wanted:
            at = end.finished_at if end is not None else time.time()
            container.had_ports = record.ports
            record = nets.detach(record).changed(
                wanted=False, ended=Ended(code=code, at=at), started_at=record.started_at or at
            )
            container.record = record
        if isinstance(follows, Again):  # the stop was of an earlier run: its policy holds again
            container.record = record.changed(stopped=False)
        await self._follow(container, follows)

    def _went_with_host(self, container: Container) -> bool:
        """Then its work is not done, though it may have ended with 0."""
        return self._own.executor.records.cause_of(container.id) == WITH_HOST

    async def _watch(self, container: Container, since: int) -> None:
        """While it runs: wait for a change, and ask after its health."""
        executor, checks = self._own.executor, checks_of(container.record)
        if checks.health is None or container.phase is Phase.PAUSED:
            await container.notifier.wait_beyond(since)
            return

        def save(_: Health) -> None:
            executor.save(container.run)
            container.notifier.ring()

        publish = partial(self._own.tell, container)
        check = partial(executor.check, container.run, checks, health_changed=save, publish=publish)
        await wait_any([partial(self._wait_end, container), check])

    async def _wait_end(self, container: Container) -> None:
        while self._next(container) is Operation.WATCH and container.phase is Phase.RUNNING:
            await container.notifier.wait()

    async def _note_end(self, container: Container) -> None:
        """Its process has ended: note how, and do what follows. The caller has the lock."""
        record, state = container.record, container.state
        end = state.exit if state is not None else None
        code = end.code if end is not None else FAILED
        at = end.finished_at if end is not None else time.time()
        started_at = state.started_at if state is not None else record.started_at
        oom = end.oom_killed if end is not None else False
        container.record = record.changed(
            started_at=started_at, ended=Ended(code=code, at=at, oom_killed=oom)
        )
        self._tell_oom_kills(container)
        if code == 128 + SIGKILL and trio.current_time() >= container.kill_at:
            self._own.tell(container, "kill", signal=str(SIGKILL.value))
        container.kill_at = float("inf")
        self._own.tell_around(container, began=False)
        ran = str(max(int(at - started_at), 0)) if started_at else "0"
        follows = after_exit(
            record.config.restart,
            container.streak,
            code=FAILED if self.is_halted and self._went_with_host(container) else code,
            ran_seconds=at - started_at,
            stopped=record.stopped,
            auto_remove=record.config.auto_remove,
            returns=container.returns,
        )
        # Clients look at it as soon as they hear of the end, and must not find it running. Only
        # coming to rest takes time: all else is its next stage before anybody can look.
        rests = isinstance(follows, Rest)
        again = {"restarting": "true"} if container.returns or isinstance(follows, Again) else {}
        try:
            if rests:
                await self.rest(container)
        finally:
            container.count_exit(code)
            self._own.tell(container, "die", execDuration=ran, exitCode=str(code), **again)
        if not rests:
            await self._follow(container, follows)

    async def _follow(self, container: Container, follows: Follows) -> None:
        """Do what *follows*. The caller has the lock."""
        match follows:
            case Again(streak):
                container.streak = streak
                container.run.restart_in(streak.pause)
                container.record = container.record.changed(restarts=streak.restarts)
                container.move(Stage.WAITING)
            case Remove():
                await self._remove_unasked(container, volumes=True)
            case Rest():
                await self.rest(container)

    async def rest(self, container: Container) -> None:
        """Let it rest, until a user starts it. The caller has the lock."""
        await self._own.sandboxes.disconnect(container)
        await self._own.overlays.leave(container)
        container.record, container.had_ports = container.record.changed(wanted=False), ()
        await self._own.starter.store(container.record, asked=container.record.stopped)
        await self._own.supervisor.table.remove_groups(container.id)
        container.move(Stage.RESTING)
        self._own.sandboxes.tell_partners(container)

    async def _rejoin(self, container: Container, since: int) -> None:
        """End it, to be started in the namespaces that the containers it shares them with have."""
        logger.info("local container follows another one id=%s", container.id)
        try:
            await self._own.executor.stop(container.id)
        except RuntimeFailure as exc:
            logger.warning("local container not stopped id=%s reason=%s", container.id, exc)
            with trio.move_on_after(LOOK_AGAIN):
                await container.notifier.wait_beyond(since)
        else:
            async with container.lock:
                await self.settle(container)

    async def _start_when_due(self, container: Container, since: int) -> None:
        """Start it without a caller that waits. A failure counts as a run that failed."""
        changed = partial(container.notifier.wait_beyond, since)
        if container.stage is Stage.WAITING and not await container.run.wait_for_restart(changed):
            return
        await container.wait_for_writer()
        # One that may wait for a server holds up no other start.
        is_apart = await may_wait(self._own.volumes, container.record)
        if is_apart and not await wait_until_mounted(self._own.volumes, container.record, changed):
            return
        turn = trio.Semaphore(1) if is_apart else self._starts
        with suppress(NoSuch):
            async with turn, self.hold(container, at_rest=True):
                if self._next(container) is not Operation.START:
                    return  # it was stopped or started meanwhile
                if why := self._own.boundary.why_held(container.key):
                    container.fault = why
                    container.run.restart_in(LOOK_AGAIN)
                    if container.stage is not Stage.WAITING:
                        container.move(Stage.WAITING)
                    return
                try:
                    await self.start(container)
                except LocalError as exc:
                    await self._start_failed(container, exc)

    async def _start_failed(self, container: Container, exc: LocalError) -> None:
        code = exc.code if isinstance(exc, StartFailed) else FAILED
        follows = after_exit(
            container.record.config.restart,
            container.streak,
            code=code,
            ran_seconds=0.0,
            stopped=container.record.stopped,
            auto_remove=container.record.config.auto_remove,
        )
        await self._follow(container, follows)

    # Removing.

    async def _remove_unasked(self, container: Container, *, volumes: bool) -> None:
        """Remove it, without a caller to report to: if the disk refuses, it stays for `rm`."""
        try:
            await self.finish_removal(container, volumes=volumes)
        except OSError as exc:
            logger.warning("local container not removed id=%s reason=%s", container.id, exc)

    async def finish_removal(self, container: Container, *, volumes: bool) -> None:
        """Take everything of it away; the record goes last. The caller has the lock.

        *volumes*: also its anonymous ones, as always when an earlier try was to.
        """
        volumes = volumes or container.record.removing_volumes
        record = container.record.changed(removing=True, removing_volumes=volumes)
        container.record = record
        container.move(Stage.REMOVING)
        self._own.sandboxes.tell_partners(container)
        with trio.CancelScope(shield=True):
            container.turn_out()
            await container.wait_until(lambda: not container.visitors)
            await self._own.starter.store(container.record)
            await self._own.remove_from_runtime(record.id)
            await self._own.sandboxes.disconnect(container)
            await self._own.overlays.leave(container)
            await self._own.remove_files(record, volumes=volumes)
        self._own.table.pop(record.id, None)
        if container.is_up:  # another one is in its network still
            self._own.sandboxes.show()
        container.move(Stage.GONE)
        container.dismiss_attachers()
        logger.info("local container removed id=%s name=%s", record.id, record.name)
        self._own.tell(container, "destroy")


def _after_boot(record: ContainerRecord, code: int) -> Follows:
    return after_boot(
        record.config.restart,
        code=code,
        restarts=record.restarts,
        was_running=record.wanted,
        was_started=record.wanted or bool(record.started_at),
        stopped=record.stopped,
        auto_remove=record.config.auto_remove,
    )


def _rests_on(container: Container) -> bool:
    """Whether the daemon's start changes nothing for it, so that there is nothing to write."""
    record, state = container.record, container.state
    if record.wanted or record.removing or (state and state.status is not Status.EXITED):
        return False
    return isinstance(_after_boot(record, container.code), Rest)
