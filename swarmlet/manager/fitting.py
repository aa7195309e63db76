"""What a task needs, what a node has already, and why the one does not fit on the other.

Pure. The cheapest filters come before the others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import field, replace
from functools import partial
from typing import Any, TypeAlias

from swarmlet.manager import levels
from swarmlet.manager.encrypting import can_join
from swarmlet.manager.hosts import devices_of, lacks_protocol, ports_in_use
from swarmlet.manager.placement import unmet_constraint
from swarmlet.manager.view import View
from swarmlet.model import (
    Availability,
    Connection,
    Network,
    NetworkId,
    Node,
    NodeState,
    PortConfig,
    PublishMode,
    ServiceId,
    Task,
    TaskTemplate,
)
from swarmlet.model.devices import count_of, has, own_counts
from swarmlet.quickclass import dataclass
from swarmlet.state import ClusterState

#: (port, protocol) on the host itself
HostPort: TypeAlias = tuple[int, str]
#: A service, and the number of its version.
VersionId: TypeAlias = tuple[ServiceId, int]


@dataclass(frozen=True, slots=True)
class Version:
    """What every task of one version of a service needs."""

    id: VersionId
    template: TaskTemplate
    ports: tuple[PortConfig, ...]
    host_ports: frozenset[HostPort]  # that its spec names
    any_ports: tuple[str, ...]  # protocols of the ports that may be any free one
    devices: Mapping[str, int]  # how many it has for itself, by kind
    requests: tuple[str, ...]  # all devices that its containers name
    networks: tuple[Network, ...]
    has_checks: bool  # that older releases do not know
    has_climbing_targets: bool  # which they refuse


#: Not a Counter, which runs Python code for each key that it lacks: that is nearly each one here.
_counts: Callable[[], defaultdict[Any, int]] = partial(defaultdict, int)


@dataclass(slots=True)
class Load:
    """What is on one node already; grows while tasks are placed."""

    node: Node
    tasks: int = 0
    memory_bytes: int = 0
    nano_cpus: int = 0
    services: defaultdict[ServiceId, int] = field(default_factory=_counts)
    versions: defaultdict[VersionId, int] = field(default_factory=_counts)
    failures: defaultdict[VersionId, int] = field(default_factory=_counts)
    host_ports: set[HostPort] = field(default_factory=set)
    known_devices: tuple[str, ...] = ()
    devices: defaultdict[str, int] = field(default_factory=_counts)  # that tasks have alone

    def take(self, version: Version, *, stays: bool = True) -> None:
        """Add a task. One that is to stop has its share of the node until it has ended."""
        reserved = version.template.reserved
        self.memory_bytes += reserved.memory_bytes
        self.nano_cpus += reserved.nano_cpus
        self.host_ports |= version.host_ports
        for kind, count in version.devices.items():
            self.devices[count_of(self.known_devices, kind)[0]] += count
        if stays:
            self.tasks += 1
            self.services[version.id[0]] += 1
            self.versions[version.id] += 1

    def without(self, version: Version) -> Load:
        """Return the load as why_full() would find it after one task of *version* has ended."""
        devices, services = self.devices.copy(), self.services.copy()
        services[version.id[0]] = max(0, services[version.id[0]] - 1)
        for kind, count in version.devices.items():
            devices[count_of(self.known_devices, kind)[0]] -= count
        return replace(
            self,
            memory_bytes=self.memory_bytes - version.template.reserved.memory_bytes,
            nano_cpus=self.nano_cpus - version.template.reserved.nano_cpus,
            services=services,
            host_ports=self.host_ports - version.host_ports,
            devices=devices,
        )


def host_ports(ports: Iterable[PortConfig]) -> frozenset[HostPort]:
    return frozenset(
        (port.published, port.protocol.value)
        for port in ports
        if port.mode is PublishMode.HOST and port.published
    )


def any_ports(ports: Iterable[PortConfig]) -> tuple[str, ...]:
    """The protocols of the ports for which each task gets a free one of its node."""
    return tuple(
        port.protocol.value
        for port in ports
        if port.mode is PublishMode.HOST and not port.published
    )


def read_version(state: ClusterState, task: Task) -> Version | None:
    """All that is asked of each node for *task* and its like; None if its template is gone."""
    template = state.template_of(task)
    if template is None:
        return None
    ports = state.asked_ports_of(task)
    requests = tuple(one for container in template.containers for one in container.devices)
    networks = [state.networks.get(NetworkId(one.target)) for one in template.overlays]
    if any(port.mode is PublishMode.INGRESS for port in ports):
        networks.append(state.ingress)
    return Version(
        id=(task.service, task.spec_version),
        template=template,
        ports=ports,
        host_ports=host_ports(ports),
        any_ports=any_ports(ports),
        devices=own_counts(requests),
        requests=requests,
        networks=tuple(filter(None, networks)),
        has_checks=levels.has_checks(template),
        has_climbing_targets=levels.has_climbing_targets(template),
    )


def why_away(view: View, node: Node) -> str | None:
    """Why *node* takes no task at all now."""
    if node.state is NodeState.DOWN:
        return "down"
    if view.connections.get(node.id) is Connection.DISCONNECTED:
        return "disconnected"
    if node.spec.availability is not Availability.ACTIVE:
        return f"availability {node.spec.availability}"
    return None


def why_unfit(view: View, node: Node, version: Version) -> str | None:
    """Why *node* cannot run such a task, however little it has to do."""
    if away := why_away(view, node):
        return away
    unmet = unmet_constraint(version.template, node)
    if unmet is not None:
        return f"constraint {unmet}"
    if version.template.companions and node.facts.schema < levels.COMPANIONS:
        return "older release, which runs one container a task"
    if node.facts.schema < levels.CHECKS and version.has_checks:
        return "older release, which does not know these checks"
    if node.facts.schema < levels.CLIMBING_TARGETS and version.has_climbing_targets:
        return "older release, which refuses a target with '..'"
    for request in version.requests:
        if not has(devices_of(view, node.id), request):
            return f"no device {request}"
    if version.ports and (protocol := lacks_protocol(view, node.id, version.ports)):
        return f"no {protocol.upper()} in the kernel"
    for network in version.networks:
        if not can_join(node, network):
            return "no WireGuard for an encrypted network"
        if unknown := levels.unknown_of(network, node):
            return unknown
    # On the host's own network a task of the service may be that program.
    if version.host_ports and not version.template.network_mode:
        for port, protocol in sorted(version.host_ports & ports_in_use(view, node.id)):
            return f"port {port}/{protocol} in use by another program"
    return None


def why_full(load: Load, version: Version) -> str | None:
    """Why a node that can run such a task cannot take another one now."""
    facts, reserved = load.node.facts, version.template.reserved
    if reserved.nano_cpus and load.nano_cpus + reserved.nano_cpus > facts.nano_cpus:
        return "insufficient cpu"
    if reserved.memory_bytes and load.memory_bytes + reserved.memory_bytes > facts.memory_bytes:
        return "insufficient memory"
    for kind, count in version.devices.items():
        whole, most = count_of(load.known_devices, kind)
        if load.devices[whole] + count > most:
            return f"insufficient {whole}"
    if load.host_ports & version.host_ports:
        return "host port in use"
    most = version.template.placement.max_replicas_per_node
    if most and load.services[version.id[0]] >= most:
        return "max replicas per node"
    return None
