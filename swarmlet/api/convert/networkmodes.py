"""Addresses that are asked for a container that has no interface of its own. Pure.

The *body* is that of `POST /containers/create`, which read_create() has taken.
"""

from __future__ import annotations

from typing import Any

from swarmlet.api.convert.create import read_endpoint
from swarmlet.engine.networks.addressing import has_own_network
from swarmlet.fields.reader import Fields


def discarded_addresses(body: Any, mode: str) -> list[str]:
    """Return a warning for each kind of address that has no effect with the network *mode*."""
    if has_own_network(mode):
        return []
    fields = Fields(body)
    endpoints = fields.within("NetworkingConfig").field("EndpointsConfig").members()
    asked = [
        read_endpoint(name, Fields(one.value, one.path)) for name, one in endpoints.items() if name
    ]
    kinds = {
        "The MAC address is": fields.text("MacAddress") or any(a.asked_mac for a in asked),
        "IP addresses are": any(a.asked_address or a.asked_ipv6 or a.link_local for a in asked),
    }
    where = f"when using {mode.partition(':')[0]} network mode"
    return [f"{what} discarded {where}" for what, is_asked in kinds.items() if is_asked]
