"""Which ports of this host the cluster, and programs beside us, use already. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator

from overlay.topology import Listener
from swarmlet.agent.assignment import Assignment
from swarmlet.agent.standalone.ports import Use
from swarmlet.cluster.session import ClusterView, Kind, ServiceView, TaskAssignment
from swarmlet.model import Desired


def uses_of_assignment(
    assignment: Assignment, attached: Container[str] = (), kept: Container[tuple[str, int]] = ()
) -> Iterator[Use]:
    """The mesh's ports, which every node answers, those of tasks of this node, and the swarm's.

    A task that is to stop has its ports while it is *attached*. It stays assigned for its log.
    The mesh leaves out what a container has *kept* from before: (protocol, port).
    """
    for service in assignment.all(Kind.SERVICE, ServiceView):
        for port in service.ports:
            if (port.protocol.value, port.published) not in kept:
                yield Use(port.protocol.value, "", port.published, f"service {service.name}")
    for task in assignment.all(Kind.TASK, TaskAssignment):
        if task.desired <= Desired.RUNNING or task.id in attached:
            for port in task.ports:
                yield Use(port.protocol.value, "", port.published, f"task {task.name}")
    for cluster in assignment.all(Kind.CLUSTER, ClusterView):
        yield Use("udp", "", cluster.data_path_port, "the swarm, for its networks")


def uses_of_programs(listeners: Iterable[Listener]) -> Iterator[Use]:
    for one in listeners:
        address = str(one.address or "")
        who = "another program of this host (address already in use)"
        yield Use(one.protocol.value, address, one.port, who)
