"""A rollout and its rollback succeed only if the sites say so."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from swarmlet.api.fleet.progress import orders_of, site_progress, with_failures, write_outcome
from swarmlet.model import FleetRevision, FleetSite, Rollout, RolloutPhase, Table
from swarmlet.model.fleet import read_report_untrusted

FIRST = FleetRevision(id="shop/1", stack="shop", number=1, serial=10, is_complete=True)
SECOND = replace(FIRST, id="shop/2", number=2, serial=20)
COMPLETE = Rollout(id="shop", number=2, serial=20, phase=RolloutPhase.COMPLETE)
ROLLED_BACK = replace(COMPLETE, phase=RolloutPhase.ROLLED_BACK)
WITHDRAWN = [FIRST, replace(SECOND, withdrawn=30)]


def progress(revisions, rollout, **states):
    """A state is what the site reports of its order; `old` is that it still runs revision 2."""
    tables = {
        Table.FLEET_SITE: {name: FleetSite(id=name) for name in states},
        Table.FLEET_REVISION: {one.id: one for one in revisions},
        Table.ROLLOUT: {"shop": rollout},
    }
    state = SimpleNamespace(rows=tables.__getitem__)
    orders, links = {site.id: id_ for site, _, id_ in orders_of(state)}, {}
    for name, word in states.items():
        stack = {"ID": orders.get(name), "State": word, "Message": f"it is {word}"}
        stack |= {"ID": "2.20.0", "State": "deployed"} if word in ("old", "off") else {}
        stack |= {"Evidence": f"{name}.1: exit code 3\n  | no\x1b column"}
        report = read_report_untrusted({"Verdict": "well", "Stacks": {"shop": stack}})
        links[name] = {"Connected": word != "off", "SilentSeconds": 999, "Report": report}
        links[name]["HealthySeconds"] = {}
    return site_progress(state, revisions, rollout, {"Sites": links})


@pytest.mark.parametrize(
    ("revisions", "rollout", "other", "phase", "outcome"),
    [
        ([FIRST, SECOND], COMPLETE, "deployed", "complete", "succeeded"),
        ([FIRST, SECOND], COMPLETE, "off", "complete", "succeeded"),
        ([FIRST, SECOND], COMPLETE, "deploying", "complete", ""),
        ([FIRST, SECOND], COMPLETE, "unhealthy", "complete", "failed"),
        ([FIRST, SECOND], COMPLETE, "failed", "complete", "failed"),
        (WITHDRAWN, ROLLED_BACK, "deployed", "rolled back", "succeeded"),
        (WITHDRAWN, ROLLED_BACK, "off", "rolled back", "succeeded"),
        (WITHDRAWN, ROLLED_BACK, "old", "rolling back", ""),
        (WITHDRAWN, ROLLED_BACK, "unhealthy", "rolled back", "failed"),
        (WITHDRAWN, ROLLED_BACK, "failed", "rollback failed", "failed"),
    ],
)
def test_the_outcome_follows_from_the_sites(revisions, rollout, other, phase, outcome):
    found = write_outcome(rollout, progress(revisions, rollout, a="deployed", b=other))
    assert (found["Phase"], found["Outcome"]) == (phase, outcome)
    assert found["Message"] == (f"b: it is {other}" if outcome == "failed" else "")


def test_a_site_without_an_earlier_revision_is_named():
    revisions = [replace(FIRST, selector={"name": "a"}), WITHDRAWN[1]]
    found = write_outcome(ROLLED_BACK, progress(revisions, ROLLED_BACK, a="deployed", b="old"))
    message = "b: it still runs revision 2"
    assert found == {"Phase": "rollback failed", "Message": message, "Outcome": "failed"}


def test_a_halted_rollout_keeps_the_cause_and_the_evidence_of_each_site():
    revisions = [FIRST, replace(SECOND, is_complete=False)]
    rollout = replace(COMPLETE, phase=RolloutPhase.HALTED, admitted=("a", "b", "c"))
    rows = [row for _, row in progress(revisions, rollout, a="failed", b="unhealthy", c="failed")]
    halted = replace(with_failures(rollout, rows), reverted=dict.fromkeys("abc", 25))
    assert halted.message == "a, c: it is failed; b: it is unhealthy"
    back = progress(revisions, halted, a="deployed", b="deployed", c="deployed")
    assert [row["Message"] for _, row in back] == [row["Message"] for row in rows]
    assert [row["Evidence"].partition("\n")[0] for _, row in back] == [
        f"{name}.1: exit code 3" for name in "abc"
    ]
    assert "\x1b" not in back[0][1]["Evidence"]


def test_sites_that_have_failed_come_first_in_the_next_rollout():
    rollout = Rollout(id="shop", number=2, serial=20, preferred=("c",))
    sites = progress([FIRST, SECOND], rollout, a="old", b="old", c="old")
    assert [row["Name"] for _, row in sites] == ["c", "a", "b"]
