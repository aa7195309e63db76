"""What users ask of replicated volumes: create, change, move, promote, remove, and convert.

Pure. Each function fills a draft, or raises and changes nothing. replication.py does the rest.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.fields.errors import SpecError
from swarmlet.manager import levels, volumecopies
from swarmlet.manager.bindings import Bindings, bound_replicas
from swarmlet.manager.errors import BadRequest, Conflicting, NameTaken, NotFound
from swarmlet.manager.filters import why_away
from swarmlet.manager.replication import Mounts, by_name, new_volume, why_not_allowed
from swarmlet.manager.view import View, is_wanted
from swarmlet.manager.volumecopies import NO_NODE, Storage
from swarmlet.manager.volumeoptions import read_replication
from swarmlet.model import (
    Mount,
    NodeId,
    OfflinePolicy,
    Replicated,
    ReplicatedJob,
    ReplicatedVolume,
    Service,
    ServiceSpec,
    Task,
)
from swarmlet.model.replicatedvolumes import (
    COPIES_MAX,
    NAME,
    VOLUMES_MAX,
    has_slot,
    is_name_of,
    is_resolvable,
    named_mounts,
    volume_name,
    write_size,
)

#: Added to the epoch of a record in doubt: copies that are away may have seen later ones.
EPOCH_GAP = 1000


def find(state: ClusterState, name: str) -> ReplicatedVolume:
    if (volume := by_name(state).get(name)) is None:
        raise NotFound("volume", name)
    return volume


def services_of(state: ClusterState, name: str) -> list[Service]:
    """The services that mount the volume *name*, in any of their slots."""
    return [
        service
        for service in state.services.values()
        if any(is_name_of(one.source, service, name) for one in named_mounts(service.spec.task))
    ]


def tasks_of(view: View, name: str) -> list[Task]:
    """The tasks that mount the volume and have not ended, but for those on nodes that are down."""
    state, found = view.state, []
    for task in state.tasks.values():
        if task.outcome is None and (is_wanted(task) or view.is_up(task.node)):
            service, template = state.services.get(task.service), state.template_of(task)
            for mount in named_mounts(template) if template else ():
                mounted = volume_name(mount.source, service, task.slot) if service else mount.source
                found += [task] if mounted == name else []
    return found


def is_in_use(view: View, volume: ReplicatedVolume) -> bool:
    report = Storage(view).report(volume, volume.writer)
    is_mounted = report is not None and report.in_use and view.is_up(volume.writer)
    return is_mounted or any(task.node for task in tasks_of(view, volume.name))


def store(view: View, draft: Draft, before: ReplicatedVolume, after: ReplicatedVolume) -> None:
    draft.put(volumecopies.changed(before, after, view.now))


def check_room(state: ClusterState, more: int = 1) -> None:
    if len(state.volumes) + more > VOLUMES_MAX:
        raise Conflicting(f"a swarm has at most {VOLUMES_MAX} replicated volumes")


def name_taken(name: str, node: str) -> Conflicting:
    return Conflicting(
        f"volume {name} exists as a plain volume on node {node}; convert it with `swarmlet volume "
        f"update --copies 2 --size SIZE {name}`, remove it, or choose another name"
    )


def create(view: View, draft: Draft, asked: ReplicatedVolume, near: NodeId) -> str:
    """Create the volume, with its writer on the node *near* if that can hold it."""
    state, storage, name = view.state, Storage(view), asked.name
    if not NAME.fullmatch(name):
        raise SpecError("Name", "a replicated volume needs a name of letters, digits and _.-")
    if name in by_name(state):
        raise NameTaken(f"volume {name} already exists")
    check_room(state)
    if holder := Mounts(view).plain.get(name):
        raise name_taken(name, holder)
    if reason := storage.why_not_new(name):
        raise Conflicting(f"volume {name} is not created: {reason}")
    volume = new_volume(asked.id, name, asked.labels, asked, view.now)
    able = [node for node in state.nodes if not storage.why_no_copy(volume, node)]
    if not able:
        why = volumecopies.refusals(storage, volume)
        raise Conflicting(f"no node can hold volume {name} of {write_size(volume.size)}: {why}")
    able.sort(key=lambda node: (node != near, storage.preference(node)))
    store(view, draft, volume, volumecopies.place(storage, volume, able[0], able))
    return name


def update(
    view: View, draft: Draft, name: str, *, copies: int, size: int, manual_failover: bool | None
) -> str:
    """Change what is given: 0 and None keep a value."""
    volume = find(view.state, name)
    store(view, draft, volume, _updated(Storage(view), volume, copies, size, manual_failover))
    return name


def _updated(
    storage: Storage, volume: ReplicatedVolume, copies: int, size: int, manual: bool | None
) -> ReplicatedVolume:
    if size and size < volume.size:
        raise BadRequest(f"volume {volume.name} has {write_size(volume.size)}, and cannot shrink")
    for node in filter(storage.view.is_up, volume.nodes if size > volume.size else ()):
        if storage.free_bytes(node) < size - volume.size:
            raise Conflicting(
                f"node {storage.name(node)} has not enough disk space for volume {volume.name} to "
                f"grow to {write_size(size)}"
            )
    if manual is False and volume.manual_failover:
        # The writer may have gone on alone, so the others have to show that they are in sync.
        volume = replace(volume, in_sync=(volume.writer,) if volume.writer else ())
    return replace(
        volume,
        copies=copies or volume.copies,
        size=size or volume.size,
        manual_failover=volume.manual_failover if manual is None else manual,
    )


def remove(view: View, draft: Draft, name: str) -> str:
    volume = find(view.state, name)
    users = {task.service for task in tasks_of(view, name)}
    services = [
        service.spec.name
        for service in services_of(view.state, name)
        if service.id in users or not _is_of_one_slot(service, name)
    ]
    if services:
        raise Conflicting(f"volume {name} is in use by service {', '.join(sorted(services))}")
    if is_in_use(view, volume):
        node = Storage(view).name(volume.writer)
        raise Conflicting(f"volume {name} is in use by a container on node {node}")
    store(view, draft, volume, volumecopies.removed(Storage(view), volume))
    return name


def _is_of_one_slot(service: Service, name: str) -> bool:
    """Such a volume may be removed once its slot has been scaled away."""
    mounts = named_mounts(service.spec.task)
    return all(has_slot(one.source) for one in mounts if is_name_of(one.source, service, name))


def move(view: View, draft: Draft, name: str, node: NodeId) -> str:
    """Ask for the writer to be on *node*, or without a node take that request back."""
    volume, storage, state = find(view.state, name), Storage(view), view.state
    if node:
        reason = why_away(view, state.nodes[node]) or storage.error(volume, node)
        reason = reason or ("" if node in volume.nodes else storage.why_no_copy(volume, node))
        services = services_of(state, name)
        if reason := reason or why_not_allowed(view, services, node):
            raise BadRequest(f"node {storage.name(node)} cannot take the volume ({reason})")
        tasks = tasks_of(view, name)
        for service in services if node != volume.writer else ():
            own = [task for task in tasks if task.service == service.id]
            for row, _ in bound_replicas(view, Bindings(view), service, own):
                raise BadRequest(
                    f"{row.id} is bound to node {row.hostname} by {', '.join(row.volumes)}; move "
                    f"that, and {name} follows"
                )
            if service.spec.is_job and any(task.node for task in own):
                raise BadRequest(f"job {service.spec.name} uses volume {name}: wait until it ends")
    store(view, draft, volume, replace(volume, moving_to=node))
    return name


class Loss(NamedTuple):
    """What is given up if a copy is promoted."""

    text: str  # "" for nothing
    since: float = 0.0  # 0.0 if that is not known
    #: The copy mixes old and new blocks, which the volume never had together.
    is_inconsistent: bool = False


def loss_of_promotion(view: View, volume: ReplicatedVolume, node: NodeId) -> Loss:
    """Raises BadRequest if the copy on *node* cannot be promoted, or need not be."""
    storage, name = Storage(view), volume.name
    own, writer = storage.name(node), storage.name(volume.writer)
    is_in_doubt = storage.is_in_doubt(volume)
    if not is_in_doubt and not storage.has_failed(volume, volume.writer):
        raise BadRequest(
            f"volume {name} works on node {writer}; `swarmlet volume move` moves it without a loss"
        )
    is_outdated = storage.is_outdated(volume, node)
    if not (is_outdated or storage.is_usable(volume, node)):
        why = storage.error(volume, node) or "it is down, or its copy is missing or half built"
        raise BadRequest(f"node {own} has no usable copy of volume {name} ({why})")
    if node in volume.discarded:
        raise BadRequest(f"the copy of volume {name} on node {own} is being deleted")
    loss = partial(Loss, is_inconsistent=storage.is_inconsistent(volume, node))
    if is_in_doubt:
        epochs = {one: storage.report(volume, one) for one in storage.holders(volume)}
        newest = max(epochs, key=lambda one: (getattr(epochs[one], "epoch", 0), one == node))
        hint = f"; node {storage.name(newest)} has seen a later writer" if newest != node else ""
        return loss(f"whatever was written to other copies and not to that on node {own}{hint}")
    if node in volume.in_sync and not is_outdated:
        alone = f"whatever node {writer} has written while it could not reach node {own}"
        return loss(alone if volume.manual_failover else "")
    if better := [one for one in volume.in_sync if storage.is_usable(volume, one)]:
        raise BadRequest(f"node {storage.name(better[0])} has a copy that is in sync: use that")
    if is_outdated:
        return loss(f"all that was written after the disk image of node {own} was taken")
    if node in volume.stale_since and storage.is_outdated(volume, volume.writer):
        return loss(f"whatever was written to the copy on node {writer} and not to this one")
    if node in volume.stale_since:
        return loss(f"all that was written after node {own} fell behind", volume.stale_since[node])
    if node in volume.nodes:
        raise BadRequest(f"the copy of volume {name} on node {own} was never complete")
    return loss(f"all that was written after node {own} last took part in the volume")


def inconsistent(view: View, volume: ReplicatedVolume, node: NodeId) -> Conflicting:
    return Conflicting(
        f"the copy on node {Storage(view).name(node)} is inconsistent: it was catching up, so it "
        f"mixes old and new blocks, and files and databases in it may be corrupt. Bring back "
        f"another copy of volume {volume.name}, or restore a backup. To use it anyway, add --force "
        "and --allow-inconsistent"
    )


def promote(
    view: View, draft: Draft, name: str, node: NodeId, *, takes_inconsistent: bool = False
) -> str:
    """Make the copy on *node* the only one that counts. The others are rebuilt from it."""
    volume, storage, cluster = find(view.state, name), Storage(view), view.state.cluster
    loss = loss_of_promotion(view, volume, node)
    if loss.is_inconsistent and not takes_inconsistent:
        raise inconsistent(view, volume, node)
    reports = filter(None, (storage.report(volume, one) for one in storage.holders(volume)))
    epoch = max(volume.epoch, *(report.epoch for report in reports))
    epoch += EPOCH_GAP * storage.is_in_doubt(volume)
    nodes = tuple(dict.fromkeys((node, *volume.nodes)))[: volumecopies.NODES_MAX]
    forced = replace(
        volumecopies.with_writer(replace(volume, epoch=epoch, nodes=nodes), node),
        in_sync=(node,),
        # A restored record may be from before the first mount, and must never lead to another mkfs.
        formatted=volume.formatted or storage.is_in_doubt(volume),
        cluster_epoch=cluster.epoch if cluster is not None else 0,
    )
    if loss.text and levels.has(view.state, levels.RELEASE_1_1):
        forced = replace(
            forced,
            generation=(0, 0, 0),
            forced_epoch=forced.epoch,
            displaced=tuple(one for one in forced.nodes if _may_be_whole(storage, volume, one)),
            inconsistent_epoch=forced.epoch if loss.is_inconsistent else 0,
        )
    store(view, draft, volume, forced)
    return name


def adopt(view: View, draft: Draft, name: str, node: NodeId, new_name: str) -> str:
    """Make a volume of the leftover copy *name*: the newest, or that on *node*. Return its name.

    Its other copies are rebuilt from that one, as after a forced promotion.
    """
    state, storage = view.state, Storage(view)
    levels.require(state, levels.RELEASE_1_1, "commands that adopt copies")
    if storage.awaits_disks():
        raise Conflicting("a node that may have a newer copy has not reported yet; try again")
    named = [
        (at, one)
        for at, one in storage.leftovers
        if name in (one.name, one.original_name) and node in (NO_NODE, at)
    ]
    if not named:
        raise NotFound("leftover copy", name)
    if not (whole := [(at, one) for at, one in named if one.is_whole]):
        raise BadRequest(f"the leftover copy of {name} was catching up, and is inconsistent")
    writer, copy = whole[0]
    if not storage.is_connected(writer):
        raise Conflicting(f"node {storage.name(writer)} has the copy to use, and is not connected")
    if not NAME.fullmatch(name := new_name or copy.original_name):
        raise SpecError("Name", "a replicated volume needs a name of letters, digits and _.-")
    if holder := Mounts(view).plain.get(name):
        raise name_taken(name, holder)
    others = {
        at: one for at, one in storage.leftovers if one.volume == copy.volume and at != writer
    }
    asked = ReplicatedVolume(id="", name=name, copies=min(1 + len(others), COPIES_MAX))
    if (waiting := by_name(state).get(name)) is not None:
        if waiting.writer:
            raise Conflicting(f"volume {name} exists; remove it, or give another name with --name")
        draft.delete(asked := waiting)
    else:
        check_room(state)
    epoch = max(one.epoch for one in (copy, *others.values())) + EPOCH_GAP
    nodes = (writer, *others)[: volumecopies.NODES_MAX]
    adopted = replace(
        new_volume(copy.volume, name, asked.labels, asked, view.now),
        size=max(asked.size, copy.size),
        nodes=nodes,
        in_sync=(writer,),
        writer=writer,
        epoch=epoch,
        revision=1,
        formatted=True,
        cluster_epoch=state.cluster.epoch if state.cluster is not None else 0,
        forced_epoch=epoch,
        displaced=tuple(at for at in nodes[1:] if others[at].is_whole),
    )
    draft.put(adopted)
    return name


def _may_be_whole(storage: Storage, volume: ReplicatedVolume, node: NodeId) -> bool:
    report = storage.report(volume, node)
    return node in (*volume.in_sync, *volume.stale_since) or bool(report and report.is_whole)


# The volumes of a service that is created or changed.


def names_asked(service: Service, mount: Mount) -> list[str]:
    """The volumes that *mount* means in the slots that the service wants."""
    mode = service.spec.mode
    count = mode.replicas if isinstance(mode, Replicated) else 1
    slots = range(1, min(count, VOLUMES_MAX) + 1) if has_slot(mount.source) else (1,)
    return list(filter(None, (volume_name(mount.source, service, slot) for slot in slots)))


def mounts_by_default(state: ClusterState, spec: ServiceSpec) -> Iterator[Mount]:
    """Yield the mounts whose volumes are to be replicated by the swarm's default, if they are new.

    These are the named volumes without options that belong to one replica, and that no service
    mounts yet. Caches are left out.
    """
    mode = spec.mode
    is_single = mode == Replicated(1) and spec.autoscale is None
    is_single |= isinstance(mode, ReplicatedJob) and (mode.concurrent or mode.completions) == 1
    if not state.cluster or not state.cluster.spec.volume_copies:
        return
    taken = {
        mount.source
        for service in state.services.values()
        for mount in named_mounts(service.spec.task)
        if service.spec.name == spec.name or ".Service." not in mount.source
    }
    taken |= {mount.source for mount in named_mounts(spec.task) if mount.driver_options}
    for mount in named_mounts(spec.task) if spec.offline is not OfflinePolicy.MOVE else ():
        is_own = is_single or (has_slot(mount.source) and isinstance(mode, Replicated))
        # A new service has no id yet when its volumes are chosen.
        has_name = is_resolvable(mount.source) and ".Service.ID" not in mount.source
        if is_own and has_name and mount.source not in taken:
            yield mount


def follow_service(
    view: View,
    draft: Draft,
    service: Service,
    before: ServiceSpec | None,
    defaults: Mapping[str, tuple[str, Mount]],
) -> Iterator[str]:
    """Create the *defaults*, and apply the options that the service has changed. Yields warnings.

    *defaults* has a new id and the mount for each name. Other volumes are created by replication.py
    when a task needs them.
    """
    state, volumes, storage = view.state, by_name(view.state), Storage(view)
    for name, (id_, mount) in defaults.items():
        if name not in volumes and state.cluster is not None:
            check_room(state, len(defaults))
            settings = state.cluster.spec
            like = ReplicatedVolume(id="", copies=settings.volume_copies, size=settings.volume_size)
            draft.put(new_volume(id_, name, mount.labels, like, view.now))
    had = {one.source: one.driver_options for one in named_mounts(before.task)} if before else {}
    for mount in named_mounts(service.spec.task):
        if not mount.driver_options or had.get(mount.source) == mount.driver_options:
            continue
        asked = read_replication(mount.driver_options)
        for volume in (
            one for one in volumes.values() if is_name_of(mount.source, service, one.name)
        ):
            if asked is None:
                raise BadRequest(f"volume {volume.name} is replicated, and takes no other options")
            size = max(asked.size, volume.size)
            after = volume
            if mount.source in had:  # else an old file could take copies away from a volume
                after = _updated(storage, volume, asked.copies, size, asked.manual_failover)
            if after != volume:
                store(view, draft, volume, after)
            if (after.copies, after.size) != (asked.copies, asked.size):
                yield (
                    f"volume {volume.name} exists, and keeps copies={after.copies} and size="
                    f"{write_size(after.size)}; see `swarmlet volume update`"
                )


# Conversions and restores fill a volume under another name, and then give it the real one.


def hold(view: View, draft: Draft, name: str, holder: str) -> str:
    """Stop the volume's tasks and keep them waiting; without a *holder*, let them run again."""
    volume = find(view.state, name)
    store(view, draft, volume, replace(volume, held_by=holder, moving_to=NO_NODE))
    return name


def replace_lost(view: View, draft: Draft, name: str, copy: str) -> str:
    """Give the volume *copy* the *name*, which is free or is that of a volume without any copy."""
    new, old, storage = find(view.state, copy), by_name(view.state).get(name), Storage(view)
    if holder := Mounts(view).plain.get(name):
        raise name_taken(name, holder)
    if not NAME.fullmatch(name):
        raise SpecError("Name", "a replicated volume needs a name of letters, digits and _.-")
    if old is not None:
        if holders := may_have_data(view, old):
            raise Conflicting(f"volume {name} exists, with a copy on node {', '.join(holders)}")
        store(view, draft, old, volumecopies.removed(storage, old))
    store(view, draft, new, replace(new, name=name))
    return name


def may_have_data(view: View, volume: ReplicatedVolume) -> list[str]:
    """The names of the nodes that have a copy, or may have one because they are down."""
    storage = Storage(view)
    nodes = {*volume.nodes, *storage.holders(volume)} & view.state.nodes.keys()
    kept = (node for node in nodes if not (view.is_up(node) and storage.error(volume, node)))
    return sorted(map(storage.name, kept))
