"""The addresses that were asked for a network of this host, checked against its subnets. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from swarmlet.agent.standalone.errors import Forbidden, Invalid
from swarmlet.agent.standalone.records import LocalNetwork, Pool
from swarmlet.fields.reader import shown
from swarmlet.model.subnets import IPNetwork, gateway_fault, size_in, usual_gateway


def taken_by(networks: Iterable[LocalNetwork], lan_ranges: Iterable[str]) -> dict[IPNetwork, str]:
    """The subnets that a new network may not touch, each with the name of one that has it.

    Networks on a LAN share its subnet if their ranges are apart; *lan_ranges* are the new one's.
    """
    parts: list[IPNetwork] = []
    for text in lan_ranges:
        with suppress(ValueError):  # none, or pool_in() refuses it
            parts.append(ipaddress.ip_network(text, strict=False))
    taken = {}
    for network in networks:
        for pool in filter(None, (network.pool, network.ipv6, *network.more)):
            subnet = ipaddress.ip_network(pool.subnet)
            given = ipaddress.ip_network(pool.ip_range or subnet)
            inside = [part for part in parts if part.overlaps(subnet)]
            if not (network.parent and inside) or any(map(given.overlaps, inside)):
                taken[subnet] = network.name
    return taken


def subnet_beside(asked: str, taken: Mapping[IPNetwork, str]) -> IPNetwork:
    """The subnet of IPv4 that was *asked* for; others are *taken* by networks of those names.

    Raises Invalid, Forbidden.
    """
    try:
        subnet = ipaddress.ip_network(asked)
    except ValueError as exc:
        with suppress(ValueError):
            whole = ipaddress.ip_network(asked, strict=False)
            raise Invalid(f"invalid subnet {asked}: it should be {whole}") from exc
        raise Invalid(f"subnet {asked!r}: {exc}; write for example 172.20.0.0/16") from exc
    if subnet.version != 4:
        raise Invalid(f"subnet {asked} is of IPv6, which needs --ipv6")
    for other, name in taken.items():
        if other.version == subnet.version and subnet.overlaps(other):
            raise Forbidden(
                f"Pool overlaps with other one on this address space: {asked} and {other} "
                f"of network {name}"
            )
    return subnet


def subnet_of_ipv6(text: str, id_: str, taken: Mapping[IPNetwork, str]) -> IPNetwork:
    """Return addresses of IPv6 for the network *id_*: those in *text*, or some of its own.

    Raises Invalid, Forbidden.
    """
    # Unique local addresses with a global id by chance (RFC 4193).
    if size := size_in(text or "::/64"):
        text = f"fd{id_[:2]}:{id_[2:6]}:{id_[6:10]}::/{size}"
    try:
        if "%" in text:
            raise ValueError("it names an interface")
        subnet = ipaddress.IPv6Network(text)
    except ValueError as exc:
        raise Invalid(f"subnet {text!r}: {exc}; write for example fd00:20::/64") from exc
    for theirs, name in taken.items():
        if theirs.version == 6 and subnet.overlaps(theirs):
            raise Forbidden(
                f"Pool overlaps with other one on this address space: {text} and "
                f"{theirs} of network {name}"
            )
    return subnet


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


def pool_in(subnet: IPNetwork, asked: Pool, reserved: Collection[str], *, is_lan: bool) -> Pool:
    """*asked*, with a gateway. That of a LAN is its router, whatever the range. Raises Invalid."""
    ip_range = _range_in(subnet, asked.ip_range)
    usual = usual_gateway(subnet, "" if is_lan else ip_range, reserved)
    if not usual:
        raise Invalid(f"failed to allocate gateway: {subnet} has no address for it; take a /64")
    gateway = _address_in(subnet, asked.gateway, "gateway") or usual
    if fault := gateway_fault(subnet, gateway):
        raise Invalid(f"failed to allocate gateway: {fault}")
    return Pool(str(subnet), gateway, ip_range)


def _range_in(subnet: IPNetwork, asked: str) -> str:
    if not asked:
        return ""
    try:
        part = ipaddress.ip_network(asked, strict=False)
    except ValueError:
        raise Invalid(f"IP range {shown(asked)} is not a subnet such as {subnet}") from None
    if part.version != subnet.version or not part.subnet_of(subnet):  # type: ignore[arg-type]
        raise Invalid(f"IP range {asked} is not in the subnet {subnet}")
    return str(part)
