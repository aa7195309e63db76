"""What the swarm has assigned to this host, as plain values for the container engine. Pure.

The engine must keep clear of the swarm's ports, subnets and names, but does not know its messages.
"""

from __future__ import annotations

from collections.abc import Container, Iterator

from swarmlet.cluster.assignment import Assignment
from swarmlet.cluster.session import ClusterView, Kind, NetworkView, ServiceView, TaskAssignment
from swarmlet.engine.records import Attachment
from swarmlet.model import Desired, Endpoint, TaskTemplate, endpoint_id
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class AssignedTask:
    id: str
    name: str
    desired: Desired
    template: TaskTemplate
    endpoints: tuple[Endpoint, ...]


def assigned_task(assignment: Assignment, id_: str) -> AssignedTask | None:
    task = assignment.find(Kind.TASK, id_, TaskAssignment)
    if task is None:
        return None
    return AssignedTask(task.id, task.name, task.desired, task.template, task.endpoints)


def assigned_ports(
    assignment: Assignment, attached: Container[str], kept: Container[tuple[str, int]]
) -> Iterator[tuple[str, int, str]]:
    """Yield protocol, number and user of each port that the swarm has on this host.

    A task that is to stop has its ports while it is *attached*. It stays assigned for its log.
    The routing mesh leaves out what a container has *kept* from before: (protocol, port).
    """
    for service in assignment.all(Kind.SERVICE, ServiceView):
        for port in service.ports:
            if (port.protocol.value, port.published) not in kept:
                yield port.protocol.value, port.published, f"service {service.name}"
    for task in assignment.all(Kind.TASK, TaskAssignment):
        if task.desired <= Desired.RUNNING or task.id in attached:
            for port in task.ports:
                yield port.protocol.value, port.published, f"task {task.name}"
    for cluster in assignment.all(Kind.CLUSTER, ClusterView):
        yield "udp", cluster.data_path_port, "the swarm, for its networks"


def assigned_subnets(assignment: Assignment) -> dict[str, str]:
    """The subnets of the swarm's networks that this host knows, with the networks' names."""
    return {
        text: view.name
        for view in assignment.all(Kind.NETWORK, NetworkView)
        for text in filter(None, (view.subnet, view.subnet_ipv6, *view.more_subnets))
    }


def networks_configured_by(assignment: Assignment, config: str) -> list[str]:
    """The names of the swarm's networks that take their addresses from the network *config*."""
    views = assignment.all(Kind.NETWORK, NetworkView)
    return [view.name for view in views if view.lan and view.lan.config == config]


def is_off_network(assignment: Assignment, container: str, has: Attachment) -> bool:
    """Whether a standalone *container* *has* an address that the managers do not give it."""
    is_held = has.swarm is not None and bool(has.address) and not assignment.remembered
    return is_held and endpoint_id(container, has.network) not in assignment.standalone_endpoints
