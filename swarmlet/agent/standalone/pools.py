"""The addresses that were asked for a network of this host, checked against its subnets. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from contextlib import suppress

from swarmlet.agent.standalone.errors import Invalid
from swarmlet.agent.standalone.records import Pool
from swarmlet.fields.reader import shown
from swarmlet.model.subnets import IPNetwork, ends_of


def _address_in(subnet: IPNetwork, asked: str, what: str) -> str:
    """*asked*, "" if that is nothing. Raises Invalid for what is not an address in *subnet*."""
    if not asked:
        return ""
    try:
        inside = "%" not in asked and ipaddress.ip_address(asked) in subnet
    except ValueError:
        inside = False
    if not inside:
        raise Invalid(f"{what} {shown(asked)} is not an address in the subnet {subnet}")
    return str(ipaddress.ip_address(asked))  # addresses are compared as text


def address_in_one(subnets: Sequence[IPNetwork], asked: str, what: str) -> str:
    """As _address_in(), for any of *subnets*."""
    alike = [subnet for subnet in subnets if (subnet.version == 6) == (":" in asked)] or subnets
    for subnet in alike[1:]:
        with suppress(Invalid):
            return _address_in(subnet, asked, what)
    return _address_in(alike[0], asked, what)


def gateway_in(subnet: IPNetwork, asked: str) -> str:
    """*asked*, or the first address that can be had. Raises Invalid."""
    first = next((one for one in subnet if one not in ends_of(subnet)), None)
    if first is None:
        raise Invalid(f"failed to allocate gateway: {subnet} has no address for it; take a /64")
    return _address_in(subnet, asked, "gateway") or str(first)


def pool_in(subnet: IPNetwork, asked: Pool) -> Pool:
    """Raises Invalid."""
    return Pool(str(subnet), gateway_in(subnet, asked.gateway), range_in(subnet, asked.ip_range))


def range_in(subnet: IPNetwork, asked: str) -> str:
    if not asked:
        return ""
    try:
        part = ipaddress.ip_network(asked, strict=False)
    except ValueError:
        raise Invalid(f"IP range {shown(asked)} is not a subnet such as {subnet}") from None
    if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]
        raise Invalid(f"IP range {asked} is not in the subnet {subnet}")
    return str(part)
