"""The scheduler's filters: what a task needs, what a node has, and why the task does not fit.

Pure. The cheapest filters come before the others.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import field, replace
from functools import partial
from operator import attrgetter
from typing import Any, TypeAlias

from swarmlet.cluster.state import ClusterState
from swarmlet.manager import levels
from swarmlet.manager.constraints import first_unmet
from swarmlet.manager.encryption import can_encrypt
from swarmlet.manager.hostconflicts import (
    devices_of,
    emulated_by,
    lacks_protocol,
    ports_in_use,
    rebooting_node,
    shuts_down,
)
from swarmlet.manager.lookup import is_on_ingress
from swarmlet.manager.updateorder import starts_first
from swarmlet.manager.view import View
from swarmlet.model import (
    Availability,
    Connection,
    NetworkId,
    Node,
    NodeState,
    Placement,
    PortConfig,
    PublishMode,
    ServiceId,
    Task,
    TaskTemplate,
)
from swarmlet.model.devices import count_of, has, task_counts
from swarmlet.model.identifiers import digest_in
from swarmlet.model.subnets import SANDBOXES_MAX
from swarmlet.util.records import dataclass

#: (port, protocol) on the host itself
HostPort: TypeAlias = tuple[int, str]
#: A service, and the number of its version.
VersionId: TypeAlias = tuple[ServiceId, int]
version_id: Callable[[Task], VersionId] = attrgetter("service", "spec_version")

BRIDGE_FULL = "too many containers on networks"


@dataclass(frozen=True, slots=True)
class Needs:
    """What a task asks of a node, however little that has to do.

    It names no service and no network, so that it is equal for many services: for those the nodes
    are filtered once.
    """

    placement: Placement  # without the most tasks on a node, which depends on what that has
    devices: tuple[str, ...]  # all that its containers name
    protocols: tuple[str, ...]  # of its ports
    is_encrypted: bool  # one of its networks is
    free_ports: frozenset[HostPort]  # that no other program may have
    #: That its images are made for; none if that is not known, or shall not count.
    architectures: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Version:
    """What every task of one version of a service needs."""

    id: VersionId
    template: TaskTemplate
    needs: Needs
    host_ports: frozenset[HostPort]  # that its spec names
    any_ports: tuple[str, ...]  # protocols of the ports that may be any free one
    devices: Mapping[str, int]  # how many it has for itself, by kind
    bridge_ports: int  # of its host's bridge: one, if it has a network of its own
    starts_first: bool = False  # its tasks are placed while their predecessors still count


#: Not a Counter, which runs Python code for each key that it lacks: that is nearly each one here.
_counts: Callable[[], defaultdict[Any, int]] = partial(defaultdict, int)


@dataclass(slots=True)
class Load:
    """What is on one node already; grows while tasks are placed."""

    node: Node
    tasks: int = 0
    memory_bytes: int = 0
    nano_cpus: int = 0
    bridge_ports: int = 0
    services: defaultdict[ServiceId, int] = field(default_factory=_counts)
    versions: defaultdict[VersionId, int] = field(default_factory=_counts)
    failures: defaultdict[VersionId, int] = field(default_factory=_counts)
    host_ports: set[HostPort] = field(default_factory=set)
    known_devices: tuple[str, ...] = ()
    devices: defaultdict[str, int] = field(default_factory=_counts)  # that tasks have alone
    is_altered: bool = False  # since it was counted (taskindex.py)

    def take(self, version: Version, tasks: int = 1, *, stays: bool = True) -> None:
        """Add so many *tasks*. One that is to stop has its share of the node until it has ended."""
        reserved, self.is_altered = version.template.reserved, True
        self.memory_bytes += tasks * reserved.memory_bytes
        self.nano_cpus += tasks * reserved.nano_cpus
        self.bridge_ports += tasks * version.bridge_ports
        self.host_ports |= version.host_ports
        for kind, count in version.devices.items():
            self.devices[count_of(self.known_devices, kind)[0]] += tasks * count
        if stays:
            self.tasks += tasks
            self.services[version.id[0]] += tasks
            self.versions[version.id] += tasks

    def blame(self, version: VersionId, failures: int) -> None:
        self.failures[version] += failures
        self.is_altered = True

    def peers(self, version: Version) -> int:
        """The tasks here that count first when one of *version* is spread.

        With start-first not those of older versions, which are about to go. With stop-first all, as
        in Docker: so a task takes the gap that its predecessor has left, where its volumes are.
        """
        if version.starts_first:
            return self.versions.get(version.id, 0)
        return self.services.get(version.id[0], 0)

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
            bridge_ports=self.bridge_ports - version.bridge_ports,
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
    if is_on_ingress(state, task):
        networks.append(state.ingress)
    needs = Needs(
        placement=replace(template.placement, max_replicas_per_node=0),
        devices=requests,
        protocols=tuple(dict.fromkeys(port.protocol.value for port in ports)),
        is_encrypted=any(one.encrypted for one in networks if one),
        # On the host's own network a task of the service may be that program.
        free_ports=frozenset() if template.network_mode else host_ports(ports),
    )
    return Version(
        id=(task.service, task.spec_version),
        template=template,
        needs=needs,
        host_ports=host_ports(ports),
        any_ports=any_ports(ports),
        devices=task_counts(template) if requests else {},
        bridge_ports=0 if template.network_mode else 1,
        starts_first=task.service in state.services and starts_first(state.services[task.service]),
    )


def is_mixed(state: ClusterState) -> bool:
    """Whether the swarm has nodes of several architectures."""
    return len({node.facts.architecture for node in state.nodes.values()} - {""}) > 1


def architectures_of(
    template: TaskTemplate, runs_on: Mapping[str, frozenset[str]]
) -> frozenset[str] | None:
    """Those that run all images of *template*; None while one of them is being looked up."""
    digests = {digest_in(container.image) for container in template.containers} - {""}
    if not digests <= runs_on.keys():
        return None
    known = [runs_on[digest] for digest in digests if runs_on[digest]]
    return frozenset.intersection(*known) if known else frozenset()


def why_away(view: View, node: Node) -> str | None:
    """Why *node* takes no task at all now."""
    if node.state is NodeState.DOWN:
        return "down"
    if view.connections.get(node.id) is Connection.DISCONNECTED:
        return "disconnected"
    if shuts_down(view, node.id):
        return "shutting down"
    if node.id == rebooting_node(view.state):
        return "rebooting"
    if node.witness:
        return "witness"
    if node.spec.availability is not Availability.ACTIVE:
        return f"availability {node.spec.availability}"
    if levels.is_outdated(node):
        return "release too old"
    return None


def why_unfit(view: View, node: Node, needs: Needs) -> str | None:
    """Why *node* cannot run a task with such *needs*, however little it has to do."""
    if away := why_away(view, node):
        return away
    unmet = first_unmet(needs.placement, node)
    if unmet is not None:
        return f"constraint {unmet}"
    if needs.architectures and needs.architectures.isdisjoint(
        (node.facts.architecture, *emulated_by(view, node.id))
    ):
        return f"image not for {node.facts.architecture}"
    for request in needs.devices:
        if not has(devices_of(view, node.id), request):
            return f"no device {request}"
    if needs.protocols and (protocol := lacks_protocol(view, node.id, needs.protocols)):
        return f"no {protocol.upper()} in the kernel"
    if needs.is_encrypted and not can_encrypt(node):
        return "no WireGuard for an encrypted network"
    if needs.free_ports:
        for port, protocol in sorted(needs.free_ports & ports_in_use(view, node.id)):
            return f"port {port}/{protocol} in use by another program"
    return None


def size_of(version: Version) -> Hashable:
    """All that why_full() reads of *version*: of equal sizes it says the same."""
    template = version.template
    own = version.id if template.placement.max_replicas_per_node else None
    devices = tuple(version.devices.items())
    return template.reserved, devices, version.host_ports, version.bridge_ports, own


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
    if version.bridge_ports and load.bridge_ports >= SANDBOXES_MAX:
        return BRIDGE_FULL
    return None
