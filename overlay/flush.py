"""Deletes stale conntrack and neighbour entries from the kernel, as staleflows.py decides.

Sync, in the thread of a Pass (kernel.py). What cannot be done is an OSError.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Set
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import TypeAlias

from overlay import conntrack, contacts, naming, netlink, netlinkwrites, nftables, portconflicts
from overlay.arp import announce_for
from overlay.nftables import Known
from overlay.nshandles import NamespaceHandles
from overlay.resources import HOST, Neighbour, Route
from overlay.staleflows import Survivors, learned, reached
from overlay.tables import Chain, difference
from overlay.topology import IPAddress, Topology

#: By namespace, its inode and the table's name.
Tables: TypeAlias = dict[tuple[str, int, str], nftables.Known]
#: With more flows it is not worth finding out where all of them go, to save later looks.
FLOWS_LISTED_MAX = 500
#: So many are deleted whether they are there or not: a listing walks those of all namespaces.
NEIGHBOURS_UNSEEN_MAX = 4


def from_the_start(table: nftables.Known) -> nftables.Known:
    """Return *table*, which was just written here. If there is no flow yet, it will note all."""
    if table.unnoted is None and contacts.chain_in(table.chains) and not conntrack.count():
        return replace(table, unnoted=frozenset())
    return table


def carry_over(visits: NamespaceHandles, tables: Tables, namespace: str, generation: int) -> None:
    """Our own transaction has made *generation*, which is the namespace's: it outdates no table."""
    for name in visits.naming.table, visits.naming.table_6:
        key = namespace, visits.inode(namespace), name
        if (known := tables.get(key)) and known.generation + 1 == generation:
            tables[key] = replace(known, generation=generation)


def end_flows(
    visits: NamespaceHandles,
    tables: Tables,
    topology: Topology,
    survivors: Survivors,
    where: Collection[str],
) -> None:
    for switch in survivors.switches if HOST in where else ():
        if any(sandbox.id == switch.sandbox for sandbox in topology.sandboxes):
            for namespace in HOST, switch.sandbox:
                visits.enter(namespace)
                conntrack.end_switched(switch)
    changed = {address.packed for address in survivors.changed or ()}
    if survivors.changed is not None and not changed:
        where = {HOST}.intersection(where)

    def is_concerned(namespace: str, version: int) -> bool:
        found = _contacts(visits, tables, namespace, version)
        return found is None or not changed.isdisjoint(found)

    for namespace, subnets in reached(topology, where).items():
        concerned = survivors.concerned & subnets
        if namespace == HOST:  # its ports may have led into a network that has been replaced
            concerned |= survivors.concerned.difference(*(n.subnets for n in topology.networks))
        versions = {subnet.version for subnet in concerned}
        hosts: dict[int, set[IPAddress]] = {}
        if namespace == HOST and (survivors.opened or survivors.leads is not None):
            has_ipv6 = topology.redirects or topology.enters_by_ipv6
            for version in (4, 6) if has_ipv6 else (4,):
                found = netlink.read_addresses(visits.socket(HOST), conntrack.FAMILIES[version])
                hosts[version] = {address for _, _, address, _ in found}
        if not (versions or hosts):
            continue
        visits.enter(namespace)
        if not conntrack.count():
            continue
        if survivors.changed is not None:
            versions = {version for version in versions if is_concerned(namespace, version)}
        if versions or hosts:
            keep = survivors.of_host() if namespace == HOST else survivors
            conntrack.forget(keep, versions, hosts, namespace != HOST)


