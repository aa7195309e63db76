"""Finds conflicts between services or networks and the ports and addresses that hosts use. Pure.

A program of a host keeps the port that it listens on, and a network of ours does not get addresses
that a host uses already. Nodes tell it to the leader, which has it in memory only.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TypeAlias

from swarmlet.cluster.session import HeldPort, HostView
from swarmlet.cluster.state import ClusterState, by_service
from swarmlet.manager.addresses import parse_subnet
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import (
    MACHINES,
    Network,
    NetworkSpec,
    Node,
    NodeId,
    PortConfig,
    Protocol,
    PublishMode,
    Reboot,
    Service,
    Table,
    Task,
    TaskId,
    nat_tunnel_port,
    tunnel_port,
)
from swarmlet.model.devices import REQUEST
from swarmlet.model.nodefacts import storage_port
from swarmlet.model.subnets import OF_BRIDGE, BySubnet, IPNetwork
from swarmlet.util.records import dataclass

#: The most that one node may report.
PORTS_MAX, PREFIXES_MAX = 500, 200
DEVICES_MAX = 500
TEXT_CHARACTERS_MAX = 100
#: Nodes that one text names.
NAMED_MAX = 5
#: Of a node that has said nothing of its host yet.
_UNTOLD = HostView()


def usable_host(host: HostView) -> HostView:
    """Return *host* without what is invalid, so that no reader stumbles over it later."""
    return HostView(
        ports=tuple(
            replace(held, program=held.program[:TEXT_CHARACTERS_MAX])
            for held in host.ports[:PORTS_MAX]
            if not held.address or _network(held.address) is not None
        ),
        surroundings=tuple(
            replace(one, interface=one.interface[:TEXT_CHARACTERS_MAX])
            for one in host.surroundings[:PREFIXES_MAX]
            if _network(one.subnet) is not None
        ),
        disk_fault=host.disk_fault[:TEXT_CHARACTERS_MAX],
        devices=tuple(one for one in host.devices[:DEVICES_MAX] if REQUEST.match(one)),
        lacks=tuple(protocol.value for protocol in Protocol if protocol.value in host.lacks),
        bridge_ports=max(0, host.bridge_ports),
        lacks_address=host.lacks_address,
        shuts_down=host.shuts_down,
        is_ahead=host.is_ahead,
        is_log_short=host.is_log_short,
        is_disk_low=host.is_disk_low,
        is_memory_low=host.is_memory_low,
        boot_id=host.boot_id[:TEXT_CHARACTERS_MAX],
        needs_reboot=host.needs_reboot,
        emulates=tuple(name for name in MACHINES if name in host.emulates),
        reserved=tuple(sorted(host.reserved[:PORTS_MAX])),
    )


def _network(text: str) -> IPNetwork | None:
    try:
        return parse_subnet(text)
    except ValueError:
        return None


def name_of(node: Node) -> str:
    return node.spec.name or node.facts.hostname or node.id


# Ports.


def swarm_ports(state: ClusterState) -> Mapping[tuple[int, Protocol], str]:
    """What the nodes reach each other by, and what for. Nothing else can be published there."""
    ports: dict[tuple[int, Protocol], str] = {}
    for node in state.nodes.values():
        for protocol in (Protocol.TCP, Protocol.UDP):
            ports[node.facts.port, protocol] = "where the nodes reach each other"
    if state.cluster is not None:
        ports[state.cluster.data_path_port, Protocol.UDP] = "where the networks' packets go"
    if any(network.encrypted for network in state.networks.values()):
        for node in state.nodes.values():
            for number in (0, 1):
                port = tunnel_port(node.facts.port, number)
                ports[port, Protocol.UDP] = "where encrypted networks' packets go"
    if any(node.facts.is_behind_router for node in state.nodes.values()):
        for node in state.nodes.values():
            port = nat_tunnel_port(node.facts.port)
            ports[port, Protocol.UDP] = "where nodes behind routers are reached"
    if state.rows(Table.VOLUME):
        for node in state.nodes.values():
            ports[storage_port(node.facts.port), Protocol.TCP] = "where volumes are replicated"
    return ports


@dataclass(frozen=True, slots=True)
class PortFault:
    """A program of *node* has a port that a service publishes there."""

    node: Node
    held: HeldPort

    def __str__(self) -> str:
        port = f"port {self.held.port}/{self.held.protocol}"
        where = f" at {self.held.address}" if self.held.address else ""
        program = self.held.program or "another program"
        return f"{port}{where} on node {name_of(self.node)} belongs to {program}"

    @property
    def advice(self) -> str:
        return f"{self}, which keeps it: stop that program, or publish another port"


_Number: TypeAlias = tuple[str, int]
#: The programs that have a port, by node.
Holders: TypeAlias = Mapping[_Number, Mapping[NodeId, list[HeldPort]]]


def holders_in(view: View) -> Holders:
    """Of the nodes that are up. With it a service costs no look at each of those."""
    found: dict[_Number, dict[NodeId, list[HeldPort]]] = {}
    for id_, host in view.hosts.items():
        if host.ports and id_ in view.state.nodes and view.is_up(id_):
            for held in host.ports:
                found.setdefault((held.protocol, held.port), {}).setdefault(id_, []).append(held)
    return found


def port_faults(
    view: View, service: Service, tasks: Iterable[Task], holders: Holders | None = None
) -> list[PortFault]:
    """Return where programs have what *service* publishes; *tasks* are those of its own."""
    if service.spec.task.network_mode:
        return []  # its tasks are such programs themselves
    holders = holders_in(view) if holders is None else holders
    asked: dict[tuple[NodeId, _Number], PortConfig] = {}
    for task in filter(_is_live, tasks) if holders else ():
        ports = (p for p in view.state.ports_of(task) if p.mode is PublishMode.HOST)
        asked |= {(task.node, number): port for number, port in _by_number(ports).items()}
    everywhere = _by_number(p for p in service.ports if p.mode is PublishMode.INGRESS)
    for number, port in everywhere.items():
        asked |= {(node, number): port for node in holders.get(number, ())}
    return [
        PortFault(view.state.nodes[node], held)
        for node, number in sorted(key for key in asked if key[1] in holders)
        for held in holders[number].get(node, ())
        if _is_in_the_way(held, asked[node, number])
    ]


def faults_by_task(
    view: View, tasks: Iterable[Task], holders: Holders | None = None
) -> dict[TaskId, str]:
    """Return what `service ps` says of ports and disks, beside tasks that run.

    Each task tells of its own node, the first one also of nodes without a task.
    """
    found: dict[TaskId, str] = {}
    holders = holders_in(view) if holders is None else holders
    for id_, group in by_service(filter(_is_live, tasks)).items():
        service = view.state.services.get(id_)
        if service is None:
            continue
        group.sort(key=lambda task: (task.slot, task.id))
        own: dict[NodeId, list[PortFault]] = {task.node: [] for task in group}
        elsewhere: list[PortFault] = []
        for fault in port_faults(view, service, group, holders):
            own.get(fault.node.id, elsewhere).append(fault)
        for task in group:
            texts: list[object] = [*own[task.node], *elsewhere]
            if (disk := disk_fault(view, task.node)) and view.is_up(task.node):
                name = name_of(view.state.nodes[task.node])
                texts.insert(0, f"the disk of node {name} is {disk}")
            if texts:
                more = f" and {len(texts) - NAMED_MAX} more" if len(texts) > NAMED_MAX else ""
                found[task.id] = "; ".join(map(str, texts[:NAMED_MAX])) + more
            elsewhere = []
    return found


def disk_fault(view: View, node: NodeId) -> str:
    """Why the disk of *node* takes nothing more; "" if it does."""
    return view.hosts.get(node, _UNTOLD).disk_fault


def lacks_address(view: View, node: NodeId) -> bool:
    """Whether the host of *node* no longer has the address by which the others know it."""
    return view.hosts.get(node, _UNTOLD).lacks_address


def rebooting_node(state: ClusterState) -> NodeId:
    """The node that has the turn in a rolling reboot, and so takes no work; "" if there is none."""
    reboot: Reboot | None = state.find(Table.REBOOT, "reboot")
    return reboot.node if reboot is not None and reboot.is_active else NodeId("")


def shuts_down(view: View, node: NodeId) -> bool:
    """Whether the last that *node* has said is that its host shuts down."""
    return view.hosts.get(node, _UNTOLD).shuts_down


def is_ahead(view: View, node: NodeId) -> bool:
    """Whether *node* keeps work of a newer state, which the managers have lost."""
    return view.hosts.get(node, _UNTOLD).is_ahead


def is_ailing(view: View, node: NodeId) -> bool:
    """Whether a new task would most likely fail on *node*, or not be reached there."""
    return bool(disk_fault(view, node)) or lacks_address(view, node)


def devices_of(view: View, node: NodeId) -> tuple[str, ...]:
    """What *node* has of vendors' devices."""
    return view.hosts.get(node, _UNTOLD).devices


