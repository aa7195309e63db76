"""The scheduler chooses the nodes that a look at every node for every task would choose.

A cluster is a function of its seed, which is in the name of the test.
"""

from __future__ import annotations

import dataclasses
import random
from collections import Counter
from typing import Any

import pytest

from swarmlet.cluster.session import HeldPort, HostView
from swarmlet.cluster.state import SCHEMA, ClusterState
from swarmlet.manager import scheduler
from swarmlet.manager.constraints import attribute, is_paused
from swarmlet.manager.decisions import at_once, straight
from swarmlet.manager.filters import Load, Version, host_ports, why_full, why_unfit
from swarmlet.manager.hostconflicts import devices_of
from swarmlet.manager.ranking import FAILURES_MAX, Candidates
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    HOST_NETWORK,
    Availability,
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
    OfflinePolicy,
    Outcome,
    Placement,
    PortConfig,
    Protocol,
    PublishMode,
    Resources,
    Revision,
    Role,
    Service,
    ServiceId,
    ServiceSpec,
    Sidecar,
    Task,
    TaskId,
    TaskState,
    TaskTemplate,
    revision_id,
)
from swarmlet.model.specs import Subnet
from tests.seeds import fresh

NOW = 1000.0
CLUSTERS_A_SEED = 25
CONSTRAINTS = [
    "node.labels.zone!=a",
    "node.labels.rack==1",
    "node.labels.zone==B || node.hostname==n1*",
    "node.labels.none!=*",
    "engine.labels.disk==ssd",
    "node.platform.arch==x86_64",
    "node.ip!=10.0.0.0/30",
    "node.role==manager",
]
NETWORKS = [
    Network(id=NetworkId(spec.name), spec=spec, subnet="10.1.0.0/24", gateway="10.1.0.1", vni=1)
    for spec in (
        NetworkSpec(name="plain"),
        NetworkSpec(name="other"),
        NetworkSpec(name="secret", options={"encrypted": ""}),
        NetworkSpec(name="wide", more=(Subnet(subnet="10.2.0.0/24"),)),
    )
]


class PlainCandidates:
    """Sorts all nodes again for each task, and shares nothing."""

    explanation = property(Candidates._explain)

    def __init__(self, view: View, loads: list[Load], version: Version) -> None:
        self.version = version
        self._why = {load.node.id: why_unfit(view, load.node, version.needs) for load in loads}
        self._able = [load for load in loads if not self._why[load.node.id]]
        up = (load for load in loads if view.is_up(load.node.id))
        self._paused = [load for load in up if is_paused(load.node)]
        self.has_able_nodes = bool(self._able)
        #: A spread counts what was there at first, and what was chosen here.
        self._own = Counter({load.node.id: load.peers(version) for load in loads})
        self._all = Counter({load.node.id: load.services[version.id[0]] for load in loads})

    @property
    def _refused(self) -> Counter[str]:
        return Counter(filter(None, self._why.values()))

    def take(self) -> Load | None:
        for load in sorted(self._able, key=self._rank):
            node = load.node.id
            self._why[node] = self._why[node] or why_full(load, self.version)
            if not self._why[node]:
                load.take(self.version)
                self._own[node] += 1
                self._all[node] += 1
                return load
        return None

    def _rank(self, load: Load) -> list[object]:
        rank: list[object] = []
        group = [other.node for other in self._able + self._paused]
        for preference in self.version.template.placement.spread:
            value = attribute(load.node, preference) or ""
            group = [node for node in group if (attribute(node, preference) or "") == value]
            rank += [sum(counts[node.id] for node in group) for counts in (self._own, self._all)]
            rank.append(value)
        facts, id_ = load.node.facts, self.version.id
        parts = (load.memory_bytes, facts.memory_bytes), (load.nano_cpus, facts.nano_cpus)
        return [
            *rank,
            load.failures[id_] >= FAILURES_MAX,
            load.peers(self.version),
            load.services[id_[0]],
            max(reserved / whole if whole else 0.0 for reserved, whole in parts),
            load.tasks,
            load.node.id,
        ]


