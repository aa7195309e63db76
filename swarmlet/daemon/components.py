"""The table of a node's loops and helper processes: where each runs, and when it is wanted.

A component's code is loaded when it is first wanted, so a feature costs nothing while it is off.
After a fault a component begins again, and the others go on.
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from swarmlet.cluster.session import Kind
from swarmlet.model import Proxy, Table
from swarmlet.model.proxies import DASHBOARD, PROXIES
from swarmlet.runtime.helperprocess import was_started
from swarmlet.util.records import dataclass
lazy from swarmlet.daemon import maintenance, upgrader
lazy from swarmlet.daemon.alerting import Alerting
lazy from swarmlet.daemon.autoscaling import Autoscaler
lazy from swarmlet.daemon.backuptimer import BackupTimer
lazy from swarmlet.daemon.certifier import Certifier
lazy from swarmlet.daemon.fleet import NodeFleet, end_fleet
lazy from swarmlet.daemon.gitops import GitOps
lazy from swarmlet.daemon.imagepinning import LateImages
lazy from swarmlet.daemon.proxies import end_proxies
lazy from swarmlet.daemon.volumeoperations import VolumeOperations

if TYPE_CHECKING:
    from swarmlet.cluster.store import Store
    from swarmlet.daemon.manager import Manager, Term
    from swarmlet.daemon.node import Node

FLEET = "fleet"


class Scope(enum.Enum):
    NODE = "on every node; wanted or not by its assignment"
    MANAGER = "on every manager; wanted or not by the replicated state"
    LEADER = "on the leader, for one term; wanted or not by the replicated state"


@dataclass(frozen=True, slots=True)
class Component:
    """*run* may return when it is no longer wanted. A helper process outlives a cancellation."""

    name: str
    scope: Scope
    is_wanted: Callable[[Node], object]
    run: Callable[[Node], Awaitable[object]]


def _manager(node: Node) -> Manager:
    assert node.manager is not None
    return node.manager


def _store(node: Node) -> Store:
    return _manager(node).store


def _term(node: Node) -> Term:
    term = _manager(node).term
    assert term is not None
    return term


def _always(node: Node) -> bool:
    return True


def _has_rows(table: Table, node: Node) -> bool:
    return bool(_store(node).state.rows(table))


def _has_proxies(node: Node) -> bool:
    """One that an earlier daemon has started may have to be stopped."""
    is_assigned = any(node.agent.assignment.all(Kind.PROXY, Proxy))
    return is_assigned or node.has_proxies or any(was_started(node.run_dir, one) for one in PROXIES)


async def _run_floating_ips(node: Node) -> None:
    assert node.floating is not None
    await node.floating.run()


async def _run_backups(node: Node) -> None:
    await BackupTimer(_store(node), node.id, lambda: node.leader, node.settings.socket_path).run()


async def _run_alerts(node: Node) -> None:
    node.alerting = Alerting(
        _manager(node),
        node.id,
        name=node.settings.host_name,
        journal=node.journal,
        respond=node.respond,
        dial=partial(node.calls.dial, looks=True),
        rng=node.rng,
    )
    await node.alerting.run()
    node.alerting = None


def _has_fleet(node: Node) -> bool:
    is_left_over = _store(node).state.cluster is not None and was_started(node.run_dir, FLEET)
    return is_left_over or _has_rows(Table.FLEET, node)


async def _run_fleet(node: Node) -> None:
    manager = _manager(node)
    await NodeFleet(
        manager.store,
        node.id,
        lambda: manager.leader.node if manager.leader else None,
        respond=node.respond,
        run_dir=node.run_dir,
        socket_path=node.settings.socket_path,
    ).run()


def _has_upgrade(node: Node) -> bool:
    return any(not one.is_over for one in _store(node).state.rows(Table.UPGRADE).values())


def _has_maintenance(node: Node) -> bool:
    has_rows = _has_rows(Table.REBOOT, node) or _has_rows(Table.SITE_SETTINGS, node)
    return has_rows and maintenance.is_wanted(_store(node).state)


async def _run_maintenance(node: Node) -> None:
    await maintenance.Maintenance(node.local, _term(node).control).run()


def _has_issuer(node: Node) -> bool:
    proxies = _store(node).state.rows(Table.PROXY).values()
    is_enabled = any(proxy.issuers.has_any or proxy.id == DASHBOARD for proxy in proxies)
    return is_enabled or _has_rows(Table.ISSUER_KEY, node)


async def _run_gitops(node: Node) -> None:
    socket, folder = node.settings.socket_path, node.settings.state_dir / "gitops"
    await GitOps(_store(node), _term(node).control, socket, folder).run()


def _has_volume_operation(node: Node) -> bool:
    return any(one.is_active for one in _store(node).state.rows(Table.VOLUME_OPERATION).values())


async def _run_volume_operations(node: Node) -> None:
    await VolumeOperations(_store(node), _term(node).control, node.settings.socket_path).run()


async def _run_late_images(node: Node) -> None:
    assert node.pinner is not None
    await LateImages(_term(node).leadership, node.pinner.choose).run()


async def _run_autoscaler(node: Node) -> None:
    dial = partial(node.calls.dial, looks=True)
    await Autoscaler(_term(node).leadership, dial, node.boundary).run()


NODE, MANAGER, LEADER = Scope
COMPONENTS = (
    # It loads agent/storage, and starts the storage process, once this node has a copy.
    Component("storage", NODE, _always, lambda node: node.storage.run()),
    Component("proxies", NODE, _has_proxies, lambda node: node.proxies.run()),
    Component("floating IPs", NODE, lambda node: node.floating, _run_floating_ips),
    Component(
        "fleet of a demoted manager",
        NODE,
        lambda node: node.manager is None and was_started(node.run_dir, FLEET),
        lambda node: end_fleet(node.run_dir),
    ),
    Component("backups", MANAGER, partial(_has_rows, Table.BACKUP_SCHEDULE), _run_backups),
    Component("alerts", MANAGER, partial(_has_rows, Table.ALERT), _run_alerts),
    Component("fleet", MANAGER, _has_fleet, _run_fleet),
    Component("upgrade", MANAGER, _has_upgrade, lambda node: upgrader.run(node.local)),
    Component("volume operations", LEADER, _has_volume_operation, _run_volume_operations),
    Component("maintenance", LEADER, _has_maintenance, _run_maintenance),
    Component("late images", LEADER, _always, _run_late_images),
    Component("autoscaler", LEADER, _always, _run_autoscaler),
    Component(
        "certificates", LEADER, _has_issuer, lambda node: Certifier(_term(node).leadership).run()
    ),
    # It starts its process while a stack is deployed or followed.
    Component("stacks", LEADER, _always, _run_gitops),
)


async def run_components(node: Node, scope: Scope) -> None:
    """Run those of *scope*, each while it is wanted, until cancelled."""
    async with trio.open_nursery() as nursery:
        for component in COMPONENTS:
            if component.scope is scope:
                nursery.start_soon(node.boundary.keep_up, _keep, node, component)


async def _keep(node: Node, component: Component) -> None:
    while True:
        if component.scope is NODE:
            changed = partial(node.changed.wait_beyond, node.changed.rung)
        else:
            changed = partial(_store(node).wait_beyond, _store(node).state.index)
        if component.is_wanted(node):
            await component.run(node)
        await changed()


async def end_helpers(run_dir: Path) -> None:
    """End the processes that outlive the daemon, after the node has ended for good."""
    if any(was_started(run_dir, name) for name in PROXIES):
        await end_proxies(run_dir)
    if was_started(run_dir, FLEET):
        await end_fleet(run_dir)
