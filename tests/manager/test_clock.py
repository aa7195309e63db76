"""What time it is for a leader, whatever the clocks of the boxes say, and whose clock is wrong."""

from __future__ import annotations

import dataclasses

from swarmlet.cluster.store import Store
from swarmlet.manager.clock import OFF, STAMPS, ClusterTime, newest_stamp, restamped
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.observations import Observations
from swarmlet.model import NodeId, objects
from tests.manager.leading import NO_FILES
from tests.manager.world import World, service_spec

HOUR, DAY, YEAR = 3600.0, 86400.0, 365 * 86400.0
#: A morning in 2026.
NOW = 1_780_000_000.0
OWN, A, B = NodeId("own"), NodeId("a"), NodeId("b")


class Clocks:
    """The wall clocks can be set; the steady one cannot. *off*: of the leader and the others."""

    def __init__(self, off: float = 0.0, **others: float) -> None:
        self.steady = 0.0
        self.off = {OWN: off, **{NodeId(name): ahead for name, ahead in others.items()}}
        self.time = self.lead()

    def lead(self, floor: float = NOW - HOUR) -> ClusterTime:
        self.time = ClusterTime(
            lambda: NOW + self.steady + self.off[OWN], lambda: self.steady, own=OWN, floor=floor
        )
        self.beat()
        return self.time

    def beat(self, seconds: float = 0.0) -> float:
        """Let time pass, have every node say what its clock says, and return by how much the
        cluster's time is ahead."""
        self.steady += seconds
        for node, ahead in self.off.items():
            self.time.hear(node, NOW + self.steady + ahead)
        return self.time.now() - NOW - self.steady


def test_a_clock_that_is_right_is_followed() -> None:
    clocks = Clocks()
    assert clocks.beat(60.0) == 0.0
    clocks.off[OWN] = HOUR  # it was set forward
    assert clocks.beat() == HOUR
    assert clocks.time.wrong_clocks() == {}


def test_a_leader_whose_clock_jumps_goes_by_the_others() -> None:
    clocks = Clocks(a=1.0, b=-1.0)
    clocks.off[OWN] = DAY
    assert abs(clocks.beat(2.0)) <= 1.0
    assert clocks.time.wrong_clocks().keys() == {OWN}
    clocks.off[OWN] = 0.0
    assert abs(clocks.beat(2.0)) <= 1.0
    assert clocks.time.wrong_clocks() == {}
    assert clocks.time.went_back == 0.0


def test_half_of_the_clocks_do_not_outvote_the_leader() -> None:
    for off in (-HOUR, HOUR):
        clocks = Clocks(a=1.0, b=off, c=off)
        assert abs(clocks.beat(60.0)) <= 1.0
        assert clocks.time.wrong_clocks().keys() == {B, NodeId("c")}


def test_a_leader_alone_whose_clock_jumps_ahead_and_back_has_the_true_time_again() -> None:
    clocks = Clocks()
    clocks.off[OWN] = DAY
    assert clocks.beat(60.0) == DAY
    clocks.off[OWN] = 0.0
    assert clocks.beat(60.0) == 0.0
    assert DAY - 60.0 <= clocks.time.went_back <= DAY


def test_what_a_leader_with_a_wrong_clock_left_does_not_count_when_two_agree() -> None:
    clocks = Clocks()
    clocks.lead(floor=NOW + DAY)
    assert clocks.beat() == DAY  # it may be this clock that is behind
    clocks.off[A] = 2.0
    assert clocks.beat() == 0.0


def test_boxes_that_have_not_heard_the_time_outvote_nobody() -> None:
    clocks = Clocks(-56 * YEAR, a=-56 * YEAR, b=0.0)
    assert clocks.beat(10.0) == 0.0
    assert clocks.time.wrong_clocks().keys() == {OWN, A}
    # Without one that has, time goes on from what the last leader wrote.
    alone = Clocks(-56 * YEAR, a=-56 * YEAR)
    assert -HOUR - 10.0 <= alone.beat(10.0) <= 0.0


def test_a_wrong_clock_is_named_and_what_it_stamps_corrected() -> None:
    clocks = Clocks(a=-2 * HOUR, b=OFF / 2)
    clocks.beat(2.0)
    assert clocks.time.wrong_clocks() == {A: -2 * HOUR}
    assert clocks.time.corrected(A, NOW - 2 * HOUR) == NOW
    assert clocks.time.corrected(B, NOW) == NOW
    clocks.time.forget(A)
    assert clocks.time.wrong_clocks() == {}


def test_no_stamp_stays_in_the_future_when_the_time_was_ahead() -> None:
    """It would be waited for, and be shown as "Less than a second ago" until then."""
    world = World(1)
    world.add_service(service_spec(replicas=1))
    world.tick(5)
    newest = newest_stamp(world.state)
    now = newest - DAY
    rows = list(restamped(world.state, now, DAY))
    assert rows
    tables = {table: dict(found) for table, found in world.state.tables.items()}
    for row in rows:
        tables[row.table][row.id] = row
    state = dataclasses.replace(world.state, tables=tables)
    assert newest_stamp(state) == now
    assert list(restamped(state, now, DAY)) == []
    for task in world.state.tasks.values():
        assert state.tasks[task.id].created_at == task.created_at - DAY


def test_the_times_in_a_mapping_are_put_right_too() -> None:
    world = World(1)
    world.write(objects.ReplicatedVolume(id="v", stale_since={A: NOW + DAY, B: NOW}))
    (row,) = restamped(world.state, NOW, DAY)
    assert isinstance(row, objects.ReplicatedVolume)
    assert row.stale_since == {A: NOW, B: NOW}


def test_every_time_in_a_record_is_put_right() -> None:
    """A job whose last run was due in the future would not run until then."""
    records = filter(dataclasses.is_dataclass, vars(objects).values())
    names = {field.name for record in records for field in dataclasses.fields(record)}
    # A token's end lies in the future by design.
    assert {name for name in names if name.endswith(("_at", "since"))} - STAMPS == {"expires_at"}


def test_a_leader_without_the_time_goes_on_from_what_the_last_one_wrote() -> None:
    world = World(1)
    world.add_service(service_spec(replicas=1))
    world.tick(5)
    store = Store()
    store._state = world.state
    leadership = Leadership(
        store, Observations(), own=OWN, term=2, rng=world.rng, boundary=NO_FILES, wall=lambda: 7.0
    )  # it has just booted in 1970
    (task,) = world.running()
    assert leadership.now() >= newest_stamp(world.state) >= task.updated_at > 7.0
