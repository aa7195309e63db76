"""Makes the kernel forget what retirement.py says is over, in the namespaces *where*.

Sync, in the thread of a Pass (kernel.py). What cannot be done is an OSError.
"""

from __future__ import annotations

from collections.abc import Collection

from overlay import conntrack, netlink, netlinkwrites
from overlay.resources import HOST
from overlay.retirement import Survivors, reached
from overlay.topology import IPAddress, Topology
from overlay.visits import Visits


def end_flows(
    visits: Visits, topology: Topology, survivors: Survivors, where: Collection[str]
) -> None:
    for namespace, subnets in reached(topology).items():
        versions = {subnet.version for subnet in survivors.concerned & subnets}
        hosts: dict[int, set[IPAddress]] = {}
        if survivors.opened and namespace == HOST:
            for version in (4, 6) if topology.redirects else (4,):
                found = netlink.read_addresses(visits.socket(HOST), conntrack.FAMILIES[version])
                hosts[version] = {address for _, _, address, _ in found}
        if (versions or hosts) and namespace in where:
            visits.enter(namespace)
            conntrack.forget(survivors, versions, hosts)


def forget_neighbours(
    visits: Visits, topology: Topology, survivors: Survivors, where: Collection[str]
) -> None:
    links = [
        (str(sandbox.id), attachment.interface, attachment.network)
        for sandbox in topology.sandboxes
        for attachment in sandbox.attachments
    ]
    if topology.ingress and topology.own_ingress:
        links.append((HOST, visits.naming.ingress_link, topology.ingress.network))
    for namespace, link, network in links:
        if namespace in where and (addresses := survivors.moved.get(network)):
            # Few sandboxes know any, and there may be hundreds of addresses and of sandboxes.
            sock = visits.socket(namespace)
            known = [(index, a) for index, a, _, _ in netlink.read_neighbours(sock)]
            if known := [(index, a) for index, a in known if a in addresses]:
                own = visits.index(namespace, link)
                sock.execute(
                    [netlinkwrites.forget_neighbour(a, index) for index, a in known if index == own]
                )
