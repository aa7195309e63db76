"""Rolling reboots, and the rebalancing of services. The leader carries both out.

POST /swarmlet/reboot               {"Nodes" or "All" or "Required", "Force", "Timeout"} starts one;
                                    .../plan only tells its order and what would stop
GET, DELETE /swarmlet/reboot        the latest one; cancel it
POST /swarmlet/rebalance            {"Services"}, or all of them; tells those that will change
GET /swarmlet/rebalance             the latest of each service
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from swarmlet.api.cluster.lookup import find_node, find_service
from swarmlet.api.cluster.upgradesurvey import hosts_of
from swarmlet.api.host import reboot as host_reboot
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import Draft
from swarmlet.docker.times import timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.manager import evictions, reboots
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.upgrades import Host
from swarmlet.manager.view import View
from swarmlet.model import NodeId, Reboot, Table

PATH, REBALANCE_PATH = "/swarmlet/reboot", "/swarmlet/rebalance"
TIMEOUT_MAX = 86_400.0


def read_options(fields: Fields) -> Reboot:
    timeout = fields.seconds("Timeout") or Reboot().timeout
    if not 0 < timeout <= TIMEOUT_MAX:
        raise SpecError("Timeout", "must be at most a day")
    return Reboot(timeout=timeout, is_forced=fields.flag("Force"))


def chosen_nodes(view: View, *, is_required: bool) -> tuple[NodeId, ...]:
    """All that are up, or only those whose operating systems ask for a reboot."""
    if is_required and view.awaits_hosts():
        raise Unavailable("not all nodes have reported to the new leader; try again in a moment")
    ids = reboots.needing_reboot(view) if is_required else filter(view.is_up, view.state.nodes)
    return tuple(ids)


async def _read(call: Call) -> Reboot:
    fields = Fields(await call.request.body.json())
    names, is_all, is_required = fields.texts("Nodes"), fields.flag("All"), fields.flag("Required")
    asked = read_options(fields)
    fields.done()
    if bool(names) + is_all + is_required != 1:
        raise ApiError(400, "give exactly one of Nodes, All and Required")
    view = call.control.view
    named = tuple(find_node(view.state, name).id for name in names)
    return replace(asked, pending=named or chosen_nodes(view, is_required=is_required))


async def plan(call: Call) -> Answer:
    asked = await _read(call)
    view = call.control.view
    hosts = hosts_of(call.node, view)
    planned = reboots.start(view, hosts, asked)
    nodes = [
        {"ID": host.id, "Name": host.name, "Effects": reboots.effects(view, planned, host, hosts)}
        for host in hosts
        if host.id in planned.pending
    ]
    return json_response({"Nodes": nodes, "Down": [host.name for host in hosts if host.is_down]})


async def start(call: Call) -> None:
    asked = await _read(call)

    def step(view: View, draft: Draft) -> None:
        draft.put(reboots.start(view, hosts_of(call.node, view), asked))

    await call.control.change(step)


def _find(view: View) -> Reboot:
    if (reboot := reboots.stored(view.state)) is None:
        raise ApiError(404, "this swarm has had no reboot; see `swarmlet node reboot --help`")
    return reboot


async def inspect(call: Call) -> Answer:
    view = call.control.view
    return json_response(write_reboot(_find(view), view, hosts_of(call.node, view)))


def write_reboot(reboot: Reboot, view: View, hosts: Sequence[Host]) -> dict[str, Any]:
    step = reboots.next_step(reboot, view, hosts, led_since=view.now) if reboot.is_active else None
    states = dict.fromkeys(reboot.done, "rebooted")
    states |= dict.fromkeys(reboot.pending, "pending" if reboot.is_active else "not rebooted")
    if reboot.node and (reboot.is_active or reboot.halted):
        states[reboot.node] = "failed" if reboot.halted else reboot.step
    names, services = {host.id: host.name for host in hosts}, view.state.services
    uneven = (
        f"{services[row.id].spec.name} is not rebalanced: {row.error}"
        for row in view.state.rows(Table.REBALANCE).values()
        if row.error and row.id in services
        if reboot.created_at <= row.created_at <= reboot.updated_at
    )
    return {
        "CreatedAt": timestamp(reboot.created_at),
        "Phase": "halted" if reboot.halted else "rolling" if reboot.is_active else reboot.step,
        "Message": step.reason
        if isinstance(step, reboots.Wait)
        else reboot.halted or next(uneven, ""),
        "Nodes": [
            {"ID": id_, "Name": names[id_], "State": state}
            for id_, state in states.items()
            if id_ in names
        ],
    }


async def cancel(call: Call) -> None:
    await call.control.change(lambda view, draft: draft.put(reboots.cancel(_find(view))))


async def rebalance(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    names = fields.texts("Services")
    fields.done()
    view = call.control.view
    named = [find_service(view.state, name) for name in names]
    for service in named:
        if reason := evictions.why_fixed(service):
            raise ApiError(409, f"service {service.spec.name} is not rebalanced: {reason}")
    if ids := evictions.uneven(view, named or view.state.services.values()):
        await call.control.change(partial(evictions.start_rebalance, ids=ids))
    return json_response({"Services": sorted(view.state.services[id_].spec.name for id_ in ids)})


async def list_rebalances(call: Call) -> Answer:
    state = call.control.view.state
    return json_response(
        [
            {
                "Service": state.services[row.id].spec.name,
                "CreatedAt": timestamp(row.created_at),
                "Active": row.is_active,
                "Moved": row.moved,
                "Error": row.error,
            }
            for row in state.rows(Table.REBALANCE).values()
            if row.id in state.services
        ]
    )


ROUTES = (
    Route("GET", PATH, inspect, Right.MANAGE, VIEWER),
    Route("POST", PATH, Once(start, 202), Right.MANAGE),
    Route("POST", f"{PATH}/plan", plan, Right.MANAGE),
    Route("DELETE", PATH, Once(cancel, 204), Right.MANAGE),
    Route("GET", REBALANCE_PATH, list_rebalances, Right.MANAGE, VIEWER),
    Route("POST", REBALANCE_PATH, rebalance, Right.MANAGE),
    *host_reboot.ROUTES,
)
