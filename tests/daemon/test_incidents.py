"""When alerts send: rules, and seeded simulations of leaders, uplinks and partitions."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from swarmlet.api.fleet.conditions import _conditions_of
from swarmlet.api.monitoring.messages import write_message
from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.cluster.state import CHANGE_BYTES_MAX
from swarmlet.daemon.incidents import INCIDENTS_MAX, OutageTracker, Tracker
from swarmlet.model import Alert, AlertState
from swarmlet.util.codec import pack

NOTE, WARNING, CRITICAL = Severity
ALERT = Alert(id="shop", url="https://hooks.test", after=60.0)
WALL, STEP, HOUR = 1.8e9, 10, 3600


def condition(id_="node-down/h3", severity=WARNING, text="text"):
    kind, _, subject = id_.partition("/")
    return Condition(kind, subject, severity, text, text, text)


def document(message):
    return write_message(message, "shop", "swarm", "h1", "well")


class Leader:
    """Does what daemon/alerting.py does, with a simulated clock and receiver."""

    def __init__(self, **fields):
        self.alert, self.now, self.has_uplink = replace(ALERT, **fields), 0, True
        self.stored, self.writes, self.attempts = AlertState(), 0, 0
        self.tracker, self.received = Tracker(self.stored), []

    def elect(self):
        self.tracker = Tracker(self.stored)

    def store(self):
        self.writes += self.tracker.state != self.stored
        self.stored = self.tracker.state

    def run(self, seconds, *conditions, dies_sending=False):
        """Return the events that arrive."""
        before = len(self.received)
        for _ in range(seconds // STEP):
            self.now += STEP
            times = self.now, WALL + self.now
            self.tracker.observe(self.alert, conditions, *times)
            self.store()
            if (message := self.tracker.due(self.alert, *times)) is None:
                continue
            self.attempts += 1
            if not self.has_uplink:
                self.tracker.failed("no route", *times)
                continue
            self.received.append((self.now, document(message)))
            if dies_sending:
                self.elect()
            else:
                self.tracker.delivered(message, self.now)
                self.store()
        return [(e["Status"], e["Condition"]) for e in self.events(before)]

    def events(self, start=0):
        return [event for _, one in self.received[start:] for event in one["Events"]]


FIRING, RESOLVED = ("firing", "node-down/h3"), ("resolved", "node-down/h3")


def test_one_message_when_it_has_lasted_and_one_when_it_has_cleared():
    leader = Leader()
    assert leader.run(60, condition()) == leader.run(10) == leader.run(60, condition()) == []
    assert leader.writes == 0
    assert leader.run(10, condition()) == [FIRING]
    leader.elect()
    assert leader.run(50) == []  # a new leader may not see it at first
    assert leader.run(HOUR, condition(text="other words")) == []
    assert leader.writes == 2
    assert leader.run(HOUR) == [RESOLVED]
    assert (leader.writes, leader.stored) == (4, AlertState())
    assert [one["Title"] for _, one in leader.received] == [
        "[shop] Warning: text",
        "[shop] Resolved: text",
    ]


def test_severities():
    leader = Leader()
    own = condition("alert-failing/shop")
    assert leader.run(HOUR, condition(severity=NOTE), own) == []
    assert leader.run(HOUR, condition()) == [FIRING]
    assert leader.run(30, condition(severity=CRITICAL)) == leader.run(30, condition()) == []
    assert leader.run(HOUR, condition(severity=CRITICAL)) == [FIRING]
    assert leader.run(HOUR, condition()) == leader.run(HOUR, condition(severity=CRITICAL)) == []
    assert [event["Severity"] for event in leader.events()] == ["warning", "critical"]
    picky = Leader(severity=2)
    assert picky.run(HOUR, condition()) == []
    assert picky.run(HOUR, condition(severity=CRITICAL)) == [FIRING]


@pytest.mark.parametrize("pattern", ["", "node-down", "node-down/h3"])
def test_a_silence_hides_what_passes_and_delays_what_stays(pattern):
    leader = Leader(silences={pattern: WALL + HOUR})
    assert leader.run(600, condition()) == leader.run(600) == leader.run(2000, condition()) == []
    assert leader.writes == 0
    assert leader.run(600, condition()) == [FIRING]
    assert Leader(silences={"node-down/h30": WALL + HOUR}).run(600, condition()) == [FIRING]


def test_heartbeats_are_never_late_and_write_nothing():
    leader = Leader(heartbeat=300.0, silences={"": WALL + 2 * HOUR})
    leader.run(HOUR, condition())
    assert [at for at, _ in leader.received] == list(range(STEP, HOUR, 300))
    assert ({one["Type"] for _, one in leader.received}, leader.writes) == ({"heartbeat"}, 0)


@pytest.mark.parametrize("seconds", [70, 130, 300, 900, 1700])
def test_a_flapping_condition_floods_neither_the_receiver_nor_the_log(seconds):
    leader = Leader()
    while leader.now < 12 * HOUR:
        leader.run(seconds, condition())
        leader.run(seconds)
    assert len(leader.received) <= 7
    assert leader.writes <= 14
    assert leader.run(2 * HOUR) == [RESOLVED]


def test_messages_wait_for_the_uplink_within_a_bound():
    leader, long = Leader(), "🐝" * 5000
    assert leader.run(100, condition()) == [FIRING]
    leader.has_uplink = False
    for number in range(300):
        leader.run(100, condition(f"job-failed/{number}", text=long))
    leader.run(100)
    assert leader.attempts < leader.now / 100
    assert leader.tracker.failure.attempts == leader.attempts - 1
    leader.elect()
    leader.has_uplink = True
    events = leader.run(10)
    kept = INCIDENTS_MAX[WARNING] - 1
    assert events[0] == RESOLVED
    assert events[-2:] == [("firing", "job-failed/299"), ("resolved", "job-failed/299")]
    assert (len(events), leader.received[-1][1]["Omitted"]) == (1 + 2 * kept, 300 - kept)
    assert (leader.stored, leader.tracker.failure) == (AlertState(), None)


def test_warnings_leave_room_for_what_is_critical_and_all_fit_into_a_change():
    leader, long = Leader(), "🐝" * 5000
    warnings = [condition(f"job-failed/{n:063}", text=long) for n in range(400)]
    assert len(leader.run(100, *warnings)) == INCIDENTS_MAX[WARNING]
    assert leader.received[0][1]["Omitted"] == 400 - INCIDENTS_MAX[WARNING]
    worse = [condition(f"proxy-down/{n}", CRITICAL, long) for n in range(400)]
    assert ("firing", "proxy-down/0") in leader.run(100, *warnings, *worse)
    assert len(pack(leader.stored)) < CHANGE_BYTES_MAX


@pytest.mark.parametrize("seed", range(12))
def test_each_incident_is_told_once_whatever_happens_to_leaders_and_the_uplink(seed):
    rng, leader, crashes = random.Random(seed), Leader(), seed % 2
    present, lasting = {}, set()
    for _ in range(80):
        id_ = f"node-down/h{rng.randrange(6)}"
        if present.pop(id_, None) is None:
            present[id_] = condition(id_, rng.choice([WARNING, CRITICAL]))
        leader.has_uplink = rng.random() < 0.7
        if rng.random() < 0.3:
            leader.elect()
        seconds = rng.choice([10, 30, 70, 200, 1000])
        leader.run(seconds, *present.values(), dies_sending=crashes and rng.random() < 0.2)
        lasting |= present.keys() if seconds > 60 and not crashes else set()
    leader.has_uplink = True
    leader.run(2 * HOUR)

    counts = Counter(event["ID"] for event in leader.events())
    assert crashes or set(counts.values()) == {1}
    assert lasting <= {event["Condition"] for event in leader.events()}
    ongoing = {}  # what a receiver believes that ignores the IDs it has seen
    for event in {event["ID"]: event for event in leader.events()}.values():
        if event["Status"] == "resolved":
            assert ongoing.pop(event["Condition"]) == event["Incident"]
        else:
            assert ongoing.setdefault(event["Condition"], event["Incident"]) == event["Incident"]
    assert (ongoing, leader.stored) == ({}, AlertState())


def lose_the_leader(rng, groups, *, with_uplink, uplink_from=0, restarts=False):
    """Managers of a group reach each other. Asking and sending take time, so that they overlap."""
    managers = [one for group in groups for one in group]
    trackers = {one: OutageTracker(AlertState()) for one in managers}
    skews = {one: rng.uniform(-HOUR, HOUR) for one in managers}
    received, lost = [], [condition("no-leader", CRITICAL), condition()]

    def attempt(own, message):
        trackers[own].is_sending, claims = True, []
        for other in next(group for group in groups if own in group):
            yield
            claims += [trackers[other].claim(WALL + now + skews[other])] if other != own else []
        if trackers[own].may_send(message, claims, now, WALL + now + skews[own], rng.random()):
            yield from range(rng.randrange(5))
            if own in with_uplink and now >= uplink_from:
                received.extend((own, event["Status"]) for event in document(message)["Events"])
                trackers[own].delivered(message, now)
            else:
                trackers[own].failed("no route", now, WALL + now)
        trackers[own].is_sending = False

    attempts = {}
    for now in range(2000):
        for own in rng.sample(managers, len(managers)):
            if restarts and now == 500 and own not in attempts:
                trackers[own] = OutageTracker(trackers[own].state)
            if own in attempts and next(attempts[own], "over") == "over":
                del attempts[own]
            if rng.random() < 0.2:
                times = now, WALL + now + skews[own]
                trackers[own].observe(ALERT, lost if 100 < now < 900 else [], *times)
                if own not in attempts and (message := trackers[own].due(ALERT, *times)):
                    attempts[own] = attempt(own, message)
    assert all(not one.state.incidents for one in trackers.values())
    return received


@pytest.mark.parametrize("seed", range(24))
def test_one_manager_reports_the_loss_of_the_leader_and_its_end(seed):
    rng, managers = random.Random(seed), list(range(1 + seed % 4))
    received = lose_the_leader(
        rng,
        [managers],
        with_uplink=rng.sample(managers, rng.randint(1, len(managers))),
        uplink_from=rng.choice([0, 400, 1200]),
        restarts=seed % 3 == 0,
    )
    sender = received[0][0]
    assert received == [(sender, "firing"), (sender, "resolved")]


def test_managers_that_do_not_reach_each_other_report_it_each():
    received = lose_the_leader(random.Random(1), [[0, 1], [2, 3]], with_uplink=range(4))
    assert Counter(status for _, status in received) == {"firing": 2, "resolved": 2}


def at_site(name, *ids, verdict="warning"):
    """The hub's conditions for a site that reports these."""
    problems = [{"ID": id_, "Severity": "warning", "Summary": id_, "Cause": ""} for id_ in ids]
    return list(
        _conditions_of({"Name": name, "Verdict": verdict, "Conditions": problems, "LastSeen": None})
    )


