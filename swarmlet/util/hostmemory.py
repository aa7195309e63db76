"""How much memory this host has."""

from __future__ import annotations


def memory_bytes(field: str = "MemTotal") -> int:
    """By proc(5), meminfo: in a system container that is its share, and sysinfo(2) tells all."""
    with open("/proc/meminfo") as file:
        for line in file:
            name, _, rest = line.partition(":")
            if name == field:
                return int(rest.split()[0]) * 1024
    return 0
