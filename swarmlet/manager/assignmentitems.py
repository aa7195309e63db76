"""Turns rows of the state into the items that nodes are sent: tasks, networks and
endpoints. Pure.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace
from functools import partial
from operator import is_

from swarmlet.cluster.session import (
    EndpointView,
    ItemKey,
    Kind,
    LanView,
    NetworkView,
    NodeView,
    ServiceNetwork,
    ServiceView,
)
from swarmlet.cluster.state import ClusterState
from swarmlet.manager.assignmentdiffs import Body, Packer
from swarmlet.manager.decisions import Attempt, Steps
from swarmlet.manager.filters import VersionId, version_id
from swarmlet.manager.nodetasks import Member
from swarmlet.manager.view import View
from swarmlet.model import (
    NAMESPACE,
    ContainerEndpoint,
    Network,
    NetworkId,
    Node,
    NodeId,
    NodeState,
    PortConfig,
    PublishMode,
    Replicated,
    Service,
    ServiceId,
    Table,
    Task,
    TaskId,
    TaskTemplate,
    endpoint_id,
    revision_id,
)
from swarmlet.model.networkoptions import PARENT_OPTION, mode_of
from swarmlet.model.validation import MTU_OPTION
from swarmlet.util.mapdiff import differing
from swarmlet.util.records import dataclass


def node_view(node: Node) -> NodeView:
    return NodeView(
        id=node.id,
        name=node.spec.name or node.facts.hostname,
        address=node.facts.address,
        port=node.facts.port,
        ingress=node.ingress,
        role=node.present_role,
        underlay_mtu=node.facts.underlay_mtu,
        tunnel_keys=node.facts.tunnel_keys,
        detour_address=node.facts.detour_address,
        detour_key=node.facts.detour_key,
        data_address=node.facts.data_address,
    )


def displaced(nodes: Iterable[Node]) -> set[NodeId]:
    """The nodes that are down, and whose address another has had since.

    A host that joins again is a new node, and its old one stays until it is removed.
    """
    found: set[NodeId] = set()
    taken: set[str] = set()
    for node in sorted(nodes, key=lambda n: (n.state is NodeState.DOWN, -n.state_since, n.id)):
        addresses = {node.facts.address, node.facts.data_address} - {""}
        if node.state is NodeState.DOWN and addresses & taken:
            found.add(node.id)
        taken |= addresses
    return found


def displaced_view(node: Node) -> NodeView:
    """It is nowhere: else its keys, its tasks and its death would count as the other's."""
    return replace(node_view(node), address="", data_address="", detour_key="", underlay_mtu=0)


def network_view(network: Network) -> NetworkView:
    return NetworkView(
        id=network.id,
        name=network.spec.name,
        vni=network.vni,
        subnet=network.subnet,
        gateway=network.gateway,
        ingress=network.spec.ingress,
        internal=network.spec.internal,
        mtu=int(network.spec.options.get(MTU_OPTION, 0)),
        encrypted=network.encrypted,
        subnet_ipv6=network.subnet_ipv6,
        multicast=network.spec.multicast,
        more_subnets=tuple(one.subnet for one in network.more),
        lan=_lan_view(network) if network.spec.is_lan else None,
    )


def _lan_view(network: Network) -> LanView:
    spec = network.spec
    return LanView(
        driver=spec.driver,
        mode=mode_of(spec.driver, spec.options),
        parent=spec.options[PARENT_OPTION],
        config=spec.config_from,
        gateway_ipv6=spec.gateway_ipv6,
        flag=network.ipvlan_flag,
        more_gateways=tuple(one.gateway for one in network.more),
    )


def container_endpoint_view(row: ContainerEndpoint) -> EndpointView:
    return EndpointView(
        task=TaskId(row.container),
        service=ServiceId(""),
        slot=0,
        node=row.node,
        network=row.endpoint.network,
        address=row.endpoint.address,
        mac=row.endpoint.mac,
        ready=True,
        names=row.names,
        address_ipv6=row.endpoint.address_ipv6 or row.address_ipv6,
    )


