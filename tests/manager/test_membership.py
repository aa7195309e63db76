"""Who votes: one safe step after the other, and an odd number of voters at rest."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

import pytest

from swarmlet.manager.membership import (
    AddLearner,
    Demote,
    MembershipChange,
    Promote,
    Remove,
    SetRole,
    better_leader,
    next_change,
    voters_wanted,
)
from swarmlet.model import Node, NodeFacts, NodeId, NodeSpec, NodeState, Role

OWN = 1


def manager(server: int, **fields: object) -> Node:
    node = Node(
        id=NodeId(f"n{server}"),
        spec=NodeSpec(role=Role.MANAGER),
        facts=NodeFacts(raft_server=server),
        role=Role.MANAGER,
    )
    return dataclasses.replace(node, **fields)


def decide(
    nodes: list[Node],
    voters: set[int],
    learners: set[int] = frozenset(),
) -> MembershipChange | None:
    return next_change({n.id: n for n in nodes}, voters, learners, own_server=OWN)


@pytest.mark.parametrize(
    ("managers", "voters"), [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (7, 7), (9, 7)]
)
def test_the_number_of_voters_is_odd_and_seven_at_most(managers: int, voters: int) -> None:
    assert voters_wanted(managers) == voters


def test_a_manager_joins_as_a_learner_and_then_votes() -> None:
    nodes = [manager(1), manager(2, role=Role.WORKER), manager(3)]
    assert decide(nodes, {1}, {3}) == AddLearner(NodeId("n2"), 2)
    assert decide(nodes, {1}, {2, 3}) == SetRole(NodeId("n2"), Role.MANAGER)
    nodes = [manager(1), manager(2), manager(3)]
    assert decide(nodes, {1}, {2, 3}) == Promote(NodeId("n2"), 2)
    assert decide(nodes, {1, 2}, {3}) == Promote(NodeId("n3"), 3)
    assert decide(nodes, {1, 2, 3}) is None


def test_a_second_manager_is_a_standby_without_a_vote() -> None:
    assert decide([manager(1), manager(2)], {1}, {2}) is None
    assert decide([manager(1), manager(2)], {1, 2}) == Demote(2)


def test_a_manager_that_is_down_is_not_promoted() -> None:
    nodes = [manager(1), manager(2, state=NodeState.DOWN), manager(3)]
    assert decide(nodes, {1}, {2, 3}) == Promote(NodeId("n3"), 3)


def test_a_demoted_manager_is_removed_and_the_leader_goes_last() -> None:
    worker = NodeSpec(role=Role.WORKER)
    nodes = [manager(1, spec=worker), manager(2, spec=worker), manager(3)]
    assert decide(nodes, {1, 2, 3}) == Remove(2)
    assert decide([nodes[0], nodes[2]], {1, 3}) == Remove(1)
    gone = manager(2, spec=worker)
    assert decide([manager(1), gone], {1}) == SetRole(NodeId("n2"), Role.WORKER)


def test_a_standby_votes_before_a_voter_is_removed() -> None:
    leaving = manager(1, spec=NodeSpec(role=Role.WORKER))
    assert decide([leaving, manager(2)], {1}, {2}) == Promote(NodeId("n2"), 2)
    assert decide([leaving, manager(2)], {1, 2}) == Remove(1)
    nodes = [manager(1), manager(2), manager(3, spec=NodeSpec(role=Role.WORKER)), manager(4)]
    assert decide(nodes, {1, 2, 3}, {4}) == Promote(NodeId("n4"), 4)
    assert decide(nodes, {1, 2, 3, 4}) == Remove(3)
    # Nobody can take the vote over: it is kept until somebody can.
    assert decide([leaving, manager(2, state=NodeState.DOWN)], {1}, {2}) is None


def down(server: int, **fields: object) -> Node:
    return manager(server, state=NodeState.DOWN, **fields)


def locked(server: int, **fields: object) -> Node:
    return manager(server, facts=NodeFacts(raft_server=server, raft_fault="locked"), **fields)


@pytest.mark.parametrize("absent", [down, locked])
def test_of_two_demoted_managers_the_absent_one_goes_first(absent: Callable[..., Node]) -> None:
    worker = NodeSpec(role=Role.WORKER)
    nodes = [manager(1), manager(2, spec=worker), absent(3, spec=worker)]
    assert decide(nodes, {1, 2, 3}) == Remove(3)
    assert decide(nodes[:2], {1, 2}) == Remove(2)


@pytest.mark.parametrize("absent", [down, locked])
def test_the_standby_of_four_managers_is_the_absent_one(absent: Callable[..., Node]) -> None:
    nodes = [manager(1), absent(2), manager(3), manager(4)]
    assert decide(nodes, {1, 2, 3, 4}) == Demote(2)
    assert decide(nodes, {1, 3}, {2, 4}) == Promote(NodeId("n4"), 4)


@pytest.mark.parametrize("absent", [down, locked])
def test_a_standby_takes_the_vote_of_an_absent_manager(absent):
    def step(second, voters, learners, silent):
        nodes = {n.id: n for n in (manager(1), second, manager(3), manager(4))}
        return next_change(nodes, voters, learners, own_server=1, silent=silent)

    assert step(absent(2), {1, 2, 3}, {4}, {2}) == Promote(NodeId("n4"), 4)
    assert step(absent(2), {1, 2, 3, 4}, (), {2}) == Demote(2)
    assert step(absent(2), {1, 3, 4}, {2}, {2}) is None
    assert step(manager(2), {1, 3, 4}, {2}, ()) is None  # when it is back, it stands by
    assert step(manager(2), {1, 2, 3}, {4}, {2}) is None  # not for a moment's silence
    assert step(absent(2), {1, 2, 3}, {4}, ()) is None  # nor while it still votes
    assert step(absent(2), {1, 2, 3}, {4}, {2, 4}) is None  # both have lost their power


def test_a_silent_manager_goes_first_though_it_is_not_down_yet() -> None:
    worker = NodeSpec(role=Role.WORKER)
    nodes = {n.id: n for n in (manager(1), manager(2, spec=worker), manager(3, spec=worker))}
    assert next_change(nodes, {1, 2, 3}, (), own_server=1, silent={3}) == Remove(3)


def test_a_log_that_a_node_has_lost_is_replaced_by_its_new_one() -> None:
    reborn = manager(9, id=NodeId("n2"))
    assert decide([manager(1), reborn, manager(3)], {1, 2, 3}) == AddLearner(NodeId("n2"), 9)
    assert decide([manager(1), reborn, manager(3)], {1, 2, 3}, {9}) == Remove(2)


def test_the_last_server_is_never_removed() -> None:
    assert decide([manager(1, spec=NodeSpec(role=Role.WORKER))], {1}) is None


def test_a_leader_behind_a_router_gives_way_to_a_voter_that_all_reach() -> None:
    def hidden(server: int) -> Node:
        place = f"240.0.0.{server}"
        facts = NodeFacts(raft_server=server, address=place, detour_address=place)
        return manager(server, facts=facts)

    leaving = manager(3, spec=NodeSpec(role=Role.WORKER))
    nodes = {n.id: n for n in (hidden(1), hidden(2), leaving, manager(4))}
    assert better_leader(nodes, {2, 3, 4}, hidden(1)) == 4
    assert better_leader(nodes, {2, 3}, hidden(1)) is None

    witness = manager(5, witness=True)
    nodes[witness.id] = witness
    assert better_leader(nodes, {2, 5}, hidden(1)) is None
    assert better_leader(nodes, {2, 4}, witness) == 4
    assert better_leader(nodes, {2}, witness) == 2


def test_a_witness_leads_only_while_no_ordinary_manager_is_up_to_date() -> None:
    witness = manager(1, witness=True)
    nodes = {n.id: n for n in (witness, manager(2, witness=True), manager(3))}
    assert better_leader(nodes, {1, 2, 3}, witness) == 3
    assert better_leader(nodes, {1, 2}, witness) is None


def test_a_witness_with_the_only_vote_gives_one_to_an_ordinary_manager() -> None:
    nodes = {n.id: n for n in (manager(1, witness=True), manager(2))}
    assert next_change(nodes, {1}, {2}, own_server=1) == Promote(NodeId("n2"), 2)
    assert next_change(nodes, {1}, {2}, own_server=1, silent={2}) is None
    assert next_change(nodes, {1, 2}, (), own_server=1) is None  # it hands leadership over now
    assert next_change(nodes, {1, 2}, (), own_server=2) == Demote(1)
    assert next_change(nodes, {2}, {1}, own_server=2) is None
