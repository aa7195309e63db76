"""Liveness: a blip is not a death, and a death is seen in time."""

from __future__ import annotations

import pytest

from swarmlet.cluster.session import Reach
from swarmlet.manager.liveness import (
    BOOT_HOLD,
    MASS_HOLD,
    REPLUGGED_HOLD,
    UNPLUGGED_HOLD,
    Action,
    Closed,
    Confirm,
    Confirmed,
    Event,
    Heard,
    HeldBack,
    Listed,
    Liveness,
    LivenessConfig,
    Opened,
    Parted,
    SetNodeState,
    ShutDown,
    Suspected,
    Tick,
)
from swarmlet.model import Connection, NodeId, NodeState

OWN, A, B = NodeId("own"), NodeId("a"), NodeId("b")
CONFIG = LivenessConfig(silent_after=10, down_after=16, daemon_grace=120)


def start(*others: NodeId) -> Liveness:
    core = Liveness(OWN, CONFIG)
    nodes = (OWN, *others)
    core.step(Listed(tuple((node, NodeState.READY) for node in nodes)))
    for node in nodes:
        core.step(Opened(node))
    return core


@pytest.fixture
def core() -> Liveness:
    return start(A)


def tick(core: Liveness, count: int, *, hear: NodeId | None = OWN) -> list[Action]:
    actions: list[Action] = []
    for _ in range(count):
        if hear is not None:
            core.step(Heard(hear))
        actions += core.step(Tick())
    return actions


def test_a_closed_session_is_disconnected_and_confirmed_at_once(core: Liveness) -> None:
    core.step(Closed(A))
    assert core.connections[A] is Connection.DISCONNECTED
    assert tick(core, 1) == [Confirm(A)]


def test_a_silent_session_is_confirmed_after_the_silence(core: Liveness) -> None:
    assert tick(core, 9) == []
    assert tick(core, 1) == [Confirm(A)]
    core.step(Confirmed(A, Reach.SILENT))
    assert core.connections[A] is Connection.DISCONNECTED


def test_a_node_whose_heartbeat_is_late_takes_tasks_while_its_host_answers(core: Liveness) -> None:
    assert tick(core, 10) == [Confirm(A)]
    assert core.connections[A] is Connection.READY
    core.step(Confirmed(A, Reach.REFUSED))  # its kernel takes the connection, and nobody serves it
    tick(core, 8)
    assert core.connections[A] is Connection.READY
    core.step(Closed(A))  # after three heartbeats
    assert core.connections[A] is Connection.DISCONNECTED


def test_down_needs_a_failed_confirmation_and_the_silence(core: Liveness) -> None:
    core.step(Closed(A))
    assert tick(core, 1) == [Confirm(A)]
    core.step(Confirmed(A, Reach.SILENT))
    assert SetNodeState(A, NodeState.DOWN) not in tick(core, 14)
    assert tick(core, 1)[:1] == [SetNodeState(A, NodeState.DOWN)]


def test_a_node_that_anybody_reaches_is_never_down(core: Liveness) -> None:
    core.step(Closed(A))
    for _ in range(100):
        for action in tick(core, 1):
            assert action == Confirm(A)
            core.step(Confirmed(A, Reach.ALIVE))


def test_a_host_without_its_daemon_keeps_its_tasks_for_the_grace(core: Liveness) -> None:
    core.step(Closed(A))
    tick(core, 1)
    core.step(Confirmed(A, Reach.REFUSED))
    assert SetNodeState(A, NodeState.DOWN) not in tick(core, 118)
    assert tick(core, 1)[:1] == [SetNodeState(A, NodeState.DOWN)]


def test_a_host_that_loses_its_power_while_its_daemon_restarts_is_down(core: Liveness) -> None:
    core.step(Closed(A))
    tick(core, 1)
    core.step(Confirmed(A, Reach.REFUSED))
    tick(core, 30)
    core.step(Confirmed(A, Reach.SILENT))
    assert tick(core, 1) == [SetNodeState(A, NodeState.DOWN)]


def test_a_grace_shorter_than_that_of_a_silent_host_is_as_long_as_it(core: Liveness) -> None:
    core.config = LivenessConfig(silent_after=10, down_after=16, daemon_grace=0)
    core.step(Closed(A))
    core.step(Confirmed(A, Reach.REFUSED))
    assert SetNodeState(A, NodeState.DOWN) not in tick(core, 15)
    assert tick(core, 1)[:1] == [SetNodeState(A, NodeState.DOWN)]


