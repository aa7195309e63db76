"""What do one change and all tasks at once cost the leader's loops, at ten times the size?

In this process, without Raft and sockets: the loops are functions of the state. The peer is the
same cluster at a tenth of the size, so that "ratio" tells how the cost grows: 10 is in proportion.
Of a loop that pauses for others the longest step is what they wait for. The last rows are of a
whole leader (leader.py), and of its API (requests.py).
"""

from __future__ import annotations

import dataclasses
import random
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from ipaddress import IPv4Address
from itertools import count
from typing import Any, TypeAlias

from scripts.benchmarks import leader, requests
from scripts.benchmarks.report import OURS, Report
from swarmlet.cluster.session import HeldPort, HostPrefix, HostView
from swarmlet.cluster.state import SCHEMA, ClusterState, apply
from swarmlet.daemon.memory import look_at_what_is_new
from swarmlet.manager import orchestrator, reaper, scheduler
from swarmlet.manager.allocator import INGRESS_NAME
from swarmlet.manager.assignments import Assignments, Plan
from swarmlet.manager.changes import changes_of
from swarmlet.manager.decisions import Attempt, Decision, Decisions, Steps, straight
from swarmlet.manager.levels import OLDEST
from swarmlet.manager.nodetasks import by_node_of
from swarmlet.manager.sessions import TOLD_A_STEP
from swarmlet.manager.taskindex import TaskIndex
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    Availability,
    Cluster,
    ClusterId,
    ClusterSpec,
    Connection,
    ContainerTemplate,
    Desired,
    FileReference,
    Global,
    Mount,
    MountType,
    Network,
    NetworkAttachment,
    NetworkId,
    NetworkSpec,
    Node,
    NodeFacts,
    NodeId,
    NodeSpec,
    NodeState,
    Object,
    Observation,
    Outcome,
    Placement,
    PortConfig,
    PublishMode,
    Replicated,
    ReplicatedJob,
    Resources,
    Revision,
    Role,
    Secret,
    Service,
    ServiceId,
    ServiceSpec,
    Table,
    TaskId,
    TaskState,
    TaskTemplate,
    UpdateConfig,
    UpdateOrder,
    UpdatePhase,
    UpdateStatus,
    revision_id,
)
from swarmlet.model.localvolumes import Replica, volume_marks
from swarmlet.model.subnets import OF_BRIDGE
from swarmlet.util.mapdiff import Successor

Loop: TypeAlias = Callable[[View, Attempt, TaskIndex], Steps[Decisions]]
#: The services for so many nodes.
Shape: TypeAlias = Callable[[int], list[Service]]
Told: TypeAlias = tuple[dict[NodeId, Plan], Assignments]

NODES, REPLICAS = 1000, 100
NETWORKS = 20
NOW = 1_000_000.0
DIGEST = "sha256:" + "0" * 64


