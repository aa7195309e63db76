"""The IPv6 addresses that interfaces have, in the calling thread's namespace."""

from __future__ import annotations

from ipaddress import IPv6Address
from typing import NamedTuple

#: Flags of an address that will go: temporary, and deprecated (linux/if_addr.h).
PASSING = 0x01 | 0x20


class InterfaceIPv6(NamedTuple):
    address: IPv6Address
    interface_index: int
    interface: str
    is_global: bool  # it means something beyond its link
    passing: int  # its flags among PASSING: the less, the longer it will last


def read_six_addresses() -> list[InterfaceIPv6]:
    """Raises OSError, as on a kernel without IPv6."""
    with open("/proc/thread-self/net/if_inet6") as file:
        return [
            InterfaceIPv6(
                address=IPv6Address(int(digits, 16)),
                interface_index=int(index, 16),
                interface=name,
                is_global=scope == "00",
                passing=int(flags, 16) & PASSING,
            )
            for digits, index, _, scope, flags, name in map(str.split, file)
        ]
