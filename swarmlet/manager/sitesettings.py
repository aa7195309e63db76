"""A swarm's maintenance window, and the record of what its hub has configured. Pure."""

from __future__ import annotations

from swarmlet.cluster.state import ClusterState
from swarmlet.manager.stacks import DEPLOYED, by_stack
from swarmlet.model import FollowedStack, SiteSettings, Table
from swarmlet.model.fleet import ORDER_ID, SOURCE, parse_order_id
from swarmlet.model.stacks import next_opening


def stored(state: ClusterState) -> SiteSettings:
    row: SiteSettings | None = state.find(Table.SITE_SETTINGS, "site")
    return row or SiteSettings()


def due_at(state: ClusterState, now: float) -> float:
    """When the maintenance window opens; 0.0 if it is open, or the swarm has none."""
    row = stored(state)
    return next_opening(row.window, row.time_zone, now)


def window_of(state: ClusterState, follow: FollowedStack) -> tuple[str, str]:
    """The window in which a followed stack is deployed, and its time zone.

    A hub's order waits for the site's window. It does not if the site has no revision of the stack,
    or only gets other variables for the one that it runs, or goes back to an earlier one.
    """
    if follow.source != SOURCE or not follow.settings.get("Waits"):
        return follow.window, follow.time_zone
    rows = by_stack(state).get(follow.id, ())
    had = [row.source for row in rows if row.state is DEPLOYED and ORDER_ID.fullmatch(row.source)]
    number = parse_order_id(follow.settings["ID"])[0]
    before = parse_order_id(had[-1])[0] if had else number
    if number == before or (number < before and follow.settings.get("Earlier")):
        return "", ""
    return stored(state).window, stored(state).time_zone
