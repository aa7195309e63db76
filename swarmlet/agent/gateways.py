"""Places on the bridge between a host and its containers, which is their way out. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import IPv6Address, IPv6Network

from overlay.naming import derived_mac
from overlay.topology import Attachment, IPAddress, IPNetwork
from swarmlet.model.subnets import SANDBOXES_MAX


@lru_cache(1)
def ipv6_beyond(gateway: IPNetwork) -> IPv6Network:
    """Return the subnet of IPv6 between a host and its containers, beside *gateway*.

    Unique local addresses (RFC 4193) that no other host hears of: what leaves has the host's own.
    """
    digest = hashlib.sha256(f"swarmlet gateway {gateway}".encode()).digest()
    return IPv6Network((bytes([0xFD]) + digest[:5] + bytes(10), 64))


def way_out_6(
    attachments: Iterable[Attachment], gateway: IPNetwork, offset: int
) -> IPv6Address | None:
    """The address there of a container that has IPv6 on one of its networks."""
    has_ipv6 = any(attachment.has_ipv6 for attachment in attachments)
    return ipv6_beyond(gateway)[offset] if has_ipv6 else None


def mac_of(address: IPAddress) -> str:
    """A MAC for a bridge that only this host has.

    Made from the address, so that the next container with that address is reached at once: the
    host's neighbour table outlives a container by minutes.
    """
    return derived_mac(str(address))


def ports_without_address(gateway: IPNetwork) -> int:
    """How many ports of the bridge stay unused because *gateway* is small."""
    return max(0, SANDBOXES_MAX - (gateway.num_addresses - 3))  # its two ends, and the host


def give_gateways(
    gateway: IPNetwork, known: Mapping[str, int], wanted: Mapping[str, str]
) -> tuple[dict[str, int], dict[str, str]]:
    """Return a place on the host's bridge for each sandbox, kept or the next free one; and of those
    that get none, why.

    *wanted* are the sandboxes with the MACs that they ask for; "": that of the place. Of two with
    one MAC the second would take the frames of the first.
    """
    given = {sandbox: offset for sandbox, offset in known.items() if sandbox in wanted}
    taken, asked = set(given.values()), set(filter(None, wanted.values()))
    free = (
        n
        for n in range(2, gateway.num_addresses - 1)
        if n not in taken and not (asked and mac_of(gateway[n]) in asked)
    )
    refused = {}
    for sandbox in sorted(wanted.keys() - given.keys()):
        mac = wanted[sandbox]
        if mac and any(mac == (wanted[id_] or mac_of(gateway[n])) for id_, n in given.items()):
            refused[sandbox] = f"MAC address {mac} is taken on network bridge"
        elif len(given) >= SANDBOXES_MAX:
            refused[sandbox] = (
                f"this host has {SANDBOXES_MAX:,} containers on networks, which is all that a "
                "Linux bridge has ports for"
            )
        elif (offset := next(free, None)) is None:
            refused[sandbox] = (
                f"this host's network for containers, {gateway}, has no free address: give the "
                "daemon a larger --gateway-subnet"
            )
        else:
            given[sandbox] = offset
    return given, refused
