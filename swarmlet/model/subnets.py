"""Subnet arithmetic: finding a free subnet, the IPv6 subnet of an IPv4 one, and overlaps. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from ipaddress import (
    IPV6LENGTH,
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    ip_address,
    ip_network,
)
from itertools import islice
from typing import Protocol, TypeAlias

from swarmlet.util.numerals import is_number

IPNetwork: TypeAlias = IPv4Network | IPv6Network

#: Containers with a network on one host. A bridge of Linux has 1,023 ports, and up to three of them
#: are not for containers.
SANDBOXES_MAX = 1020
#: What a node tells as the interface of its own bridge networks. No real one has such a name.
OF_BRIDGE = "a bridge network"


def free_subnet(pool: IPNetwork, length: int, taken: Iterable[IPNetwork]) -> IPNetwork | None:
    """Return the first subnet of *pool* with the prefix *length* that overlaps none of *taken*.

    None: the pool has none left.
    """
    length = max(length, pool.prefixlen)
    size = 1 << (pool.max_prefixlen - length)
    start, end = int(pool.network_address), int(pool.broadcast_address)
    within = (other for other in taken if other.version == pool.version and other.overlaps(pool))
    for other in sorted(within, key=lambda other: int(other.network_address)):
        if int(other.network_address) >= start + size:
            break  # there is room before it
        if int(other.broadcast_address) >= start:
            start = (int(other.broadcast_address) // size + 1) * size
    return type(pool)((start, length)) if start <= end else None


def roomy_subnet(
    pool: IPNetwork, length: int, more_bits: int, taken: Collection[IPNetwork]
) -> IPNetwork | None:
    """As free_subnet(), but up to *more_bits* larger if that fits in a quarter of *pool*."""
    larger = range(max(length - more_bits, pool.prefixlen + 2), length)
    return next(filter(None, (free_subnet(pool, one, taken) for one in (*larger, length))), None)


def ends_of(subnet: IPNetwork) -> set[IPv4Address | IPv6Address]:
    """Return the addresses that nobody can have: the subnet's own, and broadcast.

    IPv6 has no broadcast, and a /31 or /32 of IPv4 has neither (RFC 3021).
    """
    if subnet.version == 6:
        return {subnet.network_address}
    return {subnet.network_address, subnet.broadcast_address} if subnet.prefixlen < 31 else set()


def gateway_fault(subnet: IPNetwork, gateway: str) -> str:
    """Return why *gateway*, an address of *subnet*, cannot be one; "" if it can."""
    if (address := ip_address(gateway)) not in ends_of(subnet):
        return ""
    kind = "network" if address == subnet.network_address else "broadcast"
    return f"{gateway} is the {kind} address of {subnet}; choose another"


def usual_gateway(subnet: IPNetwork, ip_range: str = "", reserved: Collection[str] = ()) -> str:
    """Return the gateway of *subnet* if nobody chose one; "" if it has no address for that.

    As with Docker it is the first address of *ip_range*. Where Docker would then fail, since that
    one is *reserved* or the range has no other, it is the first of the subnet.
    """
    ends = ends_of(subnet)
    if ip_range:
        two = list(islice((one for one in ip_network(ip_range) if one not in ends), 2))
        if len(two) == 2 and two[0] not in [ip_address(one) for one in reserved if one]:
            return str(two[0])
    return next((str(one) for one in subnet if one not in ends), "")


def hides(wanted: IPNetwork, used: IPNetwork, *, is_link: bool) -> bool:
    """Whether a network with the addresses *wanted* hides what a host uses already.

    A piece of what is behind a router, and not on the host's link, may be free: that is for the
    user to know.
    """
    if used.version != wanted.version or not used.overlaps(wanted):
        return False
    return is_link or used.prefixlen >= wanted.prefixlen


def length_of(address: str, subnet: str, *more: str) -> int:
    """Return the length of the prefix of *address*, which is in *subnet* or in one of *more*."""
    of_more = (other for other in map(ip_network, more) if ip_address(address) in other)
    return next(of_more, ip_network(subnet)).prefixlen


@lru_cache(1 << 12)
def ipv6_beside(address: str, subnet: str, subnet_ipv6: str) -> IPv6Address:
    """Return the IPv6 address that who has *address* in *subnet* has in *subnet_ipv6*.

    It has the same place there, so nothing has to be allocated or told. An address before or after
    *subnet*, of another one of the network, has its place counted from there, too.
    """
    place = int(ip_address(address)) - int(ip_network(subnet).network_address)
    return IPv6Network(subnet_ipv6)[place]


def longest_beside(*subnets: str) -> int:
    """Return the longest IPv6 prefix with which ipv6_beside() has room for all of *subnets*."""
    parsed = [ip_network(subnet) for subnet in subnets]
    span = max(int(one[-1]) for one in parsed) - min(int(one[0]) for one in parsed)
    return IPV6LENGTH - span.bit_length()


def size_in(text: str) -> int:
    """Return the length in `0.0.0.0/24` or `::/56`, which ask for any subnet of that size; or 0."""
    address, _, length = text.partition("/")
    least, most = {"0.0.0.0": (8, 32), "::": (48, 128)}.get(address, (1, 0))
    return int(length) if is_number(length) and least <= int(length) <= most else 0


# Which of many subnets overlap with a given one, found without a look at each.


class HasSubnet(Protocol):
    @property
    def subnet(self) -> IPNetwork: ...


class BySubnet[T: HasSubnet]:
    def __init__(self, things: Iterable[T]) -> None:
        self._things = list(things)
        self._spans = sorted((*_span(one.subnet), at) for at, one in enumerate(self._things))
        self._lengths = {(one.subnet.version, one.subnet.prefixlen) for one in self._things}

    def overlapping(self, subnets: Iterable[IPNetwork]) -> list[T]:
        """In the order that they were given in. Of two that overlap, one is within the other."""
        found: list[tuple[int, ...]] = []
        for subnet in subnets:
            version, first, last = _span(subnet)
            found += self._between((version, first), (version, last + 1))
            for length in (n for v, n in self._lengths if v == version and n < subnet.prefixlen):
                around = _span(subnet.supernet(new_prefix=length))
                found += self._between(around, (*around, len(self._things)))
        return [self._things[at] for at in sorted({span[-1] for span in found})]

    def _between(self, low: tuple[int, ...], high: tuple[int, ...]) -> Sequence[tuple[int, ...]]:
        return self._spans[bisect_left(self._spans, low) : bisect_left(self._spans, high)]


def _span(subnet: IPNetwork) -> tuple[int, int, int]:
    return subnet.version, int(subnet.network_address), int(subnet.broadcast_address)
