"""What of this host the world can reach, and by which rule: published ports, and programs.

A firewall of the host may let less through: its rules are its own.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Set
from dataclasses import replace
from functools import cache
from ipaddress import ip_address, ip_network
from itertools import groupby
from socket import AF_INET, AF_INET6
from typing import TypeAlias

import trio

from overlay.netlink import read_addresses, read_links
from overlay.publishing import runs, span
from overlay.resources import HOST
from overlay.rtnetlink import NetlinkSocket
from overlay.sockets import read_listeners
from overlay.topology import Listener, Protocol
from swarmlet.cluster.session import ClusterView, Kind, NodeView, ServiceView, TaskAssignment
from swarmlet.engine.records import ContainerRecord
from swarmlet.model import nat_tunnel_port, tunnel_port
from swarmlet.model.nodefacts import storage_port
from swarmlet.network.controller import HostNetwork
from swarmlet.network.host import programs_of, serves
from swarmlet.util.records import dataclass

EVERY_ADDRESS, EVERY_IPV4_ADDRESS = "*", "0.0.0.0"
#: By protocol and port: the addresses, and which program.
_Programs: TypeAlias = Mapping[tuple[str, int], tuple[set[str], str]]
#: Whether the host has an address (or one in a network) and an interface; "" is any.
_Has: TypeAlias = Callable[[str, str], bool]


@dataclass(frozen=True, slots=True, order=True)
class Exposed:
    """*rule*: what lets it in. *target*: what answers. *port* 0 means all of them.

    Of a range *last* is the last port.
    """

    port: int
    protocol: str
    address: str
    target: str
    rule: str
    last: int = 0


@dataclass(frozen=True, slots=True, order=True)
class _Published:
    """A port of *owner*, which leads to the port *shift* further of what *answers*."""

    owner: str
    answers: str
    protocol: str
    address: str
    place: tuple[str, ...]  # a service's `ip=` and `iface=`
    is_of_task: bool
    shift: int
    port: int


async def exposed(host: HostNetwork, records: Iterable[ContainerRecord]) -> list[Exposed]:
    records = list(records)
    reached = host.topology.port_addresses if host.topology else {}
    has = await trio.to_thread.run_sync(_read_places)
    running = (record for record in records if record.id in reached)
    asked = *_of_services(host, reached, has), *_of_containers(running, has)
    published = {one for one in asked if not _is_loopback(one.address)}
    around = host.observer
    programs = await trio.to_thread.run_sync(_programs, around.own_sockets(), around.listeners)
    ports = _beside_programs(published, programs, dict(_of_swarm(host)))
    return sorted({*ports, *_on_lans(host, records), *_by_routes(host, records)})


def _read_places() -> _Has:
    """Look at which addresses and interfaces this host has now. Sync."""
    with NetlinkSocket() as sock:
        links = read_links(sock, HOST)
        own = [
            one for family in (AF_INET, AF_INET6) for _, _, one, _ in read_addresses(sock, family)
        ]

    @cache  # a range asks for each of its ports
    def has(address: str, interface: str) -> bool:
        if interface and interface not in links:
            return False
        within = ip_network(address or "::", strict=False)
        first = within.network_address
        # Link-local ones are not read: better a row too many.
        return first.is_unspecified or first.is_link_local or any(one in within for one in own)

    return has


def _beside_programs(
    published: Set[_Published], programs: _Programs, swarm: Mapping[tuple[str, int], str]
) -> Iterator[Exposed]:
    """A program's port is the program's at its addresses, whatever is published there."""
    at: dict[tuple[str, int], set[str]] = {}
    free = []
    for one in published:
        at.setdefault((one.protocol, one.port), set()).add(one.address)
        held, _ = programs.get((one.protocol, one.port), (set(), ""))
        if held.isdisjoint((EVERY_ADDRESS, EVERY_IPV4_ADDRESS, one.address)):
            free.append(one)
    yield from _as_ranges(free)
    for (protocol, port), (addresses, program) in programs.items():
        for address in addresses:
            target, rule = program or "a program of the host", "the program listens there"
            if any(_meet(address, other) for other in at.get((protocol, port), ())):
                rule += ", in the way of what is published"
            if purpose := swarm.get((protocol, port)):
                target, rule = "swarmlet", purpose
            yield Exposed(port, protocol, address, target, rule)


def _meet(listened: str, published: str) -> bool:
    if listened == EVERY_IPV4_ADDRESS:
        return True  # the port is not taken over IPv6 either (ipv6proxy.py)
    try:
        address, network = ip_address(listened), ip_network(published, strict=False)
    except ValueError:  # every address, or those of an interface
        return True
    return address in network or (address.is_unspecified and address.version == network.version)


def _as_ranges(ports: Iterable[_Published]) -> Iterator[Exposed]:
    """Neighbours that lead to neighbours are one row."""
    for one, alike in groupby(sorted(ports), lambda port: replace(port, port=0)):
        for first, last in runs(port.port for port in alike):
            outer, inner = span(first, last), span(first + one.shift, last + one.shift)
            target = f"{one.answers}, port {inner}"
            rule = f"{one.owner}: --publish {_flag(one, outer, inner)}"
            yield Exposed(first, one.protocol, one.address, target, rule, last * (last != first))


def _flag(port: _Published, outer: str, inner: str) -> str:
    """The ports *outer*, which lead to *inner*, in the words of `--publish`."""
    is_tcp, at = port.protocol == Protocol.TCP.value, port.address
    if port.is_of_task or port.place:
        words = ["mode=host"] if port.is_of_task else []
        words += [*port.place, f"published={outer}", f"target={inner}"]
        return ",".join(words if is_tcp else [*words, f"protocol={port.protocol}"])
    before = "" if at == EVERY_ADDRESS else f"[{at}]:" if ":" in at else f"{at}:"
    return f"{before}{outer}:{inner}" + ("" if is_tcp else f"/{port.protocol}")


def _of_services(host: HostNetwork, reached: Container[str], has: _Has) -> Iterator[_Published]:
    """*reached*: the sandboxes that ports of this host lead to."""
    owners = [
        (f"service {service.name}", f"tasks of {service.name}", service.ports, False)
        for service in host.assignment.all(Kind.SERVICE, ServiceView)
    ]
    owners += [
        (f"service {task.service_name}", task.name, task.ports, True)
        for task in host.assignment.all(Kind.TASK, TaskAssignment)
        if task.id in reached
    ]
    for owner, answers, ports, is_of_task in owners:
        for port in (one for one in ports if has(one.ip, one.iface)):
            address, shift = port.ip or port.iface or EVERY_ADDRESS, port.target - port.published
            protocol, named = port.protocol.value, (("ip", port.ip), ("iface", port.iface))
            place = tuple(f"{word}={value}" for word, value in named if value)
            yield _Published(
                owner, answers, protocol, address, place, is_of_task, shift, port.published
            )


def _of_containers(records: Iterable[ContainerRecord], has: _Has) -> Iterator[_Published]:
    for record in records:
        owner = f"container {record.name}"
        for port in (one for one in record.ports if has(one.address, "")):
            address, shift = port.address or EVERY_ADDRESS, port.target - port.port
            yield _Published(
                owner, record.name, port.protocol, address, (), False, shift, port.port
            )


def _on_lans(host: HostNetwork, records: Iterable[ContainerRecord]) -> Iterator[Exposed]:
    if host.topology is None:
        return
    lans = {network.id: network for network in host.topology.networks if network.parent}
    names = {record.id: record.name for record in records}
    names |= {task.id: task.name for task in host.assignment.all(Kind.TASK, TaskAssignment)}
    for sandbox in host.topology.sandboxes:
        for one in sandbox.attachments:
            if (lan := lans.get(one.network)) is not None:
                rule = f"network {lan.name}: {lan.wire} on {lan.parent}"
                for address in filter(None, (one.address, one.address_ipv6)):
                    yield Exposed(0, "", str(address), names.get(sandbox.id, sandbox.id), rule)


def _by_routes(host: HostNetwork, records: Iterable[ContainerRecord]) -> Iterator[Exposed]:
    on = {
        address: (record.name, a.name)
        for record in records
        for a in record.config.attachments
        for address in (a.address, a.address_ipv6)
    }
    for opening in host.topology.openings if host.topology else ():
        address = str(opening.address)
        name, network = on.get(address, ("", ""))
        rule = f"network {network}: for clients with a route to it"
        if opening.interfaces:
            rule += f", by {' or '.join(opening.interfaces)}"
        if opening.ports is None:
            yield Exposed(0, "", address, name, rule)
        for protocol in Protocol:
            for first, last in runs(port for kind, port in opening.ports or () if kind is protocol):
                yield Exposed(first, protocol.value, address, name, rule, last * (last != first))


def _of_swarm(host: HostNetwork) -> Iterator[tuple[tuple[str, int], str]]:
    """What the nodes have open for each other, and what for."""
    for cluster in host.assignment.all(Kind.CLUSTER, ClusterView):
        yield ("udp", cluster.data_path_port), "networks between the nodes: data-path-port"
    own = host.assignment.find(Kind.NODE, host.node, NodeView)
    if own is not None:
        for protocol in ("tcp", "udp"):
            yield (protocol, own.port), "the nodes reach each other there: listen"
        for number in (0, 1):
            yield ("udp", tunnel_port(own.port, number)), "encrypted networks between the nodes"
        yield ("udp", nat_tunnel_port(own.port)), "nodes behind routers, which dial this one"
        yield ("tcp", storage_port(own.port)), "the copies of replicated volumes"


def _programs(own: Set[int], lasting: Set[Listener]) -> _Programs:
    """Where programs listen for others. Sync.

    *own* are the sockets by which we serve clients of published ports. The *lasting* ones count
    at any port: WireGuard's is among those of clients.
    """
    sockets = [
        one
        for one in read_listeners(ipv6=True)
        if one.inode not in own and not _is_loopback(str(one.listener.address))
        if serves(one.listener) or one.listener in lasting
    ]
    names = programs_of({one.inode for one in sockets})
    found: dict[tuple[str, int], tuple[set[str], str]] = {}
    for one in sockets:
        listener = one.listener
        key = listener.protocol.value, listener.port
        addresses, _ = found.setdefault(key, (set(), names.get(one.inode, "")))
        every = EVERY_ADDRESS if one.takes_ipv6 else EVERY_IPV4_ADDRESS
        addresses.add(str(listener.address or every))
    return found


def _is_loopback(address: str) -> bool:
    try:
        return ip_network(address, strict=False).is_loopback
    except ValueError:  # every address, or those of an interface
        return False


def write_exposed(found: Iterable[Exposed]) -> list[Mapping[str, object]]:
    """As the API has it."""
    return [
        {
            "Port": one.port,
            **({"LastPort": one.last} if one.last else {}),
            "Protocol": one.protocol,
            "Address": one.address,
            "Target": one.target,
            "Rule": one.rule,
        }
        for one in found
    ]
