"""A whole control plane in one thread: the loops, a log without Raft, and pretended agents.

No clock, no socket, one seed: a run is a function of it.
"""

from __future__ import annotations

import dataclasses
import random
from collections.abc import Iterable, Sequence
from typing import Any

from swarmlet.cluster.session import HostView, Report
from swarmlet.cluster.state import SCHEMA, Applied, Change, ClusterState, Draft, apply
from swarmlet.manager import (
    bindings,
    evictions,
    kinds,
    orchestrator,
    reaper,
    replication,
    scheduler,
)
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.changes import changes_of, delete_service, new_id, put_spec
from swarmlet.manager.decisions import Decision, Decisions, at_once, straight
from swarmlet.manager.levels import OLDEST
from swarmlet.manager.observations import Observations
from swarmlet.manager.subnets import choose_vni
from swarmlet.manager.taskindex import TaskIndex
from swarmlet.manager.view import View
from swarmlet.model import (
    Availability,
    Cluster,
    ClusterId,
    Connection,
    ContainerTemplate,
    Desired,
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
    Replicated,
    Role,
    Service,
    ServiceId,
    ServiceSpec,
    Task,
    TaskId,
    TaskState,
    TaskTemplate,
    UpdatePhase,
    UpdateStatus,
)
from swarmlet.model.localvolumes import Replica

TERM = 1
GIB = 1 << 30


def service_spec(name: str = "web", replicas: int = 3, image: str = "busybox:1") -> ServiceSpec:
    task = TaskTemplate(container=ContainerTemplate(image=image))
    return ServiceSpec(name=name, task=task, mode=Replicated(replicas))


def with_task(spec: ServiceSpec, **fields: object) -> ServiceSpec:
    return dataclasses.replace(spec, task=dataclasses.replace(spec.task, **fields))


def on_network(spec: ServiceSpec, network: Network) -> ServiceSpec:
    return with_task(spec, networks=(NetworkAttachment(target=network.id),))


