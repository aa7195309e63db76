"""Which nodes keep an image for others."""

from __future__ import annotations

import dataclasses

from swarmlet.cluster.state import SCHEMA, ClusterState, Rows
from swarmlet.manager.imagecopies import find_holders, find_tag_holders
from swarmlet.model import (
    Availability,
    Cluster,
    ClusterId,
    ClusterSpec,
    ImageTag,
    Node,
    NodeFacts,
    NodeId,
    NodeSpec,
    NodeState,
    Role,
    Table,
)

IMAGES = {"sha256:a": "shop:1"}


def state_of(*nodes: Node, copies: int = 2) -> ClusterState:
    cluster = Cluster(id=ClusterId("c"), spec=ClusterSpec(image_copies=copies))
    tables: dict[Table, Rows] = {
        Table.CLUSTER: {"c": cluster},
        Table.IMAGE_TAG: {"shop:1": ImageTag(id="shop:1", digest="sha256:a")},
        Table.NODE: {node.id: node for node in nodes},
    }
    return ClusterState(tables=tables)


def node(id_: str, architecture: str = "x86_64") -> Node:
    facts = NodeFacts(hostname=id_, architecture=architecture, schema=SCHEMA)
    spec = NodeSpec(role=Role.WORKER)
    return Node(id=NodeId(id_), spec=spec, facts=facts, state=NodeState.READY)


def test_copies_go_to_nodes_that_can_run_them_and_stay() -> None:
    away = dataclasses.replace(node("away"), state=NodeState.DOWN)
    spec = NodeSpec(role=Role.WORKER, availability=Availability.DRAIN)
    drained = dataclasses.replace(node("drained"), spec=spec)
    nodes = [node("h1"), node("arm", "aarch64"), away, drained, node("h2"), node("h3")]
    held = {"sha256:a": frozenset({NodeId("h1")})}
    (keeper,) = find_holders(state_of(*nodes), IMAGES, held)
    assert keeper in ("h2", "h3")
    assert find_holders(state_of(*nodes[::-1]), IMAGES, held) == {keeper: ["sha256:a"]}
    assert len(find_holders(state_of(*nodes, copies=5), IMAGES, held)) == 2


def test_nothing_is_asked_for_that_is_there_or_nowhere() -> None:
    nodes = [node("h1"), node("h2"), node("h3")]
    both = {"sha256:a": frozenset({NodeId("h1"), NodeId("h2")})}
    assert find_holders(state_of(*nodes), IMAGES, both) == {}
    assert find_holders(state_of(*nodes), IMAGES, {}) == {}
    one = {"sha256:a": frozenset({NodeId("h1")})}
    assert find_holders(state_of(*nodes, copies=1), IMAGES, one) == {}


def test_a_pushed_tag_is_kept_by_two_registries() -> None:
    spec = NodeSpec(role=Role.WORKER, availability=Availability.DRAIN)
    drained = dataclasses.replace(node("drained"), spec=spec)
    old = dataclasses.replace(node("old"), facts=NodeFacts(hostname="old", schema=24))
    h1, arm, runs = node("h1"), node("arm", "aarch64"), node("runs")

    def keepers(*nodes: Node, holding: str = "h1", having: str = "h1") -> set[NodeId]:
        holders = {"sha256:a": frozenset(map(NodeId, holding.split()))}
        pushed = {NodeId(id_): frozenset({"sha256:a"}) for id_ in having.split()}
        return set(find_tag_holders(state_of(*nodes), holders, pushed))

    assert keepers(h1, old, drained, arm) == {"arm"}
    assert keepers(h1, old, drained) == {"drained"}
    assert keepers(h1, arm, runs, holding="h1 runs") == {"runs"}, "it could prune what it runs"
    assert keepers(h1, arm, runs, holding="h1 arm", having="h1 arm") == set()
    assert keepers(h1, arm, holding="", having="") == set()


def test_a_few_nodes_get_even_shares() -> None:
    nodes = [node(f"h{number}") for number in range(1, 6)]
    images = {f"sha256:{number}": "web" for number in range(400)}
    found = find_holders(state_of(*nodes), images, dict.fromkeys(images, frozenset({nodes[0].id})))
    assert [70 < len(share) < 130 for share in found.values()] == [True] * 4


def test_each_part_of_an_image_has_copies_of_its_own() -> None:
    x1, x2, a1, a2 = nodes = (
        node("x1", "amd64"),
        node("x2", "amd64"),
        node("a1", "arm"),
        node("a2", "arm"),
    )
    state, held = state_of(*nodes), {"sha256:a": frozenset({x1.id, a1.id})}
    lacks = {a1.id: {"sha256:a": ("amd64",)}}
    assert find_holders(state, IMAGES, held, lacks).keys() == {x2.id}
    lacks[x1.id] = {"sha256:a": ("arm",)}
    assert find_holders(state, IMAGES, held, lacks).keys() == {x2.id, a2.id}


def test_a_witness_gets_no_copy_even_if_no_other_node_is_left() -> None:
    spec = NodeSpec(role=Role.MANAGER, availability=Availability.DRAIN)
    drained = dataclasses.replace(node("spare"), spec=spec)
    held, pushed = {"sha256:a": frozenset({NodeId("h1")})}, {NodeId("h1"): frozenset(IMAGES)}
    assert list(find_tag_holders(state_of(node("h1"), drained), held, pushed)) == ["spare"]
    state = state_of(node("h1"), dataclasses.replace(drained, witness=True))
    assert find_tag_holders(state, held, pushed) == {}
    assert find_holders(state, IMAGES, held) == {}
