"""What do one change and all tasks at once cost the leader's loops, at ten times the size?

In this process, without Raft and sockets: the loops are functions of the state. The peer is the
same cluster at a tenth of the size, so that "ratio" tells how the cost grows: 10 is in proportion.
Of a loop that pauses for others the longest step is what they wait for.
"""

from __future__ import annotations

import dataclasses
import random
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeAlias, TypeVar

from scripts.benchmarks.report import OURS, Report
from swarmlet.daemon.garbage import look_at_what_is_new
from swarmlet.manager import orchestrator, reaper, scheduler
from swarmlet.manager.assignments import Assignments, Plan
from swarmlet.manager.changes import changes_of
from swarmlet.manager.decisions import Attempt, Decision, Decisions, Steps, straight
from swarmlet.manager.roster import roster_of
from swarmlet.manager.sessions import TOLD_A_STEP
from swarmlet.manager.view import View
from swarmlet.model import (
    Cluster,
    ClusterId,
    Connection,
    ContainerTemplate,
    Network,
    NetworkAttachment,
    NetworkId,
    NetworkSpec,
    Node,
    NodeFacts,
    NodeId,
    NodeSpec,
    Observation,
    Replicated,
    Role,
    Service,
    ServiceId,
    ServiceSpec,
    Table,
    TaskId,
    TaskState,
    TaskTemplate,
    UpdateConfig,
    UpdatePhase,
    UpdateStatus,
)
from swarmlet.state import SCHEMA, ClusterState, apply

T = TypeVar("T")
Loop: TypeAlias = Callable[[View, Attempt], Steps[Decisions]]

NODES, SERVICES, REPLICAS = 1000, 100, 100
NETWORKS = 20
NOW = 1_000_000.0
#: Which nodes have an image: nobody tells.
HOLDERS: dict[str, frozenset[NodeId]] = {}


