"""The conditions of services that may not have the data that their users expect. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.manager.constraints import first_unmet
from swarmlet.manager.replication import by_name
from swarmlet.manager.view import View
from swarmlet.manager.volumeplacement import nodes_text, split_volumes
from swarmlet.model import Service
from swarmlet.model.localvolumes import has_replicated_volumes, is_bound, written_directories

NOTE, WARNING, _ = Severity


def data_conditions(view: View) -> Iterator[Condition]:
    yield from _split(view)
    for service in sorted(view.state.services.values(), key=lambda one: one.spec.name):
        yield from _replaced(view, service)
        yield from _unbound(view, service)


def _split(view: View) -> Iterator[Condition]:
    state = view.state
    for volume, nodes in split_volumes(view):
        users = {state.services[id_].spec.name: node for id_, node in nodes.items()}
        where = (f"{name} on {nodes_text(view, [node])}" for name, node in sorted(users.items()))
        # Services that are each kept from the nodes of the others were meant to be apart.
        is_meant = all(
            first_unmet(state.services[id_].spec.task.placement, state.nodes[other])
            for id_, own in nodes.items()
            for other in (state.nodes.keys() & nodes.values()) - {own}
        )
        yield Condition(
            "volume-split",
            volume,
            NOTE if is_meant else WARNING,
            f"volume {volume} is split: its services do not see the same files",
            f"each node has a volume of that name: {', '.join(where)}",
            f"swarmlet volume ls --all-nodes --filter name={volume}",
        )


def _replaced(view: View, service: Service) -> Iterator[Condition]:
    """The note ends when the old volume is mounted again or removed, or a user accepts it."""
    if not service.replaced_volumes:
        return
    name, spec = service.spec.name, service.spec
    replicas = (one for told in view.replicas.values() for one in told)
    kept = {n for one in replicas for n in (*(one.volumes or ()), *one.directories)}
    kept = kept.union(by_name(view.state), *(one.volumes for one in view.state.bindings.values()))
    kept -= {mount.source for container in spec.task.containers for mount in container.mounts}
    if left := [volume for volume in service.replaced_volumes if volume in kept]:
        yield Condition(
            "volume-replaced",
            name,
            NOTE,
            f"service {name} got an empty volume in place of {', '.join(left)}",
            f"its files are kept; if that was meant, run `swarmlet service update --start-empty "
            f"{left[0]} {name}`",
            f"swarmlet service rollback {name}",
        )


def _unbound(view: View, service: Service) -> Iterator[Condition]:
    if service.binds_directories or len(view.state.nodes) == 1 or is_bound(service):
        return
    directories = written_directories(service, service.directories)
    if directories and not has_replicated_volumes(service):
        name = service.spec.name
        yield Condition(
            "service-unbound",
            name,
            NOTE,
            f"service {name} may move away from its directory {', '.join(directories)}",
            "an earlier release has created it; its next update binds it to its node, even one "
            "that changes nothing",
            f"swarmlet service update {name}",
        )