def service_view(service: Service, listens: int = 0) -> ServiceView:
    virtual = {v.network: v.address for v in service.virtual_addresses}
    virtual_ipv6 = {v.network: v.address_ipv6 for v in service.virtual_addresses}
    networks = tuple(
        ServiceNetwork(
            network=NetworkId(attachment.target),
            address=virtual.get(NetworkId(attachment.target), ""),
            aliases=attachment.aliases,
            address_ipv6=virtual_ipv6.get(NetworkId(attachment.target), ""),
        )
        for attachment in service.spec.task.overlays
    )
    ports = of_mode(service.ports, PublishMode.INGRESS)
    return ServiceView(
        id=service.id,
        name=service.spec.name,
        networks=networks,
        ports=ports,
        inner=service.spec.endpoint.inner,
        listens=listens,
        stack=service.spec.labels.get(NAMESPACE, ""),
    )


def of_mode(ports: Iterable[PortConfig], mode: PublishMode) -> tuple[PortConfig, ...]:
    return tuple(port for port in ports if port.mode is mode)


# What the items of a task are made from, beside the task.
#
# Most changes of a service (its replicas, the state of its update, a newer version) alter nothing
# that nodes are told of the tasks which it has, and a new secret alters nothing at all. Their
# edition is then the very object of before, by which a memo knows that thousands need not be packed
# again.


TABLES = Table.SERVICE, Table.REVISION, Table.SECRET, Table.CONFIG


class TaskInputs(dict[VersionId, object]):
    """Those of some *versions*."""

    def __init__(
        self, state: ClusterState, versions: Iterable[VersionId], before: TaskInputs | None
    ) -> None:
        self._tables: tuple[object, ...] = tuple(map(state.tables.get, TABLES))
        #: The very object of before, unless a version that both have is in another edition.
        self.stamp: object = before.stamp if before else object()
        known: dict[VersionId, object] = before or {}
        is_same = before is not None and all(map(is_, self._tables, before._tables, strict=False))
        for id_ in versions:
            if (old := known.get(id_)) is None:
                self[id_] = _inputs(state, id_)
            elif is_same or (new := _inputs(state, id_)) == old:
                self[id_] = old
            else:
                self[id_], self.stamp = new, object()


def _inputs(state: ClusterState, id_: VersionId) -> object:
    """All that assignments.py and logretention.py read in TABLES for a task of that version."""
    service, found = state.services.get(id_[0]), list[object]()
    if service is not None:
        spec = service.spec
        run = service.spec_version if spec.is_job else None
        found += spec.name, spec.labels, service.registry_auth, service.ports, run
        found += spec.mode == Replicated(0), spec.offline
    if service is not None and service.spec_version == id_[1]:
        template, ports = service.spec.task, service.ports
    elif (revision := state.revisions.get(revision_id(*id_))) is not None:
        template, ports = revision.task, revision.ports
    else:
        return found
    for container in template.containers:
        found += [state.find(Table.SECRET, one.id) for one in container.secrets]
        found += [state.find(Table.CONFIG, one.id) for one in container.configs]
    return template, ports, found


# What nodes are told of the tasks on a network.
#
# It is made from what they were told of an earlier view, and from the tasks that differ.


#: To pack one takes longer than a look at a task.
ENDPOINTS_A_STEP = 400
#: Of a template for a host name that is told to all nodes, each of which fills it in.
HOSTNAME_CHARACTERS_MAX = 255


@dataclass(frozen=True, slots=True, eq=False)
class Told:
    """The *items* of the *members* of one network, but for those that *failed*.

    *task_inputs* are those that the items were made in, and *versions* counts the members.
    """

    members: Mapping[TaskId, Member]
    items: dict[ItemKey, Body]
    versions: Counter[VersionId]
    task_inputs: Mapping[VersionId, object]
    failed: tuple[TaskId, ...] = ()

    @property
    def services(self) -> set[ServiceId]:
        return {service for service, _ in self.versions}