def emulated_by(view: View, node: NodeId) -> tuple[str, ...]:
    """The architectures for which *node* has an emulator."""
    return view.hosts.get(node, _UNTOLD).emulates


def bridge_ports_of(view: View, node: NodeId) -> int:
    """The ports of its bridge that containers run by hand have, or that have no address."""
    return view.hosts.get(node, _UNTOLD).bridge_ports


def lacks_protocol(view: View, node: NodeId, protocols: Iterable[str]) -> str:
    """Return the first of *protocols* that the kernel of *node* does not speak, or ""."""
    lacks = view.hosts.get(node, _UNTOLD).lacks
    return next((protocol for protocol in protocols if protocol in lacks), "")


def ports_in_use(view: View, node: NodeId) -> set[tuple[int, str]]:
    """The ports that no task can have on *node*: a program of the host has all addresses there."""
    host = view.hosts.get(node, _UNTOLD)
    return {(held.port, held.protocol) for held in host.ports if not held.address}


def unreserved_first(view: View, node: NodeId, choice: range) -> Iterator[int]:
    """Yield *choice*, and last what the administrator of *node* has reserved.

    Some reserve all that Linux would draw, and a task is not to go without its port for that.
    """
    start, kept = choice.start, []
    for first, last in view.hosts.get(node, _UNTOLD).reserved:
        if span := range(max(first, start), min(last + 1, choice.stop)):
            yield from range(start, span.start)
            kept.append(span)
            start = span.stop
    for span in range(start, choice.stop), *kept:
        yield from span


