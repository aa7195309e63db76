"""The containers of tasks, as the engine shows them and lets users act on them.

The task controller (swarmlet/agent) creates, starts and replaces these containers. Users can stop,
signal, pause, rename, limit and connect one; what follows its end is up to its service. Its record
is that of its run (runrecords.py), filled in from the runtime's state, from what the controller
says about the container, and from what users have changed (overrides.py).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import field, replace
from pathlib import PurePosixPath
from signal import SIGKILL

from swarmlet.engine.container import Container, Phase
from swarmlet.engine.errors import Conflict
from swarmlet.engine.executor import Executor
from swarmlet.engine.health.checker import Check, HealthLog
from swarmlet.engine.networks.table import NetworkTable
from swarmlet.engine.overrides import Overrides
from swarmlet.engine.records import (
    BUILT_IN,
    BY_USER,
    DEFAULT_NETWORK,
    ContainerConfig,
    ContainerRecord,
    Ended,
    Health,
    PublishedPort,
)
from swarmlet.engine.spec import MARK, config_in
from swarmlet.engine.taskids import TASK_ID, TASK_NAME, sidecar_of, task_of
from swarmlet.engine.volumes.anonymous import anonymous_of, image_volumes_of, remove_unused
from swarmlet.engine.volumes.store import Volumes
from swarmlet.images.errors import ImageError
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.model.identifiers import digest_in
from swarmlet.runtime.spec import signal_number
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.util.records import dataclass

USE_A_VOLUME = "give its service a named volume for files that must stay"


PHASES = {
    Status.CREATING: Phase.CREATED,
    Status.CREATED: Phase.CREATED,
    Status.RUNNING: Phase.RUNNING,
    Status.PAUSED: Phase.PAUSED,
    Status.EXITED: Phase.EXITED,
    Status.REMOVING: Phase.REMOVING,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskDetails:
    """A container of a task, as `run` would have made it, and what only its controller knows."""

    container: str  # the supervisor's id
    name: str  # web.1.<task id>
    config: ContainerConfig  # its attachments are the swarm's networks; addresses have a prefix
    health: HealthLog = field(default_factory=HealthLog)
    restarts: int = 0  # on this node
    ports: tuple[PublishedPort, ...] = ()  # of the host
    is_log_only: bool = False  # it has ended, and its files are not kept

    @property
    def image(self) -> str:
        return self.config.image


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskController:
    """What the engine needs of the task controller. The defaults are a host that has none."""

    #: Returns None for a container that is left from a swarm that this host is no longer in.
    describe: Callable[[str], TaskDetails | None] = lambda _: None
    is_in_swarm: Callable[[], bool] = lambda: False
    #: The id and the name of this node.
    node: Callable[[], tuple[str, str]] = lambda: ("", "")


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskContainer:
    """The container of a task, as it was when it was looked up."""

    record: ContainerRecord
    state: ContainerState
    address: str  # its first; "" while it has none
    health: HealthLog
    is_renamed: bool
    is_log_only: bool  # its files are not kept, so it needs no image

    @property
    def id(self) -> str:
        return self.record.id

    @property
    def name(self) -> str:
        return self.record.name

    @property
    def phase(self) -> Phase:
        return PHASES[self.state.status]

    @property
    def runs(self) -> bool:
        return self.state.status.running

    @property
    def is_held_up(self) -> bool:
        """No start of it ever waits for a call that writes to its files."""
        return False

    def refusal(self, text: str) -> Conflict:
        return Conflict(f"container {self.name} is a task of a service{text}")


type AnyContainer = Container | TaskContainer


class TaskContainers:
    """Finds the containers of tasks, and does the part of Engine's verbs that is their own."""

    def __init__(
        self,
        controller: TaskController,
        executor: Executor,
        images: ImageStore,
        networks: NetworkTable,
        overrides: Overrides,
        bridge_address_of: Callable[[str], str],
    ) -> None:
        self.controller = controller
        self._executor = executor
        self._supervisor = executor.supervisor
        self._runs = executor.records
        self._images = images
        self._volumes = executor.volumes
        self._networks = networks
        self._overrides = overrides
        self._bridge_address_of = bridge_address_of

    # Finding.

    def has(self, state: ContainerState) -> bool:
        """Whether it is a task's. After `rm` it is gone for users, though the task may need it."""
        if MARK in state.spec.annotations:
            return False
        return state.status.running or not self._is_removed(state.id)

    def _is_removed(self, id_: str) -> bool:
        return self._runs.of(id_).is_removed

    def states(self) -> list[ContainerState]:
        return [state for state in self._supervisor.containers.values() if self.has(state)]

    def holder_of(self, name: str) -> str:
        """The id of the container that its service or a user has given *name*, or ""."""
        return next((one.id for one in map(self.get, self.states()) if one.name == name), "")

    def get(self, state: ContainerState) -> TaskContainer:
        known, task, end = self.controller.describe(state.id), task_of(state.id), state.exit
        runs = state.status.running
        config = known.config if known is not None else config_in(state.spec)
        addresses = [attachment.address.partition("/")[0] for attachment in config.attachments]
        if config.network == DEFAULT_NETWORK:
            addresses = [self._bridge_address_of(task)]
        digest = digest_in(config.image) or config.image
        given, ended = self._overrides.name_of(state.id), None
        if end is not None:
            ended = Ended(code=end.code, at=end.finished_at, oom_killed=end.oom_killed)
        record = self._runs.of(state.id).changed(
            id=state.id,
            task=state.spec.annotations.get(TASK_ID, task),
            name=given or (known.name if known is not None else task_name_of(state)),
            created_at=state.created_at,
            config=self._with_overrides(state.id, config) if runs else config,
            image=digest,
            image_id=self._image_id(digest),
            started_at=state.started_at,
            ended=ended,
            restarts=known.restarts if known is not None else 0,
            ports=known.ports if known is not None and runs else (),
        )
        health, cause = known.health if known is not None else HealthLog(), record.cause
        if end is not None and cause.check_code and not health.checks:
            health = HealthLog(Health.UNHEALTHY)  # its task's error does not have the output
            at = end.finished_at
            health.checks.append(Check(at, at, cause.check_code, cause.check_output))
        return TaskContainer(
            record=record,
            state=state,
            address=next(iter(addresses), "") if runs else "",
            health=health,
            is_renamed=bool(given),
            is_log_only=known is not None and known.is_log_only,
        )

    def _with_overrides(self, id_: str, config: ContainerConfig) -> ContainerConfig:
        task = task_of(id_)
        if more := self._overrides.networks_of(task):
            config = replace(config, attachments=(*config.attachments, *more))
        limits = self._overrides.limits_of(task, config.limits)
        return config if limits is None or sidecar_of(id_) else replace(config, limits=limits)

    def _image_id(self, digest: str) -> str:
        """Return "" if the image is gone: with its digest, Docker's client would hide its name."""
        with suppress(ImageError):
            return self._images.find(Digest(digest)).id
        return ""

    # Ending. An end that a user brings about does not count as a failure of the task.

    async def stop(self, container: TaskContainer, signal: str, grace: float | None) -> None:
        """Its service decides whether another container takes its place."""
        self._runs.expect_cause(container.id, BY_USER)
        await self._executor.stop(container.id, signal=signal, grace=grace)

    async def kill(self, container: TaskContainer, signal: str) -> None:
        if signal_number(signal) == SIGKILL:
            self._runs.expect_cause(container.id, BY_USER)
        await self._supervisor.kill(container.id, signal)

    async def wait(self, container: TaskContainer, condition: str) -> int:
        """It runs only once: after that run, only its removal ends a wait for the next exit."""
        supervisor, id_, ended = self._supervisor, container.id, container.record.ended
        code = ended.code if ended is not None else (await supervisor.wait(id_)).code
        if condition == "removed" or (condition == "next-exit" and ended is not None):
            async with supervisor.subscribe() as changes:
                while supervisor.state_of(id_) is not None and not self._is_removed(id_):
                    await anext(changes)
        return code

    async def remove(self, container: TaskContainer, *, force: bool, volumes: bool) -> None:
        overrides, supervisor, id_ = self._overrides, self._supervisor, container.id
        if force and container.runs and self.controller.is_in_swarm():
            # Its service starts another one in its place, and the controller then removes this one.
            self._runs.expect_cause(id_, BY_USER)
            self._runs.expect(id_, is_removed=True)
            await supervisor.kill(id_, "SIGKILL")
            await self._runs.store(id_)
            if supervisor.state_of(id_):
                await supervisor.wait(id_)
        elif self.controller.is_in_swarm() and overrides.is_needed(id_):
            self._runs.expect(id_, is_removed=True)
            await supervisor.keep_log(id_)  # its files and volumes are free at once
            await self._runs.store(id_)
        else:
            # It was replaced, or its task is over, or this host has left the swarm.
            await supervisor.remove(id_, force=force)
        if volumes:
            await remove_unused(self._volumes, self._volumes_left_by(container))

    def _volumes_left_by(self, removed: TaskContainer) -> list[str]:
        """The anonymous volumes that its task does not need, now that a container is *removed*.

        Those of its image were its own. The others pass from one container of the task to the next.
        """
        task = task_of(removed.id)
        others = (id_ for id_ in self._supervisor.containers if task_of(id_) == task)
        is_over = self._overrides.is_over(task) or not self.controller.is_in_swarm()
        if is_over and all(map(self._is_removed, others)):
            return anonymous_of(self._volumes, task)
        return image_volumes_of(removed.state)

    # Changing.

    def check_update(self, container: TaskContainer, config: ContainerConfig) -> None:
        """Raise Conflict if *config* differs in something that only its service can change."""
        before = container.record.config
        rates = {(one.network_in, one.network_out) for one in (config.limits, before.limits)}
        for is_asked, what in (
            (config.restart != before.restart, "its restart policy"),
            (len(rates) > 1, "the limits of its network"),
            (sidecar_of(container.id), "the limits of its sidecars"),
        ):
            if is_asked:
                raise container.refusal(f": `swarmlet service update` changes {what}")

    def check_connect(self, container: TaskContainer, network: str) -> None:
        self._check_network(container, network, "--network-add` connects")

    async def disconnect(self, container: TaskContainer, network: str) -> None:
        task, network = task_of(container.id), self._network_id(container, network)
        if self._is_of_service(container, network) and self._overrides.is_ending(task):
            return  # it is leaving anyway; Ansible disconnects all before it removes a network
        self._check_network(container, network, "--network-rm` disconnects")
        await self._overrides.disconnect(task, container.record, network)

    def _network_id(self, container: TaskContainer, reference: str) -> str:
        """Return the id of its one network that begins with *reference*, unless that is a name."""
        on = container.record.config.attachments
        if any(a.name == reference for a in on) or not self._networks.strangers([reference]):
            return reference
        ids = (a.network for a in on if a.network not in BUILT_IN)
        matches = [id_ for id_ in ids if id_.startswith(reference)]
        return matches[0] if len(matches) == 1 else reference

    def _is_of_service(self, container: TaskContainer, network: str) -> bool:
        """Whether it is the service that has put the container on *network*."""
        added = self._overrides.networks_of(task_of(container.id))
        own = (a for a in container.record.config.attachments if a not in added)
        is_on_it = any(network in (a.name, a.network) for a in own)
        return is_on_it and bool(self._networks.strangers([network]))

    def _check_network(self, container: TaskContainer, network: str, instead: str) -> None:
        """What the service has given a task, or has kept from it, is not changed for one task."""
        if network in BUILT_IN or self._is_of_service(container, network):
            raise container.refusal(
                f", which decides whether it is on {network}: "
                f"`docker service update {instead} a service's tasks"
            )


