"""Raises the limits of kernel tables that containers share with their host.

A limit is raised only where it has the kernel's default: what an administrator has set stays. The
tables grow as they are used, so a higher limit costs next to nothing until it is needed.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from swarmlet.util.hostmemory import memory_bytes

logger = logging.getLogger(__name__)

PROC_SYS = Path("/proc/sys")
#: An entry takes about 512 bytes, so a full table takes a 64th of the memory.
MEMORY_BYTES_A_NEIGHBOUR = 32 * 1024
NEIGHBOURS_MIN, NEIGHBOURS_MAX = 8192, 1 << 20
#: What the kernel gives a host with more than 1 GB. One with 1 GB gets 8,192 or fewer, and a
#: connection keeps its entry for two minutes after its end.
CONNECTIONS = 65_536
BUCKETS = "net/netfilter/nf_conntrack_buckets"
#: Only the machine's first network namespace has it.
BACKLOG = "net/core/netdev_max_backlog"


class Limit(NamedTuple):
    name: str
    default: int
    wanted: int


def limits(memory: int, buckets: int) -> Iterator[tuple[Limit, ...]]:
    """Return the limits of each table for *memory* bytes, and conntrack's present *buckets*."""
    # Each pair that talks takes two entries: 33 containers can fill the table of 1,024.
    most = min(max(memory // MEMORY_BYTES_A_NEIGHBOUR, NEIGHBOURS_MIN), NEIGHBOURS_MAX)
    for family in "ipv4", "ipv6":
        stem = f"net/{family}/neigh/default/gc_thresh"
        yield Limit(f"{stem}3", 1024, most), Limit(f"{stem}2", 512, most // 2)
    # A bridge puts a copy of an ARP request there for each of its ports, all at once.
    yield (Limit(BACKLOG, 1000, 8192),)
    # Those of all user namespaces count as root's, who made them.
    yield (Limit("fs/inotify/max_user_instances", 128, 8192),)
    if 0 < buckets < CONNECTIONS:
        entries = Limit("net/netfilter/nf_conntrack_max", buckets, CONNECTIONS)
        yield Limit(BUCKETS, buckets, CONNECTIONS), entries


def make_room(folder: Path = PROC_SYS) -> None:
    """Raise the limits until the next boot, unless this host is a container itself. Blocks."""
    if not (folder / BACKLOG).exists():
        return
    for table in limits(memory_bytes(), _number_in(folder / BUCKETS)):
        if all(_number_in(folder / limit.name) == limit.default for limit in table):
            try:
                for name, _, wanted in table:
                    (folder / name).write_text(str(wanted))
                    logger.info("kernel limit raised name=%s to=%d", name.replace("/", "."), wanted)
            except OSError as exc:
                logger.warning("kernel limit not raised reason=%s", exc)


def _number_in(path: Path) -> int:
    """0 where the kernel does not have it."""
    try:
        return int(path.read_text())
    except OSError:
        return 0
