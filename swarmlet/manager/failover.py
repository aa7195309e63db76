"""Whether another node could take over a replicated volume with its tasks now, without the uplink.

Pure. A volume is only called healthy if one could, and a host that shuts down hands it to that one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarmlet.manager.filters import Load, Version, read_version, why_away, why_full, why_unfit
from swarmlet.manager.hostconflicts import devices_of
from swarmlet.manager.imagecopies import has_part
from swarmlet.manager.view import View, is_wanted
from swarmlet.manager.volumecopies import Storage
from swarmlet.model import Node, NodeId, ReplicatedVolume, Service, Task, TaskId


def next_task(service: Service) -> Task:
    """Return a task like the next one of *service*, which may have none now."""
    return Task(id=TaskId(service.id), service=service.id, spec_version=service.spec_version)


def why_no_takeover(
    storage: Storage, volumes: Iterable[ReplicatedVolume], tasks: Collection[Task], id_: NodeId
) -> str:
    """Say why the node *id_* cannot run *tasks* with their *volumes* now; "" if it can."""
    view, node = storage.view, storage.view.state.nodes[id_]
    for volume in volumes:
        if id_ not in volume.in_sync or storage.has_failed(volume, id_):
            return f"no copy of {volume.name} in sync"
        if storage.is_name_taken(volume, id_):
            return f"it has a plain volume {volume.name}: back that up and remove it"
    versions = list(filter(None, (read_version(view.state, task) for task in tasks)))
    load = load_of(view, node) if any(map(_takes_room, versions)) else None
    for version in versions:
        if reason := why_unfit(view, node, version.needs) or _missing_image(view, node, version):
            return reason
        if load is not None:
            if full := why_full(load, version):
                return full
            load.take(version)
    return why_away(view, node) or ""


def _missing_image(view: View, node: Node, version: Version) -> str:
    for container in version.template.containers if view.holders is not None else ():
        name, _, digest = container.image.partition("@")
        is_held = node.id in (view.holders or {}).get(digest, ())
        if digest and not (
            is_held and has_part(view.lacks, node.id, digest, node.facts.architecture)
        ):
            return f"it does not have the image {name} yet"
    return ""


def _takes_room(version: Version) -> bool:
    reserved = version.template.reserved
    return bool(
        reserved.memory_bytes or reserved.nano_cpus or version.host_ports or version.devices
    )


def load_of(view: View, node: Node) -> Load:
    load = Load(node, known_devices=devices_of(view, node.id))
    for task in view.state.tasks.values():
        if task.node == node.id and is_wanted(task) and (version := read_version(view.state, task)):
            load.take(version)
    return load