class PlainPlaces(scheduler._Placer):
    def recall(self, by_service):
        view = self._view
        self._loads = {
            id_: Load(node, known_devices=devices_of(view, id_))
            for id_, node in sorted(view.state.nodes.items())
        }
        for task in self._view.state.tasks.values():
            load, version = self._loads.get(task.node), self._version_of(task)
            if task.outcome is not None:
                self._count_failure(task)
            elif load and version:
                load.take(version, stays=is_wanted(task))
                load.host_ports |= host_ports(self._view.state.ports_of(task))
        yield

    def candidates_for(self, task, without):
        version = self._version_of(task)
        loads = [load for id_, load in self._loads.items() if task.only_node in ("", id_)]
        if task.only_node:
            return PlainCandidates(self._view, loads, version)
        known = self._candidates.get(task.service)
        if known is None or known.version is not version:
            known = self._candidates[task.service] = PlainCandidates(self._view, loads, version)
        return known


class Maker:
    """Makes a cluster in which some things are odd, and most alike, so that services share."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.oddity = rng.choice([0.03, 0.1, 0.3])
        self.spread = rng.choice(
            [(), (), ("node.labels.zone",), ("node.labels.zone", "node.labels.rack"), ("node.id",)]
        )

    def mostly(self, usual, *odd):
        return self.rng.choice(odd) if self.rng.random() < self.oddity else usual

    def node(self, name: str) -> Node:
        mostly, choice = self.mostly, self.rng.choice
        labels = mostly({"zone": choice("abc"), "rack": choice("12")}, {})
        availability = mostly(Availability.ACTIVE, *Availability)
        facts = NodeFacts(
            hostname=name,
            address=f"10.0.0.{name[1:]}",
            engine_labels=mostly({"disk": "SSD"}, {}),
            architecture=mostly("amd64", "arm64"),
            nano_cpus=mostly(16, 0, 4, 40),
            memory_bytes=mostly(16, 0, 4, 40),
            schema=mostly(SCHEMA, SCHEMA - 1, 10),
            tunnel_keys=mostly(("key",), ()),
        )
        spec = NodeSpec(role=Role.WORKER, labels=labels, availability=availability)
        return Node(
            id=NodeId(name),
            spec=spec,
            facts=facts,
            state=mostly(*[NodeState.READY] * 3, NodeState.DOWN),
        )

    def host(self) -> HostView:
        return HostView(
            ports=self.mostly((), (HeldPort(protocol="tcp", port=80),)),
            devices=self.rng.choice([(), ("nvidia.com/gpu:2",)]),
            lacks=self.mostly((), ("sctp",)),
        )

    def template(self) -> TaskTemplate:
        mostly, choice = self.mostly, self.rng.choice
        container = ContainerTemplate(image="a", devices=mostly((), ("gpu:1",), ("gpu=0",)))
        network = mostly(choice(["plain", "other"]), "secret", "wide", HOST_NETWORK)
        return TaskTemplate(
            container=container,
            sidecars=mostly((), (Sidecar(name="side", container=container),)),
            networks=(NetworkAttachment(target=network),),
            reservations=Resources(nano_cpus=choice([0, 0, 1, 3]), memory_bytes=choice([0, 0, 2])),
            placement=Placement(
                constraints=tuple(self.rng.choices(CONSTRAINTS, k=mostly(0, 1, 1, 3))),
                platforms=mostly((), ("linux/amd64",)),
                spread=mostly(self.spread, (), ("node.labels.rack",)),
                max_replicas_per_node=mostly(0, 1, 2),
            ),
        )

    def ports(self):
        on_host = [(PortConfig(target=1, published=n, mode=PublishMode.HOST),) for n in (0, 80, 81)]
        return self.mostly(
            (), (PortConfig(target=1, published=9, protocol=Protocol.SCTP),), *on_host
        )

    def service(self, id_: ServiceId, nodes: list[NodeId]) -> list[Service | Revision | Task]:
        """With the version before, and tasks of both that run, stop, have failed or wait."""
        rng, mostly = self.rng, self.mostly
        offline = rng.choice([*OfflinePolicy])
        spec = ServiceSpec(name=id_, task=self.template(), offline=offline)
        rows: list[Service | Revision | Task] = [
            Service(id=id_, spec=spec, spec_version=2, ports=self.ports()),
            Revision(id=revision_id(id_, 1), service=id_, spec_version=1, task=self.template()),
        ]

        def add(**fields) -> None:
            made = Task(
                id=TaskId(f"{id_}.{len(rows)}"),
                service=id_,
                spec_version=mostly(2, 1),
                slot=rng.randrange(20),
                created_at=rng.randrange(3),  # so that services take turns
                updated_at=NOW,
            )
            rows.append(dataclasses.replace(made, **fields))

        for _ in range(rng.choice([0, 2, 10])):
            desired = mostly(Desired.RUNNING, Desired.SHUTDOWN)
            version, chosen = rng.choice([1, 2]), rng.choice([(), (scheduler.HOST_PORT_CHOICE[0],)])
            add(node=rng.choice(nodes), desired=desired, spec_version=version, host_ports=chosen)
        for node in rng.sample(nodes, rng.randrange(2)):
            for _ in range(FAILURES_MAX):
                add(node=node, outcome=Outcome(state=TaskState.FAILED, at=NOW))
        for _ in range(rng.choice([0, 1, 4, 20])):
            add(only_node=mostly("", "", rng.choice(nodes)))
        return rows

    def view(self) -> View:
        nodes = [NodeId(f"n{number}") for number in range(self.rng.randint(1, 14))]
        rows: list[Any] = [*NETWORKS, *map(self.node, nodes)]
        for number in range(self.rng.randint(1, 8)):
            rows += self.service(ServiceId(f"s{number}"), nodes)
        tables: dict[Any, Any] = {}
        for row in rows:
            tables.setdefault(row.table, {})[row.id] = row
        return View(
            state=ClusterState(1, tables),
            connections={node: self.mostly(Connection.READY, *Connection) for node in nodes},
            hosts={node: self.host() for node in nodes},
            now=NOW,
        )


@pytest.mark.parametrize("seed", [*range(4), *fresh("places", 2)])
def test_nodes_and_reasons_are_those_of_a_plain_search(seed: int, monkeypatch) -> None:
    rng = random.Random(seed)
    views = [Maker(rng).view() for _ in range(CLUSTERS_A_SEED)]
    found = [scheduler.schedule(view) for view in views]
    assert any(places for places, _ in found)
    assert any(reasons for _, reasons in found)
    monkeypatch.setattr(scheduler, "_Placer", PlainPlaces)
    for view, placements in zip(views, found, strict=True):
        assert placements == scheduler.schedule(view)


@pytest.mark.parametrize("seed", [*range(2), *fresh("misfits", 1)])
def test_reasons_that_are_kept_are_those_of_a_new_look(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(CLUSTERS_A_SEED):
        maker, misfits = Maker(rng), scheduler.Misfits()
        maker.oddity = 0.5
        view = maker.view()
        for _ in range(8):
            assert misfits.recall(view).items() <= scheduler.schedule(view)[1].items()
            at_once(scheduler.schedule_in_steps(view, straight, misfits=misfits))
            other, table = maker.view(), rng.choice([*view.state.tables])
            rows = dict(other.state.rows(table)) if rng.random() < 0.7 else {}
            state = ClusterState(1, {**view.state.tables, table: rows})
            view = rng.choice(
                [
                    dataclasses.replace(view, state=state),
                    dataclasses.replace(view, hosts=other.hosts),
                    dataclasses.replace(view, connections=other.connections),
                ]
            )
