"""Finds the updates of a service that would harm its data. Pure.

One mounts an empty volume where the service had its files. The other starts a second writer on the
volume of a service that was made for one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from pathlib import PurePosixPath

from swarmlet.agent.replicavolumes import belongs_to, is_at
from swarmlet.manager import history
from swarmlet.manager.bindings import found_volumes
from swarmlet.manager.replication import by_name
from swarmlet.manager.view import View, is_wanted
from swarmlet.manager.volumeplacement import Survey, nodes_text
from swarmlet.model import NAMESPACE, Mount, MountType, NodeId, OfflinePolicy, Service, ServiceSpec
from swarmlet.model.localvolumes import (
    SHARE_VOLUMES,
    has_several,
    is_claim,
    is_of_one_node,
    shares_volumes,
    written_paths,
)
from swarmlet.model.replicatedvolumes import asks_for_copies, named_mounts, volume_name
from swarmlet.util.records import dataclass

#: Replicas of one service whose volumes are looked at. The others have the same mounts.
REPLICAS_LOOKED_AT = 32


@dataclass(frozen=True, slots=True)
class Replacement:
    """On *node*, the volume *new* is mounted where the volume or directory *old* was."""

    node: NodeId
    target: str
    old: str
    new: str  # "": one without a name


def _mounts(spec: ServiceSpec) -> list[Mount]:
    return [mount for container in spec.task.containers for mount in container.mounts]


def unmounted(current: Service, spec: ServiceSpec) -> set[str]:
    """Return the targets at which *current* has its data, and *spec* mounts nothing."""
    data = (one for one in _mounts(current.spec) if one.type is not MountType.TMPFS and one.source)
    return {one.target for one in data if not one.read_only} - {m.target for m in _mounts(spec)}


def replacements(
    view: View, current: Service, spec: ServiceSpec, declared: Iterable[str] = ()
) -> list[Replacement]:
    """Return where *spec* mounts another volume than *current* does, with or without files.

    At the paths that its image has *declared* with VOLUME, a mount that is taken away leaves an
    anonymous volume.
    """
    before, after = _mounts(current.spec), _mounts(spec)
    targets = [mount.target for mount in after]
    hidden = [mount.target for mount in before]
    for path in map(PurePosixPath, declared):
        if any(map(path.is_relative_to, hidden)) and not any(map(path.is_relative_to, targets)):
            after.append(Mount(type=MountType.VOLUME, target=str(path)))
    known = {(mount.type, mount.source, mount.target) for mount in before}
    added = [
        mount
        for mount in after
        if mount.type is MountType.VOLUME and "device" not in mount.driver_options
        if (mount.type, mount.source, mount.target) not in known
    ]
    if not added or spec.offline is OfflinePolicy.MOVE:
        return []
    still, paths = {mount.source for mount in after} - {""}, written_paths(current.spec)
    found, replicated = list[Replacement](), by_name(view.state)
    for slot, node, reported in list(_replicas(view, current))[:REPLICAS_LOOKED_AT]:
        for mount in added:
            new, target = volume_name(mount.source, current, slot), PurePosixPath(mount.target)
            unnamed = [name for name in reported if is_at(name, current.spec.name, mount.target)]
            olds = unnamed if mount.source else []
            for old in before:
                path = PurePosixPath(old.target)
                is_near = path.is_relative_to(target) or target.is_relative_to(path)
                if old.source and target.is_relative_to(path):
                    olds = [name for name in olds if name not in unnamed]  # the mount hid those
                if not (path == target or (is_near and old.source not in still)):
                    continue
                if old.source in paths:
                    olds.append(old.source)
                elif old.type is MountType.VOLUME and "device" not in old.driver_options:
                    olds.append(volume_name(old.source, current, slot))
            if new or not mount.source:
                new = new or next(iter(unnamed), "")
                found += (
                    Replacement(node, mount.target, old, new)
                    for old in olds
                    if old not in ("", new) and (node or old in replicated)
                )
    return found


def nodes_of(view: View, service: Service) -> list[NodeId]:
    """The nodes that are up and have run *service*, and so have its image."""
    return [node for _, node, _ in _replicas(view, service) if view.is_up(node)]


def _replicas(view: View, service: Service) -> Iterator[tuple[int, NodeId, tuple[str, ...]]]:
    """Yield the slot and the node of each replica, with the volumes that the node has reported."""
    state, places = view.state, dict[tuple[int, NodeId], tuple[str, ...]]()
    for row in state.bindings.values():
        if row.service_id == service.id and row.node:
            places[row.slot, row.node] = row.volumes
    bound = {slot for slot, _ in places}
    for task in state.tasks.values():
        is_own = task.service == service.id and task.node and task.slot not in bound
        if is_own and (is_wanted(task) or service.spec.is_job):
            told = (one for one in view.replicas.get(task.node, ()) if one.task == task.id)
            places[task.slot, task.node] = next((one.volumes or () for one in told), ())
    nodes = found_volumes(view, service).values()
    for (slot, node), volumes in (places or {(1, min(nodes, default=NodeId(""))): ()}).items():
        yield slot, node, volumes


def empties(
    view: View, current: Service, one: Replacement, survey: Survey, moves_to: Mapping[str, NodeId]
) -> bool:
    """Whether the old volume has files, and the new one has none where the replica will run."""
    if not {one.old, one.new}.isdisjoint(survey.remote | survey.devices):
        return False
    replicated = by_name(view.state)

    def has_files(name: str, node: NodeId, *, if_unknown: bool) -> bool:
        if volume := replicated.get(name):
            return survey.files.get(volume.writer, {}).get(name, volume.formatted)
        return survey.files[node].get(name, False) if node in survey.files else if_unknown

    previous = named_mounts(current.previous_spec.task) if current.previous_spec else ()
    exists = one.node not in survey.files or one.new in replicated or survey.having(one.new)
    if exists and (one.new, one.target) in ((mount.source, mount.target) for mount in previous):
        return False  # an earlier file is deployed again, which is how a fleet is rolled back
    is_filled = has_files(one.new, moves_to.get(one.new, one.node), if_unknown=False)
    return has_files(one.old, one.node, if_unknown=True) and not is_filled


def replacement_text(view: View, service: str, one: Replacement) -> str:
    new = f"the empty volume {one.new}" if one.new else "an empty volume"
    old = f"directory {one.old}" if one.old.startswith("/") else f"volume {one.old}"
    where = "" if one.old in by_name(view.state) else f" on {nodes_text(view, [one.node])}"
    return f"service {service} gets {new} at {one.target}, where it has its files in {old}{where}"


def replacement_advice(spec: ServiceSpec, one: Replacement) -> str:
    is_of_stack = NAMESPACE in spec.labels
    keep = f"mount {one.old} as before"
    if not one.old.startswith("/"):
        if belongs_to(one.old, spec.name):
            keep = f"mount {one.old} by that name"
        if is_of_stack:
            keep += f" (give the volume `name: {one.old}` in the file)"
        if one.new:
            keep += ", or copy it first with `swarmlet volume backup` and `volume restore`"
    key = f", or give the service `x-swarmlet: {{start_empty: [{one.old}]}}`" * is_of_stack
    return f"To keep the data, {keep}. To go on without it, add `--start-empty {one.old}`{key}"


def shared_by_replicas(view: View, current: Service, service: Service) -> list[str]:
    """Return the volumes that *service* gives a second writer, if *current* never had several."""
    spec = service.spec
    if not has_several(spec) or spec.autoscale or shares_volumes(spec.labels):
        return []
    found = []
    for mount in named_mounts(spec.task):
        is_replicated = asks_for_copies(mount.driver_options) or mount.source in service.replicated
        is_apart = spec.task.placement.max_replicas_per_node == 1 and not is_claim(mount)
        is_local = is_of_one_node(mount.driver_options) and not is_apart
        is_of_task = ".Task." in mount.source or ".Task." in mount.subpath
        if (is_replicated or is_local) and not (mount.read_only or is_of_task):
            found.append(mount.source)
    return [] if not found or _had_several(view, current) else list(dict.fromkeys(found))


def _had_several(view: View, service: Service) -> bool:
    """A service of 1.0.0 has no `had_several`, so its bindings and its history are asked too."""
    state = view.state
    specs = filter(None, (service.spec, service.previous_spec))
    if service.had_several or any(map(has_several, specs)):
        return True
    if any(row.service_id == service.id and row.slot > 1 for row in state.bindings.values()):
        return True
    kept = (one for one in history.entries(state) if one.object_id == service.id and one.spec)
    return any(has_several(history.spec_before(state, service, one.revision)) for one in kept)


def second_writer_text(service: str, volume: str) -> str:
    return (
        f"several replicas of service {service} would write to volume {volume} at once, which "
        f"destroys a database. Give each its own, as with source='{volume}-{{{{.Task.Slot}}}}'. If "
        f"the program can share its files, allow that with `swarmlet service update "
        f"--share-volumes {service}`, with `x-swarmlet: {{share_volumes: true}}` in a Compose "
        f"file, or with the service's label {SHARE_VOLUMES}=true"
    )
