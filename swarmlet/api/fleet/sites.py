"""/swarmlet/fleet/sites: what the hub knows of its sites.

GET                              the sites with their reports, those with problems first
GET .../{name}                   one of them, with its "Incidents", the newest first
PUT /swarmlet/fleet/problems     from the hub's process: {"Sites": [{"Name", "Problems"}]}, as of
                                 now. A problem has "ID", "Severity", "Summary" and "Seconds"
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from swarmlet.api.fleet import processclient
from swarmlet.api.fleet.conditions import VERDICTS, write_site
from swarmlet.api.fleet.progress import site_orders
from swarmlet.api.fleet.records import the_hub, the_site
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, Response, json_list_response, json_response
from swarmlet.manager import incidents, rollouts, users
from swarmlet.manager.view import View
from swarmlet.model import FleetRevision, FleetSite, SiteIncident, Table
from swarmlet.model.fleet import SETTINGS
from swarmlet.model.selector import parse_selector

#: By the state of a site's order. The others keep their names.
_SETTINGS_STATES = frozendict(deployed="current", deploying="outdated", offline="unknown")


def _settings_revisions(state: ClusterState) -> Sequence[FleetRevision]:
    return rollouts.by_stack(state).get(SETTINGS, ())


def _settings_state(
    state: ClusterState,
    revisions: Sequence[FleetRevision],
    site: FleetSite,
    link: Mapping[str, Any],
) -> str:
    """It is empty if none of the *revisions* of the settings is for *site*."""
    report = link.get("Report") or {}
    own = [one for one in revisions if not one.withdrawn and rollouts.selects(one.selector, site)]
    if not own or report.get("ViewOnly"):
        return ""
    order = site_orders(state, site, link, {SETTINGS: revisions}).get(SETTINGS)
    if order is None or order["Revision"] < own[-1].number:
        return "outdated"  # its wave has not begun, or it went back
    if order["State"] == "deployed" and report["Drift"]:
        return "drifted"
    return str(_SETTINGS_STATES.get(order["State"], order["State"]))


def _write(
    view: View, revisions: Sequence[FleetRevision], site: FleetSite, process: Mapping[str, Any]
) -> dict[str, Any]:
    link = process.get("Sites", {}).get(site.id, {})
    settings = {"SettingsState": _settings_state(view.state, revisions, site, link)}
    return {"LastBackup": None, "Missing": [], **write_site(site, process, view.now), **settings}


async def list_sites(call: Call) -> Answer:
    the_hub(call)
    process, view, caller = await processclient.state(call.node), call.view, call.request.caller
    limit = users.find(view.state, caller.user).sites if caller and caller.user else ""
    selector, rows = parse_selector(limit or "all"), view.state.rows(Table.FLEET_SITE).values()
    revisions = _settings_revisions(view.state)
    sites = [
        _write(view, revisions, one, process)
        for one in rows
        if selector.selects(one.id, one.labels)
    ]
    sites.sort(key=lambda one: (VERDICTS.index(one["Verdict"]), not one["Missing"], one["Name"]))
    return await json_list_response(sites)


async def inspect_site(call: Call) -> Answer:
    site, process = the_site(call), await processclient.state(call.node)
    stored = incidents.history_of(call.view.state, site.id).incidents
    shown = [
        {
            "ID": one.id,
            "Severity": one.severity,
            "Summary": one.summary,
            "BeganAt": timestamp(one.began_at),
            "EndedAt": timestamp(one.ended_at) if one.ended_at else None,
        }
        for one in reversed(incidents.recent(stored, call.view.now))
    ]
    row = _write(call.view, _settings_revisions(call.view.state), site, process)
    return json_response(row | {"Incidents": shown})


def _read_problem(fields: Fields, now: float) -> SiteIncident:
    return SiteIncident(
        id=fields.text("ID"),
        severity=fields.text("Severity"),
        summary=fields.text("Summary"),
        began_at=now - fields.number("Seconds"),
    )


async def note_problems(call: Call) -> Answer:
    the_hub(call)
    fields, now = Fields(await call.request.body.json()), call.view.now
    given = {
        site.text("Name"): [_read_problem(one, now) for one in site.children("Problems")]
        for site in fields.children("Sites")
    }

    def step(view: View, draft: Draft) -> None:
        for name, problems in given.items():
            history = incidents.history_of(view.state, name)
            found = incidents.updated(history.incidents, {one.id: one for one in problems}, now)
            if found != history.incidents and view.state.find(Table.FLEET_SITE, name):
                draft.put(replace(history, incidents=found, updated_at=now))

    step(call.view, trial := Draft(call.view.state))
    if not trial.is_empty:  # a new process tells of all sites again
        await call.control.change(step)
    return Response(204)


ROUTES = (
    Route("GET", "/swarmlet/fleet/sites", list_sites, Right.MANAGE, VIEWER),
    Route("GET", "/swarmlet/fleet/sites/{name}", inspect_site, Right.MANAGE, VIEWER),
    Route("PUT", "/swarmlet/fleet/problems", note_problems, Right.MANAGE),
)