def task_name_of(state: ContainerState) -> str:
    """The name that its service has given it."""
    return state.spec.annotations.get(TASK_NAME, state.id)


# The files of a container that has exited. What is gone is refused, because the files of the
# image would pass for it.


def require_files(state: ContainerState, layer: str) -> None:
    """Raise Conflict if its own *layer* is gone, or the image below."""
    if state.exit is None:
        return
    is_given_up = state.status is Status.REMOVING or (state.is_reduced and state.files is None)
    if is_given_up or not os.path.isdir(layer):
        raise Conflict(f"container {state.id} has ended, and only its log is kept; {USE_A_VOLUME}")
    if not all(map(os.path.isdir, state.spec.root.layers)):
        raise Conflict(f"container {state.id} has ended, and its image was removed")


def require_writable(state: ContainerState) -> None:
    if state.is_reduced:
        raise Conflict(f"container {state.id} has ended, and its files can only be read")


def require_volumes(state: ContainerState, path: str, volumes: Volumes) -> None:
    """Raise Conflict if *path* is in a volume that it has no more, or has one below it."""
    asked = PurePosixPath("/", os.path.normpath(path).lstrip("/"))
    for mount in state.files.mounts if state.files else ():
        target = PurePosixPath(mount.target)
        if mount.type == "volume" and (asked.is_relative_to(target) or asked in target.parents):
            name = PurePosixPath(mount.source).parent.name
            text = f"container {state.id} has ended, and its volume at {target}"
            if (volume := volumes.find(name)) is None:
                raise Conflict(f"{text} was removed; the other paths can be copied")
            if volume.options.get("device") and not volumes.is_mounted(name):
                backup = f"swarmlet volume backup -o {name}.tar {name}"
                raise Conflict(f"{text} is not mounted; `{backup}` reads it")
