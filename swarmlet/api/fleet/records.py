"""Finds the fleet's record for a call."""

from __future__ import annotations

from typing import Any

from swarmlet.api.http.call import Call
from swarmlet.http.exchange import ApiError
from swarmlet.manager.errors import NotFound
from swarmlet.model import Fleet, FleetSite, Table
lazy from swarmlet.model.fleet import fingerprint


def fleet_of(call: Call) -> Fleet | None:
    return call.view.state.find(Table.FLEET, "fleet")


def credentials_of(fleet: Fleet) -> dict[str, Any]:
    return {
        "Addresses": fleet.addresses,
        "Fingerprint": fingerprint(fleet.hub_certificate),
        "Certificate": fleet.certificate,
        "Key": fleet.key,
        "Name": fleet.site,
        "Listen": fleet.listen,
        "ViewOnly": fleet.view_only,
    }


def the_hub(call: Call) -> Fleet:
    """Raises ApiError unless this swarm is one."""
    if (fleet := fleet_of(call)) is None:
        raise ApiError(409, "this swarm is not the hub of a fleet; see `swarmlet fleet init`")
    if fleet.site:
        raise ApiError(409, f"this swarm is the site {fleet.site}; run this on its hub")
    return fleet


def the_site(call: Call) -> FleetSite:
    """The one that the call's path names. Raises ApiError, NotFound."""
    the_hub(call)
    found: FleetSite | None = call.view.state.find(Table.FLEET_SITE, call.params["name"])
    if found is None:
        raise NotFound("site", call.params["name"])
    return found
