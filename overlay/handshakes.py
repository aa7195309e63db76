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
from overlay.nftables import Known
from overlay.resources import Neighbour, Route
from overlay.tables import Chain, difference
from overlay.visits import Visits

#: Of each protocol. The rules remember 65,535, and need room for those that they notice themselves.
FLOWS_MAX = 10_000


def step_to_zones(known: Known | None, wanted: tuple[Chain, ...]) -> tuple[Chain, ...] | None:
    """Return the rules to load first if *wanted* brings zones to this thread's namespace."""
    if known is None or clashes.has_zones(known.chains) or not clashes.has_zones(wanted):
        return None
    return clashes.before_zones(wanted, known.listing or "") if conntrack.count() else wanted


def finish_zones(
    visits: Visits, namespace: str, first: tuple[Chain, ...], wanted: tuple[Chain, ...]
) -> None:
    """Go on from those *first* rules, with which no flow begins unnoticed. Raises OSError."""
    _keep_out_of_zones(visits, namespace)
    if rest := difference(visits.naming.table, first, wanted):
        nftables.open_nft()(rest)


def _keep_out_of_zones(visits: Visits, namespace: str) -> None:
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
