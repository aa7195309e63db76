"""Creates the containers of a task from its assignment and from what the host has."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from swarmlet.agent import replicavolumes, taskvolumes, templates
from swarmlet.agent import taskconfig as containers
from swarmlet.agent.images import Images, UnpackedImage
from swarmlet.agent.lifecycle import Phase
from swarmlet.agent.readyports import ReadyPorts, ready_ports_of
from swarmlet.agent.task import LocalTask
from swarmlet.agent.templates import Place
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import Kind, NetworkView, PayloadView, ServiceView, TaskAssignment
from swarmlet.engine.devices import HostDevices
from swarmlet.engine.errors import Invalid
from swarmlet.engine.executor import Executor
from swarmlet.engine.health.probes import gate_of
from swarmlet.engine.hostfiles import read_host_files
from swarmlet.engine.records import ContainerConfig, MountKind, MountPoint, Owner
from swarmlet.engine.spec import config_in
from swarmlet.engine.volumes.anonymous import remove_unused
from swarmlet.engine.volumes.directories import data_directories
from swarmlet.images.config import ImageConfig
from swarmlet.images.errors import ImageError
from swarmlet.model import ACCESS, HOST_NETWORK, Desired, PortConfig
from swarmlet.model.localvolumes import is_of_one_node
from swarmlet.model.replicatedvolumes import asks_for_copies
from swarmlet.model.routes import routed_ports
from swarmlet.network.controller import HostNetwork
from swarmlet.network.host import check_protocols
from swarmlet.runtime.state import ContainerState
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import FairSemaphore

logger = logging.getLogger(__name__)

RESOLVER_ADDRESS = "127.0.0.11"
#: Containers that are made at a time, and seconds after which a slow one lets the next begin.
CREATING_AT_ONCE, CREATING_TURN = 8, 1.0


class ContainerFactory:
    def __init__(
        self,
        executor: Executor,
        images: Images,
        place: Place,
        network: HostNetwork,
        assignment: Callable[[], Assignment],
    ) -> None:
        self._executor = executor
        self._supervisor = executor.supervisor
        self._images = images
        self._place = place
        self._volumes = executor.volumes
        self._network = network
        self._assignment = assignment
        self._renaming = trio.Lock()
        # One thread: with many, the loop would wait for Python's lock behind each of them.
        self._templating = FairSemaphore(1)
        self._turns = FairSemaphore(CREATING_AT_ONCE)

    async def fill_in(self, task: TaskAssignment) -> TaskAssignment:
        """With the task's words in its templates. Raises UnusableTemplate."""
        if not templates.has_templates(task.template):
            return task
        async with self._templating.take(task.service):
            return await trio.to_thread.run_sync(self._filling(task))

    def _filling(self, task: TaskAssignment) -> Callable[[], TaskAssignment]:
        on_host = task.template.network_mode == HOST_NETWORK
        address = self._place.address() if on_host else self._address_of(task)
        return partial(templates.fill_in, task, self._place, address=address, lenient=True)

    async def pass_volumes_to_replica(self, entry: LocalTask) -> None:
        """Keep the anonymous volumes of a task that was started when they still went with it."""
        task = entry.task
        if task is None or not task.keeps_volumes or entry.progress.phase is Phase.ENDED:
            return
        holders = [(task, entry.main)]
        made = (one for one in task.template.sidecars if one.name in entry.sidecars)
        holders += (
            (containers.part_of(task, one, "host"), entry.sidecars[one.name]) for one in made
        )
        for part, holder in holders:
            if replicavolumes.of_task_alone(part, holder.config):
                async with self._renaming:
                    assert holder.config is not None
                    rename = partial(replicavolumes.take_over, part, holder.config, self._volumes)
                    holder.config = await trio.to_thread.run_sync(rename)

    async def claim_volumes(self, entry: LocalTask) -> None:
        """Keep the task's volumes from being removed while it is to run, and note its data."""
        task = entry.task
        if task is None or task.desired > Desired.RUNNING or entry.progress.phase is Phase.ENDED:
            self._volumes.claims.pop(entry.id, None)
            return
        points = entry.mounts  # those that an image asks for are known only once one was made
        if any(container.mounts for container in task.template.containers):
            mounting = task.template.changed_containers(
                lambda container: replace(container, env=(), command=(), args=(), hostname="")
            )
            with suppress(UnusableTemplate):  # its start will say so
                points += containers.points_of(self._filling(replace(task, template=mounting))())
        paths = {one.source for one in points if one.kind is MountKind.BIND and not one.read_only}
        points = [point for point in points if point.kind is MountKind.VOLUME]
        names = {point.source for point in points}
        if (names or paths) and names != self._volumes.claims.get(entry.id):
            self._volumes.claims[entry.id] = names
            entry.data, entry.written = await trio.to_thread.run_sync(
                self._data_among, entry.id, points
            )
            entry.is_told = False  # the report of its replica goes by these
        if paths and task.slot and entry.mounts and entry.directories is None:
            lasting = [path for path in paths if entry.id not in path]
            entry.directories = frozenset(await trio.to_thread.run_sync(data_directories, lasting))
            entry.is_told = False

    def _data_among(
        self, task: str, points: Iterable[MountPoint]
    ) -> tuple[frozenset[str], frozenset[str]]:
        """The volumes that outlive *task* and hold data that no other node has. Blocks.

        Second, the same with the replicated volumes that it writes to. A volume that a user has
        created may be an NFS share, though the service only names it.
        """
        local, replicated = set(), set()
        for point in (one for one in points if not one.read_only or ACCESS in one.labels):
            if asks_for_copies(point.volume_options) or self._volumes.is_replicated(point.source):
                replicated.add(point.source)
            elif task not in point.source:
                record = self._volumes.find(point.source)
                if is_of_one_node(point.volume_options or (record.options if record else {})):
                    local.add(point.source)
        return frozenset(local), frozenset(local | replicated)

    async def image_of(self, task: TaskAssignment, tell: Callable[[str], None]) -> UnpackedImage:
        """*tell* hears how far it is. Raises ImageError."""
        image, policy = task.template.container.image, task.template.container.pull_policy
        # The leader says what a name means: only an image with a digest is kept from `rmi`.
        return await self._images.ensure(
            image, task.registry_auth, ask_registry=policy != "never", by_name=False, tell=tell
        )

    async def recall_image(self, task: TaskAssignment) -> UnpackedImage:
        """Of an adopted container; an empty one if its name is gone: the spec's checks hold."""
        try:
            return await self.image_of(task, lambda _: None)
        except ImageError as exc:
            logger.warning("image not recalled task=%s reason=%s", task.id, exc)
            return UnpackedImage("", ImageConfig(architecture=""), ())

    def recall(self, task: TaskAssignment, state: ContainerState) -> ContainerConfig:
        """From what an earlier daemon made the container of *state*."""
        try:
            config = containers.recall(task, self._place, self._images.config, state.spec)
            return replace(config, mounts=taskvolumes.as_mounted(config.mounts, state))
        except Exception as exc:
            # The image is gone, say: `inspect` shows less, and the container runs on.
            level = logging.WARNING if state.exit is None else logging.DEBUG
            logger.log(level, "configuration not recalled id=%s reason=%s", state.id, exc)
            return config_in(state.spec)

    async def host_of(self, task: TaskAssignment, netns: str, partner: int = 0) -> containers.Host:
        """What the task's container learns of this host. *partner* is a process of its task."""
        asked = task.template.container
        host = containers.Host(
            node=self._place.node,
            node_name=self._place.name,
            volumes=str(self._volumes.folder),
            netns=netns,
            resolver=RESOLVER_ADDRESS,
            files=await trio.to_thread.run_sync(read_host_files),
            address=self._address_of(task) or self._other_address_of(task),
            host_gateway=str(self._network.gateway[1]),
            payloads=await self._payloads_of(task),
            users_refused=self._supervisor.users_refused(asked.runtime),
            runtime=self._supervisor.programs.find(asked.runtime),
            published=self.published_of(task),
            partner=partner,
        )
        requested = [mount for one in task.template.containers for mount in one.mounts]
        if host.users_refused or asked.userns or not requested:
            return host
        mounts = containers.mounts_of(task, host)
        refused = await taskvolumes.users_refused_by(
            requested, mounts, self._volumes, self._supervisor.host
        )
        return replace(host, users_refused=refused)

    async def announce(self, task: TaskAssignment, image: UnpackedImage) -> None:
        """Not one that has a check to pass first, as in Docker; a sidecar may bring one."""
        own = task.template.container
        is_checked = containers.healthcheck_of(own, image.config) or gate_of(own).is_closed
        is_due = task.endpoints and task.desired is Desired.RUNNING
        if is_due and not (is_checked or task.template.sidecars):
            await self._network.announce(task.id)

    async def attach(self, task: TaskAssignment, host: containers.Host) -> str:
        """Make the task's network: its own root's, where the task has users of its own."""
        if mode := task.template.network_mode:
            return "host" if mode == HOST_NETWORK else "private"
        async with self._network.turns.take(task.service):
            if containers.users_of(task.template, host.users_refused) == "host":
                return await self._network.attach(task.id)
            async with self._supervisor.new_network() as namespace:
                return await self._network.attach(task.id, namespace)

    async def in_turn(self, task: TaskAssignment, work: Callable[[], Awaitable[None]]) -> None:
        """Tasks that failed together come back together: no other start waits for them all."""
        await self._turns.begin(task.service, work, CREATING_TURN)

    async def make(
        self,
        id_: str,
        task: TaskAssignment,
        image: UnpackedImage,
        host: containers.Host,
        lender: ContainerState | None = None,
    ) -> ContainerConfig:
        """Make the container *id_* up to its start. Raises UnusableTemplate, RuntimeFailure, …

        It may use the devices of the *lender*, which does not start until this one has ended.
        """
        check_protocols((port.target, port.protocol) for port in self.published_of(task))
        config = containers.configure(task, image.config, host)
        own, declared = task.template.container, image.config.volumes
        secret_texts = containers.secret_texts(own, host)
        more: list[MountPoint] = []
        if declared:
            view = await trio.to_thread.run_sync(taskvolumes.view_of, image.layers, self._volumes)
            more = await trio.to_thread.run_sync(taskvolumes.plan, id_, task, declared, view)
            config = replace(config, mounts=(*config.mounts, *more))
        try:
            with self._executor.creating(id_):
                host = replace(host, host_devices=await self._assign_devices(id_, config, lender))
                whole = host.host_devices.added_to(config)
                spec = containers.build(task, whole, image.layers, host, id_=id_, image_id=image.id)
                if config.mounts:
                    await taskvolumes.prepare_task_mounts(
                        self._volumes, id_, own.mounts, config, image.layers
                    )
                await self._executor.create(id_, spec, secret_texts)
        except Exception:
            # Without a manager the task is tried again and again, each time with new volumes.
            if not task.keeps_volumes:
                await remove_unused(self._volumes, (point.source for point in more))
            raise
        return config

    async def _assign_devices(
        self, id_: str, config: ContainerConfig, lender: ContainerState | None
    ) -> HostDevices:
        try:
            return await self._executor.assign_devices(id_, config, Owner.TASK, lender)
        except Invalid as exc:
            advice = "keep the service to nodes that have it with a constraint"
            raise UnusableTemplate(f"{exc}; {advice}") from None

    def published_of(self, task: TaskAssignment) -> tuple[PortConfig, ...]:
        """The ports of *task* that clients come to, in either mode."""
        service = self._assignment().find(Kind.SERVICE, task.service, ServiceView)
        return (*task.ports, *(service.ports if service is not None else ()))

    def ready_ports_of(self, task: TaskAssignment, image: UnpackedImage) -> ReadyPorts | None:
        """What must be listened on before clients are sent to *task*; None: none are sent."""
        if not task.endpoints:
            return None
        service = self._assignment().find(Kind.SERVICE, task.service, ServiceView)
        usual = service.listens if service is not None else 0
        routed = routed_ports(task.service_labels)
        return ready_ports_of(self.published_of(task), image.config.exposed_ports, usual, routed)

    async def _payloads_of(self, task: TaskAssignment) -> dict[str, bytes]:
        container, assignment = task.template.container, self._assignment()
        wanted = [(Kind.SECRET, reference.id) for reference in container.secrets]
        wanted += [(Kind.CONFIG, reference.id) for reference in container.configs]
        found = [assignment.find(kind, id_, PayloadView) for kind, id_ in wanted]
        payloads = {payload.id: payload for payload in found if payload is not None}
        fill = partial(templates.contents, task, self._place, payloads)
        if not any(payload.is_template for payload in payloads.values()):
            return fill()
        async with self._templating.take(task.service):
            return await trio.to_thread.run_sync(fill)

    def _address_of(self, task: TaskAssignment) -> str:
        """The address of the task's own name: on the first network that is not the ingress."""
        for endpoint in task.endpoints:
            network = self._assignment().find(Kind.NETWORK, endpoint.network, NetworkView)
            if network is not None and not network.ingress:
                return endpoint.address
        return ""

    def _other_address_of(self, task: TaskAssignment) -> str:
        """Of a task without such a network: where its published ports arrive, or its way out.

        Java, Erlang and sudo look up their host's name, and fail or wait if it has no address.
        """
        if task.endpoints:
            return task.endpoints[0].address
        return str(self._network.gateway_address_of(task.id) or "")
