"""The supervisor runs this host's containers for the daemon: create, start, wait, stop, remove.

A Trio shell around plan.py (what to do), hoststeps.py (files and groups, in a worker thread) and
the zygote (processes). Which containers there are, and how each one is, the table knows (table.py).

    supervisor = Supervisor(run_dir=…, state_dir=…, cgroup_parent="swarmlet")
    async with trio.open_nursery() as nursery:
        await nursery.start(supervisor.run)
        await supervisor.create("web.1", spec)
        await supervisor.start("web.1")
        status = await supervisor.wait("web.1")
        await supervisor.remove("web.1")

Every operation raises RuntimeFailure with what, why and what to do; a failed `create` leaves
nothing behind. Operations on one container exclude each other; `wait`, `kill` and `stop` do not
wait for one.
"""

from __future__ import annotations

import errno
import logging
import os
import secrets
import signal as signals
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Unpack

import trio

from swarmlet.docker.wellknown import API_SOCKET, is_docker_socket
from swarmlet.fields.errors import SpecError
from swarmlet.runtime import apparmor, cgroups, idranges, secrettexts
from swarmlet.runtime.cgroups import Driver
from swarmlet.runtime.external.programs import Programs
from swarmlet.runtime.failures import NoSuchContainer, RuntimeFailure, ZygoteLost
from swarmlet.runtime.host import Host, probe
from swarmlet.runtime.idranges import IdRanges, read_ranges, refusal
from swarmlet.runtime.limits import change_limits
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.logs.options import found_server, read_log
from swarmlet.runtime.makers import Maker, Own
from swarmlet.runtime.plan import Plan, map_text, reduction
from swarmlet.runtime.sessions import Pipes, Session, TerminalStream, close_all
from swarmlet.runtime.spec import (
    ContainerSpec,
    IdMapping,
    Mount,
    Process,
    Resources,
    signal_number,
    validate_resources,
)
from swarmlet.runtime.state import ContainerState, ExitStatus, KeptFiles, Status, write_state
from swarmlet.runtime.statistics import (
    ContainerStats,
    ContainerUsage,
    parse_interfaces,
    parse_processors,
)
from swarmlet.runtime.table import ContainerTable, ExecEnd, Record, Subscription
from swarmlet.runtime.validation import is_container_id
from swarmlet.runtime.values import changed
from swarmlet.util.waiting import Batcher, run_long
lazy from swarmlet.runtime.external.maker import Other
lazy from swarmlet.runtime.logs.follow import Choice
lazy from swarmlet.runtime.logs.reader import LogEnd
lazy from swarmlet.runtime.vm.planning import Machines

logger = logging.getLogger(__name__)

# On a host without Docker, a container that binds Docker's socket gets this daemon's.
#
# Proxies, dashboards and updaters all look for /var/run/docker.sock. Nothing is made at that path
# of the host, so Docker can still be installed there later.


def with_own_socket(spec: ContainerSpec, run_dir: Path) -> ContainerSpec:
    """Return *spec* with our socket as the source of each bind of a missing Docker socket."""

    def replaced(mount: Mount) -> Mount:
        if mount.type != "bind" or not is_docker_socket(mount.source):
            return mount
        # Earlier releases made a directory there, as for any source that was missing.
        if os.path.exists(mount.source) and not os.path.isdir(mount.source):
            return mount
        return changed(mount, source=str(run_dir.absolute() / API_SOCKET))

    mounts = tuple(map(replaced, spec.mounts))
    return spec if mounts == spec.mounts else changed(spec, mounts=mounts)


# What the running containers have used, read at once. Sync: call it in a worker thread.


def read_stats(
    driver: Driver, running: Sequence[tuple[str, int, bool]]
) -> dict[str, ContainerStats]:
    """Return the figures of *running*: id, pid and whether it has a network of its own."""
    readings = {}
    host = parse_processors(Path("/proc/stat").read_text(), os.sysconf("SC_CLK_TCK"))
    for container_id, pid, own_network in running:
        try:
            group = driver.read_stats(container_id)
            text = _interfaces_of(pid) if own_network else ""
        except OSError:
            continue  # it ended meanwhile
        interfaces = parse_interfaces(text)
        readings[container_id] = ContainerStats(container_id, time.time(), group, interfaces, host)
    return readings


