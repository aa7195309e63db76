"""Networks of the swarm as users ask for them: made, found by a service, removed.

Each function fills a draft, or raises and changes nothing.
"""

from __future__ import annotations

import dataclasses
import ipaddress
from collections.abc import Iterable, Iterator
from itertools import chain, count

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.manager import attachments as containerendpoints
from swarmlet.manager.allocator import INGRESS_NAME, Allocator
from swarmlet.manager.changes import new_id
from swarmlet.manager.encryption import is_by_default, refuse_plain_nodes, refuse_without_wireguard
from swarmlet.manager.errors import Ambiguous, Conflicting
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.lookup import cluster_of, find_row, is_away, refuse_taken_name
from swarmlet.manager.subnets import (
    check_lan,
    check_wire,
    choose_vni,
    gateway_of,
    refuse_shared_ipv6,
    unique_ipv6,
)
from swarmlet.manager.updater import UNDER_WAY
from swarmlet.manager.view import is_wanted
from swarmlet.model import (
    Network,
    NetworkAttachment,
    NetworkId,
    NetworkSpec,
    NodeId,
    PublishMode,
    Service,
    ServiceSpec,
    Table,
    Task,
)
from swarmlet.model.networkoptions import flag_of, needs_ipv6
from swarmlet.model.objects import needs_proxy_address
from swarmlet.model.specs import Subnet
from swarmlet.model.subnets import longest_beside
from swarmlet.model.validation import VXLAN_OPTION, check_network_spec


def create(
    state: ClusterState,
    draft: Draft,
    spec: NetworkSpec,
    allocator: Allocator,
    leadership: Leadership,
) -> Network:
    """Raises Conflicting, SpecError."""
    check_network_spec(spec)
    refuse_taken_name(state, Table.NETWORK, spec.name)
    if spec.ingress and state.ingress is not None:
        name = state.ingress.spec.name
        raise Conflicting(
            f"ingress network ({name}) is already present; a swarm has one, so first "
            f"`network rm {name}`"
        )
    if spec.is_lan:
        check_lan(spec)
        check_wire(spec, state.networks.values())
    if spec.encrypted:
        refuse_plain_nodes(state, leadership.view.connections)
    return _new(state, draft, spec, allocator, leadership)


def _new(
    state: ClusterState,
    draft: Draft,
    spec: NetworkSpec,
    allocator: Allocator,
    leadership: Leadership,
) -> Network:
    if encrypted_by_default := is_by_default(state, spec):
        refuse_without_wireguard(state, leadership.view.connections)
    subnet, gateway = allocator.subnet(spec, cluster_of(state))
    now, id_ = leadership.now(), NetworkId(new_id(leadership.rng))
    network = Network(
        id=id_,
        spec=dataclasses.replace(spec, more=_with_gateways(spec.more, spec)),
        subnet=subnet,
        gateway=gateway,
        vni=choose_vni(state, id_, spec.options.get(VXLAN_OPTION, "")),
        ipvlan_flag=flag_of(spec.driver, spec.options),
        encrypted_by_default=encrypted_by_default,
        created_at=now,
        updated_at=now,
    )
    if spec.has_ipv4 and spec.ipv6:
        network = _with_ipv6(network, spec.subnet_ipv6 or unique_ipv6(leadership.rng))
    refuse_shared_ipv6(state, network)
    draft.put(network)
    allocator.network(network)
    return network


def _with_gateways(subnets: tuple[Subnet, ...], spec: NetworkSpec) -> tuple[Subnet, ...]:
    return tuple(dataclasses.replace(one, gateway=gateway_of(one, spec)) for one in subnets)


def _with_ipv6(network: Network, first: str) -> Network:
    """Give it IPv6 beside IPv4, with paired addresses where the subnet is large enough."""
    spec, subnet = network.spec, ipaddress.ip_network(first)
    pools = _with_gateways(dataclasses.replace(spec, subnet_ipv6=str(subnet)).subnets_ipv6, spec)
    if spec.is_lan:
        spec = dataclasses.replace(spec, gateway_ipv6=pools[0].gateway)
    longest = longest_beside(*(one.subnet for one in network.subnets))
    if subnet.prefixlen <= longest and not (spec.ip_range_ipv6 or spec.more_ipv6):
        pools = ()
    elif spec.ingress:  # every node is on it, whatever its release
        reason = f"the ingress network has one IPv6 subnet, /{longest} or larger, without a range"
        raise SpecError("ipam.config", reason)
    return dataclasses.replace(network, spec=spec, subnet_ipv6=str(subnet), pools_ipv6=pools)


def ensure_ingress(
    state: ClusterState,
    draft: Draft,
    spec: ServiceSpec,
    allocator: Allocator,
    leadership: Leadership,
) -> None:
    """Make the ingress network when the first service publishes a port, or has a route."""
    if lacks_ingress(state, spec):
        _new(state, draft, default_ingress(state), allocator, leadership)


def lacks_ingress(state: ClusterState, spec: ServiceSpec) -> bool:
    """Whether ensure_ingress() would make one for that service."""
    is_published = any(port.mode is PublishMode.INGRESS for port in spec.endpoint.ports)
    return state.ingress is None and (is_published or needs_proxy_address(spec.labels, spec.task))


def default_ingress(state: ClusterState) -> NetworkSpec:
    """The ingress network that nobody has asked for. A user's network may have taken its name."""
    taken = {network.spec.name for network in state.networks.values()}
    names = chain([INGRESS_NAME], (f"{INGRESS_NAME}-{number}" for number in count(2)))
    return NetworkSpec(name=next(name for name in names if name not in taken), ingress=True)