NOBODY = Told({}, {}, Counter(), {})


class Endpoints:
    """Those of one view."""

    def __init__(
        self, view: View, task_inputs: TaskInputs, packer: Packer, attempt: Attempt
    ) -> None:
        self._view, self._state = view, view.state
        self._task_inputs = task_inputs
        self._packer = packer
        self._attempt = attempt
        self._ingress = view.state.ingress
        self._ports: dict[VersionId, tuple[PortConfig, ...]] = {}
        self._packed = 0

    def tell(self, network: NetworkId, members: Mapping[TaskId, Member], old: Told) -> Steps[Told]:
        """Return *old* itself if nothing in it has changed and nothing failed."""
        changed = dict.fromkeys([*differing(old.members, members), *old.failed])
        inputs_of = self._task_inputs.get
        if revised := {id_ for id_, then in old.task_inputs.items() if inputs_of(id_) is not then}:
            changed |= {id_: None for id_, one in members.items() if version_id(one[0]) in revised}
        if not changed:
            return old
        items, versions, failed = dict(old.items), old.versions.copy(), []
        for id_ in changed:
            self._packed += 1
            if self._packed % ENDPOINTS_A_STEP == 0:
                yield
            key, body = ItemKey(Kind.ENDPOINT, endpoint_id(id_, network)), None
            if was := old.members.get(id_):
                versions[version_id(was[0])] -= 1
            if member := members.get(id_):
                versions[version_id(member[0])] += 1
                body = self._attempt(member[0], partial(self._pack, member[0], network))
                if body is None:
                    failed.append(id_)
            if body is None:
                items.pop(key, None)
            else:
                items[key] = body
        versions = +versions
        task_inputs = {id_: inputs_of(id_) for id_ in versions}
        return Told(members, items, versions, task_inputs, tuple(failed))

    def _pack(self, task: Task, network: NetworkId) -> Body:
        return self._packer.pack(self._endpoint(task, network))

    def _endpoint(self, task: Task, network: NetworkId) -> EndpointView:
        (endpoint,) = (e for e in task.endpoints if e.network == network)
        view, template = self._view, self._state.template_of(task)
        ingress = self._ingress if self._ingress and self._ingress.id == network else None
        return EndpointView(
            task=task.id,
            service=task.service,
            slot=task.slot,
            node=task.node,
            network=network,
            address=endpoint.address,
            mac=endpoint.mac,
            # A guess counts only for nodes that know no better, as those that have just booted.
            ready=view.is_seen_ready(task) if view.after_boot else view.is_ready(task),
            ports=self._older_ports(task) if ingress else (),
            hostname="" if ingress else _hostname(template),  # nothing has a name there
            takes_ipv6=template is None or template.takes_ipv6(network),
            address_ipv6=endpoint.address_ipv6,
            ipv6_ports=view.ipv6_ports_of(task) if ingress and ingress.subnet_ipv6 else (),
            opening=not ingress and view.is_opening(task),
            presumed=view.is_presumed_ready(task),
            lost=view.is_lost(task),
        )

    def _older_ports(self, task: Task) -> tuple[PortConfig, ...]:
        """What *task* publishes on all nodes, if its service has changed that since."""
        service = self._state.services.get(task.service)
        if service is None or service.spec_version == task.spec_version:
            return ()
        if (id_ := version_id(task)) not in self._ports:
            ports = of_mode(self._state.asked_ports_of(task), PublishMode.INGRESS)
            self._ports[id_] = ports if ports != of_mode(service.ports, PublishMode.INGRESS) else ()
        return self._ports[id_]


def _hostname(template: TaskTemplate | None) -> str:
    hostname = template.container.hostname if template else ""
    return hostname if len(hostname) <= HOSTNAME_CHARACTERS_MAX else ""
