"""The leader's side of a rolling upgrade: asks the nodes, and does what manager/upgrades.py says.

Packages do not go through the image store, whose garbage collection and pulls know only images.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import replace
from typing import Any

import trio

from swarmlet.api.backend import Control, LocalNode
from swarmlet.api.cluster.replicatedvolumes import lacks_copies
from swarmlet.api.convert.node import node_name, node_state, write_manager
from swarmlet.api.host.installation import PATH
from swarmlet.api.http.forwarding import upload
from swarmlet.docker.times import nanoseconds
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import ApiError, Body, as_json
from swarmlet.http.upstream import Broken, Upstream, fetch
from swarmlet.manager import upgrades
from swarmlet.manager.errors import ControlError, Unavailable
from swarmlet.manager.replication import by_name
from swarmlet.manager.upgrades import UPGRADE_ID, Copy, Host, Report, Step
from swarmlet.manager.view import View
from swarmlet.manager.volumecopies import Storage
from swarmlet.model import Node, Role, RolloutPhase, Table, Upgrade
from swarmlet.model.fleet import UPGRADE
from swarmlet.util.waiting import for_each

logger = logging.getLogger(__name__)

#: Seconds between two steps while a node is awaited, and while nothing is under way.
BUSY_SECONDS, IDLE_SECONDS = 1.0, 300.0
#: Seconds for a node's report, and for which any other call may make no progress.
REPORT_SECONDS, CALL_SECONDS = 10.0, 120.0
REPORT_BYTES_MAX, ERROR_MAX, NODES_AT_ONCE = 65_536, 1000, 16
_PASSING = (ControlError, Broken, OSError, trio.TooSlowError)


def stored(view: View | None) -> Upgrade | None:
    return view.state.find(Table.UPGRADE, UPGRADE_ID) if view is not None else None


async def run(own: LocalNode) -> None:
    """On a manager: take the steps whenever it leads. Returns when the upgrade is over."""
    while (upgrade := stored(own.own_view)) is not None and not upgrade.is_over:
        seen, seconds = _changes(own), IDLE_SECONDS
        if (control := own.control) is not None and not upgrade.halted:
            try:
                seconds = await _advance(own, control, upgrade)
            except _PASSING as exc:
                logger.info("step of the upgrade is repeated reason=%s", exc)
                seconds = BUSY_SECONDS
        with trio.move_on_after(seconds):
            while _changes(own) == seen:  # noqa: ASYNC110 (only until the upgrade is over)
                await trio.sleep(BUSY_SECONDS)


def _changes(own: LocalNode) -> object:
    """What makes a step due early."""
    if (view := own.own_view) is None:
        return None
    nodes = [(node.version, node_state(node, view)) for node in view.state.nodes.values()]
    return own.control is None, stored(view), nodes


async def _advance(own: LocalNode, control: Control, upgrade: Upgrade) -> float:
    """Take one step, and return the seconds until the next."""
    step = next_step(upgrade, await survey(own, control.view), control.view)
    if isinstance(step, upgrades.Wait):
        is_new = control.view.now - upgrade.updated_at < upgrade.timeout
        return (
            BUSY_SECONDS if step.reason or (is_new and not upgrade.completed_at) else IDLE_SECONDS
        )
    if isinstance(step, upgrades.Store):
        await _store(control, step.upgrade)
        return 0.0
    if stored(control.view) != upgrade:  # a user has asked for something else meanwhile
        return 0.0
    host = step.target if isinstance(step, Copy) else step.host
    try:
        match step:
            case Copy():
                await _copy(own, step)
            case upgrades.Switch(_, version, package):
                order = {
                    "Version": version,
                    "Digest": package.digest if package else "",
                    "Attempt": upgrade.attempt,
                    "Timeout": nanoseconds(upgrade.timeout),
                    "Monitor": nanoseconds(upgrade.monitor),
                }
                await _call(own, host, "POST", f"{PATH}/switch", Body.of(as_json(order)))
            case upgrades.Finalize():
                await _call(own, host, "POST", f"{PATH}/finalize")
            case upgrades.RemovePackage(_, digest):
                await _call(own, host, "DELETE", f"{PATH}/packages/{digest}")
    except ApiError as exc:
        await _store(control, upgrades.halt(upgrade, host, str(exc)))
    return 0.0


async def _store(control: Control, upgrade: Upgrade) -> None:
    await control.put(upgrade)
    if upgrade.halted:
        logger.warning("upgrade halted release=%s reason=%s", upgrade.release, upgrade.halted)


def next_step(upgrade: Upgrade, hosts: list[Host], view: View) -> Step:
    """A restart interrupts a node's copies of volumes, which should catch up before the next."""
    storage = Storage(view)
    behind = sorted(name for name, one in by_name(view.state).items() if lacks_copies(storage, one))
    unsettled = f"volume {behind[0]} is degraded" if behind else ""
    return upgrades.next_step(upgrade, hosts, view.now, unsettled, is_held=is_rollout_halted(view))


