"""Limits how fast passwords can be guessed, from one address and for one name. Pure.

An attempt is charged before its password is checked, and refunded if that was right. An address
from which a user has signed in before is exempt from the limit of that name, so that strangers
cannot lock the user out.
"""

from __future__ import annotations

import ipaddress
from typing import Final

#: Wrong passwords in a row, and then the seconds between two.
ADDRESS_BURST, ADDRESS_SECONDS = 5, 12.0
NAME_BURST, NAME_SECONDS = 20, 30.0
#: Entries in each table. The oldest are forgotten.
ENTRIES_MAX: Final = 2048


class _Buckets:
    """Token buckets, each kept as the time at which it is full again (GCRA)."""

    def __init__(self, burst: int, seconds: float) -> None:
        self._burst, self._seconds = burst, seconds
        self._full_at: dict[str, float] = {}

    def wait(self, key: str, now: float) -> float:
        return max(0.0, self._full_at.get(key, now) - now - (self._burst - 1) * self._seconds)

    def charge(self, key: str, now: float) -> None:
        self._full_at[key] = max(self._full_at.get(key, now), now) + self._seconds
        if len(self._full_at) > ENTRIES_MAX:  # a flood of new keys must not free one in debt
            del self._full_at[min(self._full_at, key=self._full_at.__getitem__)]

    def refund(self, key: str) -> None:
        if key in self._full_at:
            self._full_at[key] -= self._seconds


class Throttle:
    def __init__(self) -> None:
        self._addresses = _Buckets(ADDRESS_BURST, ADDRESS_SECONDS)
        self._names = _Buckets(NAME_BURST, NAME_SECONDS)
        self._known: dict[tuple[str, str], None] = {}

    def attempt(self, address: str, name: str, now: float) -> float:
        """Charge an attempt and return 0, or return the seconds until there may be one."""
        source = _source_of(address)
        limits = [(self._addresses, source)]
        if (source, name) not in self._known:
            limits.append((self._names, name))
        if wait := max(buckets.wait(key, now) for buckets, key in limits):
            return wait
        for buckets, key in limits:
            buckets.charge(key, now)
        return 0.0

    def succeed(self, address: str, name: str) -> None:
        source = _source_of(address)
        self._addresses.refund(source)
        if (source, name) not in self._known:
            self._names.refund(name)
            self._known[source, name] = None
            if len(self._known) > ENTRIES_MAX:
                del self._known[next(iter(self._known))]


def _source_of(address: str) -> str:
    """One host can use a whole /64 of IPv6. All that is not an address counts as one source."""
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return ""
    if isinstance(parsed, ipaddress.IPv6Address):
        return str(parsed.ipv4_mapped or parsed.packed[:8].hex())
    return str(parsed)
