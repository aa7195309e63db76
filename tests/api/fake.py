"""A daemon for the API's tests: the real state, view and apply(), and an instant orchestrator.

Fake is a cluster of three nodes: h1 leads, h2 is a manager that follows, h3 is a worker. Every
change is a guarded change through apply(), as the real one's; tasks run at once where they are
placed. The nodes reach each other through memory streams served by the real HTTP server.
"""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any

import trio
import trio.testing

from swarmlet.api.backend import (
    InitRequest,
    JoinRequest,
    LocalState,
    LocalStatus,
    ManagerAddress,
    Restored,
    RestoreRequest,
    Shared,
)
from swarmlet.api.convert.task import task_name
from swarmlet.api.http.call import Route
from swarmlet.api.http.router import Router
from swarmlet.api.server import EARLY_ROUTES, LATE_ROUTES
from swarmlet.build.builder import Builder
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import NodeView
from swarmlet.daemon.events import EventBus
from swarmlet.engine.engine import Engine
from swarmlet.engine.hostusage import UsageHistory
from swarmlet.engine.spec import config_in
from swarmlet.engine.tasks import TaskController, TaskDetails
from swarmlet.http.exchange import ApiError, Peer
from swarmlet.http.serving import serve_stream
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.manager.errors import BadRequest, Conflicting, Unavailable
from swarmlet.manager.imagepins import Pinned
from swarmlet.manager.view import View
from swarmlet.model import (
    ClusterId,
    NodeId,
    Role,
    TaskId,
)
from swarmlet.network.host import HostObserver
from swarmlet.network.local import NOTHING_LOCAL
from swarmlet.runtime.external.programs import Programs
from swarmlet.runtime.host import Host
from swarmlet.runtime.logs.follow import read_pieces
from swarmlet.runtime.logs.jsonfile import JsonFileLog
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, ExitStatus, Status
from swarmlet.runtime.table import Subscription
from swarmlet.runtime.values import changed
from swarmlet.util.boundary import Boundary
from tests.api.fakecluster import H1, H2, H3, NAMES, NOW, FakeCluster
from tests.api.gossipstate import FakeGossipState
from tests.api.recovering import FakeRecovery
from tests.doubles import no_swarm

__all__ = ["H1", "H2", "H3", "NAMES", "NOW", "Fake"]


def status_of(id_: NodeId, *, active: bool = True) -> LocalStatus:
    role = Role.WORKER if id_ == H3 else Role.MANAGER
    number = list(NAMES).index(id_) + 1
    return LocalStatus(
        state=LocalState.ACTIVE if active else LocalState.INACTIVE,
        name=NAMES[id_],
        version="0.1.0",
        node_id=id_ if active else NodeId(""),
        cluster_id=ClusterId("c" * 25) if active else ClusterId(""),
        role=role,
        is_leader=active and id_ == H1,
        leader=H1 if active else None,
        managers=(
            ManagerAddress(node=H1, address="10.0.0.1", port=2377, name="h1"),
            ManagerAddress(node=H2, address="10.0.0.2", port=2377, name="h2"),
        )
        if active
        else (),
        address=f"10.0.0.{number}",
    )


class FakeSupervisor:
    """The part of the real one that the API uses: real states, and real logs in real files."""

    def __init__(self, folder: Path) -> None:
        self.programs = Programs({})
        self.host, self.user_namespaces_refused = Host(), ""
        self._folder = self.state_dir = self.run_dir = folder
        self.table = self  # the engine asks it for the folder
        self.containers: dict[str, ContainerState] = {}
        self.added = 0
        self.killed: list[tuple[str, str]] = []
        self.ended: dict[str, trio.Event] = {}
        self._subscriptions: list[Subscription] = []

    def beginning_with(self, prefix):
        return [state for id_, state in self.containers.items() if id_.startswith(prefix)]

    def users_refused(self, runtime: str) -> str:
        return ""

    def add(self, task: str, name: str, *, id_: str = "", **changes: Any) -> ContainerState:
        spec = ContainerSpec(
            process=Process(args=("httpd", "-f")),
            root=Root(layers=("/nowhere",)),
            annotations={
                "com.docker.swarm.task.id": task,
                "com.docker.swarm.task.name": name,
            },
        )
        id_ = id_ or f"{task}.0"
        state = ContainerState(
            id=id_,
            spec=spec,
            status=Status.RUNNING,
            created_at=NOW,
            started_at=NOW,
            pid=4321,
        )
        self.containers[id_] = state.changed(**changes)
        self.added += 1
        self.ended[id_] = trio.Event()
        (self._folder / id_).mkdir(parents=True)
        (self._folder / id_ / "log.json").touch()
        return self.containers[id_]

    def place_of(self, id_: str) -> Place:
        return Place(id_, str(self._folder / id_), str(self._folder / id_))

    def state_of(self, id_: str) -> ContainerState | None:
        return self.containers.get(id_)

    async def remove(self, id_: str, *, force: bool) -> None:
        await trio.lowlevel.checkpoint()
        self.containers.pop(id_, None)
        for subscription in self._subscriptions:
            subscription._note(id_)

    async def keep_log(self, id_: str) -> None:
        await trio.lowlevel.checkpoint()
        state = self.containers[id_]
        self.containers[id_] = state.changed(spec=changed(state.spec, mounts=()))
        for subscription in self._subscriptions:
            subscription._note(id_)

    @asynccontextmanager
    async def subscribe(self) -> AsyncIterator[Subscription]:
        self._subscriptions.append(Subscription(self.state_of))
        yield self._subscriptions[-1]

    def write(self, id_: str, line: str, *, at: float, stream: str = "stdout") -> None:
        log = JsonFileLog(str(self._folder / id_ / "log.json"), 1 << 20, 2)
        log.append(stream, [f"{line}\n".encode()], round(at * 1e9))
        log.close()

    def end(self, id_: str, code: int) -> None:
        end = ExitStatus(code, finished_at=NOW)
        self.containers[id_] = self.containers[id_].changed(status=Status.EXITED, exit=end)
        self.ended[id_].set()

    def log_pieces(self, id_: str, **options: Any) -> Any:
        ended = self.ended[id_].is_set
        return read_pieces(str(self._folder / id_ / "log.json"), ended=ended, **options)

    async def kill(self, id_: str, signal: str) -> None:
        await trio.lowlevel.checkpoint()
        self.killed.append((id_, signal))

    async def stop(self, id_: str, *, signal: str | None, grace: float | None) -> None:
        await trio.lowlevel.checkpoint()
        self.killed.append((id_, f"stop {signal} {grace}"))

    async def wait(self, id_: str) -> ExitStatus:
        await self.ended[id_].wait()
        end = self.containers[id_].exit
        assert end is not None
        return end