def is_rollout_halted(view: View) -> bool:
    """While the upgrade of its sites is halted, a hub keeps its own way back too."""
    rollout = view.state.find(Table.ROLLOUT, UPGRADE)
    return rollout is not None and rollout.phase is RolloutPhase.HALTED


async def survey(own: LocalNode, view: View) -> list[Host]:
    """Return all nodes, each with its report if it answers."""
    hosts = []

    async def ask(node: Node) -> None:
        host = _host(own, view, node)
        if not host.is_down:
            seconds = REPORT_SECONDS + 10 * own.round_trip(node.id)
            with trio.move_on_after(seconds), suppress(*_PASSING, SpecError):
                stream = await own.dial_api(node.id, looks=True)
                status, document = await fetch(stream, PATH, bytes_max=REPORT_BYTES_MAX)
                if status == 200:
                    host = replace(host, report=_read_report(document))
                elif status == 404:  # a release from before there were packages
                    host = replace(host, report=Report(running=host.version))
        hosts.append(host)

    await for_each(list(view.state.nodes.values()), ask, at_once=NODES_AT_ONCE)
    return upgrades.in_order(hosts)


def _host(own: LocalNode, view: View, node: Node) -> Host:
    leader, state = own.status.node_id, node_state(node, view)
    is_manager, is_healthy = node.role is Role.MANAGER, state == "ready"
    if is_manager and is_healthy:
        status, _ = write_manager(node, view, leader, own.recovery.peers())
        is_healthy = status["Reachability"] == "reachable"
    return Host(
        id=node.id,
        name=node_name(node, node.id),
        architecture=node.facts.architecture,
        version=node.facts.engine_version,
        level=node.facts.schema,
        is_manager=is_manager,
        is_witness=node.witness,
        is_leader=node.id == leader,
        is_down=state == "down",
        is_healthy=is_healthy,
    )


def _read_report(document: Any) -> Report:
    fields = Fields(document)
    sizes = fields.within("Packages")
    return Report(
        running=fields.text("Running"),
        current=fields.text("Current"),
        rollback=fields.text("Rollback"),
        is_busy=fields.flag("Busy"),
        attempt=fields.integer("Attempt"),
        error=fields.text("Error")[:ERROR_MAX],
        packages={digest: sizes.integer(digest) for digest in sizes.names()},
    )


async def _copy(own: LocalNode, step: Copy) -> None:
    """Pass a package through the leader, from where an earlier try broke off."""
    package, report = step.package, step.target.report
    offset = report.packages.get(package.digest, 0) if report else 0
    target = f"{PATH}/packages/{package.digest}?size={package.size}&offset={offset}"
    async with _connected(own, step.source) as source:
        with trio.fail_after(CALL_SECONDS):
            if (await source.request("GET", target)).status != 200:
                raise Unavailable(f"{step.source.name} does not send the package")
        await _call(own, step.target, "PUT", target, Body(source.receive))


async def _call(
    own: LocalNode, host: Host, method: str, target: str, body: Body | None = None
) -> None:
    """Raises ApiError if the node refuses, and one of _PASSING if another try may succeed."""
    async with _connected(own, host) as upstream:
        with trio.fail_after(CALL_SECONDS) as scope:

            async def receive() -> bytes:
                scope.relative_deadline = CALL_SECONDS
                return await body.receive() if body is not None else b""

            if method == "PUT":
                head = await upload(upstream, target, (), Body(receive))
            else:
                head = await upstream.request(method, target, body=body)
            text = await Body(upstream.receive).read(REPORT_BYTES_MAX)
    if head.status == Unavailable.status:
        raise Unavailable(f"{host.name} is not ready for it")
    if head.status >= 400:
        raise ApiError(head.status, _message_in(text) or f"it answered with status {head.status}")


def _message_in(text: bytes) -> str:
    with suppress(ValueError, SpecError):
        return Fields(parse_json(text)).text("message")[:ERROR_MAX]
    return ""


@asynccontextmanager
async def _connected(own: LocalNode, host: Host) -> AsyncIterator[Upstream]:
    async with aclosing(Upstream(await own.dial_api(host.id))) as upstream:
        yield upstream
