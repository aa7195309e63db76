"""Whose full disks make the leader refuse changes that grow the state."""

from __future__ import annotations

import pytest

from swarmlet.cluster.session import HostView
from swarmlet.cluster.state import ClusterState
from swarmlet.manager.diskspace import full_disks
from swarmlet.manager.view import View
from swarmlet.model import Node, NodeId, NodeSpec, NodeState, Role, Table


@pytest.mark.parametrize(
    ("short", "down", "own_seconds", "named"),
    [
        ("", "", None, ""),
        ("b", "", None, ""),  # the other two commit without it
        ("b", "c", None, "manager b"),
        ("bc", "", None, "manager b, c"),
        ("a", "", 1.0, "the leader"),  # the others may be about to report the same
        ("a", "", 60.0, ""),
        ("abc", "", 60.0, "manager a, b, c"),
    ],
)
def test_a_minority_of_full_disks_holds_up_nothing(
    short: str, down: str, own_seconds: float | None, named: str
) -> None:
    nodes = {
        name: Node(
            id=NodeId(name),
            spec=NodeSpec(role=Role.MANAGER, name=name),
            role=Role.MANAGER,
            state=NodeState.DOWN if name in down else NodeState.READY,
        )
        for name in "abc"
    }
    hosts = {NodeId(name): HostView(is_log_short=name in short) for name in "abc"}
    view = View(state=ClusterState(tables={Table.NODE: nodes}), hosts=hosts)
    assert full_disks(view, own_seconds) == named
