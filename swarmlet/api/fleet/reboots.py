"""/swarmlet/fleet/reboot: rolling reboots of sites, in waves.

On the hub   POST            {"Required", "Force", "Timeout"}, and {"Selector", "Waves", "Soak",
                             "First", "Now"} as for a stack; .../plan only tells the waves
On a site    POST .../order  {"ID", "Request", "IssuedAt", "Waits"} from the fleet's process starts
                             the reboot once, and tells {"ID", "State", "Message"}

The rollout has the name swarmlet-reboot, under which deployments.py shows and steers it. It keeps
only its newest revision, since a site that went back to an earlier one would reboot again.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from swarmlet.api.cluster.reboots import chosen_nodes, read_options, write_reboot
from swarmlet.api.cluster.upgradesurvey import hosts_of
from swarmlet.api.fleet import deployments
from swarmlet.api.fleet.records import fleet_of, the_hub
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.manager import levels, reboots, rollouts, sitesettings
from swarmlet.manager.errors import BadRequest, Conflicting
from swarmlet.manager.view import View
from swarmlet.model import FleetRevision, NodeId, Rollout
from swarmlet.model.fleet import REBOOT, awaiting_window, parse_order_id

_PATH = "/swarmlet/fleet/reboot"


async def _read(call: Call) -> tuple[FleetRevision, Rollout]:
    the_hub(call)
    levels.require(call.view.state, levels.RELEASE_1_1, "rolling reboots")
    fields = Fields(await call.request.body.json())
    revision, rollout = deployments.read_rollout(call, fields, REBOOT)
    request = {name: fields.take(name) for name in ("Required", "Force", "Timeout")}
    fields.done()
    read_options(checked := Fields(request))
    checked.flag("Required")
    return replace(revision, upgrade_request=json.dumps(request)), rollout


async def plan(call: Call) -> Answer:
    return json_response(await deployments.write_plan(call, *await _read(call)))


async def _start(call: Call) -> None:
    revision, rollout = await _read(call)

    def step(view: View, draft: Draft) -> str:
        number = deployments.begin(view, draft, revision, rollout)
        for earlier in rollouts.by_stack(view.state).get(REBOOT, ()):
            draft.delete(earlier)
        return number

    await call.control.change(step)


async def take_order(call: Call) -> Answer:
    if (fleet := fleet_of(call)) is None or not fleet.site or fleet.view_only:
        raise ApiError(409, "this swarm takes no orders from a hub")
    fields = Fields(await call.request.body.json())
    parse_order_id(id_ := fields.text("ID"))
    return json_response({"ID": id_, "Message": "", **await _follow(call, fields, id_)})


async def _follow(call: Call, fields: Fields, id_: str) -> dict[str, Any]:
    """An order is known by the time of its issue. It gets another ID when the hub resumes it."""
    view, request = call.control.view, fields.within("Request")
    issued_at, last = fields.number("IssuedAt"), reboots.stored(view.state)
    order, done = f"{issued_at}/{id_}", tuple[NodeId, ...]()
    if last is not None and last.order.startswith(f"{issued_at}/"):
        if last.origin != "hub" or last.step is reboots.COMPLETE:
            return {"State": "deployed"}
        if last.is_active:
            found = write_reboot(last, view, hosts_of(call.node, view))
            return {"State": "deploying", "Message": found["Message"]}
        if last.order == order:
            return {"State": "failed", "Message": last.halted or "it was cancelled at the site"}
        done = last.done
    if last is not None and last.is_active:
        return {"State": "deploying", "Message": "another reboot must end first"}
    # A site or a node that has joined since was not meant.
    chosen = chosen_nodes(view, is_required=request.flag("Required"))
    meant = (one for one in chosen if view.state.nodes[one].created_at < issued_at)
    pending = tuple(one for one in meant if one not in done)
    due = sitesettings.due_at(view.state, view.now) if fields.flag("Waits") else 0.0
    if pending and due:
        return awaiting_window(due)
    asked = replace(read_options(request), pending=pending, done=done, origin="hub", order=order)

    def step(view: View, draft: Draft) -> None:
        reboot = reboots.start(view, hosts_of(call.node, view), asked)
        draft.put(reboot if pending else replace(reboot, step=reboots.COMPLETE))

    try:
        await call.control.change(step)
    except (BadRequest, Conflicting) as exc:
        return {"State": "failed", "Message": str(exc)}
    return {"State": "deploying"}


ROUTES = (
    Route("POST", _PATH, Once(_start, 201, lambda made: {"Revision": int(made)}), Right.MANAGE),
    Route("POST", f"{_PATH}/plan", plan, Right.MANAGE),
    Route("POST", f"{_PATH}/order", take_order, Right.MANAGE),
)
