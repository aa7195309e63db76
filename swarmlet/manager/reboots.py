"""Decides the steps of a rolling reboot. Pure.

    waiting -> draining -> rebooting -> waiting, for the next node ... -> rebalancing -> complete

One node has the turn at a time: workers, then managers, then the leader. While it has, it takes no
new tasks, and gives up its floating IPs, the tasks that can run elsewhere (evictions.py) and the
volumes that it writes (replication.py). Its copies of volumes stay, and catch up afterwards.

All of that follows from the record, so a reboot that halts or is cancelled leaves nothing to undo,
and the next leader goes on with one that is under way. A node has rebooted when it reports another
boot ID.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from swarmlet.cluster.state import ClusterState
from swarmlet.manager import levels, replication, upgrades
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.evictions import Evictions, why_fixed
from swarmlet.manager.updateorder import starts_first
from swarmlet.manager.upgrades import Host
from swarmlet.manager.view import View, is_wanted
from swarmlet.manager.volumecopies import Storage, lacks_copies
from swarmlet.model import NodeId, Reboot, RebootStep, Table, UpgradePhase
from swarmlet.util.records import dataclass

WAITING, DRAINING, REBOOTING, REBALANCING, COMPLETE, CANCELLED = RebootStep


@dataclass(frozen=True, slots=True)
class Wait:
    reason: str


def stored(state: ClusterState) -> Reboot | None:
    row: Reboot | None = state.find(Table.REBOOT, "reboot")
    return row


def needing_reboot(view: View) -> list[NodeId]:
    """The nodes that are up, and whose operating systems ask for a reboot."""
    return [id_ for id_, host in view.hosts.items() if host.needs_reboot and view.is_up(id_)]


def start(view: View, hosts: Sequence[Host], asked: Reboot) -> Reboot:
    """Return the record that begins the reboot of the pending nodes. Raises ControlError."""
    state, before = view.state, stored(view.state)
    levels.require(state, levels.RELEASE_1_1, "rolling reboots")
    if before is not None and before.is_active:
        raise Conflicting("a reboot is under way; see `swarmlet node reboot`")
    upgrade = upgrades.stored(view)
    is_switching = upgrade and upgrade.phase in (UpgradePhase.UPGRADING, UpgradePhase.ROLLING_BACK)
    if upgrade and is_switching and not upgrade.halted:
        raise Conflicting("an upgrade is under way; see `swarmlet upgrade`")
    assert state.cluster is not None
    chosen = [host for host in upgrades.in_order(hosts) if host.id in asked.pending]
    for host in chosen:
        if host.is_down:
            raise Conflicting(f"node {host.name} is down, and cannot be told to reboot")
        if host.is_manager and state.cluster.spec.autolock and not asked.is_forced:
            raise BadRequest(
                f"with autolock, manager {host.name} stays locked after a reboot until somebody "
                "runs `swarmlet unlock` on it; give --force if somebody will"
            )
    risks = dict(_risks(view, hosts))
    if risks and chosen and not asked.is_forced:
        raise Conflicting(f"{min(risks.values())}; solve that first, or give --force")
    return replace(
        asked,
        pending=tuple(host.id for host in chosen),
        known=tuple(sorted(_problems(view, hosts))),
        order=asked.order or (before.order if before else ""),
        epoch=state.cluster.epoch,
        created_at=view.now,
        updated_at=view.now,
    )


def cancel(reboot: Reboot) -> Reboot:
    return reboot if reboot.step is COMPLETE else replace(reboot, step=CANCELLED, halted="")


def _risks(view: View, hosts: Sequence[Host]) -> Iterator[tuple[str, str]]:
    """What would turn the absence of one more node into an outage, each with the object's ID."""
    for host in hosts:
        if host.is_manager and not host.is_healthy:
            yield host.id, f"manager {host.name} is away"
    storage = Storage(view)
    for volume in view.state.volumes.values():
        if not volume.removed and lacks_copies(storage, volume):
            yield volume.id, f"the copies of volume {volume.name} are not in sync"


def _problems(view: View, hosts: Sequence[Host]) -> dict[str, str]:
    found: dict[str, str] = {one.id: f"node {one.name} is away" for one in hosts if one.is_down}
    found |= _risks(view, hosts)
    for task in filter(is_wanted, view.state.tasks.values()):
        service = view.state.services.get(task.service)
        is_away = task.node and not view.is_up(task.node)  # its node is the problem
        if service and not (service.spec.is_job or is_away or view.is_seen_ready(task)):
            found[service.id] = f"a task of {service.spec.name} is not ready"
    return found


