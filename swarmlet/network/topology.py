"""Builds this host's overlay.Topology from the assignment.

Pure. Backends are the tasks that are ready; a task that is not has an address, names of its own
and a place in the forwarding tables (discovery.py says how those meet that do not listen yet).

Managers say who is ready, which is not worth a write to every node's disk. So a host that boots
with no manager in reach knows it of its own tasks, and takes those of all nodes that gossip has
found alive for ready; where only the daemon has restarted, also those that were ready before.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import IPv6Network
from itertools import groupby
from operator import attrgetter

from overlay.memo import Memo
from overlay.topology import (
    NAT_TUNNEL_MTU_BYTES,
    Alias,
    Attachment,
    GatewayPort,
    HostPort,
    Ingress,
    IngressGateway,
    IPAddress,
    IPNetwork,
    Listener,
    Name,
    NatTunnelAccess,
    Network,
    NetworkId,
    Protocol,
    PublishedPort,
    Sandbox,
    SandboxId,
    Topology,
    Underlay,
    is_name,
)
from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import (
    ClusterView,
    EndpointView,
    Kind,
    NetworkView,
    NodeView,
    ServiceView,
    TaskAssignment,
)
from swarmlet.docker.template import Budget
from swarmlet.engine.templates import expand, task_words
from swarmlet.model import (
    NAMESPACE,
    Desired,
    NodeId,
    PortConfig,
    ReplicatedVolume,
    ServiceId,
    nat_tunnel_port,
    tunnel_port,
)
from swarmlet.model.networkoptions import endpoint_settings
from swarmlet.model.nodefacts import storage_port
from swarmlet.network import discovery
from swarmlet.network.discovery import Networks, ip, ipv6_of
from swarmlet.network.local import (
    NOTHING_LOCAL,
    LocalSandbox,
    LocalTopology,
    connected,
    ipv6_beyond,
    is_router,
    local_sandbox,
    mac_of,
    manages_network,
    way_out_6,
)
from swarmlet.network.natpeers import is_in_nat_tunnel, needs_nat_tunnel, place_of
from swarmlet.network.tunnelkeys import tunnels
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.unusable import UnusableTemplate

# The host names by which others on a network find tasks, as with Docker.
#
#  Members of a cluster often know each other so: `--hostname 'db-{{.Task.Slot}}'`. Every node
# fills in such templates for the tasks of all, with what it is told of them.


#: For one name: every node of a network works out those of all its tasks.
WORK_MAX = 10_000
#: On the ingress network, of a task that was running before it got its address there.
LATE_INTERFACE = "ingress0"


def host_names(
    endpoints: Iterable[EndpointView],
    services: Sequence[ServiceView],
    nodes: Mapping[NodeId, NodeView],
    memo: Memo,
) -> Iterator[tuple[EndpointView, str]]:
    """Yield the endpoints that have one, with it.

    A name of a service stays the service's: only tasks that are ready are behind that.
    Of tasks that share a name, as one does with its successor, the ready ones have it;
    without any, those whose ports are waited for, or else all.
    """
    named = [endpoint for endpoint in endpoints if endpoint.hostname]
    if not named:
        return
    service_names = {service.id: service.name for service in services}
    taken = {
        (entry.network, name.lower())
        for service in services
        for entry in service.networks
        for name in (service.name, *entry.aliases)
    }
    sharing: dict[tuple[str, str], list[tuple[EndpointView, str]]] = {}
    for endpoint in named:
        node = nodes.get(endpoint.node)
        basis = endpoint, service_names.get(endpoint.service, ""), node.name if node else ""
        key = "host name", endpoint.task, endpoint.network
        name = memo.make(key, basis, partial(_fill_in, *basis))
        if name and (endpoint.network, name.lower()) not in taken:
            sharing.setdefault((endpoint.network, name.lower()), []).append((endpoint, name))
    for found in sharing.values():
        ready = [(endpoint, name) for endpoint, name in found if endpoint.ready]
        yield from ready or [(e, name) for e, name in found if e.opening] or found


def with_own_names(
    sandboxes: Iterable[Sandbox],
    own: Iterable[EndpointView],
    services: Iterable[ServiceView],
    node: str,
    names: Iterable[Name],
) -> tuple[Sandbox, ...]:
    """Let each of the *own* tasks find itself by a host name that is its service's name or alias.

    Only where that has no address, as without a virtual one while no task is ready: its check may
    wait for a program that asks for it, and does not read /etc/hosts. Nobody else is told.
    """
    waiting = [endpoint for endpoint in own if endpoint.hostname and not endpoint.ready]
    if not waiting:
        return tuple(sandboxes)
    by_id = {service.id: service for service in services}
    answered = {(n.network, n.name.lower()) for n in names if n.addresses or n.starting}
    more: dict[str, list[Alias]] = {}
    for endpoint in waiting:
        if (service := by_id.get(endpoint.service)) is None:
            continue
        network, name = NetworkId(endpoint.network), _fill_in(endpoint, service.name, node).lower()
        aliases = (a for e in service.networks if e.network == endpoint.network for a in e.aliases)
        if name in map(str.lower, (service.name, *aliases)) and (network, name) not in answered:
            alias = Alias(network, name, endpoint.task[:SHORT_ID])
            more.setdefault(endpoint.task, []).append(alias)
    return tuple(
        replace(one, aliases=(*one.aliases, *more[one.id])) if one.id in more else one
        for one in sandboxes
    )


def _fill_in(endpoint: EndpointView, service: str, node: str) -> str:
    """Return "" for what is not a name, or needs more than other nodes know of the task."""
    name = f"{service}.{endpoint.slot or endpoint.node}.{endpoint.task}"
    words = {
        "Service": {"ID": endpoint.service, "Name": service},
        "Node": {"ID": endpoint.node, "Hostname": node},
        "Task": task_words(endpoint.task, name, endpoint.slot, endpoint.node),
    }
    try:
        filled = expand(endpoint.hostname, words, "hostname", budget=Budget(WORK_MAX, WORK_MAX))
    except UnusableTemplate:
        return ""
    return filled if is_name(filled) else ""


def build(
    assignment: Assignment,
    *,
    own: NodeId,
    address: str,
    gateway: IPNetwork,
    gateways: Mapping[str, int],
    sandboxes: Collection[str],
    masked: Iterable[NodeId],
    alive: Collection[NodeId] = (),
    restarted: bool = False,
    serving: Collection[str] = (),
    announced: Collection[str] = (),
    local: LocalTopology = NOTHING_LOCAL,
    memo: Memo | None = None,
) -> Topology:
    """Return the topology of this host.

    *address* is this host's own on the underlay; *sandboxes* the tasks that have a network now,
    each with its place on the bridge *gateway* in *gateways*, as the sandboxes of *local* have;
    *masked* the nodes that gossip thinks dead, *alive* those that it has heard of; *serving* the
    own tasks that are ready, *announced* those that start or run with no check to pass;
    *restarted*: the host has not rebooted since the last topology. On a host that is in no cluster
    the assignment is empty. *memo* are of the topology before.
    """
    memo = memo or Memo()
    memo.turn()
    nodes = {node.id: node for node in assignment.all(Kind.NODE, NodeView)}
    here = ip(address)
    if own in nodes and nodes[own].data_address and not is_in_nat_tunnel(here):
        here = ip(nodes[own].data_address)  # as the others were told
    vteps = {id_: ip(place_of(node, here)) for id_, node in nodes.items() if node.address}
    vteps[own] = here
    # Hosts that reach each other over IPv4 and over IPv6 have no network in common.
    vteps = {id_: vtep for id_, vtep in vteps.items() if vtep.version == vteps[own].version}
    networks = {network.id: network for network in assignment.all(Kind.NETWORK, NetworkView)}
    silent = {node for node in masked if node in vteps and node != own}
    # Managers keep a lost task's address for a day. Without it, a connection that was balanced to
    # the task is reset at its next segment; else TCP would repeat that for a quarter of an hour.
    endpoints = [
        e
        for e in assignment.all(Kind.ENDPOINT, EndpointView)
        if e.network in networks and e.node in vteps and not (e.lost and e.node in silent)
    ]
    services = list(assignment.all(Kind.SERVICE, ServiceView))
    tasks = [t for t in assignment.all(Kind.TASK, TaskAssignment) if t.id in sandboxes]
    begun = {t.id for t in tasks if t.id in announced and t.desired is Desired.RUNNING}
    if assignment.remembered:
        up = {e.task for e in endpoints if e.node in alive or (restarted and e.ready)}
        if assignment.knows_ready:
            up = {e.task for e in endpoints if e.ready}
        elif restarted:
            # It may not be on the disk yet which task became ready last: of a service that would
            # have none, all count.
            served = {e.service for e in endpoints if e.task in up}
            up |= {e.task for e in endpoints if e.service not in served}
        endpoints = [
            replace(e, ready=e.task in (serving if e.node == own else up), opening=e.task in begun)
            for e in endpoints
        ]
    ready = discovery.ready_addresses(endpoints, networks)
    backends = {**discovery.stand_ins(endpoints, networks), **ready}
    if not assignment.remembered:
        local = _without_taken(local, endpoints, networks)
    made = tuple(_sandboxes(tasks, networks, local, gateway, gateways, memo))
    if any(cluster.is_rehearsal for cluster in assignment.all(Kind.CLUSTER, ClusterView)):
        made = tuple(replace(one, gateway=None) if one.service else one for one in made)
    stacks = {service.id: service.stack for service in services}
    names = (
        *discovery.names(services, networks, endpoints, ready, begun, memo),
        *(
            discovery.name_of(
                endpoint, name, networks[endpoint.network], stack=stacks.get(endpoint.service, "")
            )
            for endpoint, name in host_names(endpoints, services, nodes, memo)
        ),
        *local.names,
    )
    of_tasks = (e for e in endpoints if e.node == own and not networks[e.network].ingress)
    made = with_own_names(made, of_tasks, services, nodes[own].name if own in nodes else "", names)
    mtus_bytes = [n.underlay_mtu for n in nodes.values() if n.underlay_mtu]
    if any(map(needs_nat_tunnel, nodes.values())):
        mtus_bytes.append(NAT_TUNNEL_MTU_BYTES)
    return Topology(
        underlay=Underlay(
            address=vteps[own],
            port=_data_path_port(assignment),
            # A packet that is too large for one host's underlay is too large for all.
            mtu_bytes=min(mtus_bytes, default=None),
        ),
        gateway=gateway,
        gateway_ipv6=ipv6_beyond(gateway)
        if any(sandbox.gateway and sandbox.gateway.address_ipv6 for sandbox in made)
        else None,
        networks=tuple(
            Network(
                id=NetworkId(network.id),
                name=network.name,
                vni=network.vni,
                subnet=ipaddress.ip_network(network.subnet),
                mtu_bytes=network.mtu or None,
                encrypted=network.encrypted,
                multicast=network.multicast,
                subnet_ipv6=IPv6Network(network.subnet_ipv6) if network.subnet_ipv6 else None,
                more_subnets=tuple(map(ipaddress.ip_network, network.more_subnets)),
                internal=network.internal,
            )
            for network in networks.values()
        )
        + local.networks,
        endpoints=tuple(discovery.endpoints_of(endpoints, networks, vteps, memo)),
        sandboxes=made,
        virtual_ips=tuple(discovery.virtual_ips(services, networks, backends, memo)),
        published_ports=tuple(
            port
            for port in _published_ports(services, networks, endpoints, memo)
            if not _is_taken(port, local.host_ports_by_number)
        ),
        host_ports=(
            *(p for p in _host_ports(tasks) if not _is_taken(p, local.host_ports_by_number)),
            *local.host_ports,
        ),
        openings=local.openings,
        listeners=_swarm_ports(assignment, nodes.get(own), nodes.values()),
        ingress=_ingress(nodes.values(), networks, vteps),
        names=names,
        tunnels=tunnels(nodes.values(), vteps),
        nat_tunnel=_nat_tunnel(assignment, nodes, own),
        masked=frozenset(vteps[node] for node in silent),
    )


def _data_path_port(assignment: Assignment) -> int:
    cluster = next(assignment.all(Kind.CLUSTER, ClusterView), None)
    return cluster.data_path_port if cluster is not None else 4789


def _nat_tunnel(
    assignment: Assignment, nodes: Mapping[NodeId, NodeView], own: NodeId
) -> NatTunnelAccess | None:
    """Others may reach the ports between nodes by the NAT tunnel, if a node needs one."""
    address = nodes[own].detour_address if own in nodes else ""
    if not address or not any(map(needs_nat_tunnel, nodes.values())):
        return None
    ports = {node.port for node in nodes.values()}
    tunnels = {tunnel_port(port, number) for port in ports for number in (0, 1)}
    if any(assignment.all(Kind.VOLUME, ReplicatedVolume)):
        ports |= set(map(storage_port, ports))
    return NatTunnelAccess(
        address=ip(address), ports=tuple(sorted({*ports, *tunnels, _data_path_port(assignment)}))
    )


def _swarm_ports(
    assignment: Assignment, own: NodeView | None, nodes: Iterable[NodeView]
) -> frozenset[Listener]:
    """Ports of the traffic between nodes: they stay the swarm's, even if published."""
    if own is None:
        return frozenset()
    ports = [own.port, _data_path_port(assignment)]
    if any(network.encrypted for network in assignment.all(Kind.NETWORK, NetworkView)):
        ports += [tunnel_port(own.port, number) for number in (0, 1)]
    if any(map(needs_nat_tunnel, nodes)):
        ports.append(nat_tunnel_port(own.port))
    streams = [own.port]
    if any(assignment.all(Kind.VOLUME, ReplicatedVolume)):
        streams.append(storage_port(own.port))
    return frozenset(
        {
            *(Listener(protocol=Protocol.TCP, port=port) for port in streams),
            *(Listener(protocol=Protocol.UDP, port=port) for port in ports),
        }
    )


