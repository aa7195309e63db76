"""The leader's side of a rolling upgrade: asks the nodes, and does what manager/upgrades.py says.

Packages do not go through the image store, whose garbage collection and pulls know only images.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress

import trio

from swarmlet.api.backend import Control, LocalNode
from swarmlet.api.cluster.upgradesurvey import ERROR_MAX, PASSING, REPORT_BYTES_MAX, survey
from swarmlet.api.convert.node import node_state
from swarmlet.api.host.installation import PATH
from swarmlet.api.http.forwarding import upload
from swarmlet.docker.times import nanoseconds
from swarmlet.fields.errors import SpecError
from swarmlet.fields.jsontext import parse_json
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import ApiError, Body, as_json
from swarmlet.http.upstream import Upstream
from swarmlet.manager import upgrades
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.upgrades import Copy, Host, step_in, stored
from swarmlet.model import Upgrade

logger = logging.getLogger(__name__)

#: Seconds between two steps while a node is awaited, and while nothing is under way.
BUSY_SECONDS, IDLE_SECONDS = 1.0, 300.0
#: Seconds for which a call may make no progress.
CALL_SECONDS = 120.0


async def run(own: LocalNode) -> None:
    """On a manager: take the steps whenever it leads. Returns when the upgrade is over."""
    while (upgrade := stored(own.own_view)) is not None and not upgrade.is_over:
        seen, seconds = _changes(own), IDLE_SECONDS
        if (control := own.control) is not None and not upgrade.halted:
            try:
                seconds = await _advance(own, control, upgrade)
            except PASSING as exc:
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
    step = step_in(upgrade, await survey(own, control.view), control.view)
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
                await call_node(own, host, "POST", f"{PATH}/switch", Body.of(as_json(order)))
            case upgrades.Finalize():
                await call_node(own, host, "POST", f"{PATH}/finalize")
            case upgrades.RemovePackage(_, digest):
                await call_node(own, host, "DELETE", f"{PATH}/packages/{digest}")
    except ApiError as exc:
        await _store(control, upgrades.halt(upgrade, host, str(exc)))
    return 0.0


async def _store(control: Control, upgrade: Upgrade) -> None:
    await control.put(upgrade)
    if upgrade.halted:
        logger.warning("upgrade halted release=%s reason=%s", upgrade.release, upgrade.halted)


async def _copy(own: LocalNode, step: Copy) -> None:
    """Pass a package through the leader, from where an earlier try broke off."""
    package, report = step.package, step.target.report
    offset = report.packages.get(package.digest, 0) if report else 0
    target = f"{PATH}/packages/{package.digest}?size={package.size}&offset={offset}"
    async with _connected(own, step.source) as source:
        with trio.fail_after(CALL_SECONDS):
            if (await source.request("GET", target)).status != 200:
                raise Unavailable(f"{step.source.name} does not send the package")
        await call_node(own, step.target, "PUT", target, Body(source.receive))


async def call_node(
    own: LocalNode, host: Host, method: str, target: str, body: Body | None = None
) -> None:
    """Raises ApiError if the node refuses, and one of PASSING if another try may succeed."""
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
