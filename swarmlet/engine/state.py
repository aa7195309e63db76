"""The engine's state: its containers, networks and volumes, shared by the verbs and the monitor.

engine.py has what may be asked of the containers, and monitor.py what they do by themselves. Both
work on these holdings, and on nothing else of each other but the methods of Monitor without a `_`.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

import trio

from overlay.topology import IPNetwork
from swarmlet.engine.container import Container
from swarmlet.engine.errors import Invalid, name_in_use
from swarmlet.engine.executor import Executor
from swarmlet.engine.files.rootfs import has_runtimes_mtab
from swarmlet.engine.images import ImageMounts
from swarmlet.engine.lifecycle import Stage, Streak
from swarmlet.engine.names import is_name
from swarmlet.engine.networks import addressing as nets
from swarmlet.engine.networks.addressing import POOLS, SubnetPool
from swarmlet.engine.networks.overlays import Overlays, Swarm
from swarmlet.engine.networks.routing import is_internal
from swarmlet.engine.networks.sandboxes import Sandboxes
from swarmlet.engine.networks.table import NetworkTable, Publish
from swarmlet.engine.overrides import Overrides
from swarmlet.engine.records import (
    DEFAULT_NETWORK,
    NETWORKS_FILE,
    OF_CONTAINER,
    ContainerRecord,
    MountKind,
    event_attributes,
)
from swarmlet.engine.spec import MARK
from swarmlet.engine.start import Starter
from swarmlet.engine.table import Table, VolumeUsers
from swarmlet.engine.tasks import AnyContainer, TaskContainer, TaskContainers, TaskController
from swarmlet.engine.volumes.mounts import remove_anonymous
from swarmlet.engine.volumes.store import Volumes
from swarmlet.files.spares import Spares
from swarmlet.images.errors import ImageError
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.model import Desired
from swarmlet.model.networkoptions import takes_ipv6
from swarmlet.network.assigned import assigned_task
from swarmlet.network.controller import HostNetwork
from swarmlet.runtime.diskusage import measure_usage
from swarmlet.runtime.rootfs import MOUNTS
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.boundary import Boundary
from swarmlet.util.waiting import Notifier, run_long

logger = logging.getLogger(__name__)


class EngineState:
    """One a host."""

    def __init__(
        self,
        *,
        supervisor: Supervisor,
        images: ImageStore,
        network: HostNetwork,
        state_dir: Path,
        host_name: str,
        publish: Publish,
        rng: random.Random,
        boundary: Boundary,
        swarm: Swarm,
        controller: TaskController | None = None,
        pools: Sequence[SubnetPool] = POOLS,
    ) -> None:
        """*pools* are for networks whose addresses nobody chooses."""
        self.supervisor = supervisor
        self.images = images
        self.network = network
        self.folder = state_dir / "local" / "containers"
        self.publish = publish
        self.rng = rng
        self.boundary = boundary
        self.spares = Spares(state_dir / "local" / "spares")
        self.table = Table()
        self.left = Notifier()  # a user has left a volume
        self.volumes = Volumes(state_dir / "volumes", self.left.ring)
        self.executor = Executor(supervisor, self.volumes)
        self.volume_users = VolumeUsers(self.table, supervisor, self.volumes)
        self.volumes.keepers = self.volume_users.keepers
        self.networks = NetworkTable(
            state_dir / NETWORKS_FILE,
            network,
            self._records,
            publish,
            rng,
            pools,
            lambda store: self.starter.unstored.add("networks", store),
            self.spares,
        )
        self.overlays = Overlays(network, self.table, swarm, lambda: self.overrides.records())
        self.overrides: Overrides = Overrides(
            state_dir / "local" / "amendments",
            network,
            self.networks,
            self.overlays,
            self.executor,
            lambda: self.sandboxes.show(),
        )
        self.tasks = TaskContainers(
            controller or TaskController(),
            self.executor,
            images,
            self.networks,
            self.overrides,
            self.bridge_address_of,
        )
        self.sandboxes: Sandboxes = Sandboxes(
            self.table, self.networks, self.overlays, network, self.executor, self.overrides.records
        )
        self.starter: Starter = Starter(
            images=images,
            volumes=self.volumes,
            folder=self.folder,
            runtime_folder=supervisor.state_dir / "containers",
            netns_of=network.path_of,
            bridge_address_of=self.bridge_address_of,
            addresses_of=self.addresses_of,
            host_name=host_name,
            host_gateway=str(network.gateway[1]),
            table=self.table,
            find_task=self.find_task,
            program_of=supervisor.programs.find,
            users_refused=supervisor.users_refused,
            spares=self.spares,
        )
        self.image_mounts = ImageMounts(state_dir / "local" / "mounts", self.starter.layers)

    # Looking.

    @property
    def containers(self) -> Mapping[str, Container]:
        return self.table

    def _records(self) -> list[ContainerRecord]:
        return [*self.table.records(), *self.overrides.records()]

    def find(self, reference: str) -> Container:
        """By id, by name, by the beginning of the id. Raises NoSuch, Invalid."""
        return self.table.find(reference)

    @property
    def images_in_use(self) -> set[str]:
        """Digests of the images that containers were made from, or have mounted."""
        return {image for record in self.table.records() for image in record.images}

    def by_id(self, mode: str) -> str:
        """`container:NAME` with the id, which stays when the name changes. Raises NoSuch."""
        other = mode.removeprefix(OF_CONTAINER)
        if other == mode or self.find_task(other):
            return mode
        return f"{OF_CONTAINER}{self.find(other).id}"

    async def with_awaited(self, record: ContainerRecord) -> ContainerRecord:
        """Return *record* with the ids of what was not there at its creation. Raises LocalError."""
        if names := [a.name for a in record.config.attachments if a.is_awaited]:
            swarm = await self.overlays.find(self.networks.strangers(names))
            return self.networks.arrived(record, swarm)
        if record.started_at or not record.config.network_of:
            return record
        mode = self.by_id(record.config.network)
        # Only a name that was awaited can lead in a circle: all else names older containers.
        if self.table.leads_to(mode.removeprefix(OF_CONTAINER), record.id):
            raise Invalid(
                f"cannot join own network: {record.config.network} is container {record.name} "
                "itself, or shares a namespace of it"
            )
        return record.changed(config=replace(record.config, network=mode))

    def find_task(self, id_: str) -> ContainerState | None:
        """The container of a task that has this whole id."""
        state = self.supervisor.state_of(id_)
        return state if state is not None and MARK not in state.spec.annotations else None

    def addresses_of(self, record: ContainerRecord) -> tuple[str, ...]:
        """Those that the container has now, in the order of its networks."""
        found: list[str] = []
        networks = self.networks.table
        for a in sorted(record.config.attachments, key=lambda a: is_internal(a, networks)):
            is_bridge = a.network == DEFAULT_NETWORK
            found.append(self.bridge_address_of(record.id) if is_bridge else a.address)
            if takes_ipv6([record.config.sysctls], a.options):  # a swarm gives one in any case
                found.append(a.address_ipv6)
        return tuple(dict.fromkeys(filter(None, found)))

    def address_of(self, record: ContainerRecord) -> str:
        """The first of them, or else that on the host's bridge; "" if it has none now."""
        return next(iter(self.addresses_of(record)), "") or self.bridge_address_of(record.id)

    async def reconnect(self, container: Container, record: ContainerRecord) -> None:
        """Put it on the networks of *record*. The caller has the lock."""
        before = self.addresses_of(container.record)
        if container.is_up:
            self.sandboxes.check_bridge(record)
            joined = await self.overlays.join(record, only_new=True)
            record = nets.attach(joined, self.networks.table, self.networks.others(record.id))
            record = self.sandboxes.with_ports(record, container.record)
        with self.sandboxes.taking_over(container, record):
            container.record = record
            await self.starter.store(container.record, asked=True)
            if container.is_up:
                self.sandboxes.show()
                if nets.has_sandbox(record):
                    await self.network.wait_attached(record.id)
                    await self.starter.follow_networks(container, before)

    @property
    def gateway(self) -> IPNetwork:
        return self.network.gateway

    def bridge_address_of(self, sandbox: str) -> str:
        """The address on the host's bridge of a container or a task; "" if it has none."""
        address = self.network.gateway_address_of(sandbox)
        return str(address) if address is not None else ""

    async def size_of(self, container: Container) -> tuple[int, int]:
        """Bytes of the container's own layer, and of its image."""
        return (await self.sizes_of([container]))[0][:2]

    def upper_of(self, container: AnyContainer) -> str:
        """The directory of its writable layer."""
        if isinstance(container, TaskContainer):
            return self.starter.upper_of_task(container.state)
        return self.starter.upper(container.record)

    async def sizes_of(self, containers: Sequence[AnyContainer]) -> list[tuple[int, int, int]]:
        """The same of several, and the inodes of the layer."""
        uppers = [self.upper_of(container) for container in containers]
        measured = zip(uppers, await measure_usage(uppers), containers, strict=True)
        # Each look may wait for the disk.
        linked = await trio.to_thread.run_sync(lambda: set(filter(has_runtimes_mtab, uppers)))
        image_size = cache(self._image_size)
        return [
            (
                max(0, own - len(MOUNTS)) if upper in linked else own,
                image_size(container.record.image),
                inodes,
            )
            for upper, (own, inodes), container in measured
        ]

    def _image_size(self, digest: str) -> int:
        try:
            image = self.images.find(Digest(digest))
        except ImageError:
            return 0
        return self.images.summary(image).unpacked_size or image.size

    def log_path(self, record: ContainerRecord) -> str:
        return str(self.starter.log_path(record))

    # Removing.

    async def remove_files(self, record: ContainerRecord, *, volumes: bool) -> None:
        if volumes:
            others = partial(self.volume_users.of, besides=record.id)
            for name in await remove_anonymous(self.volumes, record, others):
                self.publish("volume", "destroy", name, {"driver": "local"})
        await run_long(partial(self.starter.remove, record))

    async def remove_from_runtime(self, id_: str) -> None:
        try:
            await self.executor.remove(id_)
        except Exception as exc:
            logger.warning("container not removed id=%s reason=%s", id_, exc)

    def check_name(self, name: str, *, before: str = "", task: str = "") -> None:
        """Raises Invalid for what cannot be a name, Conflict for one that is another's.

        *before* is the present name of a container that is being renamed, *task* its task's id.
        """
        if before and name == before:
            raise Invalid("Renaming a container with the same name as its current name")
        if not is_name(name):
            raise Invalid(
                f"Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed, "
                "two to 255 characters"
            )
        if other := self.holder_of(name):
            raise name_in_use(name, other)
        # A task comes back by its name, also after `rm`.
        found = assigned_task(self.network.assignment, name.rpartition(".")[2])
        if found and found.name == name and found.desired is Desired.RUNNING and found.id != task:
            raise name_in_use(name, found.id)

    def holder_of(self, name: str) -> str:
        """The id of the standalone or renamed container that has *name*; "" if none has."""
        container = self.table.named(name)
        return container.id if container is not None else self.overrides.named(name)

    def names_taken(self) -> set[str]:
        return {*(one.name for one in self.table.values()), *self.overrides.names().values()}

    def new(self, record: ContainerRecord, stage: Stage) -> Container:
        return Container(record, self.supervisor.state_of, stage, streak=Streak(record.restarts))

    def tell_around(self, container: Container, *, began: bool) -> None:
        """Publish that it joined its networks and mounted its volumes, or left them."""
        for attachment in container.record.config.attachments:
            action = "connect" if began else "disconnect"
            self.networks.tell(action, attachment.network, container.record)
        for point in container.record.config.mounts:
            if point.kind is MountKind.VOLUME:
                attributes = {"container": container.id, "driver": "local"}
                if began:
                    attributes |= {
                        "destination": point.target,
                        "propagation": point.propagation,
                        "read/write": "false" if point.read_only else "true",
                    }
                self.publish("volume", "mount" if began else "unmount", point.source, attributes)

    def tell(self, container: AnyContainer, action: str, **more: str) -> None:
        """Publish an event about what was done to the container."""
        record = container.record
        names = {"image": record.config.image, "name": record.name}
        attributes = event_attributes(record.config.labels, names | more)
        self.publish("container", action, record.id, attributes)
