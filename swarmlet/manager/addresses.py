"""Addresses from their texts, which takes longer than anything that is done with them. Pure."""

from __future__ import annotations

import ipaddress
from functools import lru_cache

#: Texts that stay parsed. Each look goes through all in one order, so too few are as bad as none.
PARSED_MAX = 1 << 13

parse_address = lru_cache(PARSED_MAX)(ipaddress.ip_address)
parse_subnet = lru_cache(PARSED_MAX)(ipaddress.ip_network)


def packed(address: str) -> bytes:
    """Return the bytes of an address that is known to be valid."""
    return parse_address(address).packed if ":" in address else bytes(map(int, address.split(".")))