class Scene:
    """A leader's view that goes on as its loops decide."""

    def __init__(self, report: Report, side: str, *, one_service: bool) -> None:
        self._report, self._side = report, side
        self._title = "one service, " if one_service else ""
        self._rng = random.Random(1)
        tenth = 1 if side == OURS else 10
        nodes = [_node(number) for number in range(NODES // tenth)]
        services = [_service(number, REPLICAS) for number in range(SERVICES // tenth)]
        if one_service:
            services = [_service(0, REPLICAS * len(services))]
        networks = [_network(number) for number in range(NETWORKS)]
        cluster = Cluster(id=ClusterId("c"), level=SCHEMA)
        tables: dict[Table, Mapping[str, Any]] = {
            Table.CLUSTER: {cluster.id: cluster},
            Table.NODE: {row.id: row for row in nodes},
            Table.SERVICE: {row.id: row for row in services},
            Table.NETWORK: {row.id: row for row in networks},
        }
        self.view = View(
            state=ClusterState(1, tables),
            connections=dict.fromkeys(tables[Table.NODE], Connection.READY),  # type: ignore[arg-type]
            reported=frozenset(tables[Table.NODE]),  # type: ignore[arg-type]
            now=NOW,
        )

    def longest(self, what: str, steps: Iterable[T]) -> list[T]:
        """Go through *steps*, between which others have their turn."""
        results, worst, total, began = [], 0.0, 0.0, time.process_time()
        for result in steps:
            took = time.process_time() - began
            worst, total = max(worst, took), total + took
            results.append(result)
            began = time.process_time()
        self._add(what, total)
        self._add(f"{what}: longest step", worst)
        return results

    def _add(self, what: str, seconds: float) -> None:
        self._report.add(self._side, self._title + what, "ms", 1000 * seconds)

    def write(self, what: str, decisions: list[Decision]) -> None:
        def changes() -> Iterator[ClusterState]:
            state = self.view.state
            for change, _ in changes_of(state, decisions, term=1, now=NOW, rng=self._rng):
                state, _ = apply(state, change, index=state.index + 1, entry_term=1)
                yield state

        state = self.longest(what, changes())[-1]
        self.view = dataclasses.replace(self.view, state=state)

    def decide(self, what: str, role: Loop = orchestrator.reconcile_in_steps) -> list[Decision]:
        """Find out which tasks are missing, or too many; or what another *role* finds."""
        found: list[Decision] = []

        def steps() -> Iterator[None]:
            found.extend((yield from role(self.view, straight)))
            yield

        self.longest(what, steps())
        return found

    def place(self, what: str) -> list[Decision]:
        found: list[Decision] = []

        def steps() -> Iterator[None]:
            decisions, explanations = yield from scheduler.schedule_in_steps(self.view, straight)
            assert not explanations
            found.extend(decisions)
            yield

        self.longest(what, steps())
        return found

    def run_all(self) -> None:
        """Let every task have been running for a while."""
        tasks = self.view.state.tasks
        seen = Observation(state=TaskState.RUNNING, ready=True, at=NOW, listens=1)
        self.view = dataclasses.replace(
            self.view,
            observations={id_: dataclasses.replace(seen, container=id_) for id_ in tasks},
            ready_since=dict.fromkeys(tasks, NOW),
            now=NOW + 60,
        )

    def change_services(self, change: Callable[[Service], Service]) -> None:
        state = self.view.state
        services = {row.id: change(row) for row in state.services.values()}
        tables: dict[Table, Any] = {**state.tables, Table.SERVICE: services}
        self.view = dataclasses.replace(self.view, state=dataclasses.replace(state, tables=tables))

    def fail(self, *tasks: TaskId) -> None:
        seen = Observation(state=TaskState.FAILED, exit_code=1, at=NOW)
        observations = {**self.view.observations, **dict.fromkeys(tasks, seen)}
        self.view = dataclasses.replace(self.view, observations=observations)

    def tell(
        self, what: str, told: Mapping[NodeId, Plan], before: Assignments | None = None
    ) -> tuple[dict[NodeId, Plan], Assignments]:
        """Work out what every node is to be told."""
        plans: dict[NodeId, Plan] = {}
        made: list[Assignments] = []

        def steps() -> Iterator[None]:
            roster = yield from roster_of(self.view, before.roster if before else None)
            assignments = Assignments(self.view, HOLDERS, before=before, roster=roster)
            made.append(assignments)
            yield from assignments.prepare()
            for number, node in enumerate(self.view.state.nodes, 1):
                plans[node] = assignments.of(node)
                if node in told:
                    assignments.news(told[node], plans[node])
                if number % TOLD_A_STEP == 0:
                    yield
            yield

        self.longest(what, steps())
        return plans, made[0]


async def measure(report: Report, side: str, *, quick: bool) -> None:
    look_at_what_is_new()  # as the daemon does, for which a whole look would be the longest step
    for one_service in (False, True) * (1 if quick else 3):
        scene = Scene(report, side, one_service=one_service)
        scene.write("all tasks: written", scene.decide("all tasks: wanted"))
        scene.write("all places: written", scene.place("all tasks: placed"))
        scene.run_all()
        one_failed(scene, *scene.tell("all tasks: told", {}))
        running = scene.view
        scene.change_services(_emptied)
        scene.decide("all tasks: given up")
        scene.view = running
        scene.change_services(_updated)
        scene.write("all replaced: written", scene.decide("all replaced: wanted"))
        scene.decide("all replaced: waiting for the old")
        scene.fail(*running.state.tasks)
        scene.decide("all replaced: the old seen to end", reaper.reap_in_steps)


def one_failed(scene: Scene, told: Mapping[NodeId, Plan], before: Assignments) -> None:
    scene.fail(next(iter(scene.view.state.tasks)))
    ended = scene.decide("one failed: seen", reaper.reap_in_steps)
    scene.write("one failed: written", ended)
    scene.write("one more: written", scene.decide("one failed: made again"))
    scene.place("one more: placed")
    scene.tell("one more: told", told, before)


def _node(number: int) -> Node:
    name = f"n{number:04}"
    facts = NodeFacts(hostname=name, nano_cpus=4 * 10**9, memory_bytes=8 << 30, address="10.0.0.1")
    return Node(id=NodeId(name), spec=NodeSpec(role=Role.WORKER), facts=facts, version=1)


def _network(number: int) -> Network:
    name = f"net{number}"
    return Network(
        id=NetworkId(name),
        spec=NetworkSpec(name=name),
        subnet=f"10.{number}.0.0/16",
        gateway=f"10.{number}.0.1",
        vni=4096 + number,
        version=1,
    )


def _service(number: int, replicas: int) -> Service:
    network = NetworkAttachment(target=NetworkId(f"net{number % NETWORKS}"))
    template = TaskTemplate(container=ContainerTemplate(image="busybox:1"), networks=(network,))
    spec = ServiceSpec(name=f"s{number}", task=template, mode=Replicated(replicas))
    return Service(id=ServiceId(spec.name), spec=spec, version=1)


def _emptied(row: Service) -> Service:
    return dataclasses.replace(row, spec=dataclasses.replace(row.spec, mode=Replicated(0)))


def _updated(row: Service) -> Service:
    """*row* as an update begins that replaces all tasks at once."""
    return dataclasses.replace(
        row,
        spec=dataclasses.replace(row.spec, update=UpdateConfig(parallelism=0)),
        spec_version=row.spec_version + 1,
        update=UpdateStatus(phase=UpdatePhase.UPDATING, started_at=NOW),
    )