def _without_taken(
    local: LocalTopology, endpoints: Collection[EndpointView], networks: Networks
) -> LocalTopology:
    """Take containers off the swarm's networks where their addresses are others' by now.

    That happens while their host is out of the swarm.
    """
    on = [(s.id, a) for s in local.sandboxes for a in s.attachments if a.network in networks]
    told = {(str(e.task), str(e.network)): e.address for e in endpoints} if on else {}
    if all((has := told.get((id_, a.network))) and ip(has) == a.address for id_, a in on):
        return local
    owners: dict[tuple[str, IPAddress], set[str]] = {}
    for endpoint in endpoints:
        for address in filter(None, (endpoint.address, endpoint.address_ipv6)):
            owners.setdefault((endpoint.network, ip(address)), set()).add(endpoint.task)

    def without(sandbox: LocalSandbox) -> LocalSandbox:
        kept = tuple(
            a
            for a in sandbox.attachments
            if all(
                sandbox.id in owners.get((a.network, own), (sandbox.id,))
                for own in filter(None, (a.address, a.address_ipv6))
            )
        )
        return sandbox if kept == sandbox.attachments else replace(sandbox, attachments=kept)

    return replace(local, sandboxes=tuple(map(without, local.sandboxes)))


def _sandboxes(
    tasks: Iterable[TaskAssignment],
    networks: Networks,
    local: LocalTopology,
    gateway: IPNetwork,
    gateways: Mapping[str, int],
    memo: Memo,
) -> Iterator[Sandbox]:
    known = networks.keys() | {network.id for network in local.networks}

    def attachments_of(sandbox: LocalSandbox) -> tuple[Attachment, ...]:
        # A network of the swarm may be gone, with a container on it: the others stay.
        return tuple(
            replace(a, address_ipv6=a.address_ipv6 or ipv6_of(networks.get(a.network), a.address))
            if sandbox.takes_ipv6
            else replace(a, address_ipv6=None)
            for a in sandbox.attachments
            if a.network in known
        )

    def standalone(sandbox: LocalSandbox) -> Sandbox:
        return local_sandbox(sandbox, attachments_of(sandbox), gateway, gateways[sandbox.id])

    for task in tasks:
        # Not the whole task: it changes twice more when it is to stop, with hundreds of others.
        own = task.template, task.endpoints, [networks.get(e.network) for e in task.endpoints]
        basis = own, gateway, gateways[task.id], task.service_labels.get(NAMESPACE)
        make = partial(_sandbox, task, networks, gateway, gateways[task.id])
        made = memo.make(task.id, basis, make)
        if more := local.of_tasks.get(task.id):
            more = replace(more, attachments=attachments_of(more))
            made = connected(made, more, gateway, gateways[task.id])
        yield made
    for sandbox in local.sandboxes:
        on = [(a.network in known, networks.get(a.network)) for a in sandbox.attachments]
        place = gateway, gateways[sandbox.id]
        yield memo.make(sandbox.id, (sandbox, on, place), partial(standalone, sandbox))


