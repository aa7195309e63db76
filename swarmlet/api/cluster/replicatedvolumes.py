"""/swarmlet/replicated-volumes: the leader's side of volumes with copies.

GET, POST                the list; create one as with Docker's /volumes/create, near `node`
GET, DELETE .../NAME     one volume, with the health of its copies in `Status`
POST .../NAME/update     `copies`, `size`, `failover`; it waits for the file system to grow
POST .../NAME/move       to `node`; without one the move is cancelled
POST .../NAME/promote    the copy on `node`; without `force` only if nothing is lost, and
                         without `inconsistent` only if it was not catching up
POST .../NAME/adopt      make a volume of a leftover copy; `node` and the new `name` are optional
POST .../NAME/hold       stop its tasks for `holder`; without one, let them run again
POST .../NAME/replace    give this name to the volume `copy`

Docker's /volumes calls come here for replicated volumes (api/host/volumes.py).
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from swarmlet.api.cluster.lookup import find_node
from swarmlet.api.cluster.mountchecks import plain_holders
from swarmlet.api.convert.volume import write_replicated
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_list_response, json_response
from swarmlet.manager import levels, volumecopies, volumeoptions, volumerequests
from swarmlet.manager.bindings import Bindings, bound_replicas
from swarmlet.manager.changes import new_id
from swarmlet.manager.failover import next_task, why_no_takeover
from swarmlet.manager.replication import Mounts, by_name, why_not_allowed
from swarmlet.manager.view import View, is_wanted
from swarmlet.manager.volumecopies import NO_NODE, Storage
from swarmlet.model import NodeId, ReplicatedVolume, Service, Table
from swarmlet.model.backups import saved_at
from swarmlet.model.replicatedvolumes import CopyReport, FileSystemReport, write_size

#: Seconds that a removal waits for the tasks of removed services, and for the writer's next report.
STOPPING_SECONDS, REPORT_SECONDS = 30.0, 3.0
#: Seconds for which a new leader, or one with a new node, waits to hear of the nodes' disks.
DISKS_SECONDS = 5.0
#: Seconds for which an update waits for the file system to grow, and between two looks at that.
GROWTH_SECONDS, GROWTH_LOOK = 30.0, 0.1


def describe(storage: Storage, volume: ReplicatedVolume) -> dict[str, Any]:
    view, report = storage.view, storage.report(volume, volume.writer)
    services = volumerequests.services_of(view.state, volume.name)
    health, message = _health(storage, volume, services)
    saved = saved_at(view.state.rows(Table.BACKUP_SCHEDULE).values(), NO_NODE, volume.name)
    copies = [
        {
            "NodeID": node,
            "Node": storage.name(node),
            "State": volumecopies.state_of_copy(storage, volume, node),
            "Progress": report.progress.get(node) if report else None,
            "DamagedBlocks": own.damaged_blocks,
            "RepairedBlocks": own.repaired_blocks,
        }
        for node in sorted(volume.nodes, key=lambda node: node != volume.writer)
        for own in [storage.report(volume, node) or CopyReport(volume=volume.id)]
    ]
    displaced = [
        {"NodeID": node, "Node": storage.name(node), "Directory": directory}
        for node, directory in storage.displaced.get(volume.id, ())
    ]
    found, growth_error = _file_system(storage, volume), _growth_error(storage, volume)
    status = {
        "Health": health,
        "Message": "; ".join(filter(None, (message, growth_error))),
        "NodeID": volume.writer,
        "Node": storage.name(volume.writer),
        "Copies": copies,
        "Displaced": displaced,
        "Size": (found and found.size) or volume.size,
        "GrowthError": growth_error,
        "Used": report.used_bytes if report else None,
        "SpacePercent": found.space_percent if found else None,
        "InodePercent": found.inode_percent if found else None,
        "Formatted": volume.formatted,
        "InUse": volumerequests.is_in_use(view, volume),
        "Tasks": [task.id for task in volumerequests.tasks_of(view, volume.name) if task.node],
        "Services": sorted(service.spec.name for service in services),
        "MovingTo": volume.moving_to or volume.next_writer,
        "HeldBy": volume.held_by,
        "LastBackup": timestamp(saved) if saved > volume.created_at else None,
    }
    return {**write_replicated(volume), "Status": status}


def _file_system(storage: Storage, volume: ReplicatedVolume) -> FileSystemReport | None:
    report = storage.report(volume, volume.writer)
    return report.file_system if report else None


def _growth_error(storage: Storage, volume: ReplicatedVolume) -> str:
    found = _file_system(storage, volume)
    if found is None or found.failed_size != volume.size:
        return ""
    writer = storage.name(volume.writer)
    return f"it cannot grow to {write_size(volume.size)} on node {writer}: {found.growth_error}"


def _health(storage: Storage, volume: ReplicatedVolume, services: list[Service]) -> tuple[str, str]:
    view, state = storage.view, partial(volumecopies.state_of_copy, storage, volume)
    if not volume.writer and not any(map(is_wanted, volumerequests.tasks_of(view, volume.name))):
        return "pending", storage.why_not_new(volume.name) or "it is placed when a task needs it"
    if reason := volumecopies.why_unavailable(storage, volume):
        return "unavailable", reason
    whole = [node for node in volume.in_sync if not storage.has_failed(volume, node)]
    notes = [f"{storage.name(node)}: {state(node)}" for node in volume.nodes if node not in whole]
    if to := volume.moving_to or volume.next_writer:
        notes.insert(0, f"moving to {storage.name(to)}")
    if len(whole) >= volume.copies:
        reason = _why_no_failover(storage, volume, services, whole)
        return "degraded" if reason else "healthy", "; ".join(filter(None, [reason, *notes]))
    if len(volume.nodes) < volume.copies:
        why = volumecopies.refusals(storage, volume, partial(why_not_allowed, view, services))
        notes.append(f"no place for another ({why})")
    return "degraded", "; ".join([f"{len(whole)} of {volume.copies} copies", *notes])


def _why_no_failover(
    storage: Storage, volume: ReplicatedVolume, services: list[Service], whole: list[NodeId]
) -> str:
    """Say why the tasks would not start on another of the nodes with a *whole* copy now."""
    view = storage.view
    if volume.copies < 2 or volume.manual_failover:
        return ""
    tasks = list(filter(is_wanted, volumerequests.tasks_of(view, volume.name)))
    mounts, bindings, names = Mounts(view), Bindings(view), {volume.name}
    for service in services:
        own = [task for task in tasks if task.service == service.id]
        for row, _ in bound_replicas(view, bindings, service, own):
            plain = ", ".join((*row.volumes, *row.directories))
            return f"it cannot fail over: {row.id} is bound to node {row.hostname} by {plain}"
        tasks += [] if own else [next_task(service)]
        names.update(*(mounts.names_of(service, task) for task in own or tasks[-1:]))
    volumes = [one for name in sorted(names) if (one := mounts.volumes.get(name)) and one.writer]
    others = (node for node in whole if node != volume.writer)
    reasons = {storage.name(one): why_no_takeover(storage, volumes, tasks, one) for one in others}
    if not all(reasons.values()):
        return ""
    return "it cannot fail over to " + " or ".join(f"{at} ({why})" for at, why in reasons.items())


def describe_all(view: View) -> list[dict[str, Any]]:
    storage = Storage(view)
    return [describe(storage, volume) for _, volume in sorted(by_name(view.state).items())]


async def list_all(call: Call) -> Answer:
    return await json_list_response(describe_all(call.view))


async def inspect(call: Call) -> Answer:
    view = call.view
    return json_response(describe(Storage(view), volumerequests.find(view.state, _name(call))))


def _name(call: Call) -> str:
    return call.params["name"]


def _node(call: Call) -> NodeId:
    named = call.request.query.text("node")
    return find_node(call.view.state, named).id if named else NO_NODE


async def _wait_while(call: Call, holds: Callable[[View], bool], seconds: float) -> None:
    cursor = ""
    with trio.move_on_after(seconds):
        while holds(call.view):
            cursor = await call.control.watch((Table.TASK, Table.VOLUME), cursor, seconds)


def _awaits_disks(view: View) -> bool:
    nodes = (node for node in view.state.nodes.values() if view.is_up(node.id))
    is_new = any(n.id not in view.storage and n.id not in view.acknowledged for n in nodes)
    return is_new or Storage(view).awaits_disks()


async def create(call: Call) -> list[str]:
    fields = Fields(await call.request.body.json())
    name, asked = fields.text("Name"), volumeoptions.read_replication(fields.text_map("DriverOpts"))
    if asked is None:
        raise ApiError(400, "DriverOpts: a replicated volume needs copies and size")
    for node in (await plain_holders(call, [name]))[0].values():
        raise volumerequests.name_taken(name, node)
    await _wait_while(call, _awaits_disks, DISKS_SECONDS)
    id_, labels = new_id(secrets.SystemRandom()), fields.text_map("Labels")
    asked = replace(asked, id=id_, name=name, labels=labels)
    await call.control.change(partial(volumerequests.create, asked=asked, near=_node(call)))
    storage, volume = Storage(call.view), volumerequests.find(call.view.state, name)
    if len(volume.nodes) < volume.copies:
        return [f"volume {name} has only {_health(storage, volume, [])[1]}"]
    return []


async def remove(call: Call) -> None:
    name = _name(call)
    volume = volumerequests.find(call.view.state, name)

    def is_being_left(view: View) -> bool:
        tasks = volumerequests.tasks_of(view, name)
        return bool(tasks) and not any(map(is_wanted, tasks))

    await _wait_while(call, is_being_left, STOPPING_SECONDS)
    if not volumerequests.tasks_of(call.view, name):
        await _wait_while(call, partial(volumerequests.is_in_use, volume=volume), REPORT_SECONDS)
    await call.control.change(partial(volumerequests.remove, name=name))


async def update(call: Call) -> Answer:
    query = call.request.query
    copies, size, failover = query.text("copies"), query.text("size"), query.text("failover")
    request = partial(
        volumerequests.update,
        name=_name(call),
        copies=volumeoptions.read_copies(copies) if copies else 0,
        size=volumeoptions.read_size(size) if size else 0,
        manual_failover=volumeoptions.read_failover(failover) if failover else None,
    )
    await call.control.change(request)
    warnings = await _wait_for_growth(call) if size else []
    view = call.view
    volume = describe(Storage(view), volumerequests.find(view.state, _name(call)))
    return json_response({**volume, "Warnings": warnings or None})


async def _wait_for_growth(call: Call) -> list[str]:
    """Return warnings if that is still to come. Raises ApiError if it has failed."""
    name = _name(call)
    with trio.move_on_after(GROWTH_SECONDS):
        while (volume := volumerequests.find(call.view.state, name)).writer:
            storage = Storage(call.view)
            if error := _growth_error(storage, volume):
                raise ApiError(409, f"volume {name}: {error}. The node tries again every minute")
            if reason := volumecopies.why_unavailable(storage, volume):
                return [f"volume {name} grows when it is available again: {reason}"]
            if (found := _file_system(storage, volume)) and found.size >= volume.size:
                break
            if call.view.state.nodes[volume.writer].facts.schema < levels.RELEASE_1_1 and not found:
                return [f"node {storage.name(volume.writer)} does not report whether {name} grows"]
            await trio.sleep(GROWTH_LOOK)
        return []
    return [f"volume {name} has not grown yet: see `swarmlet volume inspect {name}`"]


async def move(call: Call) -> Answer:
    request = partial(volumerequests.move, name=_name(call), node=_node(call))
    await call.control.change(request)
    return await inspect(call)


async def promote(call: Call) -> Answer:
    name, node, view = _name(call), _node(call), call.view
    if not node:
        raise ApiError(400, "node: is missing")
    volume, query = volumerequests.find(view.state, name), call.request.query
    loss = volumerequests.loss_of_promotion(view, volume, node)
    lost = loss.text + (f", at {timestamp(int(loss.since))}" if loss.since else "")
    is_forced, takes_inconsistent = query.flag("force"), query.flag("inconsistent")
    if loss.is_inconsistent and not (is_forced and takes_inconsistent):
        raise volumerequests.inconsistent(view, volume, node)
    if lost and not is_forced:
        raise ApiError(
            409,
            f"this would lose {lost}. The other copies are then rebuilt from this one, and "
            "their nodes keep the old ones while they have space. Add --force to accept that",
        )
    request = partial(
        volumerequests.promote, name=name, node=node, takes_inconsistent=takes_inconsistent
    )
    await call.control.change(request)
    return json_response({"Lost": lost})


async def adopt(call: Call) -> None:
    name, new_name = _name(call), call.request.query.text("name")
    request = partial(volumerequests.adopt, name=name, node=_node(call), new_name=new_name)
    await call.control.change(request)


async def hold(call: Call) -> Answer:
    holder = call.request.query.text("holder")[:300]
    await call.control.change(partial(volumerequests.hold, name=_name(call), holder=holder))
    return await inspect(call)


async def replace_lost(call: Call) -> Answer:
    name, copy = _name(call), call.request.query.text("copy")
    for node in (await plain_holders(call, [name]))[0].values():
        raise volumerequests.name_taken(name, node)
    await call.control.change(partial(volumerequests.replace_lost, name=name, copy=copy))
    return await inspect(call)


PATH = "/swarmlet/replicated-volumes"
CREATE, REMOVE = Once(create, 201, lambda name: {"Name": name, "Warnings": None}), Once(remove, 204)
ADOPT = Once(adopt, 201, lambda name: {"Name": name})

ROUTES = (
    Route("GET", PATH, list_all, Right.READ, VIEWER),
    Route("POST", PATH, CREATE, Right.MANAGE),
    Route("GET", f"{PATH}/{{name}}", inspect, Right.READ, VIEWER),
    Route("DELETE", f"{PATH}/{{name}}", REMOVE, Right.MANAGE),
    Route("POST", f"{PATH}/{{name}}/update", update, Right.MANAGE),
    Route("POST", f"{PATH}/{{name}}/move", move, Right.MANAGE),
    Route("POST", f"{PATH}/{{name}}/promote", promote, Right.MANAGE),
    Route("POST", f"{PATH}/{{name}}/adopt", ADOPT, Right.MANAGE),
    Route("POST", f"{PATH}/{{name}}/hold", hold, Right.MANAGE),
    Route("POST", f"{PATH}/{{name}}/replace", replace_lost, Right.MANAGE),
)
