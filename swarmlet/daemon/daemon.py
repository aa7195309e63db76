"""The daemon: one process on each host, in a swarm or standalone.

A shell. Always there: the image store, the container supervisor and the API's socket. What a host
in a cluster has besides is in membership.py.
"""

from __future__ import annotations

import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from functools import cached_property, partial
from importlib import import_module
from pathlib import Path
from typing import IO, TYPE_CHECKING

import trio

from overlay.savedsettings import SavedSettings
from swarmlet import VERSION
from swarmlet.api.backend import (
    InitRequest,
    JoinRequest,
    LocalState,
    LocalStatus,
    Proxies,
    Restored,
    RestoreRequest,
)
from swarmlet.api.server import client_context, make_router, serve_tcp
from swarmlet.daemon import hostshutdown
from swarmlet.daemon.blankmachine import enroll_if_asked
from swarmlet.daemon.config import Settings, address_alone, parse_address, was_in_cluster
from swarmlet.daemon.events import EventBus, TaskEvents
from swarmlet.daemon.imagegc import collect_images, images_of_tasks
from swarmlet.daemon.imagesharing import NodeSharing
from swarmlet.daemon.listenretry import retry_listening
from swarmlet.daemon.passwords import Passwords
from swarmlet.daemon.registry import NodeRegistry
from swarmlet.daemon.swarmnetworks import SwarmNetworks
from swarmlet.engine.engine import Engine
from swarmlet.engine.hostusage import UsageHistory
from swarmlet.engine.networks.addressing import pools_of
from swarmlet.engine.resolvconf import ResolvConfWatcher
from swarmlet.engine.tasks import TaskController, TaskDetails
from swarmlet.files.trees import remove_all
from swarmlet.http.exchange import Answer, ApiError, Request, Upgraded
from swarmlet.http.listeners import clear_way, open_to_group, serve_local, unix_listener
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.manager.errors import Unavailable
from swarmlet.model import NodeId
from swarmlet.model.proxies import INGRESS_SOCKET, INGRESS_UID
from swarmlet.network.controller import HostNetwork
from swarmlet.network.interfaces import can_listen_at
from swarmlet.network.sysctls import make_room
from swarmlet.runtime.fdstore import DescriptorStore
from swarmlet.runtime.host import probe
from swarmlet.runtime.oom import watch_oom_kills
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.boundary import UNMARKED, Boundary
lazy from swarmlet.api.users.gate import Gate
lazy from swarmlet.build.builder import Builder
lazy from swarmlet.build.usage import FOLDER
lazy from swarmlet.daemon.gossipstate import NodeGossipState
lazy from swarmlet.daemon.membership import MembershipController
lazy from swarmlet.daemon.metricsserver import serve_metrics

if TYPE_CHECKING:
    from swarmlet.api.backend import Alerting, GossipState
    from swarmlet.api.raftstate import Recovery
    from swarmlet.daemon.node import Node
    from swarmlet.manager.control import Control
    from swarmlet.manager.view import View
    from swarmlet.model.requestcounts import RequestCounts

# The Unix socket of the API, which stays the same from one daemon to the next.
#
# Proxies and agents in containers have it mounted. A mount holds the file and not its name, so a
# new socket would cut them off until they are restarted.


#: Added to its name while no daemon serves it.
RESTING = ".resting"


@asynccontextmanager
async def lasting_listener(
    path: Path, deposit: DescriptorStore
) -> AsyncIterator[trio.SocketListener]:
    """Listen at *path*, with the last daemon's socket if that is still open. Raises OSError."""
    path = path.absolute()  # noqa: ASYNC240 (in memory)
    aside = path.with_name(path.name + RESTING)
    with ExitStack() as stack:
        if (kept := await deposit.take_listener()) is not None:
            stack.enter_context(kept)
        clear_way(path)
        if kept is not None and aside.is_socket():
            open_to_group(aside)  # which may be new
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(kept))
        else:
            remove_all(aside)  # also a directory, which `run -v` made where the socket was removed
            listener = unix_listener(path)
        stack.enter_context(listener.socket)
        try:
            await deposit.keep_listener(listener.socket.fileno, path, aside)
            yield listener
        finally:
            with suppress(OSError):  # somebody has removed it
                path.rename(aside)


IMAGES_FOLDER = "images"
NOT_IN_SWARM = "this node is not part of a swarm"


