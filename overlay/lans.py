"""Sandboxes on the wire of one of the host's interfaces: which way their packets take. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from overlay.topology import Attachment, IPAddress, Network, NetworkId, Sandbox, goes_by_lan

#: Modes of ipvlan in which the host's interface routes for those on it.
ROUTED_MODES = "l3", "l3s"


def router_of(network: Network, version: int) -> IPAddress | None:
    """By which those on a LAN go out; the unspecified address where all is on the link."""
    routers = network.router, network.router_ipv6  # the first is of IPv6 where that is all
    router = next((one for one in routers if one and one.version == version), None)
    if router is None or network.mode not in ROUTED_MODES:
        return router
    return type(router)(0)


def way_out(
    sandbox: Sandbox, networks: Mapping[NetworkId, Network], version: int
) -> Attachment | None:
    """The LAN of the default route, if that is one."""
    on = [(a, networks[a.network]) for a in sandbox.attachments]
    lans = (a for a, network in on if router_of(network, version) and (version == 4 or a.has_ipv6))
    first = max(lans, key=lambda a: a.priority, default=None)
    if first is None or sandbox.gateway is None:
        return first
    by_host = [a.priority for a, network in on if not (network.parent or network.internal)]
    by_host += [sandbox.gateway.priority] if sandbox.gateway.meets else []
    return first if goes_by_lan([first.priority], by_host) else None
