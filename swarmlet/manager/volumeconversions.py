"""The leader's part of converting a volume between plain and replicated.

Pure. addons/volumes copies the files to a volume with a temporary name while the tasks are
stopped. One change then gives the name to the other kind. Until that change the conversion can be
cancelled. After it the tasks still wait, until the node's plain volume is gone or has its name.

    to replicated    volumemoves.begin, copy, `replicate`, remove the plain volume, end the hold
    to plain         hold, copy, `unreplicate`, rename the plain copy, `finish`
"""

from __future__ import annotations

from dataclasses import replace

from swarmlet.cluster.state import Draft
from swarmlet.manager import volumecopies, volumemoves, volumerequests
from swarmlet.manager.bindings import new_binding
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.replication import by_name
from swarmlet.manager.view import View
from swarmlet.manager.volumecopies import Storage
from swarmlet.manager.volumemoves import Move
from swarmlet.model import Service, binding_id
from swarmlet.model.localvolumes import has_slots
from swarmlet.model.replicatedvolumes import asks_for_copies, named_mounts, slot_of, volume_name


def replicate(view: View, draft: Draft, move: Move, *, copy: str, holder: str) -> None:
    """Give the replicated volume *copy* the name of the plain one. Raises ControlError."""
    rows = volumemoves.stopped_bindings(view, move)
    volume = volumerequests.find(view.state, copy)
    if move.volume in by_name(view.state):
        raise BadRequest(f"volume {move.volume} is replicated already")
    volumerequests.store(view, draft, volume, replace(volume, name=move.volume, held_by=holder))
    for row in rows:
        if left := tuple(name for name in row.volumes if name != move.volume):
            draft.put(replace(volumemoves.unmarked(view, row), volumes=left))
        else:
            draft.delete(row)


def check_plain(view: View, name: str) -> None:
    """Raise ControlError if the replicated volume *name* cannot become plain now."""
    volume = volumerequests.find(view.state, name)
    if reason := volumecopies.why_unavailable(Storage(view), volume):
        raise BadRequest(f"volume {name} cannot be read: {reason}")
    for service in volumerequests.services_of(view.state, name):
        mounts = named_mounts(service.spec.task)
        own = [one for one in mounts if _slots(view, service, name, one.source)]
        if any(asks_for_copies(mount.driver_options) for mount in own):
            raise BadRequest(
                f"service {service.spec.name} asks for copies of volume {name}: take that option "
                "out of its mount first"
            )
        if not has_slots(service):
            raise BadRequest(f"service {service.spec.name} is global, and would get empty volumes")
        if service.spec.is_job and any(
            task.service == service.id for task in volumerequests.tasks_of(view, name)
        ):
            raise BadRequest(f"job {service.spec.name} uses volume {name}: wait until it has ended")


def check_unused(view: View, name: str) -> None:
    if volumerequests.is_in_use(view, volumerequests.find(view.state, name)):
        raise Conflicting(f"volume {name} is in use by a container: stop that first")


def _slots(view: View, service: Service, name: str, source: str) -> set[int]:
    """The slots in which the mount *source* of the service means the volume *name*."""
    slots = {task.slot for task in view.state.tasks.values() if task.service == service.id}
    slots |= {1, slot_of(source, service, name)}
    return {slot for slot in slots if slot and volume_name(source, service, slot) == name}


def unreplicate(view: View, draft: Draft, move: Move, *, aside: str) -> None:
    """Rename the volume to *aside*, and bind its replicas to the node that has the plain copy.

    They wait there as for a move. Raises ControlError.
    """
    state, name = view.state, move.volume
    volume = volumerequests.find(state, name)
    check_plain(view, name)
    if volume.held_by != move.id or not move.id or volume.writer != move.target:
        raise BadRequest("the conversion was cancelled, or the volume has moved meanwhile")
    if aside in by_name(state):
        raise BadRequest(f"volume {aside} is in the way: remove it")
    check_unused(view, name)
    volumerequests.store(view, draft, volume, replace(volume, name=aside))
    for service in volumerequests.services_of(state, name):
        sources = {
            one.source: _slots(view, service, name, one.source)
            for one in named_mounts(service.spec.task)
        }
        kept = tuple(source for source in service.replicated if not sources.get(source))
        draft.put(
            replace(service, replicated=kept, has_local_volumes=service.has_local_volumes or None)
        )
        for slot in set().union(*sources.values()):
            row = state.bindings.get(binding_id(service.spec.name, slot))
            if row is None or row.node != move.target:
                row = new_binding(view, service, slot, move.target, (name,))
            volumes = tuple(dict.fromkeys((name, *row.volumes)))
            draft.put(
                replace(
                    row, volumes=volumes, is_unreported=True, move_id=move.id, moving_to=move.target
                )
            )


def finish(view: View, draft: Draft, move: Move, *, aside: str) -> None:
    """Remove the replicated volume, and let the replicas start on the plain one."""
    volume = volumerequests.find(view.state, aside)
    if volume.held_by != move.id or not move.id:
        raise BadRequest(f"volume {aside} is not left over from that conversion")
    volumerequests.store(view, draft, volume, volumecopies.removed(Storage(view), volume))
    for row in volumemoves.bindings_of(view.state, move):
        draft.put(volumemoves.unmarked(view, row))
