"""Rows of the state as nodes are told of them. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from swarmlet.cluster.session import (
    EndpointView,
    LanView,
    NetworkView,
    NodeView,
    ServiceNetwork,
    ServiceView,
)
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
    Service,
    ServiceId,
    TaskId,
)
from swarmlet.model.lans import PARENT_OPTION, mode_of
from swarmlet.model.validation import MTU_OPTION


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