def read_usage(driver: Driver, running: Sequence[tuple[str, int, bool]]) -> list[ContainerUsage]:
    """As read_stats(), with four files for each container."""
    readings = []
    for id_, pid, own_network in running:
        try:
            cpu, memory = driver.read_cpu_us(id_), driver.read_memory(id_)
            text = _interfaces_of(pid) if own_network else ""
        except OSError:
            continue  # it ended meanwhile
        readings.append(ContainerUsage(id_, cpu, memory, parse_interfaces(text)))
    return readings


def _interfaces_of(pid: int) -> str:
    with open(f"/proc/{pid}/net/dev", "rb", buffering=0) as file:
        return file.read().decode(errors="replace")  # a container may name one as it likes


#: Seconds for the clean-up of a failed or cancelled creation.
CLEANUP_TIMEOUT = 30.0
#: Seconds after which a container that was killed does not end: it hangs in the kernel.
HANGS_AFTER = 30.0


class Supervisor:
    """Operations on the containers of one table, which knows what there is and has the zygote."""

    def __init__(
        self,
        *,
        run_dir: Path,
        state_dir: Path,
        cgroup_parent: str,
        host: Host | None = None,
        id_ranges: IdRanges | None = None,
        runtimes: Mapping[str, str] | None = None,
    ) -> None:
        """*runtimes* are the programs of other OCI runtimes, by name (external/)."""
        self.run_dir, self.state_dir = run_dir, state_dir
        self.host = host or probe()
        self.driver = cgroups.driver(self.host, cgroup_parent)
        self.table = ContainerTable(run_dir, state_dir, self.host, self.driver)
        self.id_ranges = id_ranges or read_ranges()
        # Begin anywhere: networks that an earlier daemon made still have their ranges.
        first = secrets.randbelow(self.id_ranges.count // self.id_ranges.size)
        self._range_given = self.id_ranges.base + first * self.id_ranges.size
        self._own = Own(self.table)
        # `docker stats` asks for each container by itself, and gives each two seconds.
        self._stats = Batcher(self._read_stats)
        self.programs = Programs(runtimes or {})
        #: the AppArmor profile of containers that name none; "" without AppArmor
        self.default_profile = ""
        #: why containers here cannot have user namespaces of their own; "" if they can
        self.user_namespaces_refused = refusal(self.host, str(state_dir))
        #: is told of what happens to a container and changes no status: id, action, details
        self.tell: Callable[..., None] = lambda *_, **__: None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        if self.host.apparmor:
            self.default_profile = await apparmor.load()
        await self.table.run(task_status=task_status)

    # What is there.

    @property
    def containers(self) -> Mapping[str, ContainerState]:
        """A picture of every container, by id."""
        return self.table.containers

    def beginning_with(self, prefix: str) -> list[ContainerState]:
        """Those whose ids begin so."""
        records = self.table.records
        return [records[id_].state for id_ in records.beginning_with(prefix)]

    def state_of(self, container_id: str) -> ContainerState | None:
        """The container as it is now; None if there is none."""
        return self.table.state_of(container_id)

    def subscribe(self) -> AbstractAsyncContextManager[Subscription]:
        """Within the block, tell of each container that changes, first of all that are there."""
        return self.table.subscribe()

    def users_refused(self, runtime: str) -> str:
        """Return why containers of *runtime* cannot have users of their own; "" if they can."""
        return self.user_namespaces_refused or self.programs.users_refused(runtime)

    # Creation.

    async def create(
        self,
        container_id: str,
        spec: ContainerSpec,
        *,
        start: bool = False,
        secret_texts: Mapping[str, str] | None = None,
    ) -> None:
        """Make the container up to "created": everything but execve is done.

        With *start* its command is executed at once, which is a millisecond faster than to call
        `start` next; a command that cannot be executed is then a failed creation.
        *secret_texts* are the values of the placeholders in its variables and arguments.

        Raises:
            SpecError: the spec is invalid, or this host cannot do it.
            RuntimeFailure: a step failed; nothing is left behind.
        """
        if not is_container_id(container_id):
            raise SpecError("id", f"{container_id!r} must be letters, digits, '_', '.' and '-'")
        if container_id in self.table.records:
            raise RuntimeFailure(container_id, f"the container {container_id} exists already")
        place = self.table.place_of(container_id)
        if spec.log.driver == "journald" and not await trio.Path(self.table.journal).exists():
            raise SpecError(
                "log.driver", f"no journal listens at {self.table.journal}; use json-file"
            )
        if (server := spec.log.server) is not None:
            server = await found_server(container_id, server)
            spec = changed(spec, log=changed(spec.log, server=server))
        spec = await self._with_ids(with_own_socket(spec, self.run_dir))
        profile = apparmor.profile_of(spec, self.default_profile, is_enabled=self.host.apparmor)
        spec = changed(spec, process=changed(spec.process, apparmor=profile))
        maker = self._maker(spec)
        self.driver.put_below(container_id, spec.cgroup_parent)
        texts = secret_texts or {}
        process = secrettexts.filled_in(spec.process, texts)
        made = await maker.plan(changed(spec, process=process), place)
        state = ContainerState(
            id=container_id,
            spec=spec.without_secrets().without_host_names(),
            status=Status.CREATING,
            created_at=time.time(),
            boot_id=self.table.boot_id,
        )
        if container_id in self.table.records:
            raise RuntimeFailure(container_id, f"the container {container_id} exists already")
        record = self.table.add(state)
        # Without a checkpoint between the entry and the try: a cancellation would leave it.
        record.lock.acquire_nowait()
        try:
            trees = await self.table.execute(container_id, made.prepare, first=state)
            try:
                secrettexts.keep(place, texts)
                await self._bear(record, maker, made, spec, trees, start=start)
            finally:
                close_all(trees)
        except BaseException:
            with trio.move_on_after(CLEANUP_TIMEOUT, shield=True):
                await self.table.forget(container_id)
                await self.table.remove_leftovers(container_id)
            raise
        finally:
            record.lock.release()
        done = "started" if start else "created"
        logger.info("container %s id=%s pid=%d", done, container_id, record.state.pid)

    async def _with_ids(self, spec: ContainerSpec) -> ContainerSpec:
        """Return *spec* with the ids of its user namespace: an owner's, or a range of its own."""
        namespaces = spec.namespaces
        if spec.uid_mappings or namespaces.user not in ("private", "network"):
            return spec
        mapping = None
        if namespaces.user == "network":
            folder = str(self.state_dir)
            read = partial(idranges.read_owner, namespaces.network, folder)
            mapping = await trio.to_thread.run_sync(read)
            if mapping is None:
                namespaces = changed(namespaces, user="private")
        mapping = mapping or self._next_range()
        return changed(
            spec, namespaces=namespaces, uid_mappings=(mapping,), gid_mappings=(mapping,)
        )

    def _next_range(self) -> IdMapping:
        used = (m.host_id for s in self.table.containers.values() for m in s.spec.uid_mappings)
        mapping = self.id_ranges.free(used, after=self._range_given)
        self._range_given = mapping.host_id
        return mapping

    @asynccontextmanager
    async def new_network(self) -> AsyncIterator[int]:
        """Within the block there is a descriptor of a new network namespace, to be kept elsewhere.

        It belongs to a user namespace of its own, of which a container with namespaces.user
        "network" is root: so it may ping with a raw socket, or with CAP_NET_ADMIN add routes.
        """
        ids = map_text((self._next_range(),))
        answer = await self.table.ask("network", "", uid_map=ids, gid_map=ids)
        try:
            yield answer.descriptors[0]
        finally:
            close_all(answer.descriptors)

    def _maker(self, spec: ContainerSpec) -> Maker:
        """Return the maker of the processes of *spec*."""
        if not spec.runtime:
            return self._own
        # Few hosts have such containers; the others need not have the modules in memory.
        if spec.is_machine:
            return Machines(self.table, spec.runtime)
        return Other(self.table, spec.runtime)

    async def _bear(
        self,
        record: Record,
        maker: Maker,
        made: Plan,
        spec: ContainerSpec,
        trees: list[int],
        *,
        start: bool,
    ) -> None:
        container_id = record.state.id
        streams = self.table.streams_of(container_id, spec)
        facts = await maker.create(
            self.table.place_of(container_id), made, trees, start=start, **streams
        )
        await self.table.take_facts(record, facts)
        early = record.early_exit
        # One with another pid is the late news of a removed container that had this id.
        if early is not None and early["pid"] == facts["pid"]:
            await self.table.note_exit(record, early["wait_status"], early["exited_at"])
        if self.table.client is not None:
            await self.table.hold(self.table.client, record)

    async def start(self, container_id: str) -> None:
        """Let the created container execute its command; return when execve succeeded.

        A command that cannot be executed ends the container with code 127, and the failure says
        why: `command "foo" not found in the image`.
        """
        record = self.table.find(container_id)
        async with record.lock:
            state = record.state
            if state.status is not Status.CREATED:
                text = f"the container is {state.status.value}, only a created one can be started"
                raise RuntimeFailure(container_id, text)
            facts = await self._maker(state.spec).start(self.table.place_of(container_id), state)
            if record.state.exit is None:
                await self.table.take_facts(record, facts)
            else:
                self.table.change(record, started_at=facts["started_at"])
        logger.info("container started id=%s pid=%d", container_id, record.state.pid)

    async def wait(self, container_id: str) -> ExitStatus:
        """Wait until the container has exited and its output is in the log."""
        return await self._wait(self.table.find(container_id))

    async def _wait(self, record: Record) -> ExitStatus:
        """By the record: after a restart the id is that of the next run."""
        await record.exited.wait()
        if record.state.exit is None:
            container_id = record.state.id
            raise NoSuchContainer(container_id, f"the container {container_id} was removed")
        return record.state.exit

    # Signals.

    async def kill(self, container_id: str, signal: str | int = "SIGKILL") -> None:
        """Send *signal* to the container's first process."""
        record = self.table.find(container_id)
        if not record.state.status.alive:
            raise RuntimeFailure(container_id, f"the container is {record.state.status.value}")
        number = signal if isinstance(signal, int) else signal_number(signal)
        self.tell(container_id, "kill", signal=str(number))
        if number == signals.SIGKILL or record.state.status is Status.CREATED:
            # Also what a first process that shares the host's PID namespace would leave behind.
            await trio.to_thread.run_sync(self.driver.kill, container_id)
            return
        await self._maker(record.state.spec).signal(self.table.place_of(container_id), number)

    async def stop(
        self, container_id: str, signal: str | None = None, grace: float | None = None
    ) -> ExitStatus:
        """End the container: its stop signal, *grace* seconds, SIGKILL. Stopped is fine.

        A paused one goes on, to end as politely. Raises RuntimeFailure: it hangs in the kernel.
        """
        record = self.table.find(container_id)
        if record.state.exit is not None:
            return record.state.exit
        spec = record.state.spec
        if record.state.status.running:
            try:
                await self.kill(container_id, signal or spec.stop_signal)
                if record.state.status is Status.PAUSED:
                    with suppress(RuntimeFailure):  # another call was first; SIGKILL works anyway
                        await self.unpause(container_id)  # frozen, it cannot act on the signal
            except RuntimeFailure as failure:
                # It may have ended by itself a moment ago.
                if failure.errno != errno.ESRCH and record.state.exit is None:
                    raise
            with trio.move_on_after(spec.stop_grace if grace is None else grace):
                await self._wait(record)
        if record.state.exit is None:
            self.tell(container_id, "kill", signal=str(signals.SIGKILL.value))
            await trio.to_thread.run_sync(self.driver.kill, container_id)
        with trio.move_on_after(HANGS_AFTER):
            status = record.state.exit or await self._wait(record)
            self.tell(container_id, "stop")
            return status
        text = "the container was killed and does not end: it waits in the kernel"
        advice = "see whether the servers of its files answer"
        raise RuntimeFailure(container_id, text, errno=errno.EBUSY, advice=advice)

    async def pause(self, container_id: str, *, passing: bool = False) -> None:
        """Freeze every process of the container; a *passing* pause ends with this daemon."""
        await self._freeze(container_id, Status.RUNNING, Status.PAUSED, noted=not passing)

    async def unpause(self, container_id: str) -> None:
        await self._freeze(container_id, Status.PAUSED, Status.RUNNING, noted=True)

    async def _freeze(
        self, container_id: str, before: Status, after: Status, *, noted: bool
    ) -> None:
        record = self.table.find(container_id)
        async with record.lock:
            if record.state.status is not before:
                text = f"the container is {record.state.status.value}, not {before.value}"
                raise RuntimeFailure(container_id, text)
            if after is Status.PAUSED:
                await record.wait_for_births()
            freeze = partial(self.driver.freeze, container_id, frozen=after is Status.PAUSED)
            failure = None
            try:
                await run_long(freeze)  # it waits for processes that hang in the kernel
            except OSError as exc:
                failure = exc
            if record.state.exit is not None:
                text = f"the container ended before it could be {after.value}"
                raise RuntimeFailure(container_id, text, errno=errno.ESRCH)
            if failure is not None:
                text = f"the container could not be {after.value}: {failure.strerror}"
                raise RuntimeFailure(container_id, text, errno=failure.errno or 0) from failure
            self.table.change(record, status=after)
            record.stillness.tell = None  # an earlier pause for copies is over
            if noted:
                await self._note(record, "pause")

    async def _note(self, record: Record, what: str) -> None:
        """Tell the next daemon of a change that is made. It holds on a full disk, too."""
        state = record.state
        folder = self.table.place_of(state.id).state
        try:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(write_state, folder, state)
        except OSError as exc:  # the next daemon undoes such a pause
            logger.warning("%s not noted id=%s reason=%s", what, state.id, exc)

    # Removal.

    async def remove(self, container_id: str, *, force: bool = False) -> None:
        """Remove the container and all that is left of it; gone is fine. *force* kills it first."""
        assert container_id, "the directory of no container is that of all"
        record = self.table.records.get(container_id)
        if record is None:
            # Also one that is not in the table: its id is enough to find its directories.
            await self.table.execute(container_id, self.table.removal_of(container_id))
            return
        async with record.lock:
            if not self.table.has(record):
                return
            if record.state.status.running and not force:
                advice = "stop it first, or force its removal"
                raise RuntimeFailure(container_id, "the container is running", advice=advice)
            self.table.change(record, status=Status.REMOVING)
            with trio.CancelScope(shield=True):
                await self._maker(record.state.spec).delete(self.table.place_of(container_id))
                await self.table.forget(container_id, is_dead=record.state.exit is not None)
                try:
                    await self.table.remove_leftovers(container_id)
                except RuntimeFailure:
                    # Its volumes may be removed all the same: no command of it runs any more.
                    self.table.change(record, spec=changed(record.state.spec, mounts=()))
                    self.table.left_over.ring()
                    raise
        logger.info("container removed id=%s", container_id)

    async def keep_log(self, container_id: str, files: KeptFiles | None = None) -> None:
        """Remove all of an ended container but how it ended, the end of its log, and *files*."""
        record = self.table.find(container_id)
        async with record.lock:
            state = record.state
            if state.status is not Status.EXITED:
                raise RuntimeFailure(container_id, f"the container is {state.status.value}")
            place = self.table.place_of(container_id)
            with trio.CancelScope(shield=True):
                await self._maker(state.spec).delete(place)
                await self.table.forget(container_id, is_dead=True)
                self.table.change(record, **state.reduction(files))
                has_files = record.state.files is not None
                steps = reduction(self.driver, place, state.spec.log, keeps_layer=has_files)
                if state.spec.runtime:
                    steps += self.driver.others(container_id)
                await self.table.execute(container_id, steps, first=record.state)

    # A look inside.

    def log_pieces(
        self, container_id: str, **chosen: Unpack[Choice]
    ) -> AsyncGenerator[list[Entries]]:
        """Yield the container's output in pieces, oldest first; with *follow* until it has exited.

        The log is there until the container is removed. Close the iterator (`aclosing`) when it is
        left early.
        """
        record = self.table.find(container_id)
        state, path = record.state, self.table.place_of(container_id).log
        read = partial(read_log, ended=record.exited.is_set, at_end=record.at_end, **chosen)
        return read(state.id, state.spec.log, path, end_of_run=state.exit)

    async def stats(self, ids: Iterable[str] | None = None) -> list[ContainerStats]:
        """Read what the running containers (or those of *ids* that run) have used, in one call."""
        wanted = list(self.table.records if ids is None else dict.fromkeys(ids))
        found = await self._stats.ask(wanted)
        return [found[container_id] for container_id in wanted if container_id in found]

    async def usage(self, ids: Iterable[str]) -> list[ContainerUsage]:
        """Read only the CPU time, memory and traffic of those of *ids* that run."""
        return await trio.to_thread.run_sync(read_usage, self.driver, self._running(ids))

    async def _read_stats(self, ids: Iterable[str]) -> Mapping[str, ContainerStats]:
        return await trio.to_thread.run_sync(read_stats, self.driver, self._running(ids))

    def _running(self, ids: Iterable[str]) -> list[tuple[str, int, bool]]:
        return [
            (state.id, state.pid, state.spec.namespaces.network != "host")
            for state in map(self.table.state_of, ids)
            if state is not None and state.status.running
        ]

    async def update(self, container_id: str, resources: Resources) -> None:
        """Change the limits of the container, which goes on running; a failure changes none."""
        validate_resources(resources)
        record = self.table.find(container_id)
        async with record.lock:
            state = record.state
            if not state.status.alive:
                raise RuntimeFailure(container_id, f"the container is {state.status.value}")
            await trio.to_thread.run_sync(change_limits, self.driver, state, resources)
            self.table.change(record, spec=state.spec.with_resources(resources))
            await self._note(record, "limits")
        logger.info("container updated id=%s", container_id)

    async def exec(
        self, container_id: str, process: Process, *, exec_id: str | None = None
    ) -> Session:
        """As `enter`, for a *process* that is to read the session's input."""
        return await self.enter(container_id, changed(process, stdin=True), exec_id=exec_id)

    async def enter(
        self, container_id: str, process: Process, *, exec_id: str | None = None
    ) -> Session:
        """Run a further *process* in the container, under the same confinement.

        The session's streams are the caller's; the process lives on when they are closed. Raises
        RuntimeFailure as `start` does when the command cannot be executed. Without `process.stdin`
        it reads /dev/null, and not the session's input.
        """
        record = self.table.find(container_id)
        async with record.entering():
            return await self._enter(record, process, exec_id or secrets.token_hex(8))

    async def _enter(self, record: Record, process: Process, exec_id: str) -> Session:
        container_id, spec = record.state.id, record.state.spec
        process = secrettexts.with_variables(process, self.table.place_of(container_id))
        owner = spec.host_uid(0), spec.host_gid(0)
        pipes = None if process.terminal else Pipes(open_to_all=spec.own_users, owner=owner)
        end = self.table.execs[container_id, exec_id] = ExecEnd()
        try:
            answer = await self._maker(spec).exec(
                self.table.place_of(container_id),
                record.state,
                process,
                exec_id,
                pipes.theirs if pipes else (),
            )
        except BaseException:
            self.table.execs.pop((container_id, exec_id), None)
            if pipes:
                pipes.close()
            # A caller that gave up while it was being made must not leave it in the container.
            with trio.move_on_after(CLEANUP_TIMEOUT, shield=True), suppress(ZygoteLost):
                if self.table.client is not None:
                    await self.table.client.tell("forget", id=container_id, exec=exec_id)
            raise
        end.facts = answer.fields

        async def wait() -> ExitStatus:
            await end.done.wait()
            return end.status

        if pipes is None:
            if not answer.descriptors:  # killed before it had made its terminal
                raise RuntimeFailure(container_id, "the container ended before the command began")
            (master,) = answer.descriptors
            terminal = TerminalStream(master, end.done)
            return Session(
                stdin=terminal,
                stdout=terminal,
                stderr=None,
                terminal_fd=master,
                pid=answer.fields["pid"],
                wait=wait,
            )
        pipes.close_theirs()
        way_in, stdout, stderr = pipes.streams()
        return Session(
            stdin=way_in, stdout=stdout, stderr=stderr, pid=answer.fields["pid"], wait=wait
        )

    async def attach(self, container_id: str, *, after_log: bool = False) -> Session:
        """Return the streams of the container's own process, from now on.

        Attach before `start` to miss nothing. A later session that is not read for STALL_SECONDS
        while the container writes is cut off: its streams end. *after_log*: they go on exactly
        where the log ends, which is the session's `log_end`.
        """
        record = self.table.find(container_id)
        spec = record.state.spec
        log = self.table.place_of(container_id).log if after_log else ""
        answer = await self.table.ask("attach", container_id, log=log)
        if spec.process.terminal and not answer.fields["terminal"]:
            close_all(answer.descriptors)
            advice = "restart the container for a new one"
            raise RuntimeFailure(container_id, "its terminal was lost in a crash", advice=advice)
        size = answer.fields.get("log_bytes")
        log_end = None if size is None else LogEnd(answer.descriptors.pop(), size)
        wait = partial(self._wait, record)

        async def end_input() -> None:
            record.let_go()
            if not record.exited.is_set():
                await self.table.request("close_stdin", id=container_id)

        if answer.fields["terminal"]:
            output, master = answer.descriptors
            return Session(
                stdin=TerminalStream(master),
                stdout=trio.lowlevel.FdStream(output),
                stderr=None,
                terminal_fd=master,
                pid=record.state.pid,
                wait=wait,
                log_end=log_end,
            )
        *outputs, way_in = answer.descriptors
        stdout, stderr = map(trio.lowlevel.FdStream, outputs)
        stdin = trio.lowlevel.FdStream(way_in) if spec.process.stdin else None
        if stdin is None:
            os.close(way_in)
        return Session(
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            pid=record.state.pid,
            wait=wait,
            end_input=end_input,
            log_end=log_end,
        )