def _sandbox(
    task: TaskAssignment,
    networks: Networks,
    gateway: IPNetwork,
    offset: int,
) -> Sandbox:
    # The ingress last: eth0 is the network that the user thinks of.
    attached = sorted(
        (e for e in task.endpoints if e.network in networks),
        key=lambda endpoint: networks[endpoint.network].ingress,
    )
    options = {network.target: network.options for network in task.template.networks}
    attachments = tuple(
        Attachment(
            network=NetworkId(endpoint.network),
            address=ip(endpoint.address),
            mac=endpoint.mac,
            interface=LATE_INTERFACE if endpoint.is_late else f"eth{position}",
            address_ipv6=ipv6_of(
                networks[endpoint.network], ip(endpoint.address), endpoint.address_ipv6
            )
            if task.template.takes_ipv6(endpoint.network)
            else None,
            settings=endpoint_settings(options.get(endpoint.network, {})),
        )
        for position, endpoint in enumerate(attached)
    )
    user = [networks[e.network] for e in attached if not networks[e.network].ingress]
    shut_in = bool(user) and all(network.internal for network in user)
    port = None
    if not shut_in:
        port = GatewayPort(
            address=gateway[offset],
            mac=mac_of(gateway[offset]),
            address_ipv6=way_out_6(attachments, gateway, offset),
            interface=f"eth{sum(not endpoint.is_late for endpoint in attached)}",
        )
    limits = task.template.limits
    return Sandbox(
        id=SandboxId(task.id),
        attachments=attachments,
        gateway=port,
        bytes_in=limits.network_in // 8,
        bytes_out=limits.network_out // 8,
        name_servers=tuple(map(ip, task.template.container.dns_servers)),
        manages_itself=any(map(manages_network, task.template.containers)),
        forwards=any(map(is_router, task.template.containers)),
        service=task.service,
        stack=task.service_labels.get(NAMESPACE, ""),
    )