def next_step(
    reboot: Reboot, view: View, hosts: Sequence[Host], *, led_since: float, is_due: bool = True
) -> Reboot | Wait:
    """Return the record to store, or what is waited for. A new leader begins each timeout again.

    Unless it *is_due*, no further node gets the turn.
    """
    step = _advance(reboot, view, {host.id: host for host in hosts}, is_due=is_due)
    if isinstance(step, Reboot):
        return replace(step, updated_at=view.now)
    is_patient = view.now - max(reboot.updated_at, led_since) < reboot.timeout
    if is_patient or reboot.step is REBALANCING:  # which has a limit for each task
        return step
    if reboot.step is DRAINING and reboot.is_forced:
        return replace(_rebooting(reboot, view), updated_at=view.now)
    return replace(reboot, halted=f"after {reboot.timeout:g} seconds, {step.reason}")


def _advance(
    reboot: Reboot, view: View, hosts: Mapping[NodeId, Host], *, is_due: bool
) -> Reboot | Wait:
    assert view.state.cluster is not None
    if reboot.epoch != view.state.cluster.epoch:
        return cancel(reboot)
    if view.awaits_hosts():
        return Wait("not all nodes have reported to the new leader")
    if reboot.step is REBALANCING:
        rows = view.state.rows(Table.REBALANCE).values()
        is_busy = any(row.is_active for row in rows)
        return Wait("tasks are still moving back") if is_busy else replace(reboot, step=COMPLETE)
    pending = tuple(id_ for id_ in reboot.pending if id_ in hosts)
    if reboot.step is WAITING:
        problems = _problems(view, list(hosts.values()))
        for id_ in sorted(problems.keys() - set(reboot.known).difference(reboot.done)):
            return Wait(problems[id_])
        if not (pending and is_due):
            return replace(reboot, step=REBALANCING)
        host = upgrades.in_order([hosts[id_] for id_ in pending])[0]
        return replace(reboot, step=DRAINING, node=host.id, pending=pending)
    if reboot.node not in hosts:  # it was removed
        return replace(reboot, step=WAITING, node=NodeId(""), pending=pending)
    host, told = hosts[reboot.node], view.hosts.get(reboot.node)
    if reboot.step is DRAINING:
        problems = _problems(view, list(hosts.values()))
        reasons = (
            *_not_handed_over(view, host),
            *map(problems.get, problems.keys() - reboot.known),
        )
        return Wait(str(reasons[0])) if reasons else _rebooting(reboot, view)
    if told is None or told.boot_id in ("", reboot.boot_id) or host.is_down:
        return Wait(f"node {host.name} is not back from its reboot")
    left = tuple(id_ for id_ in pending if id_ != host.id)
    return replace(
        reboot, step=WAITING, node=NodeId(""), pending=left, done=(*reboot.done, host.id)
    )


def _rebooting(reboot: Reboot, view: View) -> Reboot:
    told = view.hosts.get(reboot.node)
    return replace(reboot, step=REBOOTING, boot_id=told.boot_id if told else "")


def _not_handed_over(view: View, host: Host) -> Iterator[str]:
    evictions = Evictions(view)
    for service in view.state.services.values():
        if evictions.movable(service, host.id):
            yield f"{service.spec.name} still has a task on {host.name}"
    for name in replication.handovers(view, host.id):
        yield f"volume {name} is still written on {host.name}"
    for task in view.state.tasks.values():
        if task.node == host.id and task.outcome is None and not is_wanted(task):
            yield f"a task is still stopping on {host.name}"


def effects(view: View, reboot: Reboot, host: Host, hosts: Collection[Host]) -> list[str]:
    """Say what stops or pauses when *host* has the turn, as the tasks are placed now."""
    turn = replace(reboot, step=DRAINING, node=host.id)
    tables = {**view.state.tables, Table.REBOOT: {turn.id: turn}}
    view = replace(view, state=replace(view.state, tables=tables))
    evictions, mounts, found = Evictions(view), replication.Mounts(view), []
    moving = replication.handovers(view, host.id)
    for service in sorted(view.state.services.values(), key=lambda one: one.spec.name):
        name, tasks = service.spec.name, evictions.wanted(service)
        if not (here := [task for task in tasks if task.node == host.id]):
            continue
        volumes = [one for task in here for one in mounts.names_of(service, task)]
        subject = name if here == tasks else f"{len(here)} of the {len(tasks)} tasks of {name}"
        if volumes and set(volumes) <= set(moving):
            found.append(f"{subject}: paused while volume {volumes[0]} moves")
        elif evictions.movable(service, host.id):
            if len(tasks) == 1 and not starts_first(service):
                found.append(f"{name}: paused while its only task moves")
        elif service.spec.is_job:
            found.append(f"{name}: its run is interrupted")
        else:
            reason = "no other node can take its volume" if volumes else why_fixed(service)
            reason = reason or "no other node can run it"
            found.append(f"{subject}: stopped until {host.name} is back, since {reason}")
    managers = [one for one in hosts if one.is_manager]
    others = sum(one.is_healthy and one is not host for one in managers)
    if host.is_manager and others <= len(managers) // 2:
        found.append(f"the swarm has no leader until {host.name} is back")
    return found
