"""The leader's part of `volume move`: it stops a volume's replicas, and binds them to its new node.

Pure. `begin` marks the bindings, and no task is placed on the volume while they are marked. The
source stays authoritative until `commit` binds all of them to the target in one change. `cancel`
removes the marks instead. A move has an id, so that a process which was overtaken by a
cancellation cannot commit a copy that is stale. addons/volumes copies the data in between.

A replica's volumes move together. A move whose target is its source stops the replicas for a
conversion (volumeconversions.py).
"""

from __future__ import annotations

from dataclasses import replace

from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager import levels
from swarmlet.manager.constraints import first_unmet
from swarmlet.manager.errors import BadRequest
from swarmlet.manager.filters import why_away
from swarmlet.manager.hostconflicts import name_of
from swarmlet.manager.view import View, is_wanted
from swarmlet.model import Binding, Desired, Node, NodeId, Service, Task
from swarmlet.model.localvolumes import binding_directories, local_volumes
from swarmlet.model.replicatedvolumes import volume_name
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True)
class Move:
    volume: str
    source: NodeId
    target: NodeId
    id: str = ""


def volumes_of(state: ClusterState, move: Move) -> list[str]:
    """Return the volume, and all that replicas on the source use together with it."""
    names, rows = {move.volume}, [row for row in state.bindings.values() if row.node == move.source]
    services = {service.spec.name: service for service in state.services.values()}
    while move.source != move.target:
        linked = (row for row in rows if not names.isdisjoint(row.volumes))
        if not (
            more := {n for row in linked for n in _mounted(services.get(row.service), row)} - names
        ):
            break
        names |= more
    return sorted(names)


def _mounted(service: Service | None, row: Binding) -> set[str]:
    """The replica's plain volumes, also those that it only reads."""
    mounts = local_volumes(service.spec, service.replicated) if service else []
    names = (volume_name(mount.source, service, row.slot) for mount in mounts if service)
    return {*row.volumes, *filter(None, names)}


def bindings_of(state: ClusterState, move: Move) -> list[Binding]:
    """Return the bindings that follow the volume, also those of removed services."""
    names = set(volumes_of(state, move))
    rows = (row for row in state.bindings.values() if not names.isdisjoint(row.volumes))
    return [row for row in rows if row.node == move.source]


def _tasks_of(state: ClusterState, move: Move) -> list[Task]:
    """The tasks of those replicas that have not ended."""
    slots = {(row.service, row.slot) for row in bindings_of(state, move)}
    return [
        task
        for task in state.tasks.values()
        if task.outcome is None and (service := state.services.get(task.service))
        if (service.spec.name, task.slot) in slots
    ]


def is_stopped(state: ClusterState, move: Move) -> bool:
    return all(task.node != move.source for task in _tasks_of(state, move))


def check(view: View, move: Move) -> None:
    """Raise BadRequest if the volume cannot be moved now."""
    state, rows = view.state, bindings_of(view.state, move)
    levels.require(state, levels.RELEASE_1_0, "moves of volumes")
    source, target = _node(state, move.source), _node(state, move.target)
    if source.id != target.id and (reason := why_away(view, target)):
        raise BadRequest(f"node {name_of(target)} cannot take the volume ({reason})")
    for row in state.bindings.values():
        if not rows and move.source in row.abandoned and move.volume in row.volumes:
            raise BadRequest(f"the copy on node {name_of(source)} was abandoned by {row.id}")
    for row in rows:
        _check_replica(state, move, row, target)
    slots, names = {(row.service, row.slot) for row in rows}, volumes_of(state, move)
    for task in filter(is_wanted, state.tasks.values()):
        service = state.services.get(task.service)
        if service is None or task.node != move.source:
            continue
        name, follows = service.spec.name, (service.spec.name, task.slot) in slots
        if follows and service.spec.is_job:
            raise BadRequest(f"job {name} uses volume {move.volume}: wait until it has ended")
        mounts = local_volumes(service.spec, service.replicated)
        if not follows and (used := [one.source for one in mounts if one.source in names]):
            raise BadRequest(
                f"service {name} uses volume {used[0]} but is not bound to it, so it would not "
                "follow: it is global, only reads, has `--offline move`, or is still starting"
            )


def _node(state: ClusterState, id_: NodeId) -> Node:
    if (node := state.nodes.get(id_)) is None:
        raise BadRequest(f"node {id_} is not in the swarm")
    if node.facts.schema < levels.RELEASE_1_0:
        raise BadRequest(f"node {name_of(node)} runs an older release: upgrade it first")
    return node


