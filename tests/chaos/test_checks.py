"""Each check passes a run in which the product is right, and fails one in which it is not."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice

import pytest

from tests.chaos import steps
from tests.chaos.checks import violations
from tests.chaos.timeline import (
    Effect,
    Event,
    Period,
    Reading,
    Rehearsal,
    Request,
    Restore,
    Status,
    Timeline,
)

END = 900
DOWN = frozenset({"node-down/h2"})


def run(*, fails: range = range(0), unwell: range = range(0), leaderless: range = range(0)):
    """A request and a status each second. The row is the second."""
    return Timeline(
        now=END,
        requests=[Request(t, t + 0.1, t, "refused" * (t in fails)) for t in range(END)],
        statuses=[
            Status(
                t, "h1", t not in leaderless, DOWN if t in unwell else frozenset(), t not in unwell
            )
            for t in range(END)
        ],
    )


def failed(timeline: Timeline) -> list[str]:
    return sorted({text.partition(":")[0] for text in violations(timeline)})


def firing(at: float, receiver: str, id_: str = "a") -> Event:
    return Event(at, receiver, id_, "node-down/h2", "warning")


def outage(**changes: range) -> Timeline:
    """Of five minutes, and reported as it should be."""
    timeline = run(**{"fails": range(100, 400), "unwell": range(105, 410)} | changes)
    timeline.faults.append(Period("a power cut", 100, 400, frozenset({"node-down"})))
    timeline.events += firing(170, "site"), firing(180, "hub")
    return timeline


def test_a_lost_row_counts_unless_it_was_not_acknowledged_or_was_given_up() -> None:
    timeline = run(fails=range(50, 55))
    timeline.commands.append(Period("deploy", 45, 60))
    rows = frozenset(range(200)) - set(range(50, 55))
    timeline.readings.append(Reading(200, rows))
    assert failed(timeline) == []
    timeline.readings[0] = Reading(200, rows - {120})
    assert failed(timeline) == ["check 1"]
    timeline.restores.append(Restore(150, backup_began=100))
    assert failed(timeline) == []
    for outside in 99, 151:
        timeline.readings[0] = Reading(200, rows - {outside})
        assert failed(timeline) == ["check 1"]


def test_requests_must_not_fail_after_a_minute_of_well() -> None:
    timeline = run(fails=range(100, 103))
    assert failed(timeline) == ["check 2"]
    timeline.faults.append(Period("a killed process", 99, 99))
    assert failed(timeline) == []
    timeline.faults[0] = Period("a full disk", 20, 300)  # that status has never noticed
    assert failed(timeline) == ["check 2"]


@pytest.mark.parametrize(
    ("seconds", "unwell_since", "found"), [(30, 102, []), (31, 102, ["check 2"]), (45, 70, [])]
)
def test_the_client_works_30_seconds_after_a_host_of_a_well_site_is_cut_off(
    seconds: int, unwell_since: int, found: list[str]
) -> None:
    timeline = run(fails=range(100, 100 + seconds), unwell=range(unwell_since, 200))
    timeline.faults.append(Period("a power cut", 100, 190, cuts_one_host=True))
    assert failed(timeline) == found


def test_status_is_not_well_after_a_minute_of_failures_and_names_the_cause() -> None:
    assert failed(outage()) == failed(outage(unwell=range(160, 410))) == []
    assert "check 3" in failed(outage(unwell=range(162, 410)))
    timeline = outage()
    timeline.faults[0].causes = frozenset({"node-disk"})
    assert failed(timeline) == ["check 3"]


def test_an_outage_that_a_command_asked_for_is_exempt() -> None:
    timeline = run(fails=range(100, 400), unwell=range(100, 410))
    assert failed(timeline) == ["check 3"]
    timeline.commands.append(Period("restore", 99, 400, asks_for_outage=True))
    assert failed(timeline) == []


@pytest.mark.parametrize("receiver", ["site", "hub"])
def test_each_alert_arrives_within_three_minutes_of_a_leader_and_an_uplink(receiver: str) -> None:
    def with_alert_at(at: float, timeline: Timeline) -> Timeline:
        others = [one for one in timeline.events if one.receiver != receiver]
        return replace(timeline, events=[*others, firing(at, receiver)])

    assert failed(with_alert_at(339, outage())) == []
    assert failed(with_alert_at(341, outage())) == ["check 3"]
    without_uplink = outage()
    without_uplink.faults.append(Period("a lost uplink", 90, 499, cuts_uplink=True))
    for timeline in outage(leaderless=range(100, 500)), without_uplink:
        assert failed(with_alert_at(679, timeline)) == []
        assert failed(with_alert_at(682, timeline)) == ["check 3"]


def test_an_alert_that_was_resolved_before_the_outage_does_not_count() -> None:
    timeline = outage()
    timeline.events[:1] = firing(10, "site"), replace(firing(80, "site"), state="resolved")
    assert failed(timeline) == ["check 3"]


def test_a_repeated_message_has_the_same_id() -> None:
    timeline = outage()
    timeline.events.append(firing(190, "site"))
    timeline.events += replace(firing(470, "site"), state="resolved"), firing(600, "site", "b")
    assert failed(timeline) == []
    timeline.events.append(firing(610, "site", "c"))
    assert failed(timeline) == ["check 3"]


def test_a_command_has_its_effect_and_a_complete_backup_has_the_rows() -> None:
    whole = Rehearsal("b1", 100, frozenset(range(100)))
    good = replace(run(), effects=[Effect(50, "scale", 3, 3)], rehearsals=[whole])
    assert failed(good) == []
    assert failed(replace(good, effects=[Effect(50, "scale", 3, 2)])) == ["check 4"]
    for broken in replace(whole, rows=whole.rows - {99}), replace(whole, error="no such volume"):
        assert failed(replace(good, rehearsals=[broken])) == ["check 4"]


def test_the_site_recovers_by_itself_or_with_one_command() -> None:
    timeline = replace(run(), recoveries=[Period("recovery", 100, 200)])
    timeline.repairs.append(Period("backup now", 130, 140))
    assert failed(timeline) == []
    timeline.repairs.append(Period("stack rollback", 170, 180))
    assert failed(timeline) == ["check 5"]
    stuck = replace(run(unwell=range(90, END)), recoveries=[Period("recovery", 100)])
    assert failed(stuck) == ["check 5"]


def test_a_seed_decides_the_rounds_and_reaches_all_chores_and_faults() -> None:
    first, again, other = (list(islice(steps.rounds(seed), 200)) for seed in (1, 1, 2))
    assert first == again != other
    assert {one.chore for one in first} == steps.CHORES.keys()
    assert {one.fault for one in first} == {"", *steps.FAULTS}