def _by_number(ports: Iterable[PortConfig]) -> dict[_Number, PortConfig]:
    return {(port.protocol.value, port.published): port for port in ports}


def _is_live(task: Task) -> bool:
    return bool(task.node) and is_wanted(task)


def _is_in_the_way(held: HeldPort, port: PortConfig) -> bool:
    if not (held.address and port.ip):
        return True
    return ipaddress.ip_address(held.address) in ipaddress.ip_network(port.ip, strict=False)


# Addresses.


@dataclass(frozen=True, slots=True)
class Used:
    """Addresses that the host of *node* uses itself."""

    subnet: IPNetwork
    node: Node
    interface: str
    is_link: bool

    def concerns(self, spec: NetworkSpec) -> bool:
        """Only the ingress network meets a host's bridges: the host has routes to both."""
        return spec.ingress or self.interface != OF_BRIDGE

    def __str__(self) -> str:
        by = f" ({self.interface})" if self.interface else ""
        return f"node {name_of(self.node)} has {str(self.subnet).removesuffix('/32')}{by}"


def used_addresses(state: ClusterState, hosts: Mapping[NodeId, HostView]) -> Iterator[Used]:
    """What the nodes' hosts use, as far as they have told."""
    for id_, host in sorted(hosts.items()):
        if (node := state.nodes.get(id_)) is not None:
            for one in host.surroundings:
                yield Used(parse_subnet(one.subnet), node, one.interface, one.is_link)


class AllUsed(BySubnet[Used]):
    """What the hosts of a view use, in the order of the nodes."""

    def __init__(self, view: View) -> None:
        super().__init__(used_addresses(view.state, view.hosts))


def address_faults(view: View, network: Network, used: AllUsed | None = None) -> list[Used]:
    """Return of each node by which host's own addresses *network* has."""
    if network.spec.is_lan:
        return []  # it is meant to have theirs
    subnets = (parse_subnet(one.subnet) for one in network.all_subnets)
    found: dict[NodeId, Used] = {}
    for one in (used or AllUsed(view)).overlapping(subnets):
        if one.concerns(network.spec):
            found.setdefault(one.node.id, one)
    return list(found.values())