def engine_of(folder: Path, supervisor: Any, images: ImageStore) -> Engine:
    """The real engine of a host on which nothing was run by hand."""
    gateway = ip_network("172.31.192.0/20")
    network: Any = SimpleNamespace(
        gateway=gateway,
        common_mtu_bytes=1400,
        assignment=Assignment(),
        attached=(),
        topology=None,
        node="",
        tunnel_ports=(),
        encryption_fault="",
        wait_assigned=trio.lowlevel.checkpoint,
        path_of=str,
        observer=HostObserver(gateway, folder),
        local=NOTHING_LOCAL,
        set_local=lambda *_: None,
        set_configs=lambda *_: None,
    )
    return Engine(
        supervisor=supervisor,
        images=images,
        network=network,
        state_dir=folder,
        host_name="h",
        publish=lambda *_: None,
        rng=random.Random(1),
        boundary=Boundary(folder),
        swarm=no_swarm(),
    )


class NoProxies:
    """Of a node that runs neither the ingress nor the gateway."""

    def state_of(self, name: str) -> tuple[None, None]:
        return None, None

    def has_ingress(self) -> bool:
        return False

    def recent_errors(self) -> dict[str, list[tuple[int, int]]]:
        return {}

    def table(self, *, with_secrets: bool) -> Any:
        raise ApiError(503, "this node does not know the routes")

    def follow(self, name: str, *, with_secrets: bool) -> Any:
        return self.table(with_secrets=with_secrets)