def _check_replica(state: ClusterState, move: Move, row: Binding, target: Node) -> None:
    if row.move_id and row.moving_to != move.target:
        raise BadRequest(f"{row.id} waits for another move: {advice(state, row)}")
    service = next((one for one in state.services.values() if one.spec.name == row.service), None)
    if move.source == move.target:
        mounts = local_volumes(service.spec) if service else []
        if service and all(
            volume_name(one.source, service, row.slot) != move.volume for one in mounts
        ):
            raise BadRequest(
                f"service {row.service} does not mount volume {move.volume} by that name, so it "
                "would not follow its copies: add such a mount first"
            )
        return
    if service and (directories := binding_directories(service, row.directories)):
        raise BadRequest(
            f"{row.id} is also bound to its node by the directory {directories[0]}, which does "
            f"not move; copy that yourself, and name its mount with `swarmlet service update "
            f"--movable-mounts TARGET {row.service}`"
        )
    if service and (unmet := first_unmet(service.spec.task.placement, target)):
        raise BadRequest(
            f"node {name_of(target)} does not meet the constraint {unmet} of service "
            f"{row.service}: change that first"
        )


def advice(state: ClusterState, row: Binding) -> str:
    """Say how to go on with the move that has marked *row*."""
    if row.moving_to == row.node:
        return "repeat `swarmlet volume update --copies` to follow or resume it"
    node = state.nodes.get(row.moving_to)
    command = f"swarmlet volume move {row.volumes[0]} {name_of(node) if node else row.moving_to}"
    return f"`{command}` follows or resumes it, and with --cancel gives it up"


def begin(view: View, draft: Draft, move: Move) -> None:
    """Stop the replicas. A move that has begun already keeps its id. Raises BadRequest."""
    check(view, move)
    rows = bindings_of(view.state, move)
    id_ = next((row.move_id for row in rows if row.move_id), move.id)
    for row in rows:
        draft.put(replace(row, move_id=id_, moving_to=move.target, updated_at=view.now))
    # Also those without a node: the scheduler may be placing them at this moment.
    for task in filter(is_wanted, _tasks_of(view.state, move)):
        draft.put(replace(task, desired=Desired.SHUTDOWN, updated_at=view.now))


def stopped_bindings(view: View, move: Move) -> list[Binding]:
    """Return the bindings, whose replicas have stood still during this move. Raises BadRequest.

    The id is empty for a volume that had no replicas when its copy began.
    """
    rows = bindings_of(view.state, move)
    if {row.move_id or None for row in rows} != ({move.id} if move.id else set()):
        raise BadRequest("the move was cancelled, or the volume's replicas have changed meanwhile")
    check(view, move)
    if not is_stopped(view.state, move):
        raise BadRequest(f"a task that uses volume {move.volume} has not stopped")
    return rows


def commit(view: View, draft: Draft, move: Move) -> None:
    """Bind the replicas to the target, which has all their volumes. Raises BadRequest."""
    if move.source == move.target:
        raise BadRequest(f"volume {move.volume} is on that node already")
    for row in stopped_bindings(view, move):
        moved = replace(
            unmarked(view, _without_cancelled(row, move.target)),
            node=move.target,
            hostname=name_of(view.state.nodes[move.target]),
            abandoned=tuple(sorted({*row.abandoned, move.source} - {move.target})),
            is_unreported=True,
        )
        draft.put(moved)
    names = volumes_of(view.state, move)
    for service in view.state.services.values():
        if any(service.volume_nodes.get(name) == move.source for name in names):
            nodes = frozendict.fromkeys(service.volume_nodes.keys() & set(names), move.target)
            draft.put(replace(service, volume_nodes=nodes))


def cancel(view: View, draft: Draft, move: Move) -> None:
    """Let the replicas start on the source again. Raises BadRequest if it is too late for that."""
    rows = [row for row in bindings_of(view.state, move) if move.id and row.move_id == move.id]
    if not rows:
        raise BadRequest(f"no replica waits for that move of volume {move.volume}")
    for row in rows:
        draft.put(unmarked(view, given_up(row)))


def given_up(row: Binding) -> Binding:
    """Remember the target of an unfinished move: its copy is stale once the replica runs again."""
    if row.moving_to in ("", row.node):
        return row
    return replace(row, cancelled=frozendict({**row.cancelled, row.moving_to: row.move_id}))


def forget(view: View, draft: Draft, move: Move) -> None:
    """Note that the target of a cancelled move has no copy of it any more."""
    for row in view.state.bindings.values():
        if move.id and row.cancelled.get(move.target) == move.id:
            draft.put(_without_cancelled(row, move.target))


def _without_cancelled(row: Binding, node: NodeId) -> Binding:
    return replace(row, cancelled=frozendict({n: i for n, i in row.cancelled.items() if n != node}))


def unmarked(view: View, row: Binding) -> Binding:
    return replace(row, move_id="", moving_to=NodeId(""), updated_at=view.now)
