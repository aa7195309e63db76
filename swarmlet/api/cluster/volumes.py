"""/swarmlet/volumes and /swarmlet/bindings: the volumes of services, and the nodes that have them.

A node asks this before it prunes its volumes. It cannot tell by itself: a service may be scaled to
0, or run elsewhere just now.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from swarmlet.api.cluster.lookup import find_service
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.http.exchange import Answer, ApiError, json_list_response, json_response
from swarmlet.manager import volumeconversions, volumemoves
from swarmlet.manager.bindings import WAITS, Bindings, bound_replicas
from swarmlet.manager.replication import Mounts
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import Binding, MountType, NodeId, Service, Task

_ACTION = re.compile(r"\{\{(.*?)\}\}", re.DOTALL)


def volume_patterns(service: Service) -> Iterator[str]:
    """Yield a shell pattern for each volume that *service* names, now or after a rollback."""
    known = {".Service.Name": service.spec.name, ".Service.ID": service.id, ".Task.Slot": "[0-9]*"}
    for spec in filter(None, (service.spec, service.previous_spec)):
        for container in spec.task.containers:
            for mount in container.mounts:
                if mount.type is not MountType.VOLUME or not mount.source:
                    continue
                actions = [action.strip() for action in _ACTION.findall(mount.source)]
                if all(action in known for action in actions):
                    yield _ACTION.sub(lambda found: known[found[1].strip()], mount.source)
                else:  # it may have conditions, so only its two ends are certain
                    start, end = mount.source.partition("{{")[0], mount.source.rpartition("}}")[2]
                    yield f"{start}*{end}"


async def list_needed(call: Call) -> Answer:
    # Not call.view, which shows a worker only the services that it runs now.
    state = (call.known or call.control.view).state
    services = state.services.values()
    names = {service.spec.name for service in services}
    patterns = {pattern for service in services for pattern in volume_patterns(service)}
    patterns.update(*(row.volumes for row in state.bindings.values() if row.service in names))
    # A node knows the anonymous volumes of replicas by their service's name.
    return json_response({"Patterns": sorted(patterns), "Services": sorted(names)})


ROUTES = (Route("GET", "/swarmlet/volumes", list_needed, Right.READ, VIEWER),)


# /swarmlet/bindings: which nodes have the volumes of replicas, and giving that data up.


async def list_bindings(call: Call) -> Answer:
    """The stored bindings, also those of services that were removed or scaled down."""
    rows = sorted(call.view.state.bindings.values(), key=lambda row: (row.service, row.slot))
    return await json_list_response(
        {"Service": row.service, **_write(row), "Abandoned": list(row.abandoned)} for row in rows
    )


async def abandon_data(call: Call) -> Sequence[str]:
    service = find_service(call.view.state, call.params["id"])
    slot = call.request.query.number("slot", -1)
    control = call.control
    await control.abandon_data(service.id, None if slot < 0 else slot)
    return control.warnings


async def move_volume(call: Call) -> Answer:
    """Take one step of `volume move`, and say how the move stands. `look` and `check` only read."""
    query, step, control = call.request.query, call.params["step"], call.control
    source, target = NodeId(query.text("source")), NodeId(query.text("target"))
    move = volumemoves.Move(query.text("volume"), source, target, query.text("id"))
    if not (source and target and move.volume) or (step == "begin" and not move.id):
        raise ApiError(400, "a move needs a volume, a source and a target, and an id to begin")
    copy, holder = query.text("copy"), query.text("holder")
    steps: dict[str, Callable[..., None]] = {
        "begin": volumemoves.begin,
        "commit": volumemoves.commit,
        "cancel": volumemoves.cancel,
        "forget": volumemoves.forget,
        "replicate": partial(volumeconversions.replicate, copy=copy, holder=holder),
        "unreplicate": partial(volumeconversions.unreplicate, aside=copy),
        "finish": partial(volumeconversions.finish, aside=copy),
    }
    if step in steps:
        await control.change(partial(steps[step], move=move))
    elif step == "check-plain":
        volumeconversions.check_plain(control.view, move.volume)
    elif step == "check-unused":
        volumeconversions.check_unused(control.view, move.volume)
    elif step == "check":
        volumemoves.check(control.view, move)
    elif step != "look":
        raise ApiError(404, f"a move has no step {step!r}")
    state = control.view.state
    rows = volumemoves.bindings_of(state, move)
    cancelled = [
        r for r in state.bindings.values() if target in r.cancelled and move.volume in r.volumes
    ]
    return json_response(
        {
            "ID": next((row.move_id for row in rows if row.moving_to == target), ""),
            "Cancelled": cancelled[0].cancelled[target] if cancelled else "",
            "Volumes": sorted(
                {*volumemoves.volumes_of(state, move)}.union(*(row.volumes for row in cancelled))
            ),
            "Replicas": sorted(row.id for row in rows),
            "Stopped": volumemoves.is_stopped(state, move),
        }
    )


def write_bindings(
    view: View, bindings: Bindings, service: Service, tasks: Iterable[Task]
) -> list[dict[str, Any]]:
    """The bound replicas of *service*. `Waiting` says why a replica does not run on its node."""
    found = bound_replicas(view, bindings, service, tasks)
    return [{**_write(binding), "Waiting": waits} for binding, waits in found]


def write_waiting(view: View, service: Service, tasks: Iterable[Task]) -> list[dict[str, Any]]:
    """The replicas of *service* that wait for a replicated volume, and why."""
    mounts, found = Mounts(view), []
    for task in sorted(filter(is_wanted, tasks), key=lambda task: task.slot):
        text = "" if task.node else view.explanations.get(task.id, "")
        if task.slot and text.startswith(WAITS) and (names := mounts.names_of(service, task)):
            is_stuck = any(map(mounts.is_stuck, names))
            found.append({"Slot": task.slot, "Waiting": text, "Stuck": is_stuck})
    return found


def _write(binding: Binding) -> dict[str, Any]:
    return {
        "Slot": binding.slot,
        "NodeID": binding.node,
        "Hostname": binding.hostname,
        "Volumes": list(binding.volumes),
        "Directories": list(binding.directories),
    }


BINDING_ROUTES = (
    Route("GET", "/swarmlet/bindings", list_bindings, Right.READ, VIEWER),
    Route("POST", "/swarmlet/volume-moves/{step}", move_volume, Right.MANAGE),
    Route(
        "POST",
        "/swarmlet/services/{id}/abandon-data",
        Once(abandon_data, 200, lambda _: {"Warnings": None}),
        Right.MANAGE,
    ),
)
