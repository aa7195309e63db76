"""Another root certificate in the place of one: steps of the cluster's record, node by node."""

from __future__ import annotations

import dataclasses

import pytest
import trio
from trio.testing import MockClock

from swarmlet.cluster.state import SCHEMA, ClusterState
from swarmlet.identity import CertificateAuthority, Role, TrustBundle
from swarmlet.identity.certificates import digest_of
from swarmlet.identity.rotation import GRACE, TIMEOUT, TIMEOUT_OF_NEW_LEADER, RotationRefused
from swarmlet.identity.trust import pem_of
from swarmlet.manager.clustersteps import Step
from swarmlet.manager.leadership import RESYNC
from swarmlet.manager.rootrotation import (
    NOT_TRUSTED,
    authority_of,
    begun,
    is_rotating,
    newest_root,
    next_step,
    roots_of_node,
    trust_of,
    trust_view,
)
from swarmlet.manager.view import View
from swarmlet.model import Cluster, ClusterId, Node, NodeId, NodeSpec, NodeState, Table
from swarmlet.model import Role as NodeRole
from tests.identity.makers import NOW, key_pair
from tests.manager.leading import lead
from tests.manager.world import World

FIRST = CertificateAuthority.create("c" * 26, now=NOW)
SECOND = CertificateAuthority.create("c" * 26, now=NOW)
A, B = NodeId("a"), NodeId("b")


class Record:
    """The cluster's record and two nodes, at a version that grows with each change."""

    def __init__(self) -> None:
        self.version = 1
        self.now = NOW
        self.cluster = Cluster(
            id=ClusterId("c" * 26),
            ca_certificate=FIRST.certificate,
            ca_key=FIRST.key.pem,
            version=1,
        )
        spec = NodeSpec(role=NodeRole.WORKER)
        self.nodes: dict[str, Node] = {
            name: Node(id=name, spec=spec, issuer=FIRST.digest) for name in (A, B)
        }
        self.acknowledged: dict[NodeId, int] = {}

    @property
    def view(self) -> View:
        state = ClusterState(
            index=self.version,
            tables={Table.CLUSTER: {self.cluster.id: self.cluster}, Table.NODE: self.nodes},
        )
        return View(state=state, acknowledged=self.acknowledged, now=self.now)

    def put(self, cluster: Cluster) -> None:
        self.version += 1
        self.cluster = dataclasses.replace(cluster, version=self.version)

    def step(self) -> Step:
        step = next_step(self.view)
        if step.cluster is not None:
            self.put(step.cluster)
        return step

    def acknowledge(self, *nodes: NodeId) -> None:
        for node in nodes:
            self.acknowledged[node] = self.version

    def renew(self, *nodes: NodeId) -> None:
        """As enrolment does it."""
        for node in nodes:
            issuer = digest_of(self.cluster.ca_certificate)
            self.nodes[node] = dataclasses.replace(self.nodes[node], issuer=issuer)


@pytest.fixture
def record() -> Record:
    return Record()


def test_a_cluster_that_never_had_another_root_trusts_the_one(record: Record) -> None:
    assert record.step() == Step()
    assert trust_of(record.cluster) == TrustBundle(roots=(FIRST.certificate,))
    assert not is_rotating(record.cluster)


def test_the_new_root_signs_when_every_ready_node_trusts_it(record: Record) -> None:
    record.put(begun(record.cluster, SECOND, now=NOW))
    assert is_rotating(record.cluster)
    assert newest_root(record.cluster).pem == pem_of(SECOND.certificate).decode()
    assert trust_view(record.cluster).signer == FIRST.digest
    record.acknowledge(A)
    assert record.step() == Step()
    record.acknowledge(B)
    assert "phase=reissue" in record.step().did
    assert authority_of(record.cluster).certificate == SECOND.certificate
    assert trust_view(record.cluster).signer == SECOND.digest
    key = key_pair("node")
    leaf = authority_of(record.cluster).issue(
        key.public_key, node=key.node_id, role=Role.WORKER, now=NOW
    )
    assert TrustBundle(roots=(SECOND.certificate,)).vouches(leaf), "the key is the new root's own"


def test_the_old_private_key_is_gone_once_the_new_one_signs(record: Record) -> None:
    record.put(begun(record.cluster, SECOND, now=NOW))
    record.acknowledge(A, B)
    record.step()
    assert FIRST.key.pem not in repr(dataclasses.astuple(record.cluster)).encode()
    assert record.cluster.roots is not None
    assert record.cluster.roots.successor_key == b""


def test_it_is_done_when_all_ready_nodes_have_moved_and_the_old_root_stays_for_the_rest(
    record: Record,
) -> None:
    record.nodes[B] = dataclasses.replace(record.nodes[B], state=NodeState.DOWN)
    record.put(begun(record.cluster, SECOND, now=NOW))
    record.acknowledge(A)
    record.step()
    trusted, issuer = roots_of_node(record.view, record.cluster, record.nodes[B])
    assert {trusted.pem, issuer.pem} == {pem_of(FIRST.certificate).decode()}
    assert record.step() == Step()
    record.renew(A)
    assert "phase=retire" in record.step().did
    assert not is_rotating(record.cluster)
    assert FIRST.certificate in trust_of(record.cluster).roots
    record.now += GRACE
    assert "phase=stable" in record.step().did
    assert trust_of(record.cluster).roots == (SECOND.certificate,)
    assert trust_of(record.cluster).retired == (FIRST.certificate,)


def test_a_compromised_root_is_gone_whoever_is_away(record: Record) -> None:
    record.put(begun(record.cluster, SECOND, now=NOW, compromised=True))
    record.now += TIMEOUT
    record.step()
    record.now += TIMEOUT
    record.step()
    assert trust_of(record.cluster).digests() == {SECOND.digest}
    assert roots_of_node(record.view, record.cluster, record.nodes[A])[1] == NOT_TRUSTED


def test_one_rotation_at_a_time(record: Record) -> None:
    record.put(begun(record.cluster, SECOND, now=NOW))
    with pytest.raises(RotationRefused, match="under way"):
        begun(record.cluster, SECOND, now=NOW)


@pytest.mark.parametrize("steps", [0, 1])
async def test_a_time_without_a_leader_shuts_no_node_out(
    record: Record, autojump_clock: MockClock, steps: int
) -> None:
    record.put(begun(record.cluster, SECOND, now=NOW, compromised=True))
    record.acknowledge(A, B)
    for _ in range(steps):
        record.step()
    world = World(2)
    world.now = NOW + 3 * TIMEOUT
    world.write(dataclasses.replace(record.cluster, id=ClusterId("c1"), level=SCHEMA))
    leadership = lead(world)

    def phase() -> str:
        cluster = leadership.store.state.cluster
        assert cluster is not None
        assert cluster.roots is not None
        return cluster.roots.phase

    before = phase()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(leadership.run_roles)
        await trio.sleep(TIMEOUT_OF_NEW_LEADER - 1)
        assert phase() == before
        await trio.sleep(RESYNC + 2)
        assert phase() != before, "nodes that never move are not waited for without end"
        nursery.cancel_scope.cancel()