class Daemon:
    """swarmlet.api.backend.LocalNode of this host."""

    def __init__(self, settings: Settings, boundary: Boundary = UNMARKED) -> None:
        self.settings = settings
        self.boundary = boundary
        self._passwords = Passwords(settings.state_dir)
        self.images = ImageStore(
            settings.state_dir / IMAGES_FOLDER,
            registries=RegistryPolicy.of(settings.insecure_registries, settings.registry_mirrors),
            is_lean=settings.keep_images == "unpacked",
        )
        self.images.ask_others = lambda name: self.sharing.bring(name)
        self.images.ask_for_parts = lambda name: self.sharing.gather(name)
        self.supervisor = Supervisor(
            run_dir=settings.run_dir,
            state_dir=settings.state_dir,
            cgroup_parent=settings.cgroup_parent,
            host=probe(wasmtime=settings.wasmtime),
            runtimes=settings.programs,
        )
        self.network = HostNetwork(
            address=address_alone,
            gateway=settings.gateway_subnet,
            run_dir=settings.run_dir,
            state_dir=settings.state_dir,
            keeper=self.supervisor.table.deposit,
            make_room=make_room,
            own_ports=settings.own_ports,
            boundary=boundary,
        )
        self.network.observer.read_reserved = SavedSettings(settings.run_dir).reserved_by_others
        self.events = EventBus(boundary)
        self.usage_history = UsageHistory()
        self.images.arrivals.came = lambda name, digest: self.events.tell(
            "image", "pull", f"{name}@{digest}", {"name": name}
        )
        self.engine = Engine(
            supervisor=self.supervisor,
            images=self.images,
            network=self.network,
            state_dir=settings.state_dir,
            host_name=settings.host_name,
            publish=self.events.tell,
            rng=random.SystemRandom(),
            boundary=boundary,
            swarm=SwarmNetworks(lambda: self._respond, lambda: self.node is not None),
            controller=TaskController(
                describe=self.task_container,
                is_in_swarm=lambda: self.status.in_swarm,
                node=lambda: (self.status.node_id, self.status.name),
            ),
            pools=pools_of(settings.address_pools),
        )
        self.images.in_use = self.needed_images
        self._membership: MembershipController | None = None
        self._nursery: trio.Nursery | None = None
        self._has_started = trio.Event()
        self._has_managed = trio.Event()

    # Life.

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled; started() once the API answers."""
        self._router = make_router(self)
        self._respond = self._router.respond
        self.registry = NodeRegistry(
            self.settings.registry_port,
            self.images,
            lambda: self.node,
            self._respond,
            self.network.observer.let_yield,
            self._passwords.of,
            self.settings.state_dir / "local" / "registry-port-taken",
        )
        async with trio.open_nursery() as foundation, AsyncExitStack() as stack:
            async with trio.open_nursery() as both:  # the zygote is a process that starts, too
                both.start_soon(foundation.start, self.images.run)
                both.start_soon(foundation.start, self.supervisor.run)
            # Before any container is started: it may mount the socket.
            listening = lasting_listener(self.settings.socket_path, self.supervisor.table.deposit)
            listener = await stack.enter_async_context(listening)
            await foundation.start(self.network.run)
            renamed = self.engine.overrides.name_of
            of_tasks = TaskEvents(
                self.events, self.supervisor, self._describe, self.boundary, renamed
            )
            foundation.start_soon(of_tasks.run)
            foundation.start_soon(self.boundary.keep_up, watch_oom_kills, self.supervisor.table)
            await self.engine.load()
            self._passwords.publish(self.settings.run_dir, self.settings.registry_port)
            await foundation.start(self.engine.run)
            late_names = ResolvConfWatcher(self.supervisor, self._takes_domains)
            foundation.start_soon(self.boundary.keep_up, late_names.run)
            foundation.start_soon(
                collect_images,
                self.images,
                self.settings.state_dir / IMAGES_FOLDER,
                self._images_to_keep,
                lambda: self.node is None and not was_in_cluster(self.settings.state_dir),
                self.registry,
                self.boundary,
                lambda image: self.sharing.is_elsewhere(image),
                self._prune_builds,
            )
            async with trio.open_nursery() as work:
                self._nursery = work
                await self._resume()
                self.network.open()
                work.start_soon(serve_local, listener, self._respond)
                await work.start(self.registry.run)
                if self.settings.listen_api:
                    await work.start(self._serve_tcp)
                keep_up, settings = self.boundary.keep_up, self.settings
                work.start_soon(keep_up, self.usage_history.run, str(settings.state_dir))
                work.start_soon(keep_up, self._serve_users)
                work.start_soon(keep_up, self._serve_ingress)
                work.start_soon(keep_up, enroll_if_asked, settings, lambda: self.status.in_swarm)
                if settings.listen_metrics:
                    where = settings.listen_metrics, settings.metrics_token_file
                    work.start_soon(keep_up, serve_metrics, *where, self._respond)
                self._has_started.set()
                task_status.started()
                await trio.sleep_forever()

    async def _serve_tcp(self, *, task_status: trio.TaskStatus[int]) -> None:
        """Serve the API over TCP, to clients with a certificate or to this host alone."""
        settings = self.settings
        files = settings.tlscacert, settings.tlscert, settings.tlskey
        context = client_context(*files) if any(files) else None
        host, port = parse_address(settings.listen_api.removeprefix("tcp://"))
        serve = partial(serve_tcp, host, port, context, self._respond)
        if can_listen_at(host):
            await serve(task_status=task_status)
            return
        # DHCP may be late, or the cable out: the containers are to run all the same.
        task_status.started(port)
        await self.boundary.keep_up(retry_listening, "listen-api", serve)

    async def halt(self) -> None:
        """Before stop(), if the host shuts down: stop every container."""

        async def stop_standalone() -> None:
            await self._has_started.wait()
            await hostshutdown.stop_standalone(self.engine)

        async def stop_tasks() -> None:
            await self._has_started.wait()
            if self._membership is not None:
                await self._membership.halt()
            # Those of a node that is locked, and those that were made and never started.
            left = self.supervisor.containers.values()
            of_tasks = (one for one in left if one.id not in self.engine.table)
            await hostshutdown.stop_each(self.engine.executor, of_tasks)

        self.network.observer.note_shutdown()
        with self.boundary.contained("shutdown"):
            await hostshutdown.stop_all(self.engine.executor, stop_standalone, stop_tasks)
            if self.node is not None:
                with trio.move_on_after(hostshutdown.UNMOUNT_SECONDS):
                    await self.node.storage.close()
                await hostshutdown.hand_over(self.node)

    async def stop(self) -> None:
        """Before the cancellation: say goodbye where it helps."""
        if self._membership is not None:
            await self._membership.stop()

    async def _resume(self) -> None:
        if was_in_cluster(self.settings.state_dir):
            await (await self._belong()).resume()

    async def _belong(self) -> MembershipController:
        """Load what a host needs in a cluster; in a thread, for that takes a while."""
        if self._membership is None:
            await trio.to_thread.run_sync(import_module, "swarmlet.daemon.membership")
        if self._membership is None:
            assert self._nursery is not None
            self._membership = MembershipController(
                settings=self.settings,
                boundary=self.boundary,
                images=self.images,
                supervisor=self.supervisor,
                executor=self.engine.executor,
                overrides=self.engine.overrides,
                network=self.network,
                local=self,
                respond=self._respond,
                nursery=self._nursery,
                begun=self._follow,
            )
        return self._membership

    def _follow(self, node: Node, gone: trio.Event) -> None:
        if node.manager is not None:
            self.start_soon(self.events.follow_cluster, node.manager.store, gone)
            self._has_managed.set()
        self.start_soon(self.registry.tell_swarm, node, gone)

    async def _serve_users(self) -> None:
        """Serve users.sock from when this node first is a manager; on no other can users sign in.

        Any process may connect, since the dashboard has no privileges and a request needs a token.
        """
        await self._has_managed.wait()
        path = self.settings.users_socket_path
        listener = unix_listener(path)
        try:
            path.chmod(0o666)
            await serve_local(listener, lambda request: self._gate.respond(request), is_root=False)
        finally:
            path.unlink(missing_ok=True)

    async def _serve_ingress(self) -> None:
        """Serve the socket at which the ingress's user can follow the routes, and do no more."""

        async def respond(request: Request) -> Answer:
            if (request.method, request.path) != ("POST", "/swarmlet/routes/follow"):
                raise ApiError(403, "this socket only tells the ingress its routes")
            return Upgraded(self.proxies.follow(request.query.text("as"), with_secrets=True))

        path = self.settings.run_dir / INGRESS_SOCKET
        path.parent.mkdir(mode=0o755, exist_ok=True)
        listener = unix_listener(path)
        try:
            with listener.socket:
                os.chown(path, INGRESS_UID, -1)
                await serve_local(listener, respond, is_root=False)
        finally:
            path.unlink(missing_ok=True)

    @cached_property
    def _gate(self) -> Gate:
        return Gate(self, self._router)

    # What the API asks.

    @property
    def node(self) -> Node | None:
        return self._membership.node if self._membership is not None else None

    @property
    def status(self) -> LocalStatus:
        of_host = LocalStatus(
            state=LocalState.INACTIVE,
            name=self.settings.host_name,
            version=VERSION,
            engine_version=self.settings.engine_version,
            state_dir=str(self.settings.state_dir),
            cgroup_version=1 if self.supervisor.host.hybrid else 2,
            registry_fault=self.registry.fault,
        )
        return self._membership.status(of_host) if self._membership is not None else of_host

    @property
    def control(self) -> Control | None:
        return self._membership.control if self._membership is not None else None

    @property
    def last_known(self) -> tuple[View, str] | None:
        return self._membership.last_known if self._membership is not None else None

    @property
    def own_view(self) -> View | None:
        return self.node.manager.view if self.node is not None and self.node.manager else None

    async def catch_up(self) -> bool:
        return self._membership is not None and await self._membership.catch_up()

    @cached_property
    def builder(self) -> Builder:
        return Builder(self.images, self.engine, self.settings.state_dir, self.start_soon)

    async def _prune_builds(self) -> None:
        if await trio.Path(self.settings.state_dir, FOLDER).exists():  # else no builder is loaded
            await self.builder.prune()

    def start_soon(self, act: Callable[..., Awaitable[None]], *arguments: object) -> None:
        async def contained() -> None:
            with self.boundary.contained(f"background work {act.__qualname__}"):
                await act(*arguments)

        assert self._nursery is not None
        self._nursery.start_soon(contained)

    def _describe(self, container: str) -> Mapping[str, str]:
        """What an event says of a task's container beside its labels."""
        task = self.task_container(container)
        return {"name": task.name, "image": task.image} if task is not None else {}

    def _takes_domains(self, container: str) -> bool:
        """Whether it has asked for no search domains of its own, nor for none."""
        own = self.engine.table.get(container)
        found = own.record if own is not None else self.task_container(container)
        return found is not None and not found.config.dns_search

    async def dial_api(self, node: NodeId | None, *, looks: bool = False) -> trio.abc.Stream:
        if self.node is None:
            raise Unavailable(NOT_IN_SWARM)
        return await self.node.calls.dial(node, looks=looks)

    def round_trip(self, node: NodeId | None) -> float:
        return self.node.calls.round_trip(node) if self.node is not None else 0.0

    def _images_to_keep(self) -> set[Digest] | None:
        """None without a connection to a manager: only managers know what is needed."""
        known = self.node is not None and self.node.agent.link.connected
        return self.needed_images() if known else None

    def needed_images(self) -> set[Digest]:
        assignment = self.node.agent.assignment if self.node is not None else None
        entries = self.node.agent.worker.tasks.values() if self.node is not None else ()
        log_only = {entry.id for entry in entries if entry.is_log_only}
        containers = self.supervisor.containers.values()
        needed = images_of_tasks(assignment, containers, self.images, log_only)
        return {Digest(digest) for digest in needed.union(self.engine.images_in_use) if digest}

    def task_container(self, container: str) -> TaskDetails | None:
        return self.node.agent.describe(container) if self.node is not None else None

    @property
    def gossip_state(self) -> GossipState:
        return NodeGossipState(self.node)

    @property
    def proxies(self) -> Proxies:
        if self.node is None:
            raise ApiError(
                503, "this node is not in a swarm; run `swarmlet init` or `swarmlet join`"
            )
        return self.node.proxies

    def request_counts(self) -> list[tuple[str, RequestCounts]]:
        return self.node.request_counts() if self.node is not None else []

    @property
    def alerting(self) -> Alerting | None:
        return self.node.alerting if self.node is not None else None

    @property
    def sharing(self) -> NodeSharing:
        return self._membership.sharing(self) if self._membership is not None else NodeSharing()

    @property
    def recovery(self) -> Recovery:
        if self._membership is None:
            raise Unavailable(NOT_IN_SWARM)
        return self._membership.recovery

    # Into a cluster and out of it: membership.py.

    async def init(self, request: InitRequest) -> NodeId:
        return await (await self._belong()).init(request)

    async def join(self, request: JoinRequest) -> tuple[str, ...]:
        return await (await self._belong()).join(request)

    async def leave(self, *, force: bool) -> None:
        await (await self._belong()).leave(force=force)

    async def unlock(self, key: str) -> None:
        await (await self._belong()).unlock(key)

    async def backup(self, phrase: str) -> tuple[Iterator[bytes], str]:
        return await (await self._belong()).backup(phrase)

    async def restore(self, file: IO[bytes], phrase: str, request: RestoreRequest) -> Restored:
        belonging = await self._belong()
        return await belonging.restore(file, phrase, request)