def _published_ports(
    services: Iterable[ServiceView],
    networks: Networks,
    endpoints: Iterable[EndpointView],
    memo: Memo,
) -> Iterable[PublishedPort]:
    """The mesh's ports. During an update tasks of both versions answer, each at its own port."""
    ingress = next((n for n in networks.values() if n.ingress), None)
    if ingress is None:
        return
    ready: dict[ServiceId, list[EndpointView]] = {}
    for endpoint in endpoints:
        if endpoint.ready and endpoint.network == ingress.id:
            ready.setdefault(endpoint.service, []).append(endpoint)
    for service in services:
        backends = sorted(ready.get(service.id, ()), key=lambda e: int(ip(e.address)))
        ports = _ports_of(service, backends)
        make = partial(
            tuple, _with_ipv6(ports, backends, ingress) if ingress.subnet_ipv6 else ports
        )
        yield from memo.make((service.id, "ports"), (service.ports, backends), make)


def _ports_of(service: ServiceView, backends: Collection[EndpointView]) -> Iterator[PublishedPort]:
    """An older task that has neither the port nor its target is asked only if no other has it.

    Its program may listen there all the same, and a port without backends would refuse anyway.
    """
    current = tuple(ip(e.address) for e in backends if not e.ports)
    # By version, since there may be thousands of ports for each of hundreds of tasks.
    older = [
        (
            tuple(ip(e.address) for e in alike),
            {(p.published, p.protocol): p.target for p in ports},
            {(p.target, p.protocol) for p in ports},
        )
        for ports, alike in groupby((e for e in backends if e.ports), attrgetter("ports"))
    ]
    for port in service.ports:
        by_target = {port.target: current}
        for addresses, targets, listening in older:
            key = port.published, port.protocol
            if key in targets or (port.target, port.protocol) in listening:
                target = targets.get(key, port.target)
                by_target[target] = by_target.get(target, ()) + addresses
        if not any(by_target.values()):
            by_target[port.target] = tuple(one for some, _, _ in older for one in some)
        for target, addresses in by_target.items():
            yield PublishedPort(
                protocol=Protocol(port.protocol.value),
                port=port.published,
                target_port=target,
                backends=addresses,
                within=_within(port),
                interface=port.iface or None,
                service=service.id,
            )


