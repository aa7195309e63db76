"""What a manager's loop looks at: the agreed state, and what has been seen, at one moment.

Pure.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Collection, Mapping
from typing import Any, TypeAlias

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import ClusterState
from swarmlet.model import (
    Connection,
    Desired,
    NodeId,
    NodeState,
    Object,
    Observation,
    Table,
    Task,
    TaskId,
    TaskState,
)
from swarmlet.model.localvolumes import Replica
from swarmlet.model.proxies import FUNCTIONS, runs_on
from swarmlet.model.replicatedvolumes import StorageReport
from swarmlet.model.routes import FUNCTION
from swarmlet.util.records import dataclass

#: A slot, or the node of a global service.
SlotKey: TypeAlias = int | NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    """One consistent look.

    A node in *reported* has told this leader all of its tasks: of such a node a task without an
    observation is missing; of any other node it is unknown, which is not missing.
    """

    state: ClusterState
    observations: Mapping[TaskId, Observation] = frozendict()
    connections: Mapping[NodeId, Connection] = frozendict()
    reported: frozenset[NodeId] = frozenset()
    #: up to which index a node, in this session, has made its assignment its own
    acknowledged: Mapping[NodeId, int] = frozendict()
    #: since when, on this leader's clock, a task has been ready without a break
    ready_since: Mapping[TaskId, float] = frozendict()
    #: when, on this leader's clock, a task's container ended last, or was started again
    failed_at: Mapping[TaskId, float] = frozendict()
    #: when this leader last heard that a container of the task was lost with its host
    lost_at: Mapping[TaskId, float] = frozendict()
    #: for how many seconds a task that is not ready now was ready, at most
    held: Mapping[TaskId, float] = frozendict()
    #: why the scheduler could not place a task
    explanations: Mapping[TaskId, str] = frozendict()
    #: why a loop of this leader could not handle an object
    failures: Mapping[tuple[Table, str], str] = frozendict()
    #: what nodes have told of their hosts, also those that are away
    hosts: Mapping[NodeId, HostView] = frozendict()
    #: and of the replicas whose named volumes they have
    replicas: Mapping[NodeId, tuple[Replica, ...]] = frozendict()
    #: and of their copies of replicated volumes
    storage: Mapping[NodeId, StorageReport] = frozendict()
    now: float = 0.0  # the cluster's time, seconds since 1970
    #: how many seconds the clock of a node is ahead, of those that are wrong
    wrong_clocks: Mapping[NodeId, float] = frozendict()
    #: the first index that this leader can have written; older tasks may be unknown to it
    led_from: int = 0
    #: for how many seconds it has led; told to the steps of the cluster's record alone
    led_for: float = math.inf
    #: its host has just booted, and found the swarm without a leader: others may still be off
    after_boot: bool = False
    #: by digest, the architectures that run an image: none if that could not be found out.
    #: None if nobody looks images up (imageplatforms.py)
    runs_on: Mapping[str, frozenset[str]] | None = None
    #: without a leader, the nodes whose tasks go on though their daemons may be away; else None
    serving: frozenset[NodeId] | None = None
    #: by digest, the nodes that hold an image whole; None without a leader
    holders: Mapping[str, frozenset[NodeId]] | None = None
    #: by node and digest, the architectures whose parts of such an image the node does not have
    lacks: Mapping[NodeId, Mapping[str, tuple[str, ...]]] = frozendict()

    def for_node(self, node: NodeId) -> View:
        """What *node* may know as a worker: the services that it has tasks of, ended ones too, and
        their secrets and configs. If it runs the function gateway, also all functions."""
        state = self.state
        here = {task.service for task in state.tasks.values() if task.node == node}
        if runs_on(state.find(Table.PROXY, FUNCTIONS), state.nodes.get(node)):
            here |= {one.id for one in state.services.values() if FUNCTION in one.spec.labels}
        services: Mapping[str, Any] = {
            id_: service for id_, service in state.services.items() if id_ in here
        }
        tasks = [task for task in state.tasks.values() if task.service in here]
        templates = [template for task in tasks if (template := state.template_of(task))]
        files = {
            reference.id
            for template in templates
            for container in template.containers
            for reference in (*container.secrets, *container.configs)
        }
        tables: dict[Table, Mapping[str, Any]] = {
            **state.tables,
            Table.SERVICE: services,
            Table.TASK: {task.id: task for task in tasks},
            **{
                table: {id_: row for id_, row in state.rows(table).items() if id_ in files}
                for table in (Table.SECRET, Table.CONFIG)
            },
        }
        return dataclasses.replace(self, state=dataclasses.replace(state, tables=tables))

    def why_failed(self, row: Object) -> str:
        """Why this leader cannot do its work for *row*; "" if it can."""
        return self.failures.get((row.table, row.id), "")

    def unmade_tasks(self) -> list[Task]:
        """The first task of each service whose tasks cannot be made: its status says why not."""
        made = {task.service for task in self.state.tasks.values() if task.outcome is None}
        return [
            Task(
                id=TaskId(service.id),
                service=service.id,
                spec_version=service.spec_version,
                slot=1,
                created_at=service.updated_at,
                updated_at=service.updated_at,
            )
            for service in self.state.services.values()
            if service.id not in made and self.why_failed(service)
        ]

    def status_of(self, task: Task) -> Observation:
        """What is to be shown of *task*, from its outcome, its agent's report or its placement."""
        if task.outcome is not None:
            outcome = task.outcome
            seen = self.observations.get(task.id)
            return Observation(
                state=outcome.state,
                at=outcome.at,
                message=outcome.message,
                error=outcome.error,
                exit_code=outcome.exit_code,
                container=seen.container if seen else "",
                log_tail=outcome.log_tail,
            )
        failure = self.why_failed(task) or self.failures.get((Table.SERVICE, task.service), "")
        if (seen := self.observations.get(task.id)) is not None:
            return dataclasses.replace(seen, error=failure) if failure else seen
        if not task.node:
            explanation = failure or self.explanations.get(task.id, "")
            message = "pending task scheduling"
            return Observation(
                state=TaskState.PENDING, at=task.created_at, message=message, error=explanation
            )
        if self._ran_before(task):
            return Observation(
                state=TaskState.RUNNING,
                at=task.updated_at,
                message="as the last leader knew it",
                ready=not self.after_boot,
            )
        message = "scheduler assigned task to node"
        return Observation(
            state=TaskState.ASSIGNED, at=task.updated_at, message=message, error=failure
        )

    def is_ready(self, task: Task) -> bool:
        """Whether load balancers may send to *task*.

        Of a node that has not reported to this leader yet, tasks that an earlier leader placed
        stay in: a change of leader takes nothing out of service.
        """
        if task.outcome is not None or not task.node or task.desired > Desired.RUNNING:
            return False
        if not self.is_up(task.node):
            return False
        seen = self.observations.get(task.id)
        if seen is not None:
            return seen.ready
        return self._ran_before(task)

    def preference(self, task: Task) -> tuple[bool, bool, bool, float, str]:
        """The task to keep of several: one that serves, or can, then the one that came first."""
        is_away = not self.is_up(task.node)
        return not self.is_ready(task), is_away, not task.node, task.created_at, task.id

    def is_opening(self, task: Task) -> bool:
        """Whether *task* runs, and is not ready only because it does not listen yet."""
        seen = self.observations.get(task.id)
        if seen is None or not seen.opening or seen.restarts_at:
            return False
        return task.outcome is None and task.desired <= Desired.RUNNING and self.is_up(task.node)

    def is_seen_ready(self, task: Task) -> bool:
        """Whether its node has told this leader so: only then may it take another one's place."""
        return task.id in self.observations and self.is_ready(task)

    def is_presumed_ready(self, task: Task) -> bool:
        """Whether that is a guess: a node that the last leader has told knows better."""
        return task.id not in self.observations and self.is_ready(task)

    def is_lost(self, task: Task) -> bool:
        """Whether *task* was given up with its node. It has no outcome for a day."""
        return task.desired > Desired.RUNNING and not self.is_up(task.node)

    def standing_of(self, task: Task) -> tuple[bool, ...]:
        """What nodes are told of *task* that can change while its row stays."""
        ready = self.is_ready(task), self.is_presumed_ready(task)
        return *ready, self.is_opening(task), self.is_lost(task)

    def ipv6_ports_of(self, task: Task) -> tuple[str, ...] | None:
        """As in Observation; None also while its node has told this leader nothing."""
        seen = self.observations.get(task.id)
        return None if seen is None else seen.ipv6_ports

    def _ran_before(self, task: Task) -> bool:
        """Whether an earlier leader let *task* run, and its node has told this one nothing."""
        is_inherited = task.node not in self.reported and task.version < self.led_from
        return is_inherited and task.desired >= Desired.RUNNING

    def has_acknowledged(self, task: Task) -> bool:
        """Whether the task's node knows the task as it is now, and has told all that it runs."""
        return task.node in self.reported and self.acknowledged.get(task.node, 0) >= task.version

    def awaits_nodes(self) -> bool:
        """Whether this leader is so new that it knows nothing yet of some node that is up."""
        unknown = (id_ for id_, seen in self.connections.items() if seen is Connection.UNKNOWN)
        return any(map(self.is_up, unknown))

    def awaits_hosts(self) -> bool:
        """The same of what their hosts have, which a node tells after its Hello.

        One that has acknowledged an assignment and told nothing has nothing to tell.
        """
        told = self.hosts.keys() | self.acknowledged.keys()
        there = (Connection.UNKNOWN, Connection.READY)
        return any(
            seen in there and id_ not in told and self.is_up(id_)
            for id_, seen in self.connections.items()
        )

    def is_up(self, node: NodeId) -> bool:
        row = self.state.nodes.get(node)
        return row is not None and row.state is NodeState.READY


