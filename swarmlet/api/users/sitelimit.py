"""What a hub's user may call who is limited to some sites. Pure.

This is the one check of that limit. The gate makes it for every request, and again while a stream
is open. The user's role applies as well, on the hub and at the site.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmlet.api.http.call import Route
from swarmlet.api.http.rights import SITE_API
from swarmlet.cluster.state import ClusterState
from swarmlet.model import FleetSite, Table, User
from swarmlet.model.selector import parse_selector

#: Its handler leaves out the other sites.
LIST: Final = "GET", "/swarmlet/fleet/sites"
_SITE: Final = "/swarmlet/fleet/sites/{name}"
OF_ONE_SITE: Final = frozenset(
    {("GET", _SITE), ("GET", f"{_SITE}/orders"), ("POST", f"{_SITE}/connect")}
)


def refusal(state: ClusterState, user: User, route: Route, params: Mapping[str, str]) -> str:
    """Why the limited *user* may not make this call; "" if they may."""
    asked, limit = (route.method, route.pattern), f"{user.id} is limited to the sites {user.sites}"
    if asked == LIST or (route.access.is_self_service and params["name"] == user.id):
        return ""
    if asked not in OF_ONE_SITE and route.pattern != SITE_API:
        return f"{limit}, and has no right on the hub itself; name a site with --site"
    site: FleetSite | None = state.find(Table.FLEET_SITE, params["name"])
    if site is None or not parse_selector(user.sites).selects(site.id, site.labels):
        return f"{limit}; see `swarmlet fleet ls`"  # whether it exists or not
    return ""