def _contacts(
    visits: NamespaceHandles, tables: Tables, namespace: str, version: int
) -> set[bytes] | None:
    """Return the packed addresses to which flows of *namespace* may go; None: to any."""
    name = visits.naming.table if version == 4 else visits.naming.table_6
    key = namespace, visits.inode(namespace), name
    if (table := tables.get(key)) is None or not contacts.chain_in(table.chains):
        return None
    if (unnoted := table.unnoted) is None:
        if conntrack.count() > FLOWS_LISTED_MAX:
            return None
        unnoted = conntrack.destinations(version)
        tables[key] = replace(table, unnoted=unnoted)
    try:
        noted = nftables.elements(name, contacts.NAME)
    except OSError, KeyError:  # its container's root can make anything of the table
        return None
    if len(noted) < contacts.CONTACTS_MAX:
        return noted | unnoted
    with suppress(OSError):
        _empty_notes(visits, tables, key)
    return None


def _empty_notes(visits: NamespaceHandles, tables: Tables, key: tuple[str, int, str]) -> None:
    """Most are of tasks that ended long ago. The next look finds which flows are left."""
    namespace, _, name = key
    tables[key] = replace(tables[key], unnoted=None)
    nftables.open_nft()(f"flush set {name} {contacts.NAME}\n")
    carry_over(visits, tables, namespace, nftables.generation())


def announce_arrivals(visits: NamespaceHandles, topology: Topology, survivors: Survivors) -> None:
    """A sandbox that has an old MAC takes the new one; one that waits for it sends what it held."""
    for network in {network for network, _ in survivors.arrived}:
        keys = (key for key in survivors.arrived if key[0] == network and key in topology.mac_of)
        with suppress(OSError):  # without its bridge there is nobody to tell
            visits.enter(naming.overlay_namespace(network))
            announce_for({key[1]: topology.mac_of[key] for key in keys}, naming.BRIDGE)


def forget_neighbours(
    visits: NamespaceHandles, topology: Topology, survivors: Survivors, where: Collection[str]
) -> None:
    moved = learned(topology, survivors)
    for sandbox in topology.sandboxes:
        for attachment in sandbox.attachments if sandbox.id in where else ():
            if addresses := moved.get(attachment.network):
                _forget_on(visits, sandbox.id, attachment.interface, addresses)


def _forget_on(
    visits: NamespaceHandles, namespace: str, link: str, addresses: Set[IPAddress]
) -> None:
    sock = visits.socket(namespace)
    if len(addresses) > NEIGHBOURS_UNSEEN_MAX:
        addresses &= {address for _, address, _, _ in netlink.read_neighbours(sock)}
    if addresses:
        visits.enter(namespace)
        try:
            index = socket.if_nametoindex(link)
        except OSError:
            return  # its container has renamed it
        sock.execute([netlinkwrites.forget_neighbour(address, index) for address in addresses])


# Handshakes that are under way when a sandbox gets its zones (portconflicts.py), as in an upgrade.
#
# Sync, in the thread of a Pass (kernel.py). If the task's answer was lost, the client repeats its
# SYN. No rule can tell that from a new connection that clashes: the task would answer both, and the
# client be reset. So the rules are told of them first. And of conversations by UDP, which would go
# on from another port: to a server of DTLS or of a game that is another client.


#: Of each protocol. The rules remember 65,535, and need room for those that they notice themselves.
FLOWS_MAX = 10_000


def step_to_zones(known: Known | None, wanted: tuple[Chain, ...]) -> tuple[Chain, ...] | None:
    """Return the rules to load first if *wanted* brings zones to this thread's namespace."""
    if (
        known is None
        or portconflicts.has_zones(known.chains)
        or not portconflicts.has_zones(wanted)
    ):
        return None
    return portconflicts.before_zones(wanted, known.listing or "") if conntrack.count() else wanted


def finish_zones(
    visits: NamespaceHandles, namespace: str, first: tuple[Chain, ...], wanted: tuple[Chain, ...]
) -> None:
    """Go on from those *first* rules, with which no flow begins unnoticed. Raises OSError."""
    _keep_out_of_zones(visits, namespace)
    if rest := difference(visits.naming.table, first, wanted):
        nftables.open_nft()(rest)


def _keep_out_of_zones(visits: NamespaceHandles, namespace: str) -> None:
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
        nftables.open_nft()(portconflicts.leave_alone(visits.naming.table, clients))
