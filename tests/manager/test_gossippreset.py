"""Gossip's preset follows the distances between the nodes, for all of them, and does not flap."""

from __future__ import annotations

import dataclasses
import random
from contextlib import closing

import pytest
import trio

from swarmlet.cluster.state import ClusterState
from swarmlet.daemon.gossip import NodeGossip
from swarmlet.manager import gossippreset
from swarmlet.manager.gossippreset import FAR_FOR, NEAR_FOR, PresetChoice, preset_of
from swarmlet.manager.view import View
from swarmlet.model import AUTOMATIC, Cluster, ClusterId, ClusterSpec, Table
from swarmlet.swim.config import LAN, WAN
from swarmlet.swim.messages import MemberId, Ping, State, short_id
from swarmlet.swim.roundtrips import RoundTrips
from swarmlet.swim.views import MemberView
from tests.daemon.nodes import founder
from tests.lab import eventually
from tests.seeds import run_seed

LOOK = 30.0  # seconds between two looks of a leader that nothing wakes
CLUSTER = Cluster(id=ClusterId("c"), spec=ClusterSpec(gossip_preset=AUTOMATIC))


class Leading:
    """Leaders that look again and again at the same record and at what *trips* are just then."""

    def __init__(self, *trips: float, cluster: Cluster = CLUSTER) -> None:
        self.trips, self.cluster, self.now = trips, cluster, 1000.0
        self.changes = 0
        self.elect()

    def elect(self) -> None:
        self._choice = PresetChoice(lambda: self.trips)

    def look(self) -> str:
        tables = dict(ClusterState().tables)
        tables[Table.CLUSTER] = {self.cluster.id: self.cluster}
        step = self._choice.next_step(View(state=ClusterState(tables=tables), now=self.now))
        if step.cluster is not None:
            self.cluster = step.cluster
            self.changes += 1
        return preset_of(self.cluster)

    def pass_time(self, seconds: float) -> str:
        self.look()
        until = self.now + seconds
        while self.now < until:
            self.now = min(until, self.now + LOOK)
            self.look()
        return self.look()


def test_far_sites_get_wan_and_near_ones_lan_again() -> None:
    leading = Leading(0.001, 0.2, 0.2)
    assert leading.look() == "lan"
    assert leading.pass_time(FAR_FOR) == "wan"
    leading.trips = (0.001, 0.002)
    assert leading.pass_time(NEAR_FOR / 2) == "wan"
    assert leading.pass_time(NEAR_FOR) == "lan"
    assert leading.changes == 2


def test_one_slow_minute_or_one_far_node_of_many_changes_nothing() -> None:
    leading = Leading(0.3, 0.3)
    leading.pass_time(FAR_FOR / 2)
    leading.trips = (0.01, 0.01)
    leading.look()
    leading.trips = (0.3, 0.3)
    assert leading.pass_time(FAR_FOR / 2) == "lan"
    assert Leading(0.3, *[0.01] * 20).pass_time(3600) == "lan"


def test_distances_about_the_limit_do_not_make_it_flap() -> None:
    rng = random.Random(run_seed())
    leading = Leading(0.15)
    for _ in range(1000):
        leading.trips = tuple(rng.uniform(0.1, 0.2) for _ in range(5))
        leading.pass_time(LOOK)
        if rng.random() < 0.05:
            leading.elect()
    assert leading.changes <= 1, f"SWARMLET_SEED={run_seed()}"


def test_a_node_that_is_only_busy_neither_brings_wan_nor_keeps_it() -> None:
    measured, member, leading = RoundTrips(), short_id(MemberId("b")), Leading()
    busy, far = [0.001, 0.9, 0.4, 0.6], [0.3] * 4
    for trips, preset in (busy, "lan"), (far, "wan"), (busy, "lan"):
        for trip in trips * 10:
            measured.sent(Ping(1, member), leading.now)
            measured.answered(member, 1, leading.now + trip, WAN)
            leading.trips = (measured.least(member) or 0.0,)
            leading.pass_time(LOOK)
        assert leading.look() == preset
    assert leading.changes == 2


def test_a_line_that_has_become_too_slow_for_the_preset_counts_after_three_answers() -> None:
    measured, member = RoundTrips(), short_id(MemberId("b"))
    for number, trip in enumerate([0.001, 1.5, 1.5, 1.5]):
        measured.sent(Ping(number, member), 2 * number)
        measured.answered(member, number, 2 * number + trip, LAN)
    assert measured.least(member) == 1.5


def test_the_next_leader_goes_on_with_it_also_while_it_hears_nobody() -> None:
    leading = Leading(0.3)
    assert leading.pass_time(FAR_FOR) == "wan"
    leading.elect()
    leading.trips = ()
    assert leading.pass_time(2 * NEAR_FOR) == "wan"


@pytest.mark.parametrize("preset", ["lan", "fast", "edge"])
def test_what_a_user_has_set_stays(preset: str) -> None:
    cluster = dataclasses.replace(CLUSTER, spec=ClusterSpec(gossip_preset=preset))
    leading = Leading(0.3, cluster=cluster)
    assert leading.pass_time(3600) == preset
    assert not leading.changes


async def test_a_leader_goes_by_the_round_trips_that_its_gossip_has_measured(tmp_path, monkeypatch):
    def member(rtt, state=State.ALIVE, since=0.0):
        return MemberView(
            state=state,
            incarnation=1,
            address=("127.0.0.1", 1),
            facts=b"",
            since=since,
            rtt=rtt,
            rtt_least=rtt and rtt / 1.5,
        )

    members = {"far": member(0.3), "new": member(None), "gone": member(0.001, State.DEAD, 60)}
    members |= {"farther": member(1.2, State.SUSPECT), "farthest": member(2.5, State.DEAD)}
    monkeypatch.setattr(NodeGossip, "members", members)
    monkeypatch.setattr(gossippreset, "FAR_FOR", 0.0)
    with closing(await founder(tmp_path)) as node:
        assert node.gossip.round_trips() == [0.3, 1.2, 2.5]
        assert node.gossip.least_round_trips() == [0.3 / 1.5, 1.2 / 1.5, 2.5 / 1.5]
        manager = node.manager
        assert manager is not None

        def preset():
            cluster = manager.store.state.cluster
            return cluster and preset_of(cluster)

        async with trio.open_nursery() as nursery:
            await nursery.start(manager.run)
            await eventually(preset, until=lambda found: found == "wan")
            nursery.cancel_scope.cancel()