class FakeSharing:
    """No other node has an image."""

    async def find(self, name: str) -> Shared | None:
        return None

    async def choose(self, image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
        return Pinned(image)

    def retagged(self, image: str, since: float) -> str:
        return image

    def holders(self, digests: Collection[str]) -> tuple[NodeView, ...]:
        return ()

    async def bring(self, name: str, *, runs: bool = False) -> bool:
        return False

    async def prefetch(self, image: str, login: str, tell: Callable[[str], None]) -> None:
        pass

    async def gather(self, name: str) -> None:
        pass


class FakeNode:
    """One daemon of the cluster, or one that is in no swarm yet."""

    def __init__(self, fake: Fake, id_: NodeId, *, active: bool = True) -> None:
        self._fake = fake
        self.alerting: Any = None
        self.images: Any = ImageStore(fake.folder / NAMES[id_] / "images")
        self._folder = fake.folder / NAMES[id_]
        self.left: list[bool] = []
        self.joined: list[JoinRequest] = []
        self.initialised: list[InitRequest] = []
        self.containers: dict[TaskId, TaskDetails] = {}
        self.status = status_of(id_, active=active)
        self.events = EventBus(Boundary(fake.folder))
        self.gossip_state, self.recovery = fake.gossip_state, fake.recovery
        self.sharing = FakeSharing()
        self.proxies = NoProxies()
        self.usage_history = UsageHistory()
        self.run_on(FakeSupervisor(self._folder / "logs"))

    def run_on(self, supervisor: Any) -> None:
        """Give the node a new engine, whose containers are those of *supervisor*."""
        self.supervisor = supervisor
        self.engine: Any = engine_of(self._folder, supervisor, self.images)
        self.builder = Builder(
            images=self.images,
            engine=self.engine,
            state_dir=self._folder,
            start_soon=self.start_soon,
        )
        self.engine.publish = self.events.tell
        self.engine.tasks.controller = TaskController(
            describe=self.task_container,
            is_in_swarm=lambda: self.status.in_swarm,
            node=lambda: (self.status.node_id, self.status.name),
        )

    @property
    def control(self) -> FakeCluster | None:
        return self._fake.cluster if self.status.is_leader else None

    @property
    def last_known(self) -> tuple[View, str] | None:
        return (self._fake.cluster.view, self.status.error) if self.status.error else None

    @property
    def own_view(self) -> View | None:
        return View(state=self._fake.cluster.state) if self.status.role is Role.MANAGER else None

    def request_counts(self) -> list[Any]:
        return []

    async def catch_up(self) -> bool:
        return self.own_view is not None

    async def backup(self, phrase: str) -> tuple[Iterator[bytes], str]:
        raise Unavailable("the fake has no backup")

    async def restore(self, file: IO[bytes], phrase: str, request: RestoreRequest) -> Restored:
        raise Unavailable("the fake has no backup")

    async def init(self, request: InitRequest) -> NodeId:
        self.initialised.append(request)
        self.status = status_of(H1)
        return self.status.node_id

    async def join(self, request: JoinRequest) -> tuple[str, ...]:
        if not request.token.startswith("SWL1-"):
            raise Unavailable("the token is not one of swarmlet's (SWL1-...); copy it whole")
        self.joined.append(request)
        self.status = status_of(H3)
        return ()

    async def leave(self, *, force: bool) -> None:
        if self.status.role is Role.MANAGER and not force:
            raise Unavailable("this node is a manager; add --force to leave all the same")
        self.left.append(force)
        self.status = status_of(self.status.node_id, active=False)

    async def unlock(self, key: str) -> None:
        if self.status.state is not LocalState.LOCKED:
            raise Conflicting("this node is not locked")
        if key != self._fake.cluster.unlock_key():
            raise BadRequest("this is not the unlock key of this manager")
        self.status = status_of(self.status.node_id)

    def round_trip(self, node: NodeId | None) -> float:
        return 0.0

    async def dial_api(
        self, node: NodeId | None, *, looks: bool = False
    ) -> trio.abc.HalfCloseableStream:
        await trio.lowlevel.checkpoint()
        target = H1 if node is None else node
        if target in self._fake.unreachable or target not in NAMES:  # that of a simulated world
            raise Unavailable(f"node {NAMES.get(target, target)} cannot be reached")
        mine, theirs = trio.testing.memory_stream_pair()
        if target in self._fake.silent:
            self._fake.unserved.append(theirs)
            return mine
        peer = Peer(self.status.node_id, self.status.role)
        router = self._fake.router(target)
        self._fake.dialled.append(mine)
        assert self._fake.nursery is not None
        self._fake.nursery.start_soon(
            lambda: serve_stream(theirs, router.respond, peer=peer), name=f"api of {target}"
        )
        return mine

    def start_soon(self, act: Callable[..., Awaitable[None]], *arguments: object) -> None:
        assert self._fake.nursery is not None
        self._fake.nursery.start_soon(act, *arguments)

    def needed_images(self) -> set[Digest]:
        names = [known.image for known in self.containers.values()]
        for service in self._fake.cluster.state.services.values():
            specs = (service.spec, service.previous_spec)
            names += [spec.task.container.image for spec in specs if spec is not None]
        return {Digest(name.partition("@")[2]) for name in names if "@" in name}

    def task_container(self, container: str) -> TaskDetails | None:
        return next((c for c in self.containers.values() if c.container == container), None)


class Fake:
    """*folder* holds the real image stores and log files of the nodes."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = FakeCluster()
        #: what every node's gossip shows, and what it says of its log
        self.gossip_state, self.recovery = FakeGossipState(), FakeRecovery()
        self.nursery: trio.Nursery | None = None
        #: routes of a test's own, on every node
        self.more_routes: tuple[Route, ...] = ()
        self.unreachable: set[NodeId] = set()
        #: nodes that take a connection and say nothing
        self.silent: set[NodeId] = set()
        self.unserved: list[trio.abc.Stream] = []
        self.dialled: list[trio.abc.Stream] = []
        self.routers: dict[NodeId, Router] = {}
        self.nodes = {id_: FakeNode(self, id_) for id_ in NAMES}

    def router(self, node: NodeId) -> Router:
        """The node's one router: it remembers execs from call to call."""
        if node not in self.routers:
            self.routers[node] = Router(
                self.nodes[node], (*EARLY_ROUTES, *self.more_routes), LATE_ROUTES
            )
        return self.routers[node]

    async def open(self) -> None:
        for node in self.nodes.values():
            await node.images.open()

    def run_containers(self) -> None:
        """Give every task that runs a container on its node."""
        for task in self.cluster.state.tasks.values():
            if not task.node:
                continue
            node = self.nodes[task.node]
            service = self.cluster.state.services.get(task.service)
            name = task_name(task, service)
            state = node.supervisor.add(task.id, name)
            image = service.spec.task.container.image if service is not None else ""
            config = replace(config_in(state.spec), image=image)
            node.containers[task.id] = TaskDetails(container=state.id, name=name, config=config)