class World:
    """Everything a leader sees. Agents start a task in *start_ticks* ticks of a second.

    With *restart_ticks* they start what ends again after so long, three times, as real ones do.
    """

    def __init__(
        self, nodes: int = 3, *, seed: int = 1, start_ticks: int = 2, restart_ticks: int = 0
    ) -> None:
        self.rng = random.Random(seed)
        self.state = ClusterState()
        self.now = 1_000_000.0
        self.told, self.task_index = Observations(), TaskIndex()
        self.explanations: dict[TaskId, str] = {}
        self.hosts: dict[NodeId, HostView] = {}  # what nodes have told of them
        self.replicas: dict[NodeId, tuple[Replica, ...]] = {}
        self.silent: set[NodeId] = set()  # nodes that are gone
        self.unheard: set[NodeId] = set()  # nodes that have no session with a new leader yet
        self.led_from = 0
        self.broken: set[str] = set()  # images whose containers exit at once
        self.changes = 0
        self._start_ticks = start_ticks
        self._restart_ticks = restart_ticks
        self._age: dict[TaskId, int] = {}
        self._waited: dict[TaskId, int] = {}
        cluster = Cluster(id=ClusterId("c1"), level=SCHEMA)
        rows = [self._node(f"n{number}") for number in range(1, nodes + 1)]
        self.write(cluster, *rows)

    def _node(self, name: str) -> Node:
        facts = NodeFacts(
            schema=OLDEST, hostname=name, architecture="amd64", nano_cpus=10**9, memory_bytes=GIB
        )
        spec = NodeSpec(role=Role.WORKER)
        return Node(id=NodeId(name), spec=spec, facts=facts, settled_after=0)

    # What a user or the session server would do.

    def write(self, *rows: Object) -> None:
        draft = Draft(self.state)
        for row in rows:
            draft.put(row)
        self.commit(draft.change())

    def put[R: Object](self, asked: R, id_: str = "") -> R:
        """Store an object of a simple kind by its rules; a new named one gets *id_*."""
        allocator = Allocator(self.state, self.rng, self.hosts)
        context = kinds.Put(
            state=self.state, now=self.now, new_id=lambda: id_, allocator=lambda: allocator
        )
        stored = kinds.put(context, draft := Draft(self.state), asked)
        assert self.commit(draft.change())
        return stored

    def delete(self, row: Object, **how: Any) -> str:
        draft, asked = Draft(self.state), kinds.Delete(table=row.table, ids=(row.id,), **how)
        deleted = kinds.delete(self.state, draft, asked)
        assert self.commit(draft.change())
        return deleted

    def add_node(self, name: str) -> None:
        self.write(self._node(name))

    def commit(self, change: Change) -> bool:
        index = self.state.index + 1
        self.state, verdict = apply(self.state, change, index=index, entry_term=TERM)
        self.changes += 1
        return isinstance(verdict, Applied)

    def add_network(self, name: str, *, ingress: bool = False, subnet: str = "") -> Network:
        spec = NetworkSpec(name=name, ingress=ingress, subnet=subnet)
        allocator = Allocator(self.state, self.rng, self.hosts)
        assert self.state.cluster
        subnet, gateway = allocator.subnet(spec, self.state.cluster)
        id_ = NetworkId(new_id(self.rng))
        vni = choose_vni(self.state, id_)
        row = Network(id=id_, spec=spec, subnet=subnet, gateway=gateway, vni=vni)
        self.write(row)
        return row

    def add_service(self, spec: ServiceSpec) -> ServiceId:
        allocator = Allocator(self.state, self.rng)
        row = Service(
            id=ServiceId(new_id(self.rng)),
            spec=spec,
            virtual_addresses=allocator.virtual_addresses(spec, None),
            ports=allocator.ports(spec, None),
            created_at=self.now,
            due_at=self.now,
        )
        self.write(row)
        return row.id

    def roll_back(self, service: ServiceId) -> None:
        spec = self.state.services[service].previous_spec
        assert spec is not None
        self.update(service, spec, UpdatePhase.ROLLBACK_STARTED)

    def update(
        self, service: ServiceId, spec: ServiceSpec, phase: UpdatePhase = UpdatePhase.UPDATING
    ) -> None:
        draft = Draft(self.state)
        status = UpdateStatus(phase=phase, started_at=self.now)
        allocator = Allocator(self.state, self.rng)
        put_spec(draft, self.state.services[service], spec, allocator, self.now, update=status)
        assert self.commit(draft.change())

    def remove_service(self, service: ServiceId) -> None:
        draft = Draft(self.state)
        delete_service(draft, self.state.services[service], self.now)
        assert self.commit(draft.change())

    def edit_node(self, name: str, **fields: object) -> None:
        self.write(dataclasses.replace(self.state.nodes[NodeId(name)], **fields))

    def drain(self, name: str, availability: Availability = Availability.DRAIN) -> None:
        spec = self.state.nodes[NodeId(name)].spec
        self.edit_node(
            name, spec=dataclasses.replace(spec, availability=availability), updated_at=self.now
        )

    def lose(self, name: str) -> None:
        self.silent.add(NodeId(name))
        self.edit_node(name, state=NodeState.DOWN, state_since=self.now)

    def find_again(self, name: str) -> None:
        self.silent.discard(NodeId(name))
        self.edit_node(name, state=NodeState.READY, state_since=self.now)

    # The world turns.

    @property
    def view(self) -> View:
        up = frozenset(self.state.nodes.keys() - self.silent - self.unheard)
        return dataclasses.replace(
            self.told.view(self.state, now=self.now, led_from=self.led_from),
            connections={
                **dict.fromkeys(self.state.nodes, Connection.DISCONNECTED),
                **dict.fromkeys(self.unheard, Connection.UNKNOWN),
                **dict.fromkeys(up, Connection.READY),
            },
            reported=up,
            acknowledged=dict.fromkeys(up, self.state.index),
            explanations=dict(self.explanations),
            hosts=dict(self.hosts),
            replicas=dict(self.replicas),
        )

    @property
    def observations(self) -> dict[TaskId, Observation]:
        return self.told._seen

    def change_leader(self, *, looks_first: bool = False) -> None:
        """Another one leads: what was only in memory is gone, and the agents tell it again.

        *looks_first*: its loops look once before any agent has.
        """
        before, self.told, self.task_index = self.told, Observations(), TaskIndex()
        self.led_from = self.state.index + 1
        if looks_first:
            self.unheard = self.state.nodes.keys() - self.silent
            self.look()
            self.unheard = set()
        for node in sorted(self.state.nodes.keys() - self.silent):
            mine = [Report(t, s) for t, s in before._seen.items() if before._node_of[t] == node]
            self.told.report(node, mine, complete=True, now=self.now, node_now=self.now)

    def tick(self, seconds: int = 1) -> None:
        for _ in range(seconds):
            self.now += 1.0
            self.look()
            self._agents()

    def look(self) -> None:
        """Let every loop look once."""
        view = self.view
        loops = self.bind, self.reap, self.reconcile, self.evict, self.replicate, self._schedule
        for loop in (*loops, scheduler.connect_nodes):
            if decisions := loop(view):  # mostly there are none, and a view costs more than a loop
                self._enact(decisions)
                view = self.view

    def bind(self, view: View) -> Decisions:
        return at_once(bindings.record(view, straight, self.task_index))

    def reap(self, view: View) -> Decisions:
        return at_once(reaper.reap_in_steps(view, straight, self.task_index))

    def reconcile(self, view: View) -> Decisions:
        return at_once(orchestrator.reconcile_in_steps(view, straight, self.task_index))

    def evict(self, view: View) -> Decisions:
        return evictions.reconcile(view, straight, self.task_index)

    def replicate(self, view: View) -> Decisions:
        steps = replication.reconcile(view, straight, self.task_index, lambda: new_id(self.rng))
        return at_once(steps)

    def schedule(self, view: View) -> scheduler.Placements:
        return at_once(scheduler.schedule_in_steps(view, straight, self.task_index))

    def _schedule(self, view: View) -> Sequence[Decision]:
        placements, self.explanations = self.schedule(view)
        return placements

    def _enact(self, decisions: Sequence[Decision]) -> None:
        address_counts = self.task_index.address_counts_in(self.state)
        for change, _ in changes_of(
            self.state,
            decisions,
            term=TERM,
            now=self.now,
            rng=self.rng,
            address_counts=address_counts,
        ):
            self.commit(change)

    def _agents(self) -> None:
        for task in list(self.state.tasks.values()):
            if task.node and task.node not in self.silent and task.node in self.state.nodes:
                self._agent(task)
        self.told.forget_unknown(self.state)
        self.told.note_outages(self.state)

    def _agent(self, task: Task) -> None:
        seen = self.observations.get(task.id)
        if seen is not None and seen.state.is_terminal:
            return
        template = self.state.template_of(task)
        age = self._age[task.id] = self._age.get(task.id, 0) + 1
        if task.desired > Desired.RUNNING or template is None:
            self.observe(task.id, TaskState.SHUTDOWN)
        elif template.container.image in self.broken and task.desired is Desired.RUNNING:
            self._break(task, seen.attempt if seen is not None else 0)
        elif task.desired is Desired.RUNNING and age > self._start_ticks:
            self.observe(task.id, TaskState.RUNNING, ready=True)
        elif age > 1:
            self.observe(task.id, TaskState.READY)

    def _break(self, task: Task, attempt: int) -> None:
        """Its container exits at once, and is started again some times before it is given up."""
        error = "task: non-zero exit (1)"
        if not self._restart_ticks or attempt == 3:
            self.observe(task.id, TaskState.FAILED, exit_code=1, error=error, attempt=attempt)
            return
        self._waited[task.id] = waited = self._waited.get(task.id, 0) + 1
        if waited % self._restart_ticks == 1:
            attempt = waited // self._restart_ticks
            self.observe(task.id, TaskState.RUNNING, exit_code=1, error=error, attempt=attempt)

    def observe(self, task: TaskId, state: TaskState, **fields: object) -> None:
        seen = Observation(state=state, at=self.now, **fields)
        node = self.state.tasks[task].node
        self.told.report(node, [Report(task, seen)], complete=False, now=self.now)

    def fail(self, task: TaskId) -> None:
        self.observe(task, TaskState.FAILED, exit_code=137, error="task: non-zero exit (137)")

    def complete(self, task: TaskId) -> None:
        self.observe(task, TaskState.COMPLETE, exit_code=0)

    # What is asked of it.

    def running(self, service: ServiceId | None = None) -> list[Task]:
        return [
            task
            for task in self.state.tasks.values()
            if task.outcome is None
            and task.desired is Desired.RUNNING
            and task.node not in self.silent
            and (service is None or task.service == service)
            and (seen := self.observations.get(task.id)) is not None
            and seen.state is TaskState.RUNNING
        ]

    def nodes_of(self, service: ServiceId) -> list[str]:
        return sorted(task.node for task in self.running(service))

    def phase(self, service: ServiceId) -> UpdatePhase | None:
        status = self.state.services[service].update
        return status.phase if status is not None else None

    def images(self, service: ServiceId) -> list[str]:
        templates = (self.state.template_of(task) for task in self.running(service))
        return sorted(t.container.image for t in templates if t)

    def tasks(self, service: ServiceId) -> list[Task]:
        mine = [t for t in self.state.tasks.values() if t.service == service]
        return sorted(mine, key=lambda task: (task.created_at, task.id))


def addresses(tasks: Iterable[Task]) -> list[tuple[str, str]]:
    return [
        (endpoint.network, endpoint.address)
        for task in tasks
        if task.outcome is None
        for endpoint in task.endpoints
    ]
