"""How far each site is with a rollout, from its order and its report. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmlet.cluster.state import ClusterState
from swarmlet.docker.times import timestamp
from swarmlet.manager.rollouts import (
    COMPLETE,
    ROLLED_BACK,
    ROLLING,
    SiteProgress,
    by_stack,
    order_for,
    selects,
)
from swarmlet.model import FleetRevision, FleetSite, Rollout, Table
from swarmlet.model.fleet import REBOOT, SETTINGS, UPGRADE, order_id, rollouts_in
from swarmlet.model.versions import is_older

#: Sites dial again within 30 seconds.
RECONNECT_SECONDS = 45.0
NO_EARLIER, TOO_OLD, SCHEDULED = "no earlier revision", "too old", "scheduled"
#: The rollouts that a site of 1.0.0 does not know.
_SINCE_1_1 = {
    SETTINGS: "upgrade it to give it settings",
    REBOOT: "upgrade it to reboot it from here",
}
_BUSY = SiteProgress.BUSY, SiteProgress.RECONNECTING, SiteProgress.FAILED
#: Names and causes in one message. More would push the first cause out of an alert.
SHOWN = 3
#: Sites of which a halted rollout keeps the cause, and of which also what their tasks have left.
FAILURES_MAX, EVIDENCE_MAX = 200, 30


def _id_of(site: FleetSite, revision: FleetRevision, serial: int) -> str:
    variables_serial = 0 if revision.stack in (UPGRADE, REBOOT) else site.variables_serial
    return order_id(revision.number, serial, variables_serial)


def orders_of(state: ClusterState) -> Iterator[tuple[FleetSite, FleetRevision, str]]:
    """Each site with each revision that it is to run, and the ID of that order."""
    for stack, revisions in by_stack(state).items():
        rollout = state.rows(Table.ROLLOUT)[stack]
        for site in state.rows(Table.FLEET_SITE).values():
            if found := order_for(revisions, rollout, site):
                yield site, found[0], _id_of(site, *found)


def site_orders(
    state: ClusterState,
    site: FleetSite,
    link: Mapping[str, Any],
    stacks: Mapping[str, Sequence[FleetRevision]] | None = None,
) -> dict[str, Any]:
    """How far *site* is with its order of each of *stacks*, or of all, by the rollout's name."""
    reported, found = rollouts_in(link.get("Report") or {}), {}
    for name, revisions in (stacks or by_stack(state)).items():
        order = order_for(revisions, state.rows(Table.ROLLOUT)[name], site)
        if order is None or not order[1] or (link.get("Report") or {}).get("ViewOnly"):
            continue
        one, row = reported.get(name, {}), {"State": "deploying", "Message": "", "DueAt": None}
        if not link.get("Connected"):
            row["State"] = "offline"
        elif name in _SINCE_1_1 and not (link["Report"] or {}).get("TakesSettings", True):
            row["State"] = TOO_OLD
        elif one.get("Serial", 0) > order[1]:
            row["State"] = "ahead"
        elif one.get("ID") == _id_of(site, *order):
            row |= {"State": SCHEDULED if one["DueAt"] else one["State"], "Message": one["Message"]}
            row["DueAt"] = timestamp(one["DueAt"]) if one["DueAt"] else None
        found[name] = row | {"Revision": order[0].number}
    return found


def site_progress(
    state: ClusterState,
    revisions: Sequence[FleetRevision],
    rollout: Rollout,
    process: Mapping[str, Any],
) -> list[tuple[SiteProgress, dict[str, Any]]]:
    """Of the sites that the rollout selects. First come those at which the revision before has
    failed, and then those that are well.
    """
    found = []
    for name, site in state.rows(Table.FLEET_SITE).items():
        link = process.get("Sites", {}).get(name, {})
        report = link.get("Report") or {}
        if selects(revisions[-1].selector, site) and not report.get("ViewOnly"):
            progress, row = _progress(site, revisions, rollout, link, process.get("Uptime", 0.0))
            rank = name not in rollout.preferred, report.get("Verdict") != "well", name
            found.append((rank, progress, row))
    return [(progress, row) for _, progress, row in sorted(found, key=lambda one: one[0])]


