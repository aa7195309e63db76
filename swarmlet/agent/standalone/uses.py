"""Which ports of this host the cluster, and programs beside us, use already. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from overlay.topology import Listener
from swarmlet.agent.assignment import Assignment
from swarmlet.agent.standalone.ports import Use
from swarmlet.session import ClusterView, Kind, ServiceView, TaskAssignment


def uses_of_assignment(assignment: Assignment) -> Iterator[Use]:
    """The mesh's ports, which every node answers, those of tasks of this node, and the swarm's."""
    for service in assignment.all(Kind.SERVICE, ServiceView):
        for port in service.ports:
            yield Use(port.protocol.value, "", port.published, f"service {service.name}")
    for task in assignment.all(Kind.TASK, TaskAssignment):
        for port in task.ports:
            yield Use(port.protocol.value, "", port.published, f"task {task.name}")
    for cluster in assignment.all(Kind.CLUSTER, ClusterView):
        yield Use("udp", "", cluster.data_path_port, "the swarm, for its networks")


def uses_of_programs(listeners: Iterable[Listener]) -> Iterator[Use]:
    for one in listeners:
        address = str(one.address or "")
        who = "another program of this host (address already in use)"
        yield Use(one.protocol.value, address, one.port, who)
