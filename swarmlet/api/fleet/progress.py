"""How far each site is with a rollout, from its order and its report. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.rollouts import Standing, by_stack, order_for, selects
from swarmlet.model import FleetRevision, FleetSite, Rollout, Table
from swarmlet.model.fleet import UPGRADE, order_id, rollouts_in
from swarmlet.model.versions import is_older

#: Sites dial again within 30 seconds.
RECONNECT_SECONDS = 45.0


def _id_of(site: FleetSite, revision: FleetRevision, serial: int) -> str:
    variables_serial = 0 if revision.stack == UPGRADE else site.variables_serial
    return order_id(revision.number, serial, variables_serial)


def orders_of(state: ClusterState) -> Iterator[tuple[FleetSite, FleetRevision, str]]:
    """Each site with each revision that it is to run, and the ID of that order."""
    for stack, revisions in by_stack(state).items():
        rollout = state.rows(Table.ROLLOUT)[stack]
        for site in state.rows(Table.FLEET_SITE).values():
            if found := order_for(revisions, rollout, site):
                yield site, found[0], _id_of(site, *found)


def site_progress(
    state: ClusterState,
    revisions: Sequence[FleetRevision],
    rollout: Rollout,
    process: Mapping[str, Any],
) -> list[tuple[Standing, dict[str, Any]]]:
    """Of the sites that the rollout selects. Those that are well come first."""
    found = []
    for name, site in state.rows(Table.FLEET_SITE).items():
        link = process.get("Sites", {}).get(name, {})
        report = link.get("Report") or {}
        if selects(revisions[-1].selector, site) and not report.get("ViewOnly"):
            standing, row = _progress(site, revisions, rollout, link, process.get("Uptime", 0.0))
            found.append(((report.get("Verdict") != "well", name), standing, row))
    return [(standing, row) for _, standing, row in sorted(found, key=lambda one: one[0])]


def _progress(
    site: FleetSite,
    revisions: Sequence[FleetRevision],
    rollout: Rollout,
    link: Mapping[str, Any],
    uptime: float,
) -> tuple[Standing, dict[str, Any]]:
    order, report = order_for(revisions, rollout, site), link.get("Report") or {}
    stack, release = rollouts_in(report).get(rollout.id, {}), revisions[-1].release
    standing, state, message = Standing.BUSY, "waiting", ""
    if not link.get("Connected"):
        is_short = (link.get("SilentSeconds") or uptime) < RECONNECT_SECONDS
        standing, state = Standing.RECONNECTING if is_short else Standing.OFFLINE, "offline"
    elif release and is_older(release, report["Version"]):
        standing, state = Standing.OFFLINE, "ahead"  # it is passed over, and proves nothing
    elif order is None or not order[1]:  # nothing was ever ordered there
        pass
    elif stack.get("Serial", 0) > order[1]:
        state = "waiting" if stack["Revision"] == order[0].number < rollout.number else "ahead"
    elif stack.get("ID") != _id_of(site, *order):
        state = "deploying"
    elif stack["State"] in ("failed", "unhealthy"):
        standing, state, message = Standing.FAILED, stack["State"], stack["Message"]
    elif stack["State"] == "deploying":
        state, message = "deploying", stack["Message"]
    elif order[0].number != rollout.number:
        state = "deployed" if revisions[-1].withdrawn else "waiting"
    elif link["HealthySeconds"].get(rollout.id, 0.0) >= rollout.soak:
        standing, state, message = Standing.PROVED, "deployed", stack["Message"]
    else:
        state = "soaking"
    if site.id in rollout.reverted and not revisions[-1].withdrawn:
        state, message = ("failed" if rollout.reverted[site.id] > rollout.serial else "skipped"), ""
    row = {"Name": site.id, "State": state, "Revision": stack.get("Revision"), "Message": message}
    return standing, row | {"Version": report.get("Version", "")}
