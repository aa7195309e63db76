"""Parses IP addresses with a cache, and counts those that tasks hold. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from functools import lru_cache

from swarmlet.model import NetworkId, Task

#: Texts that stay parsed. Each look goes through all in one order, so too few are as bad as none.
PARSED_MAX = 1 << 13

parse_address = lru_cache(PARSED_MAX)(ipaddress.ip_address)
parse_subnet = lru_cache(PARSED_MAX)(ipaddress.ip_network)


def packed(address: str) -> bytes:
    """Return the bytes of an address that is known to be valid."""
    return parse_address(address).packed if ":" in address else bytes(map(int, address.split(".")))


# The addresses that tasks have, counted so that an allocation needs no look at each task.


class AddressCounts:
    """Each is a count of the tasks that have it: on a LAN an address may be given twice."""

    def __init__(self, tasks: Iterable[Task] = ()) -> None:
        #: The addresses of the tasks that have not ended, without the paired ones.
        self.taken: dict[NetworkId, dict[str, int]] = {}
        #: Those of all tasks, each behind the time at which its task was made.
        self.given: dict[NetworkId, dict[tuple[float, bytes], int]] = {}
        self.macs: dict[str, int] = {}
        for task in tasks:
            self.count(task, 1)

    def count(self, task: Task, by: int) -> None:
        """Add *task*, or with -1 take it away."""
        for endpoint in task.endpoints:
            _add(self.macs, endpoint.mac, by)
            taken = self.taken.setdefault(endpoint.network, {})
            given = self.given.setdefault(endpoint.network, {})
            for address in filter(None, (endpoint.address, endpoint.address_ipv6)):
                _add(given, (task.created_at, _packed(address)), by)
                if task.outcome is None:
                    _add(taken, address, by)
            if not given:
                del self.taken[endpoint.network], self.given[endpoint.network]


def _packed(address: str) -> bytes:
    try:
        return packed(address)
    except ValueError:  # one task's record must not stop the count of all
        return b""


def _add[K](counts: dict[K, int], key: K, by: int) -> None:
    if count := counts.get(key, 0) + by:
        counts[key] = count
    else:
        del counts[key]