def remember(
    state: ClusterState, alive: Collection[NodeId], now: float, serving: Collection[NodeId] = ()
) -> View:
    """What a manager can say without a leader: its own copy, and which nodes answer it.

    The hosts of those that are *serving* answer, with a daemon or without.
    """
    nodes: Mapping[str, Any] = {
        node.id: node
        if node.id in alive
        else dataclasses.replace(node, state=NodeState.DOWN, state_since=now)
        for node in state.nodes.values()
    }
    return View(
        state=dataclasses.replace(state, tables={**state.tables, Table.NODE: nodes}),
        connections={id_: Connection.READY for id_ in state.nodes if id_ in alive},
        now=now,
        led_from=state.index + 1,
        serving=frozenset(serving),
    )


def slot_key(task: Task) -> SlotKey:
    """Task.place without the tuple, which takes long to make and to hash for each of thousands."""
    return task.only_node or task.slot


def history_key(task: Task) -> tuple[float, float, TaskId]:
    """Orders the ended tasks of a slot: the restart policy goes by the last.

    One that ended by itself comes after the replacements that were called off while it ran.
    """
    at = task.updated_at if task.desired <= Desired.RUNNING else task.created_at
    return at, task.created_at, task.id


def is_wanted(task: Task) -> bool:
    return task.outcome is None and task.desired <= Desired.RUNNING
