"""On a site: does what manager/siteupgrades.py says about the hub's order to upgrade.

The fleet's process calls these (addons/fleet/upgrade.py):

POST /swarmlet/fleet/upgrade/order        {"ID", "Request", "Complete", "Problems", "Unsettled"}
                                          takes a step, and tells {"ID", "State", "Message"} and
                                          which packages are "Missing"
DELETE /swarmlet/fleet/upgrade/order      the hub has none
POST /swarmlet/fleet/upgrade/fetch?digest=&size=    fetches the rest of a package from the hub
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import trio

from swarmlet.api.cluster.upgrade import read_request, started
from swarmlet.api.cluster.upgradesurvey import survey
from swarmlet.api.convert.node import node_name, node_state
from swarmlet.api.fleet.images import HubSource
from swarmlet.api.fleet.records import fleet_of
from swarmlet.api.host import installation
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.images.reference import Digest
from swarmlet.manager import sitesettings, siteupgrades, upgrades
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.siteupgrades import Order, Progress, Site, SiteNode, Start
from swarmlet.manager.upgrades import UPGRADE_ID
from swarmlet.manager.view import View
from swarmlet.model import Package, Table, Upgrade
from swarmlet.model.fleet import awaiting_window, parse_order_id

_PATH = "/swarmlet/fleet/upgrade"
KNOWN_PROBLEMS_MAX = 1000


def _site(view: View, problems: dict[str, str]) -> Site:
    nodes = (
        SiteNode(node_name(one, one.id), one.facts.engine_version, node_state(one, view) == "down")
        for one in view.state.nodes.values()
    )
    return Site(upgrades.stored(view), sorted(nodes, key=lambda node: node.name), problems)


async def take_step(call: Call) -> Answer:
    """The body's Problems are the services with a warning. Unsettled also has those that start."""
    if (fleet := fleet_of(call)) is None or not fleet.site or fleet.view_only:
        raise ApiError(409, "this swarm takes no orders from a hub")
    fields = Fields(await call.request.body.json())
    request, problems = fields.child("Request"), fields.text_map("Problems")
    asked, levels = read_request(request) if request is not None else (None, range(0))
    order = Order(fields.text("ID"), asked.release if asked else "", fields.flag("Complete"))
    parse_order_id(order.id)
    missing: list[Package] = []
    while isinstance(step := siteupgrades.next_step(order, _site(call.view, problems)), Upgrade):
        await call.control.put(replace(step, updated_at=call.view.now))
    if isinstance(step, Start):
        assert asked is not None
        known = fields.texts("Unsettled")[:KNOWN_PROBLEMS_MAX]
        asked = replace(
            asked, order=order.id, awaits_fleet=not order.is_complete, known_problems=known
        )
        due = sitesettings.due_at(call.view.state, call.view.now) if fields.flag("Waits") else 0.0
        begun, missing = await _start(call, asked, levels, is_due=not due)
        if begun is None:
            return json_response({"ID": order.id, "Missing": [], **awaiting_window(due)})
        step = begun
    return json_response(_write(step, missing))


def _write(progress: Progress, missing: list[Package]) -> dict[str, Any]:
    return {
        "ID": progress.id,
        "State": progress.state,
        "Message": progress.message,
        "Missing": [{"Digest": one.digest, "Size": one.size} for one in missing],
    }


async def _start(
    call: Call, asked: Upgrade, levels: range, *, is_due: bool
) -> tuple[Progress | None, list[Package]]:
    """Also return the packages that must be fetched first. None: it is ready, but not due."""
    hosts = await survey(call.node, call.view)
    for host in hosts:
        if host.report is not None and not host.report.current:
            reason = f"{host.name} was installed by pip; install a package there"
            return Progress(asked.order, "failed", reason), []
    architectures = {host.architecture for host in hosts}
    needed = tuple(one for one in asked.packages if one.architecture in architectures)
    asked = replace(asked, packages=needed)
    try:
        started(call.view, asked, hosts, levels)  # it refuses before a long transfer
        if missing := [one for one in needed if not any(host.has(one) for host in hosts)]:
            return Progress(asked.order, "deploying", "it fetches the package"), missing
        if not is_due:
            return None, []
        await call.control.change(
            lambda view, draft: draft.put(started(view, asked, hosts, levels))
        )
    except BadRequest as exc:
        return Progress(asked.order, "failed", str(exc)), []
    except Conflicting as exc:
        return Progress(asked.order, "deploying", str(exc)), []
    return Progress(asked.order, "deploying"), []


async def forget_order(call: Call) -> Answer:
    if (upgrade := upgrades.stored(call.view)) is not None and upgrade.order:
        await call.control.change(lambda view, draft: release_upgrade(draft))
    return Response(204)


def release_upgrade(draft: Draft) -> None:
    """Make an upgrade that the hub has ordered the site's own."""
    if (upgrade := draft.state.find(Table.UPGRADE, UPGRADE_ID)) is not None and upgrade.order:
        draft.put(replace(upgrade, order="", awaits_fleet=False))


async def fetch_package(call: Call) -> Answer:
    digest, size = call.request.query.text("digest"), call.request.query.number("size", 0)
    if (offset := installation.received_bytes(call, digest)) >= size:
        return Response(204)
    try:
        async with HubSource(call).open_blob(Digest(digest), offset=offset) as blob:
            await installation.store_package(
                call, digest, size, blob.offset, lambda: anext(blob.chunks, b"")
            )
    except trio.BrokenResourceError as exc:
        raise ApiError(502, str(exc)) from None
    return Response(204)


ROUTES = (
    Route("POST", f"{_PATH}/order", take_step, Right.MANAGE),
    Route("DELETE", f"{_PATH}/order", forget_order, Right.MANAGE),
    Route("POST", f"{_PATH}/fetch", fetch_package, Right.RELAY),
)
