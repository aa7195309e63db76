"""Chooses the subnet of the containers' gateway bridge, clear of the host's own addresses."""

from __future__ import annotations

import logging
from dataclasses import replace
from ipaddress import ip_network

from overlay.hostaddresses import read_host_prefixes, read_own_subnet
from overlay.naming import Naming
from swarmlet.daemon.config import GATEWAY_SUBNET, Settings
from swarmlet.model.subnets import free_subnet

logger = logging.getLogger(__name__)

#: Tried in this order when the host uses the default itself: at the ends of the private ranges,
#: where few networks are.
POOLS = ("172.31.0.0/16", "192.168.240.0/20", "10.127.240.0/20", "100.127.240.0/20")


def settle_gateway(settings: Settings) -> Settings:
    """Return *settings* with a gateway subnet that is free on this host.

    One that a user has chosen stays. So does that of a bridge that is there: containers have their
    addresses on it. Sync.
    """
    if settings.gateway_subnet != GATEWAY_SUBNET:
        return settings
    try:
        subnet = read_own_subnet(Naming())
        if subnet is None:
            used = [one.subnet for one in read_host_prefixes(Naming())]
            default = ip_network(GATEWAY_SUBNET)
            pools = (default, *map(ip_network, POOLS))
            found = (free_subnet(pool, default.prefixlen, used) for pool in pools)
            subnet = next(filter(None, found), default)
    except OSError as exc:
        logger.warning("addresses of the host not read reason=%s", exc)
        return settings
    if str(subnet) != GATEWAY_SUBNET:
        logger.info("gateway subnet chosen subnet=%s: the host uses the default itself", subnet)
    return replace(settings, gateway_subnet=str(subnet))
