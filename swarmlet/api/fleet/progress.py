"""How far each site is with a rollout, from its order and its report. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.rollouts import Standing, by_stack, order_for, selects
from swarmlet.model import FleetRevision, FleetSite, Rollout, Table
from swarmlet.model.fleet import order_id

#: Sites dial again within 30 seconds.
RECONNECT_SECONDS = 45.0


def orders_of(state: ClusterState) -> Iterator[tuple[FleetSite, FleetRevision, str]]:
    """Each site with each revision that it is to run, and the ID of that order."""
    for stack, revisions in by_stack(state).items():
        rollout = state.rows(Table.ROLLOUT)[stack]
        for site in state.rows(Table.FLEET_SITE).values():
            if found := order_for(revisions, rollout, site):
                yield site, found[0], order_id(found[0].number, found[1], site.variables_serial)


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
    order = order_for(revisions, rollout, site)
    stack = ((link.get("Report") or {}).get("Stacks") or {}).get(rollout.id, {})
    wanted = order_id(order[0].number, order[1], site.variables_serial) if order else None
    standing, state, message = Standing.BUSY, "waiting", ""
    if not link.get("Connected"):
        is_short = (link.get("SilentSeconds") or uptime) < RECONNECT_SECONDS
        standing, state = Standing.RECONNECTING if is_short else Standing.OFFLINE, "offline"
    elif order is None:
        pass
    elif stack.get("ID") != wanted:
        state = "ahead" if stack.get("Serial", 0) > order[1] else "deploying"
    elif stack["State"] in ("failed", "unhealthy"):
        standing, state, message = Standing.FAILED, stack["State"], stack["Message"]
    elif stack["State"] == "deploying":
        state, message = "deploying", stack["Message"]
    elif order[0].number != rollout.number:
        state = "deployed" if revisions[-1].withdrawn else "waiting"
    elif link["HealthySeconds"].get(rollout.id, 0.0) >= rollout.soak:
        standing, state = Standing.PROVED, "deployed"
    else:
        state = "soaking"
    if site.id in rollout.reverted and not revisions[-1].withdrawn:
        state, message = ("failed" if rollout.reverted[site.id] > rollout.serial else "skipped"), ""
    row = {"Name": site.id, "State": state, "Revision": stack.get("Revision"), "Message": message}
    return standing, row