def unlist_ingress(state: ClusterState, draft: Draft) -> str:
    """List no ingress network before one is made: clients wait until the removed one is gone.

    Returns the name under which it was listed.
    """
    draft.put(dataclasses.replace(cluster_of(state), ingress_removed=True))
    return default_ingress(state).name


def remove(state: ClusterState, draft: Draft, network: NetworkId) -> str:
    """Return its name. Raises Conflicting while a service, a task or a container needs it."""
    return remove_all(state, draft, [network])


def remove_all(state: ClusterState, draft: Draft, ids: Iterable[NetworkId]) -> str:
    """As remove(), with one look at the tasks and services for all networks of a prune."""
    live = (task for task in state.tasks.values() if task.outcome is None)
    named: set[str] = {endpoint.network for task in live for endpoint in task.endpoints}
    named.update(a.target for one in state.services.values() for a in one.spec.task.networks)
    names = []
    for id_ in ids:
        current: Network = find_row(state, Table.NETWORK, id_)
        if id_ in named or current.spec.ingress:
            _refuse_in_use(state, current)
        names.append(_delete(state, draft, current))
    return " ".join(names)


def _refuse_in_use(state: ClusterState, current: Network) -> None:
    name = current.spec.name
    users = [s for s in state.services.values() if s.is_on(current)]
    if users:
        names = ", ".join(sorted(service.spec.name for service in users))
        raise Conflicting(f"network {name} is in use by service {names}; remove that first")
    if names := ", ".join(sorted({s.spec.name for s in _with_older_tasks(state, current.id)})):
        raise Conflicting(
            f"network {name} is in use by service {names}: a task of an earlier version is still "
            "on it; wait until that is replaced (see `service ps`)"
        )
    if any(_tasks_on(state, current.id)):
        raise Conflicting(
            f"network {name} has tasks that are still stopping; try again in a moment"
        )


def _delete(state: ClusterState, draft: Draft, current: Network) -> str:
    name, containers = current.spec.name, containerendpoints.on_network(state, current.id)
    if running := [row for row in containers if not is_away(state, row.node)]:
        names = ", ".join(
            sorted(f"{row.names[0]} on {_name_of(state, row.node)}" for row in running)
        )
        raise Conflicting(
            f"network {name} has active endpoints ({names}): stop or disconnect those first"
        )
    for row in containers:
        draft.delete(row)
    draft.delete(current)
    if current.spec.ingress:
        unlist_ingress(state, draft)
        for node in state.nodes.values():
            draft.put(dataclasses.replace(node, ingress=None))
    return name


def _name_of(state: ClusterState, node: NodeId) -> str:
    row = state.nodes.get(node)
    return (row.spec.name or row.facts.hostname) if row is not None else node


def is_being_left(state: ClusterState, network: NetworkId) -> bool:
    """Whether no service uses *network*, and the tasks on it will end without anybody's help."""
    return (
        any(_tasks_on(state, network))
        and not any(service.is_on(state.networks[network]) for service in state.services.values())
        and not any(
            service.update and service.update.phase not in UNDER_WAY
            for service in _with_older_tasks(state, network)
        )
    )


def _tasks_on(state: ClusterState, network: NetworkId) -> Iterator[Task]:
    """Those on *network* that have still to end. One of a node that is away may never, and goes
    when that node is back."""
    for task in state.tasks.values() if network in state.networks else ():
        for endpoint in task.endpoints if task.outcome is None else ():
            if endpoint.network == network and not is_away(state, task.node):
                yield task


def _with_older_tasks(state: ClusterState, network: NetworkId) -> Iterator[Service]:
    """The service of each task that is to go on there, where no service names *network*."""
    wanted = filter(is_wanted, _tasks_on(state, network))
    return (state.services[task.service] for task in wanted if task.service in state.services)


def with_ids(state: ClusterState, spec: ServiceSpec) -> ServiceSpec:
    """Return *spec* with each network's name or short id replaced by its id. Raises SpecError."""
    if spec.task.network_mode:
        return spec
    by_name = {network.spec.name: network.id for network in state.networks.values()}
    attachments: list[NetworkAttachment] = []
    for position, attachment in enumerate(spec.task.networks):
        path = f"task_template.networks[{position}].target"
        target = attachment.target
        id_ = target if target in state.networks else by_name.get(target)
        if id_ is None:
            begun = [one for one in state.networks if one.startswith(target)]
            if len(begun) > 1:
                raise SpecError(path, str(Ambiguous("network", target, len(begun))))
            id_ = next(iter(begun), None)
        if id_ is None:
            raise SpecError(
                path,
                f"network {target} not found in the swarm, and services are not on those of one "
                f"host; create it with `network create -d overlay {target}`",
            )
        network = state.networks[NetworkId(id_)].spec
        if not (network.has_ipv4 or spec.task.takes_ipv6(target)):
            raise SpecError(path, needs_ipv6(network.name, f"service {spec.name}"))
        if network.ingress:
            raise SpecError(path, "the ingress network is for published ports, not for services")
        if any(id_ == other.target for other in attachments):
            raise SpecError(path, f"network {target} is given twice")
        attachments.append(dataclasses.replace(attachment, target=id_))
    task = dataclasses.replace(spec.task, networks=tuple(attachments))
    return dataclasses.replace(spec, task=task)
