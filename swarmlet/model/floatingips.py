"""Which addresses can be floating IPs. Pure."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from swarmlet.fields.errors import SpecError

#: A node's claims to all of them must fit into the 256 bytes that gossip carries for it.
FLOATING_IPS_MAX: Final = 16


def parse_floating_ip(text: str) -> IPv4Address | IPv6Address:
    """Raises SpecError if *text* is not an address that a host can have on a LAN."""
    try:
        address = ip_address(text)
    except ValueError:
        reason = f"{text[:60]!r} is not an IP address; give one without a prefix length or a port"
        raise SpecError("Address", reason) from None
    is_odd = isinstance(address, IPv6Address) and (address.scope_id or address.ipv4_mapped)
    if (
        is_odd
        or address.is_loopback
        or address.is_link_local
        or address.is_multicast
        or address.is_unspecified
    ):
        raise SpecError("Address", f"{text[:60]} is not a unicast address of a LAN")
    return address
