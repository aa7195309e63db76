"""Whom a node lets in: what it was told of the others counts, and not their certificates alone."""

from __future__ import annotations

import pytest

from swarmlet.cluster.session import NodeView
from swarmlet.cluster.state import ClusterState
from swarmlet.daemon.admission import NodeAdmission, ToldNodes
from swarmlet.identity import (
    Admitted,
    ClusterClock,
    Credentials,
    NodeCertificate,
    Reason,
    Refused,
    Rights,
    Role,
)
from swarmlet.model import Node, NodeFacts, NodeId, NodeSpec, NodeState, Table
from swarmlet.model import Role as NodeRole
from tests.identity.makers import DAY, NOW, Cluster, key_pair

CLUSTER = Cluster()
MANAGER, WORKER = CLUSTER.node(Role.MANAGER), CLUSTER.node(Role.WORKER)


class World:
    """What one node knows; it is asked about MANAGER."""

    def __init__(self, own: Credentials = WORKER) -> None:
        self.now = NOW
        self.told: dict[str, NodeRole] = {}
        self.told_at = 0
        self.state: ClusterState | None = None
        self.has_leader = False
        self.admission = NodeAdmission(
            lambda: own,
            ClusterClock(lambda: self.now),
            state=lambda: self.state,
            feeds=lambda: self.has_leader,
            told=lambda: ToldNodes(self.told_at, self._find),
        )

    def _find(self, id_: str) -> NodeView | None:
        role = self.told.get(id_)
        if role is None:
            return None
        return NodeView(id=NodeId(id_), name="", address="", port=0, role=role)

    def tell(self, role: NodeRole | None, *, at: int = 1) -> None:
        self.told, self.told_at = {WORKER.node: NodeRole.WORKER}, at
        if role is not None:
            self.told[MANAGER.node] = role

    def store(self, role: NodeRole, *keys: bytes, at: int = 1) -> None:
        row = Node(
            id=NodeId(MANAGER.node),
            spec=NodeSpec(role=role),
            facts=NodeFacts(),
            public_keys=keys,
            state=NodeState.READY,
            role=role,
        )
        self.state = ClusterState(index=at, tables={Table.NODE: {row.id: row}})

    def admit(self, certificate: NodeCertificate = MANAGER.certificate) -> Admitted:
        return self.admission.admit(certificate)

    def refusal(self) -> Reason:
        with pytest.raises(Refused) as refused:
            self.admit()
        return refused.value.reason


def test_a_worker_goes_by_what_it_was_told() -> None:
    world = World()
    assert world.refusal() is Reason.NOT_CAUGHT_UP  # it has just joined
    world.tell(NodeRole.MANAGER)
    assert world.admit() == Admitted(Rights.FULL, Role.MANAGER)
    world.tell(NodeRole.WORKER)  # demoted, with a manager's certificate for 90 days to come
    assert world.admit() == Admitted(Rights.FULL, Role.WORKER)
    world.tell(None)
    assert world.refusal() is Reason.UNKNOWN_NODE


def test_a_manager_with_a_leader_goes_by_the_store() -> None:
    world = World(MANAGER)
    world.has_leader = True
    world.tell(NodeRole.MANAGER, at=9)
    world.store(NodeRole.MANAGER, MANAGER.key.public_key)
    assert world.admit() == Admitted(Rights.FULL, Role.MANAGER)
    world.store(NodeRole.MANAGER, key_pair("later").public_key)
    assert world.refusal() is Reason.UNKNOWN_KEY


def test_managers_without_a_leader_vote_though_their_certificates_have_ended() -> None:
    """Nor need they know each other's last keys, which may be in what they have not applied."""
    world = World(MANAGER)
    world.store(NodeRole.MANAGER, key_pair("earlier").public_key)
    world.now += 1000 * DAY
    assert world.admit() == Admitted(Rights.RENEW_ONLY, Role.MANAGER)
    assert world.admission.floor_for(MANAGER.certificate) == 0.0


def test_a_manager_without_a_leader_goes_by_the_newer_of_two_lists() -> None:
    world = World(MANAGER)
    world.store(NodeRole.WORKER, MANAGER.key.public_key, at=5)
    world.tell(NodeRole.MANAGER, at=9)
    assert world.admit().role is Role.MANAGER
    world.tell(NodeRole.MANAGER, at=4)
    assert world.admit().role is Role.WORKER


def test_a_manager_without_a_leader_hears_one_that_came_after_its_time() -> None:
    world = World(MANAGER)
    assert world.admit() == Admitted(Rights.VOTE_ONLY, Role.MANAGER)
    world.now += 1000 * DAY
    assert world.refusal() is Reason.ENDED
