"""Collects what is known of the site and of this node, and serves it.

GET /swarmlet/status    the verdict and the conditions: the leader's, or else what this node knows
GET /metrics            this node's figures for Prometheus, and on the leader also the swarm's
GET /swarmlet/usage     what this host has used in the last 24 hours, a value a minute; or in the
                        last ?minutes=. On a manager, ?node= asks another node
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

import trio

from swarmlet.api.backend import LocalState
from swarmlet.api.cluster.nodes import raft_peers
from swarmlet.api.cluster.proxies import ask_nodes, states_on_nodes
from swarmlet.api.convert.node import node_state
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.api.http.router import answer_as
from swarmlet.api.monitoring import metrics
from swarmlet.api.monitoring.conditions import assess, backup_schedule, managers_to_spare
from swarmlet.api.monitoring.site import Site, verdict
from swarmlet.docker.times import timestamp
from swarmlet.engine.hostusage import STEPS, read_usage
from swarmlet.engine.taskids import LABEL_PREFIX, TASK_NAME, sidecar_of
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.http.upstream import CALL_ROUND_TRIPS
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.routing import route_labels
from swarmlet.manager.view import View
from swarmlet.model import NodeId, Role, Table
from swarmlet.model.proxies import INGRESS
from swarmlet.util.numerals import is_number
lazy from swarmlet.api.fleet import processclient as fleet_process

#: Seconds that the leader has to answer, besides the round trips. They cover an election.
LEADER_SECONDS = 8.0


async def status(call: Call) -> Answer:
    node = call.node
    if call.request.peer is not None:
        return await answer_as(call, Right.READ, _from_leader)
    reason = "no leader has answered in time"
    if node.status.state is LocalState.ACTIVE and node.last_known is None:
        with trio.move_on_after(LEADER_SECONDS + CALL_ROUND_TRIPS * node.round_trip(None)):
            try:
                if node.control is not None:
                    return await _from_leader(call)
                answer = await forward(call.request, node)
                if getattr(answer, "status", 0) == 404:
                    raise ApiError(501, "the leader runs an older release: upgrade it first")
                if getattr(answer, "status", 0) != Unavailable.status:
                    return answer
            except Unavailable as exc:
                reason = str(exc)
    return json_response(write_status(site_without_leader(call, reason)))


async def _from_leader(call: Call) -> Answer:
    return json_response(write_status(await site_of_leader(call)))


def _site_here(call: Call) -> Site:
    here, gossip = call.node.status, call.node.gossip_state
    if here.state in (LocalState.INACTIVE, LocalState.ERROR):
        return Site(here=here)
    alerting = call.node.alerting
    return Site(
        here=here,
        members=gossip.members(),
        floating_ips=gossip.floating_ips(),
        alert_failures=alerting.failures() if alerting and not call.masked else {},
    )


async def site_of_leader(call: Call) -> Site:
    """Raises Unavailable unless this node leads."""
    await call.control.hear_nodes(lambda: not call.view.awaits_nodes())
    enabled = call.view.state.rows(Table.PROXY)
    names = {*enabled, INGRESS} if route_labels(call.view.state) else enabled
    told = {name: await ask_nodes(call, name) for name in names}
    proxies = {name: states_on_nodes(call.view, one, told[name]) for name, one in enabled.items()}
    in_fleet = call.view.state.rows(Table.FLEET) and not call.masked
    fleet = await fleet_process.state(call.node) if in_fleet else None
    return replace(
        _site_here(call),
        view=call.view,
        is_masked=call.masked,
        peers=raft_peers(call),
        proxies=proxies,
        ingress=list(told.get(INGRESS, {}).values()),
        fleet=fleet,
        stack_activity=call.control.stack_activity,
    )


def site_without_leader(call: Call, reason: str) -> Site:
    site = _site_here(call)
    if (known := call.node.last_known) is None:
        return replace(site, no_leader=site.here.error or reason)
    view, reason = known
    return replace(site, view=view, no_leader=reason, peers=raft_peers(replace(call, known=view)))


def write_status(site: Site) -> dict[str, Any]:
    conditions = assess(site)
    return {
        "Verdict": verdict(conditions),
        "Conditions": [
            {
                "ID": one.id,
                "Kind": one.kind,
                "Subject": one.subject,
                "Severity": one.severity.name.lower(),
                "Summary": one.summary,
                "Cause": one.cause,
                "Command": one.command,
            }
            for one in conditions
        ],
        "Node": site.here.name,  # which has answered
        "Source": "local" if site.no_leader else "worker" if site.is_masked else "leader",
        "Overview": None if site.view is None else _overview(site, site.view),
    }


def _overview(site: Site, view: View) -> dict[str, Any]:
    state, nodes = view.state, view.state.nodes.values()
    schedules = () if site.is_masked else state.rows(Table.BACKUP_SCHEDULE).values()
    saved = max((one.complete_at for one in schedules), default=0.0)  # also of a former schedule
    kept = {"backups": backup_schedule(view), "alerts": state.rows(Table.ALERT)}
    return {
        "Nodes": len(nodes),
        "ReadyNodes": sum(node_state(node, view) == "ready" for node in nodes),
        "Managers": sum(node.spec.role is Role.MANAGER for node in nodes),
        "SpareManagers": managers_to_spare(site, view),
        "Services": len(state.services),
        "RunningTasks": sum(map(view.is_ready, state.tasks.values())),
        "ReplicatedVolumes": sum(not volume.removed for volume in state.volumes.values()),
        "LastBackup": timestamp(saved) if saved else None,
        "Missing": [] if site.is_masked else [name for name, one in kept.items() if not one],
        "IsHub": any(not fleet.site for fleet in state.rows(Table.FLEET).values()),
    }


async def scrape(call: Call) -> Answer:
    """Only the leader tells of the swarm, so that a sum over all nodes counts nothing twice."""
    node, here, found = call.node, call.node.status, metrics.Metrics()
    role = str(here.role) if here.in_swarm else "none"
    found.add("info", 1, node=here.name, role=role, version=here.version, swarm=here.cluster_id)
    metrics.add_host(found, await trio.to_thread.run_sync(read_usage, here.state_dir))
    await _add_tasks(call, found)
    for service, counts in node.request_counts():
        metrics.add_requests(found, service, counts)
    metrics.add_gossip(found, node.gossip_state.counters())
    with suppress(Unavailable):  # this node is not a manager
        metrics.add_raft(found, node.recovery.state())
    if node.control is not None:
        with suppress(Unavailable):  # it has just handed over
            metrics.add_site(found, await site_of_leader(call))
    elif here.state is not LocalState.ACTIVE or node.last_known is not None:
        metrics.add_site(found, site_without_leader(call, "no manager has answered"))
    return Response(200, found.text(), (("Content-Type", metrics.CONTENT_TYPE),))


async def _add_tasks(call: Call, found: metrics.Metrics) -> None:
    supervisor = call.node.supervisor
    labels = {id_: state.spec.annotations for id_, state in supervisor.containers.items()}
    tasks = [id_ for id_ in labels if TASK_NAME in labels[id_]]
    for stats in await supervisor.usage(tasks) if tasks else ():  # of those that run
        service = labels[stats.id].get(f"{LABEL_PREFIX}service.name", "")
        # The name is SERVICE.SLOT.ID, and a global service has the node's id for its slot.
        slot = labels[stats.id][TASK_NAME].removeprefix(f"{service}.").partition(".")[0]
        slot, is_sidecar = slot if is_number(slot) else "", bool(sidecar_of(stats.id))
        metrics.add_container(found, stats, service=service, slot=slot, is_sidecar=is_sidecar)


async def usage(call: Call) -> Answer:
    query, here = call.request.query, call.node.status.node_id
    if query.text("node") not in ("", here):
        return await answer_as(call, Right.RELAY, _usage_of_node)
    history = call.node.usage_history
    series = history.series(query.number("minutes", STEPS))
    return json_response({**series, "Capacity": history.capacity()})


async def _usage_of_node(call: Call) -> Answer:
    return await forward(call.request, call.node, to=NodeId(call.request.query.text("node")))


ROUTES = (
    Route("GET", "/swarmlet/status", status, Right.BOTH, VIEWER),
    Route("GET", "/metrics", scrape, Right.NODE, VIEWER),
    Route("GET", "/swarmlet/usage", usage, Right.NODE, VIEWER),
)