class Scene:
    """A leader's view that goes on as its loops decide."""

    def __init__(self, report: Report, side: str, title: str, shape: Shape) -> None:
        self._report, self._side = report, side
        self._title = title and f"{title}, "
        self._task_index, self._misfits = TaskIndex(), scheduler.Misfits()
        self._rng = random.Random(1)
        nodes = [_node(number) for number in range(NODES if side == OURS else NODES // 10)]
        services = shape(len(nodes))
        #: All nodes but one have the image.
        self.holders = {DIGEST: frozenset(node.id for node in nodes[1:])}
        names = sorted({one.target for row in services for one in row.spec.task.networks})
        networks = [_network(*pair) for pair in enumerate([INGRESS_NAME, *names])]
        secrets = [one.id for row in services for one in row.spec.task.container.secrets]
        cluster = Cluster(id=ClusterId("c"), level=SCHEMA)
        tables: dict[Table, Mapping[str, Any]] = {
            Table.CLUSTER: {cluster.id: cluster},
            Table.NODE: {row.id: row for row in nodes},
            Table.SERVICE: {row.id: row for row in services},
            Table.NETWORK: {row.id: row for row in networks},
            Table.SECRET: {name: _secret(name) for name in secrets},
        }
        self.view = View(
            state=ClusterState(1, tables),
            connections=dict.fromkeys(tables[Table.NODE], Connection.READY),  # type: ignore[arg-type]
            reported=frozenset(tables[Table.NODE]),  # type: ignore[arg-type]
            hosts={node.id: _host(number) for number, node in enumerate(nodes)},
            now=NOW,
        )

    def longest(self, what: str, steps: Iterable[None]) -> None:
        """Go through *steps*, between which others have their turn."""
        worst, total, began = 0.0, 0.0, time.process_time()
        for _ in steps:
            took = time.process_time() - began
            worst, total = max(worst, took), total + took
            began = time.process_time()
        self.add(what, total)
        self.add(f"{what}: longest step", worst)

    def add(self, what: str, seconds: float) -> None:
        if what.partition(":")[0]:  # what has no name only sets the scene
            self._report.add(self._side, self._title + what, "ms", 1000 * seconds)

    def write(self, what: str, decisions: list[Decision]) -> None:
        def steps() -> Iterator[None]:
            """As the store does, it keeps no earlier state: the collector would go through all."""
            state = self.view.state
            rng, address_counts = self._rng, self._task_index.address_counts_in(state)
            made = changes_of(
                state, decisions, term=1, now=NOW, rng=rng, address_counts=address_counts
            )
            for change, _ in made:
                state, _ = apply(state, change, index=state.index + 1, entry_term=1)
                yield
            self.view = dataclasses.replace(self.view, state=state)

        self.longest(what, steps())

    def decide(self, what: str, role: Loop = orchestrator.reconcile_in_steps) -> list[Decision]:
        """Find out which tasks are missing, or too many; or what another *role* finds."""
        found: list[Decision] = []

        def steps() -> Iterator[None]:
            found.extend((yield from role(self.view, straight, self._task_index)))
            yield

        self.longest(what, steps())
        return found

    def place(self, what: str) -> list[Decision]:
        found: list[Decision] = []

        def steps() -> Iterator[None]:
            decisions, explanations = yield from scheduler.schedule_in_steps(
                self.view, straight, self._task_index, self._misfits
            )
            found.extend(decisions)
            self.view = dataclasses.replace(self.view, explanations=explanations)
            yield

        self.longest(what, steps())
        return found

    def look(self, what: str) -> None:
        """One pass of each loop that decides."""
        self.write("", self.decide(f"{what}: wanted"))
        self.write("", self.place(f"{what}: placed"))
        self.write("", self.decide(f"{what}: seen", reaper.reap_in_steps))

    def settle(self, what: str = "") -> None:
        """Let the census follow: the leader looks again after each of its own changes, too."""
        self.place(what)

    def go_back(self, view: View) -> None:
        self.view = view
        self.settle()

    def run_all(self) -> None:
        """Let every task have been running for a while."""
        tasks = [id_ for id_, task in self.view.state.tasks.items() if task.node]
        seen = Observation(state=TaskState.RUNNING, ready=True, at=NOW, listens=1)
        self.view = dataclasses.replace(
            self.view,
            observations=_with_more(
                {}, {id_: dataclasses.replace(seen, container=id_) for id_ in tasks}
            ),
            ready_since=dict.fromkeys(tasks, NOW),
            now=NOW + 60,
        )

    def put(self, rows: Iterable[Object]) -> None:
        """Write *rows*, which are of one table."""
        state, new = self.view.state, {row.id: row for row in rows}
        table = next(iter(new.values())).table
        tables: dict[Table, Any] = {**state.tables, table: _with_more(state.rows(table), new)}
        self.view = dataclasses.replace(self.view, state=dataclasses.replace(state, tables=tables))

    def fail(self, *tasks: TaskId) -> None:
        seen = Observation(state=TaskState.FAILED, exit_code=1, at=NOW)
        observations = _with_more(self.view.observations, dict.fromkeys(tasks, seen))
        self.view = dataclasses.replace(self.view, observations=observations)

    def tell(
        self, what: str, told: Mapping[NodeId, Plan], before: Assignments | None = None
    ) -> Told:
        """Work out what every node is to be told."""
        plans: dict[NodeId, Plan] = {}
        made: list[Assignments] = []

        def steps() -> Iterator[None]:
            roster = yield from by_node_of(self.view, before.roster if before else None)
            assignments = Assignments(self.view, self.holders, before=before, by_node=roster)
            made.append(assignments)
            yield from assignments.prepare()
            for number, node in enumerate(self.view.state.nodes, 1):
                plans[node] = assignments.of(node)
                if node in told:
                    assignments.parcels(told[node], plans[node])
                if number % TOLD_A_STEP == 0:
                    yield
            yield

        self.longest(what, steps())
        return plans, made[0]


def _with_more[K, V](rows: Mapping[K, V], more: Mapping[K, V]) -> Mapping[K, V]:
    """As the store and the leader's observations make their next copy."""
    copy = Successor(rows, rows, more)
    copy.update(more)
    return copy


async def measure(report: Report, side: str, *, quick: bool) -> None:
    look_at_what_is_new()  # as the daemon does, for which a whole look would be the longest step
    runs = 1 if quick else 3
    shape: Shape
    for title, shape in [("", _many), ("one service", _one)] * runs:
        scene = Scene(report, side, title, shape)
        all_tasks(scene)
        single_changes(scene)
        running = scene.view
        scene.put(map(_emptied, running.state.services.values()))
        scene.decide("all tasks: given up")
        scene.go_back(running)
        scene.put(map(_updated, running.state.services.values()))
        scene.write("all replaced: written", scene.decide("all replaced: wanted"))
        scene.decide("all replaced: waiting for the old")
        scene.fail(*running.state.tasks)
        scene.decide("all replaced: the old seen to end", reaper.reap_in_steps)
    for title, (shape, *events) in [*OTHERS.items()] * runs:
        scene = Scene(report, side, title, shape)
        all_tasks(scene)
        for event in events:
            event(scene)
        scene.settle()
        single_changes(scene)
    for _ in range(runs):
        scene = Scene(report, side, "a whole leader", _many)
        scene.write("", scene.decide(""))
        scene.write("", scene.place(""))
        await leader.measure(scene.add, scene.view.state)
    for title, shape, events in ASKED * runs:
        scene = Scene(report, side, f"requests, {title}", shape)
        scene.write("", scene.decide(""))
        scene.write("", scene.place(""))
        scene.run_all()
        for event in events:
            event(scene)
        await requests.measure(scene.add, scene.view)


def all_tasks(scene: Scene) -> None:
    scene.write("all tasks: written", scene.decide("all tasks: wanted"))
    scene.write("all places: written", scene.place("all tasks: placed"))
    scene.run_all()
    scene.settle("all tasks: counted")


def single_changes(scene: Scene) -> None:
    told = scene.tell("all tasks: told", {})
    state = scene.view.state
    scene.fail(next(id_ for id_, task in state.tasks.items() if scene.view.is_ready(task)))
    ended = scene.decide("one failed: seen", reaper.reap_in_steps)
    scene.write("one failed: written", ended)
    scene.write("one more: written", scene.decide("one failed: made again"))
    scene.write("one place: written", scene.place("one more: placed"))
    told = scene.tell("one more: told", *told)
    scene.put([_service(len(state.services), 0)])
    told = scene.tell("a new service: told", *told)
    scene.put([_secret("new")])
    told = scene.tell("a new secret: told", *told)
    scene.holders = {DIGEST: frozenset(state.nodes)}
    told = scene.tell("an image pulled: told", *told)
    scene.put([_node(len(state.nodes))])
    scene.decide("a new node: wanted")
    scene.place("a new node: placed")
    told = scene.tell("a new node: told", *told)
    before, first = scene.view, next(iter(state.services.values()))
    drained = NodeSpec(role=Role.WORKER, availability=Availability.DRAIN)
    scene.put([dataclasses.replace(_node(1), spec=drained)])
    scene.look("a node drained")
    scene.tell("a node drained: told", *told)
    scene.go_back(before)
    if not first.spec.is_job:
        updates(scene, first, told)
        scene.go_back(before)


def updates(scene: Scene, row: Service, told: Told) -> None:
    id_, task = revision_id(row.id, row.spec_version), row.spec.task
    scene.put([Revision(id=id_, service=row.id, spec_version=1, task=task, ports=row.ports)])
    before, new = scene.view, _with(_updated(row), update=UpdateConfig())
    scene.put([new])
    scene.decide("a step of an update: wanted")
    scene.tell("an update begun: told", *told)
    scene.put([_with_task(new, reservations=Resources(memory_bytes=9 << 30))])
    scene.look("")
    scene.look("a new task fits nowhere")
    scene.go_back(before)
    _replace_half(scene, row)
    half, back = scene.view, UpdateStatus(phase=UpdatePhase.ROLLBACK_STARTED, started_at=NOW)
    for what, changed in {
        "amid an update": new,
        "amid start-first": _with(new, update=UpdateConfig(order=UpdateOrder.START_FIRST)),
        "amid a rollback": dataclasses.replace(new, update=back),
    }.items():
        scene.view = half
        scene.put([changed])
        scene.settle()
        scene.look(what)


def _many(nodes: int) -> list[Service]:
    return [_service(number, REPLICAS) for number in range(nodes // 10)]


def _one(nodes: int) -> list[Service]:
    return [_service(0, 10 * nodes)]


def _global(_: int) -> list[Service]:
    rows = (_service(number, 0, "node.role==worker") for number in range(10))
    return [_with(row, mode=Global()) for row in rows]


def _pinned(nodes: int) -> list[Service]:
    return [_service(number, 1, f"node.hostname==n{number:04}") for number in range(nodes)]


def _without_a_node(nodes: int) -> list[Service]:
    rows = (_service(number, 1, f"node.labels.site=={number}") for number in range(1, nodes))
    return [_service(0, 1), *rows]


def _without_room(nodes: int) -> list[Service]:
    rows = (_service(number, 1, memory=9 << 30) for number in range(1, nodes))
    return [_service(0, 1), *rows]


def _job(nodes: int) -> list[Service]:
    return [_with(_service(0, 0), mode=ReplicatedJob(completions=10 * nodes, concurrent=0))]


def _published(nodes: int) -> list[Service]:
    return [
        dataclasses.replace(row, ports=(PortConfig(target=80, published=port),))
        for port, row in enumerate(_many(nodes), 30_000)
    ]


def _on_one_network(nodes: int) -> list[Service]:
    return [_with(row, task=_service(0, 0).spec.task) for row in _many(nodes)]


def _each_on_its_network(nodes: int) -> list[Service]:
    task = _service(0, 0).spec.task
    return [
        _with(row, task=dataclasses.replace(task, networks=(NetworkAttachment(target=row.id),)))
        for row in _pinned(nodes)
    ]


def _spread(nodes: int) -> list[Service]:
    placement = Placement(spread=("node.labels.zone", "node.labels.rack"))
    return [_with_task(row, placement=placement) for row in _one(nodes)]


def _limited(nodes: int) -> list[Service]:
    """A few of its tasks find no room."""
    return [_with_task(_service(0, 10 * nodes + 20), placement=Placement(max_replicas_per_node=10))]


def _reserving(nodes: int) -> list[Service]:
    return [_with_task(row, reservations=Resources(memory_bytes=1 << 20)) for row in _many(nodes)]


def _on_host_ports(nodes: int) -> list[Service]:
    """Every other one leaves the choice to the scheduler."""
    ports = (
        PortConfig(target=80, published=number % 2 * number, mode=PublishMode.HOST)
        for number in count(8000)
    )
    return [dataclasses.replace(row, ports=(next(ports),)) for row in _many(nodes)]


def _with_secrets(nodes: int) -> list[Service]:
    def container(row: Service) -> ContainerTemplate:
        names = (f"{row.id}-{number}" for number in range(20))
        files = tuple(FileReference(id=name, name=name, target=name) for name in names)
        return dataclasses.replace(row.spec.task.container, secrets=files)

    return [_with_task(row, container=container(row)) for row in _many(nodes)]


def _with_volumes(nodes: int) -> list[Service]:
    (row,) = _one(nodes)
    mount = Mount(type=MountType.VOLUME, source="data-{{.Task.Slot}}", target="/data")
    container = dataclasses.replace(row.spec.task.container, mounts=(mount,))
    return [_with_task(row, container=container)]


def _tell_of_volumes(scene: Scene) -> None:
    """And place all tasks again, as if they had been scaled away."""
    state = scene.view.state
    replicas: dict[NodeId, list[Replica]] = {}
    for task in state.tasks.values():
        spec = state.services[task.service].spec
        replica = Replica(spec.name, task.slot, TaskId("gone"), volume_marks(spec.task), (1, 1))
        replicas.setdefault(task.node, []).append(replica)
    told = {node: tuple(its) for node, its in replicas.items()}
    scene.view = running = dataclasses.replace(scene.view, replicas=told)
    scene.put(dataclasses.replace(task, node=NodeId("")) for task in state.tasks.values())
    scene.place("all tasks back: placed")
    scene.view = running


def _lose_half(scene: Scene) -> None:
    nodes = list(scene.view.state.nodes.values())[::2]
    scene.put(dataclasses.replace(node, state=NodeState.DOWN, state_since=NOW) for node in nodes)
    scene.write("", scene.decide("lost: wanted"))
    scene.write("", scene.place("lost: placed"))
    scene.decide("lost: waiting for the new")
    scene.run_all()
    scene.write("", scene.decide("lost: given up"))


def _replace_half(scene: Scene, row: Service) -> None:
    own = [t for t in scene.view.state.tasks.values() if t.service == row.id and is_wanted(t)]
    tasks = own[::2]
    outcome, version = Outcome(state=TaskState.SHUTDOWN, at=NOW), row.spec_version + 1
    scene.put(dataclasses.replace(t, desired=Desired.SHUTDOWN, outcome=outcome) for t in tasks)
    scene.put(dataclasses.replace(t, id=TaskId(f"{t.id}n"), spec_version=version) for t in tasks)
    scene.run_all()


def _complete_half(scene: Scene) -> None:
    tasks = list(scene.view.state.tasks.values())[::2]
    outcome = Outcome(state=TaskState.COMPLETE, at=NOW)
    scene.put(dataclasses.replace(task, outcome=outcome) for task in tasks)


def _fill_history(scene: Scene) -> None:
    state, outcome = scene.view.state, Outcome(state=TaskState.SHUTDOWN, at=NOW)
    scene.put(
        dataclasses.replace(
            task,
            id=TaskId(f"{task.id}{age}"),
            desired=Desired.SHUTDOWN,
            outcome=outcome,
            created_at=NOW - 1 - age,
        )
        for age in range(ClusterSpec().task_history)
        for task in state.tasks.values()
    )


#: Clusters of other shapes: their services, and what has happened to them.
OTHERS: dict[str, tuple[Shape, *tuple[Callable[[Scene], None], ...]]] = {
    "global": (_global,),
    "global, half down": (_global, _lose_half),
    "pinned": (_pinned,),
    "pinned, half down": (_pinned, _lose_half),
    "no node": (_without_a_node,),
    "no room": (_without_room,),
    "half down": (_many, _lose_half),
    "job": (_job, _complete_half),
    "history": (_many, _fill_history),
    "published": (_published,),
    "a network each": (_each_on_its_network,),
    "one network": (_on_one_network,),
    "spread": (_spread,),
    "limited": (_limited,),
    "reserving": (_reserving,),
    "host ports": (_on_host_ports,),
    "secrets": (_with_secrets,),
    "volumes": (_with_volumes, _tell_of_volumes),
}

#: Those whose API is asked.
ASKED: list[tuple[str, Shape, list[Callable[[Scene], None]]]] = [
    ("100 services", _many, []),
    ("one service", _one, []),
    ("a network each", _each_on_its_network, []),
    ("history", _many, [_fill_history]),
]


def _node(number: int) -> Node:
    name = f"n{number:04}"
    facts = NodeFacts(
        schema=OLDEST, hostname=name, nano_cpus=4 * 10**9, memory_bytes=8 << 30, address="10.0.0.1"
    )
    spec = NodeSpec(role=Role.WORKER, labels={"zone": str(number % 5), "rack": str(number // 50)})
    return Node(id=NodeId(name), spec=spec, facts=facts, version=1)


def _host(number: int) -> HostView:
    """It is on a LAN of its own, and has a bridge and sshd."""
    lan = HostPrefix(subnet=f"100.{64 + number // 256}.{number % 256}.0/24", interface="eth0")
    bridge = HostPrefix(subnet="172.31.192.0/20", interface=OF_BRIDGE)
    return HostView(ports=(HeldPort(protocol="tcp", port=22),), surroundings=(lan, bridge))


def _secret(name: str) -> Secret:
    return Secret(id=name, name=name, data=bytes(1000), version=1)


def _network(number: int, name: str) -> Network:
    first = IPv4Address("10.0.0.0") + (number << 14)
    return Network(
        id=NetworkId(name),
        spec=NetworkSpec(name=name, ingress=name == INGRESS_NAME),
        subnet=f"{first}/18",
        gateway=str(first + 1),
        vni=4096 + number,
        version=1,
    )


def _service(number: int, replicas: int, *constraints: str, memory: int = 0) -> Service:
    network = NetworkAttachment(target=NetworkId(f"net{number % NETWORKS}"))
    template = TaskTemplate(
        container=ContainerTemplate(image=f"busybox:1@{DIGEST}"),
        networks=(network,),
        placement=Placement(constraints=constraints),
        reservations=Resources(memory_bytes=memory),
    )
    spec = ServiceSpec(name=f"s{number}", task=template, mode=Replicated(replicas))
    return Service(id=ServiceId(spec.name), spec=spec, version=1)


def _with(row: Service, **changes: Any) -> Service:
    return dataclasses.replace(row, spec=dataclasses.replace(row.spec, **changes))


def _with_task(row: Service, **changes: Any) -> Service:
    return _with(row, task=dataclasses.replace(row.spec.task, **changes))


def _emptied(row: Service) -> Service:
    return _with(row, mode=Replicated(0))


def _updated(row: Service) -> Service:
    """*row* as an update begins that replaces all tasks at once."""
    return dataclasses.replace(
        row,
        spec=dataclasses.replace(row.spec, update=UpdateConfig(parallelism=0)),
        spec_version=row.spec_version + 1,
        update=UpdateStatus(phase=UpdatePhase.UPDATING, started_at=NOW),
    )