def _with_ipv6(
    ports: Iterable[PublishedPort], backends: Iterable[EndpointView], ingress: NetworkView
) -> Iterator[PublishedPort]:
    """Give IPv6 backends to those of a service's *ports* at which all its tasks take that.

    Otherwise a few tasks would get all those clients. One that has not told yet does not count.
    """
    told = {ip(e.address): e.ipv6_ports for e in backends if e.ipv6_ports is not None}
    beside = {address: six for address in told if (six := ipv6_of(ingress, address))}
    for _, group in groupby(ports, attrgetter("protocol", "port", "within")):
        targets = list(group)
        is_served = all(
            port_name(port.protocol, port.target_port) in told[address]
            for port in targets
            for address in port.backends
            if address in told
        )
        for port in targets:
            found = (beside[address] for address in port.backends if address in told)
            yield replace(port, backends_ipv6=tuple(found)) if is_served else port


def port_name(protocol: Protocol, port: int) -> str:
    """As in Observation.ipv6_ports."""
    return f"{port}/{protocol.value}"


def _is_taken(
    port: PublishedPort | HostPort, local: Mapping[tuple[Protocol, int], list[HostPort]]
) -> bool:
    """Whether a standalone container had the port first: it keeps it, as a program would.

    One that is published on some address only leaves the others.
    """
    return bool(local) and any(
        other.within is None or other.within == port.within
        for other in local.get((port.protocol, port.port), ())
    )


def _host_ports(tasks: Iterable[TaskAssignment]) -> Iterable[HostPort]:
    for task in tasks:
        for port in task.ports:
            yield HostPort(
                protocol=Protocol(port.protocol.value),
                port=port.published,
                sandbox=SandboxId(task.id),
                target_port=port.target,
                within=_within(port),
                interface=port.iface or None,
            )


def _within(port: PortConfig) -> IPNetwork | None:
    if port.ip == "0.0.0.0":  # all IPv4 addresses, as with `run -p`
        return ipaddress.ip_network("0.0.0.0/0")
    return ipaddress.ip_network(port.ip) if port.ip else None


def _ingress(
    nodes: Iterable[NodeView],
    networks: Networks,
    vteps: Mapping[NodeId, IPAddress],
) -> Ingress | None:
    network = next((n for n in networks.values() if n.ingress), None)
    if network is None:
        return None
    gateways = tuple(
        IngressGateway(address=ip(node.ingress.address), mac=node.ingress.mac, vtep=vteps[node.id])
        for node in nodes
        if node.ingress is not None and node.ingress.network == network.id and node.id in vteps
    )
    return Ingress(network=NetworkId(network.id), gateways=gateways)
