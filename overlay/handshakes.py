"""Handshakes that are under way when a sandbox gets its zones (clashes.py), as in an upgrade.

Sync, in the thread of a Pass (kernel.py). If the task's answer was lost, the client repeats its
SYN. No rule can tell that from a new connection that clashes: the task would answer both, and the
client be reset. So the rules are told of them first. And of conversations by UDP, which would go on
from another port: to a server of DTLS or of a game that is another client.
"""

from __future__ import annotations

from itertools import islice
from socket import IPPROTO_TCP, IPPROTO_UDP

from overlay import clashes, conntrack, netlink, nftables
from overlay.resources import Neighbour, Route
from overlay.visits import Visits

#: Of each protocol. The rules remember 65,535, and need room for those that they notice themselves.
FLOWS_MAX = 10_000


def keep_out_of_zones(visits: Visits, namespace: str) -> None:
    """Call it when no more can begin unnoticed (clashes.before_zones). Raises OSError."""
    visits.enter(namespace)
    if not conntrack.count():
        return
    begun = {
        *islice(conntrack.zoneless(IPPROTO_TCP, assured=False), FLOWS_MAX),
        *islice(conntrack.zoneless(IPPROTO_UDP, assured=True), FLOWS_MAX),
    }
    if not begun:
        return
    found = netlink.read(visits.socket(namespace), namespace, visits.naming).resources
    macs = {one.address: one.mac for one in found if isinstance(one, Neighbour)}
    # The table of a mark has one route, back to the entry host.
    entries = {
        r.table: macs[r.gateway] for r in found if isinstance(r, Route) and r.gateway in macs
    }
    if clients := [
        (address, port, entries[mark]) for address, port, mark in begun if mark in entries
    ]:
        nftables.open_nft()(clashes.leave_alone(visits.naming.table, clients))