def _progress(
    site: FleetSite,
    revisions: Sequence[FleetRevision],
    rollout: Rollout,
    link: Mapping[str, Any],
    uptime: float,
) -> tuple[SiteProgress, dict[str, Any]]:
    order, report = order_for(revisions, rollout, site), link.get("Report") or {}
    stack, release = rollouts_in(report).get(rollout.id, {}), revisions[-1].release
    progress, state, message = SiteProgress.BUSY, "waiting", ""
    if not link.get("Connected"):
        is_short = (link.get("SilentSeconds") or uptime) < RECONNECT_SECONDS
        progress, state = SiteProgress.RECONNECTING if is_short else SiteProgress.OFFLINE, "offline"
    elif release and is_older(release, report["Version"]):
        progress, state = SiteProgress.OFFLINE, "ahead"  # it is passed over, and proves nothing
    elif rollout.id in _SINCE_1_1 and not report.get("TakesSettings"):
        progress, state, message = SiteProgress.OFFLINE, TOO_OLD, _SINCE_1_1[rollout.id]
    elif order is None or not order[1]:  # nothing was ever ordered there
        if revisions[-1].withdrawn and stack.get("Revision") == rollout.number:
            state, message = NO_EARLIER, f"it still runs revision {rollout.number}"
    elif stack.get("Serial", 0) > order[1]:
        state = "waiting" if stack["Revision"] == order[0].number < rollout.number else "ahead"
    elif stack.get("ID") != _id_of(site, *order):
        state = "deploying"
    elif stack["State"] in ("failed", "unhealthy"):
        progress, state, message = SiteProgress.FAILED, stack["State"], stack["Message"]
    elif stack["State"] == "deploying":
        state, message = SCHEDULED if stack["DueAt"] else "deploying", stack["Message"]
    elif order[0].number != rollout.number:
        state = "deployed" if revisions[-1].withdrawn else "waiting"
    elif link["HealthySeconds"].get(rollout.id, 0.0) >= rollout.soak:
        progress, state, message = SiteProgress.PROVED, "deployed", stack["Message"]
    else:
        state = "soaking"
    evidence = stack.get("Evidence", "") if progress is SiteProgress.FAILED else ""
    if site.id in rollout.reverted and not revisions[-1].withdrawn:
        state = "failed" if rollout.reverted[site.id] > rollout.serial else "skipped"
        message, _, evidence = rollout.failures.get(site.id, "").partition("\n")
    row = {"Name": site.id, "State": state, "Revision": stack.get("Revision"), "Message": message}
    warnings = stack.get("Warnings", ()) if state in ("soaking", "deployed") else ()
    row["DueAt"] = timestamp(stack["DueAt"]) if state == SCHEDULED else None
    row |= {"Evidence": evidence, "Warnings": list(warnings)}
    return progress, row | {"Version": report.get("Version", "")}


def write_outcome(
    rollout: Rollout, sites: Sequence[tuple[SiteProgress, Mapping[str, Any]]]
) -> dict[str, str]:
    """Its `Phase`, `Message` and `Outcome`, which is "" while some site is still to be waited for.

    It has succeeded only if each site that it has reached runs the wanted revision, and is healthy.
    It is scheduled if it only waits for the maintenance windows of some sites.
    """
    phase, goes_back = str(rollout.phase), rollout.phase is ROLLED_BACK
    if rollout.phase not in (COMPLETE, ROLLED_BACK):
        busy = {
            row["State"]
            for progress, row in sites
            if progress in _BUSY and row["Name"] in rollout.admitted
        }
        outcome = "failed" if rollout.phase is not ROLLING else SCHEDULED * (busy == {SCHEDULED})
        return {"Phase": phase, "Message": rollout.message, "Outcome": outcome}
    rows = [row for _, row in sites]
    wrong = ("failed", "unhealthy", NO_EARLIER, TOO_OLD, *["ahead"] * (rollout.id != UPGRADE))
    failed = [row for row in rows if row["State"] in wrong]
    is_busy = any(row["State"] == "deploying" for row in rows)
    is_busy |= goes_back and any(progress is SiteProgress.RECONNECTING for progress, _ in sites)
    if goes_back and is_busy:
        phase = "rolling back"
    elif goes_back and any(row["State"] != "unhealthy" for row in failed):
        phase = "rollback failed"
    end = SCHEDULED if any(row["State"] == SCHEDULED for row in rows) else "succeeded"
    outcome = "" if is_busy else "failed" if failed else end
    return {"Phase": phase, "Message": by_cause(failed), "Outcome": outcome}


def by_cause(rows: Iterable[Mapping[str, Any]]) -> str:
    """Why those sites have failed, with each cause once."""
    causes: dict[str, list[str]] = {}
    for row in rows:
        causes.setdefault(row["Message"] or row["State"], []).append(row["Name"])
    texts = [f"{_listed(names)}: {cause}" for cause, names in causes.items()]
    return _listed(texts, "; ")


def _listed(texts: Sequence[str], between: str = ", ") -> str:
    more = f" and {len(texts) - SHOWN} more" if len(texts) > SHOWN else ""
    return between.join(texts[:SHOWN]) + more


def with_failures(rollout: Rollout, rows: Sequence[Mapping[str, Any]]) -> Rollout:
    """Keep why the sites have failed: they now go back, and their next reports do not say it."""
    texts = {
        row["Name"]: "\n".join([row["Message"], *[row["Evidence"]] * (place < EVIDENCE_MAX)])
        for place, row in enumerate(rows[:FAILURES_MAX])
    }
    return replace(rollout, message=by_cause(rows), failures=frozendict(texts))