def test_a_problem_that_lasts_at_a_site_hides_no_later_one():
    hub, down, failed = Leader(), "site-unwell/a/node-down/h2", "site-unwell/a/backup-failed"
    assert hub.run(HOUR, *at_site("a", "node-down/h2")) == [("firing", down)]
    assert hub.run(HOUR, *at_site("a", "node-down/h2", "backup-failed")) == [("firing", failed)]
    assert hub.run(HOUR, *at_site("a", "node-down/h2")) == [("resolved", failed)]
    silenced = Leader(silences={"site-unwell/a": WALL + HOUR})
    assert silenced.run(600, *at_site("a", "backup-failed"), *at_site("ab", "backup-failed")) == [
        ("firing", "site-unwell/ab/backup-failed")
    ]


def test_the_problems_of_a_site_that_falls_silent_are_not_resolved():
    hub = Leader()
    hub.run(HOUR, *at_site("a", "backup-failed"))
    assert hub.run(HOUR, *at_site("a", verdict="silent")) == [("firing", "site-silent/a")]
    assert hub.run(HOUR, *at_site("a", "backup-failed")) == [("resolved", "site-silent/a")]


def test_one_fault_at_30_sites_is_one_message_and_its_end_another():
    hub = Leader()
    sites = [at_site(f"shop{n:02}", f"node-down/till{n}", "quorum-at-risk") for n in range(30)]
    for count in 5, 12, 29:  # the reports arrive over half a minute
        hub.run(10, *(one for site in sites[:count] for one in site))
    assert len(hub.run(HOUR, *(one for site in sites for one in site))) == 60
    for count in 20, 3:
        hub.run(10, *(one for site in sites[:count] for one in site))
    assert len(hub.run(HOUR)) == 60
    first, last = (message for _, message in hub.received)
    assert first["Title"].startswith("[shop] Warning at 30 sites, such as: site shop00: node-down")
    assert last["Title"].startswith("[shop] Resolved at 30 sites")
    assert first["Text"].count("The sites are shop00, shop01, ") == first["Text"].count("$ ") == 2


def test_a_site_that_flaps_holds_the_news_of_another_back_for_a_minute_at_most():
    hub, lasting = Leader(), at_site("a", "backup-failed")
    for turn in range(14):
        hub.run(10, *lasting, *at_site(f"b{turn}", "backup-failed"))
    assert [event["Subject"] for event in hub.events()] == ["a/backup-failed"]


def test_a_failed_test_shows_until_a_message_arrives_and_holds_none_back():
    leader = Leader()
    leader.tracker.test_failed("status 400: no such channel", WALL)
    leader.run(HOUR)
    assert leader.tracker.failure.error == "status 400: no such channel"
    assert (leader.run(70, condition()), leader.tracker.failure) == ([FIRING], None)