def test_who_leaves_the_cluster_is_down_at_once(core: Liveness) -> None:
    core.step(Parted(A))
    core.step(Closed(A))
    assert tick(core, 2) == [SetNodeState(A, NodeState.DOWN, has_left=True)] * 2, (
        "until it is written"
    )
    core.step(Opened(A))
    assert tick(core, 1) == []


def test_many_that_leave_the_cluster_are_no_doubt_about_the_leader() -> None:
    nodes = [NodeId(f"n{number}") for number in range(6)]
    core = start(*nodes)
    for node in nodes:
        core.step(Parted(node))
        core.step(Closed(node))
    assert tick(core, 1) == [SetNodeState(node, NodeState.DOWN, has_left=True) for node in nodes]


def test_a_session_that_opens_again_ends_it_all(core: Liveness) -> None:
    core.step(Closed(A))
    tick(core, 1)
    core.step(Confirmed(A, Reach.SILENT))
    tick(core, 10)
    assert core.step(Opened(A)) == []
    core.step(Heard(A))
    assert tick(core, 9) == []
    assert core.connections[A] is Connection.READY


def test_a_node_that_was_down_is_ready_when_its_session_opens(core: Liveness) -> None:
    core.step(Listed(((OWN, NodeState.READY), (A, NodeState.DOWN))))
    core.step(Closed(A))
    assert tick(core, 50) == []
    assert core.step(Opened(A)) == [SetNodeState(A, NodeState.READY)]


def test_a_node_that_is_listed_after_its_session_opened_becomes_ready(core: Liveness) -> None:
    late = NodeId("late")
    core.step(Opened(late))
    listed = ((OWN, NodeState.READY), (A, NodeState.READY), (late, NodeState.DOWN))
    core.step(Listed(listed))
    assert tick(core, 2) == [SetNodeState(late, NodeState.READY)] * 2, "until it is written"
    core.step(Listed((*listed[:2], (late, NodeState.READY))))
    assert tick(core, 1) == []


def test_a_first_session_counts_though_it_ends_before_its_node_is_listed(core: Liveness) -> None:
    """A node that was never READY is shown as still joining, and never as down."""
    brief = NodeId("brief")
    assert core.step(Opened(brief)) + core.step(Closed(brief)) == [
        SetNodeState(brief, NodeState.READY)
    ]


def test_the_own_node_is_never_down(core: Liveness) -> None:
    core.step(Closed(OWN))
    core.step(Confirmed(OWN, Reach.SILENT))
    assert [a for a in tick(core, 60, hear=A) if isinstance(a, SetNodeState)] == []


def test_a_leader_that_slept_accuses_nobody(core: Liveness) -> None:
    tick(core, 9)
    assert core.step(Tick(missed=400)) == []
    assert tick(core, 9) == []


def test_gossips_suspicion_brings_the_confirmation_forward(core: Liveness) -> None:
    assert core.step(Suspected(A)) == [Confirm(A)]
    assert core.step(Suspected(A)) == [], "one at a time"


def test_a_planned_absence_is_not_asked_about(core: Liveness) -> None:
    core.step(Closed(A, planned_ticks=40))
    assert tick(core, 39) == []
    assert tick(core, 1) == [Confirm(A)]


def test_many_that_leave_together_make_the_leader_doubt_itself() -> None:
    others = [NodeId(f"n{number}") for number in range(6)]
    core = start(*others)
    for node in others[:4]:
        core.step(Closed(node))
    first = tick(core, 1)
    assert HeldBack(4) in first
    for node in others[:4]:
        core.step(Confirmed(node, Reach.SILENT))
    for _ in range(MASS_HOLD - 2):
        for node in (OWN, *others[4:]):
            core.step(Heard(node))
        assert not [a for a in core.step(Tick()) if isinstance(a, SetNodeState)]
    assert len([a for a in tick(core, 2) if isinstance(a, SetNodeState)]) == 4


def test_a_new_leader_gives_unknown_nodes_time_but_not_for_ever() -> None:
    core = Liveness(OWN, CONFIG)
    core.step(Listed(((OWN, NodeState.READY), (A, NodeState.READY))))
    assert core.connections[A] is Connection.UNKNOWN
    core.step(Opened(OWN))
    assert tick(core, 9) == []
    assert tick(core, 1) == [Confirm(A)]
    core.step(Confirmed(A, Reach.SILENT))
    assert tick(core, 6)[-1] == SetNodeState(A, NodeState.DOWN)


