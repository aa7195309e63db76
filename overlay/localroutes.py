"""Which of the host's addresses have lost their route in the table `local`. Sync.

The kernel makes that route with the address, and never again. Without it the address is still
listed, but the host takes no packet for it.
"""

from __future__ import annotations

import socket
import time
from dataclasses import replace

from overlay.netlink import RTA_DST, RTA_OIF, RTM_GETROUTE, RTMSG, RTN_LOCAL, Table
from overlay.resources import InterfaceAddress
from overlay.rtnetlink import NetlinkSocket, attributes, number

#: Seconds before each look. A new address of IPv6 gets its route from a worker of the kernel.
PAUSES = (0.0, 0.01, 0.05, 0.2)


def mark_lost(sock: NetlinkSocket, table: Table) -> Table:
    """Return *table* with such addresses marked, so that they are made again."""
    links = table.links
    lost = {r for r in table.resources if type(r) is InterfaceAddress and links[r.link].settings.up}
    for pause in PAUSES:
        time.sleep(pause)  # noqa: TID251 (in a worker thread)
        routes = read_local_routes(sock)
        lost = {one for one in lost if (one.address.packed, links[one.link].index) not in routes}
        if all(one.address.version == 4 for one in lost):
            break
    marked = {replace(one, has_route=False) for one in lost}
    return replace(table, resources=table.resources - lost | marked) if lost else table


def read_local_routes(sock: NetlinkSocket) -> set[tuple[bytes | None, int]]:
    """Return of each its packed address and the index of its link."""
    found = (
        attributes(body[RTMSG.size :])
        for family in (socket.AF_INET, socket.AF_INET6)
        for body in sock.dump(RTM_GETROUTE, RTMSG.pack(family, 0, 0, 0, 0, 0, 0, RTN_LOCAL, 0))
        if RTMSG.unpack_from(body)[7] == RTN_LOCAL  # a kernel before 4.20 does not filter
    )
    return {(route.get(RTA_DST), number(route.get(RTA_OIF))) for route in found}
