"""The sites of a fleet as the API shows them, and the conditions that follow from that. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.docker.times import timestamp
from swarmlet.manager.view import View
from swarmlet.model import Fleet, FleetSite, RolloutPhase, Table
from swarmlet.model.fleet import TAKEN_OVER

_NO_REPORT: Mapping[str, Any] = frozendict(
    Conditions=(), Version="", Nodes=0, ReadyNodes=0, ViewOnly=False, Stacks={}, Upgrade=None
)
#: The order of a list: sites with problems come first.
VERDICTS = "critical", "silent", "warning", "well"
#: Of the ID that a site gives a condition, which the hub's alerts store.
ID_CHARACTERS_MAX = 100


def write_site(site: FleetSite, process: Mapping[str, Any], now: float) -> dict[str, Any]:
    """*process* is the state of the hub's process. A silent site shows its last report."""
    link = process.get("Sites", {}).get(site.id, {})
    report, silence = link.get("Report") or _NO_REPORT, link.get("SilentSeconds")
    return {
        "Name": site.id,
        "Labels": dict(site.labels),
        "Variables": sorted(site.variables),
        "CreatedAt": timestamp(site.created_at),
        **report,
        "Verdict": report["Verdict"] if link.get("Connected") else "silent",
        "LastSeen": None if silence is None else timestamp(now - silence),
    }


def write_sites(view: View, process: Mapping[str, Any]) -> list[dict[str, Any]]:
    rows, now = view.state.rows(Table.FLEET_SITE).values(), view.now
    sites = [write_site(site, process, now) for site in rows]
    return sorted(sites, key=lambda site: (VERDICTS.index(site["Verdict"]), site["Name"]))


def fleet_conditions(view: View, process: Mapping[str, Any]) -> Iterator[Condition]:
    fleet: Fleet | None = view.state.find(Table.FLEET, "fleet")
    error, command = process["Error"], "swarmlet fleet status"
    if fleet is None:
        return
    if fleet.site:
        if error == TAKEN_OVER:
            summary, cause = (
                "this site was replaced",
                f"{error}; save its new data, and shut it down",
            )
            yield Condition("site-duplicate", "", Severity.CRITICAL, summary, cause, command)
        elif process.get("OriginalRuns"):
            yield _duplicate("", "this site")
        elif error:  # only a note, since a site does not depend on its hub
            yield Condition("fleet-link", "", Severity.NOTE, "no link to the hub", error, command)
    elif error:
        summary = "the hub accepts no sites"
        yield Condition("fleet-hub", "", Severity.CRITICAL, summary, error, command)
    else:
        for site in write_sites(view, process):
            yield from _conditions_of(site)
        links = sorted(process.get("Sites", {}).items())
        yield from (
            _duplicate(name, f"site {name}") for name, one in links if one.get("OriginalRuns")
        )
    for name, rollout in sorted(view.state.rows(Table.ROLLOUT).items()):
        if rollout.phase is RolloutPhase.HALTED:
            summary = f"the rollout of {name} is halted"
            cause, command = rollout.message, f"swarmlet fleet rollout status {name}"
            yield Condition("rollout-halted", name, Severity.WARNING, summary, cause, command)


def _duplicate(name: str, title: str) -> Condition:
    summary = f"the original of {title} is running again"
    cause = "the hub refuses it, since a restored copy has taken it over; shut the original down"
    command = "swarmlet status  # on the original"
    return Condition("site-duplicate", name, Severity.WARNING, summary, cause, command)


def _conditions_of(site: Mapping[str, Any]) -> Iterator[Condition]:
    """One for each problem of the site, so that one that lasts for days hides no later one."""
    name, verdict = site["Name"], site["Verdict"]
    if verdict == "silent":
        seen = site["LastSeen"] and f"it was last seen at {site['LastSeen'][:19]}Z"
        cause = seen or "it has not connected since the hub's leader started"
        summary, command = f"site {name} is silent", f"swarmlet fleet inspect {name}"
        yield Condition("site-silent", name, Severity.WARNING, summary, cause, command)
        return
    command = f"swarmlet --site {name} status"
    problems = {
        re.sub(r"[^!-~]", "_", one["ID"][:ID_CHARACTERS_MAX]): one
        for one in site["Conditions"]
        if one["Severity"] != "note"
    }
    for id_, one in problems.items():
        severity, summary = Severity[one["Severity"].upper()], f"site {name}: {one['Summary']}"
        yield Condition("site-unwell", f"{name}/{id_}", severity, summary, one["Cause"], command)
    if verdict != "well" and not problems:
        summary, cause = f"site {name} is not well", "it names no problem that this hub knows"
        yield Condition("site-unwell", name, Severity[verdict.upper()], summary, cause, command)