def test_a_new_leader_does_not_take_unopened_sessions_for_a_mass_disconnect() -> None:
    others = [NodeId(f"n{number}") for number in range(6)]
    core = Liveness(OWN, CONFIG)
    core.step(Listed(tuple((node, NodeState.READY) for node in (OWN, *others))))
    core.step(Opened(OWN))
    actions = tick(core, 12)
    assert not [action for action in actions if isinstance(action, HeldBack)]
    for node in others[1:]:
        core.step(Opened(node))
    core.step(Confirmed(others[0], Reach.SILENT))
    assert SetNodeState(others[0], NodeState.DOWN) in tick(core, 8)


@pytest.mark.parametrize(
    "late", [Confirmed(A, Reach.REFUSED), Confirmed(A, Reach.ALIVE), Tick(missed=3)]
)
def test_nothing_that_comes_after_a_farewell_takes_it_back(core: Liveness, late: Event) -> None:
    """A node that has just changed its role is still being asked for: its session had closed."""
    for event in (Parted(A), Closed(A), late):
        core.step(event)
    assert tick(core, 1) == [SetNodeState(A, NodeState.DOWN, has_left=True)]


def given_up(core, ticks, *, unplugged, heard=(), found=Reach.SILENT):
    """The nodes that are DOWN within *ticks*, while each confirmation ends as is said."""
    down = set()
    for _ in range(ticks):
        for node in heard:
            core.step(Heard(node))
        for action in tick(core, 1):
            if isinstance(action, Confirm):
                core.step(Confirmed(action.node, found, unplugged))
            elif isinstance(action, SetNodeState):
                down.add(action.node)
    return down


def test_a_leader_without_its_link_waits_long_but_not_for_ever():
    core = start(A, B)
    assert not given_up(core, 100, unplugged=True)
    # A port of a switch has a carrier long before it forwards.
    assert not given_up(core, UNPLUGGED_HOLD - 100, unplugged=False)
    assert given_up(core, CONFIG.down_after, unplugged=True) == {A, B}


@pytest.mark.parametrize("unplugged", [False, True], ids=["it is back", "by another card"])
def test_once_the_leader_hears_a_node_the_rest_have_a_short_while(unplugged):
    core = start(A, B)
    assert not given_up(core, 100, unplugged=True)
    assert not given_up(core, REPLUGGED_HOLD - 1, unplugged=unplugged, heard=[A])
    assert given_up(core, 2, unplugged=unplugged, heard=[A]) == {B}


def test_an_excuse_is_for_one_absence():
    core = start(A, B)
    for _ in range(2):
        assert not given_up(core, UNPLUGGED_HOLD, unplugged=True)
        assert not given_up(core, 1, unplugged=False, heard=[A, B])
    assert given_up(core, CONFIG.down_after, unplugged=False) == {A, B}


def test_of_two_hosts_the_other_may_have_taken_the_carrier_with_it(core):
    assert given_up(core, CONFIG.down_after, unplugged=True) == {A}


def test_nodes_that_answer_again_while_they_are_held_are_not_given_up():
    core = start(*(NodeId(f"n{number}") for number in range(6)))
    assert not given_up(core, MASS_HOLD - 10, unplugged=False)
    assert not given_up(core, 100, unplugged=False, found=Reach.ALIVE)


def booted(*others):
    core = Liveness(OWN, CONFIG, after_boot=True)
    core.step(Listed(tuple((node, NodeState.READY) for node in (OWN, *others))))
    return core


def test_the_first_leader_after_a_boot_waits_for_the_hosts_that_it_has_not_heard():
    core = booted(A, B)
    core.step(Opened(B))
    assert given_up(core, BOOT_HOLD - 1, unplugged=False) == {B}
    assert A in given_up(core, 2, unplugged=False)


def test_a_host_that_shuts_down_speaks_for_those_that_have_told_the_last_leader():
    core = Liveness(OWN, CONFIG)
    core.step(Listed(tuple((node, NodeState.READY) for node in (OWN, A, B))))
    core.step(Opened(B))
    core.step(ShutDown(100))
    assert given_up(core, 99, unplugged=False) == {B}
    assert A in given_up(core, 2, unplugged=False)
