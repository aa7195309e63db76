"""The ingress, the function gateway and the dashboard. {name} is one of model/proxies.PROXIES.

POST /swarmlet/proxies/{name}            enable it, or replace its settings
DELETE /swarmlet/proxies/{name}          disable it
GET /swarmlet/proxies/{name}             its settings, and its state on each node that is to run it
GET /swarmlet/proxies/{name}/state       for the leader: its state on this node
GET /swarmlet/ingress/ca                 the root of the swarm's CA for web sites
POST /swarmlet/ingress/ca/rotate         replace that root, with an `Overlap`
POST /swarmlet/ingress/ca/finish         end the overlap now
POST /swarmlet/ingress/renew             get new certificates for the `Hosts`, or for all
GET /swarmlet/routes                     the routed services and their tasks, as this node has them
POST /swarmlet/routes/follow             the same whenever it changes (101; daemon/proxyfeed.py)
POST /swarmlet/functions/{id}/scale      for a gateway, also on a worker: change a function's size
"""

from __future__ import annotations

import dataclasses
import ssl
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from swarmlet.api.cluster.lookup import find_service
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.api.monitoring.site import ProxyState
from swarmlet.docker.times import timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, Upgraded, json_response
from swarmlet.http.upstream import CALL_ROUND_TRIPS, Broken, fetch
from swarmlet.manager import levels
from swarmlet.manager.errors import ControlError
from swarmlet.manager.kinds import Delete
from swarmlet.manager.view import View
from swarmlet.model import Node, NodeId, Proxy, Replicated, Role, Table
from swarmlet.model.issuers import missing_library, uses_dns
from swarmlet.model.proxies import (
    DASHBOARD,
    FUNCTIONS,
    INGRESS,
    LEVEL,
    PROXIES,
    read_proxy,
    runs_on,
    write_proxy,
)
from swarmlet.model.routes import FUNCTION, FUNCTION_REPLICAS_MAX, FUNCTION_USED
from swarmlet.util.waiting import for_each
lazy from swarmlet.manager import webroots
lazy from swarmlet.manager.certificates import (
    dashboard_certificate,
    describe,
    expiries,
    force_renewal,
    has_dashboard_names,
    left_out,
    renewing,
)
lazy from swarmlet.model.acmesecrets import read_binding, read_provider
lazy from swarmlet.model.servercertificates import check_new, fingerprint, read_validity

_PATH = "/swarmlet/proxies/{name}"
#: Seconds that a node has to tell its state, besides the round trips.
ANSWER_SECONDS = 2.0
ASKED_AT_ONCE = 32
ANSWER_BYTES_MAX = 256 * 1024


def _name_in(call: Call) -> str:
    if (name := call.params["name"]) not in PROXIES:
        raise ApiError(404, f"the proxies are {', '.join(PROXIES)}")
    return name


async def enable(call: Call) -> None:
    await call.control.put(checked(call, _name_in(call), await call.request.body.json()))


def checked(call: Call, name: str, document: Any) -> Proxy:
    """Raises ApiError, ControlError and SpecError."""
    proxy = read_proxy(name, document)
    levels.require(call.view.state, LEVEL, "the built-in ingress, gateway and dashboard")
    if proxy.issuers.domains:
        levels.require(call.view.state, levels.RELEASE_1_1, "domains for the swarm's CA")
    if proxy.certificate:
        _check_certificate(call, proxy)
    with_dns = bool(proxy.issuers.dns_secret)
    if proxy.issuers.directory and (missing := missing_library(with_dns=with_dns)):
        raise ApiError(400, missing)
    if uses_dns(proxy.issuers) or proxy.issuers.binding_secret:
        _check_acme_secrets(call, proxy)
    if proxy.issuers.roots:
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(
                cadata=proxy.issuers.roots
            )
        except ssl.SSLError, ValueError, TypeError:
            raise SpecError("--acme-ca", "has no certificate in PEM") from None
    return proxy


def _check_acme_secrets(call: Call, proxy: Proxy) -> None:
    state, issuers = call.view.state, proxy.issuers
    levels.require(state, levels.RELEASE_1_1, "DNS challenges and account bindings")
    fleet = state.find(Table.FLEET, "fleet")
    if issuers.dns_by_hub and not (fleet and fleet.site):
        raise SpecError("--acme-dns-hub", "works only on a site of a fleet; else use --acme-dns")
    for flag, name, read in (
        ("--acme-dns", issuers.dns_secret, read_provider),
        ("--acme-eab", issuers.binding_secret, read_binding),
    ):
        try:
            if name:
                read(state.rows(Table.SECRET).values(), name)
        except ValueError as exc:
            raise SpecError(flag, f"the secret {name[:70]} {exc}") from None


def _check_certificate(call: Call, proxy: Proxy) -> None:
    try:
        pem = dashboard_certificate(call.view.state, proxy)
    except ValueError as exc:
        advice = "create it with `cat chain.pem key.pem | swarmlet secret create NAME -`"
        raise SpecError("--certificate", f"{exc}; {advice}") from None
    before = call.view.state.find(Table.PROXY, proxy.id)
    try:
        (read_validity if before and before.certificate == proxy.certificate else check_new)(pem)
    except ValueError as exc:
        raise SpecError("--certificate", f"the secret {proxy.certificate} {exc}") from None


async def disable(call: Call) -> None:
    await call.control.delete(Delete(table=Table.PROXY, ids=(_name_in(call),)))


async def inspect(call: Call) -> Answer:
    name, view = _name_in(call), call.view
    proxy: Proxy | None = view.state.find(Table.PROXY, name)
    if proxy is None:
        return json_response({"Enabled": False, "Nodes": []})
    nodes = states_on_nodes(view, proxy, await ask_nodes(call, name))
    document = {"Enabled": True, "Settings": write_proxy(proxy), "Nodes": nodes}
    if proxy.issuers.has_any:
        document["Certificates"] = [
            {"Host": host, "Error": error, "NextTry": timestamp(next_try) if next_try else ""}
            for host, error, next_try in describe(view.state, proxy, view.now)
        ]
        document["Renewing"] = renewing(view.state, view.now)
    if name == INGRESS:
        ends = expiries(view.state)
        document["ValidUntil"] = {host: timestamp(end) for host, end in ends.items()}
    if name == DASHBOARD:
        document |= _dashboard_certificate(call, proxy)
    return json_response(document)


def _dashboard_certificate(call: Call, proxy: Proxy) -> dict[str, Any]:
    """What a client needs to reach the dashboard and to know it; nothing until that is signed."""
    with suppress(ValueError):
        pem = dashboard_certificate(call.view.state, proxy)
        if proxy.certificate or has_dashboard_names(call.view.state, pem):
            hosts = read_validity(pem).hosts
            return {"Hosts": list(hosts), "Fingerprint": fingerprint(pem)}
    return {}


async def ask_nodes(call: Call, name: str) -> dict[NodeId, ProxyState]:
    """Return what the nodes that are to run a proxy say of it, as far as they answer.

    If it is not enabled, the managers are asked: `ingress serve` runs one there.
    """
    view, told = call.view, dict[NodeId, ProxyState]()
    proxy: Proxy | None = view.state.find(Table.PROXY, name)

    async def ask(node: Node) -> None:
        seconds = ANSWER_SECONDS + CALL_ROUND_TRIPS * call.node.round_trip(node.id)
        with trio.move_on_after(seconds), suppress(ControlError, SpecError, OSError, Broken):
            told[node.id] = _read_state(await _state_from(call, node, name))

    nodes = (node for node in view.state.nodes.values() if view.is_up(node.id))
    chosen = [n for n in nodes if (runs_on(proxy, n) if proxy else n.role is Role.MANAGER)]
    await for_each(chosen, ask, at_once=ASKED_AT_ONCE)
    return told


def _read_state(told: Fields) -> ProxyState:
    """Raises SpecError."""
    errors = {
        service: [(one.integer("Requests"), one.integer("Errors")) for one in windows]
        for entry in told.children("Errors")
        if (service := entry.text("Service")) and (windows := entry.children("Windows"))
    }
    state, error = told.text("State"), told.text("Error")
    return ProxyState(told.integer("Version"), state, error, told.flag("Listens"), errors)


def states_on_nodes(
    view: View, proxy: Proxy, told: Mapping[NodeId, ProxyState]
) -> list[dict[str, str]]:
    nodes = []
    for node in (node for node in view.state.nodes.values() if runs_on(proxy, node)):
        state, error = "unreachable", ""
        if (one := told.get(node.id)) is not None:
            state, error = (
                (one.state, one.error) if one.version == proxy.version else ("starting", "")
            )
        host = node.spec.name or node.facts.hostname
        nodes.append({"ID": node.id, "Name": host, "State": state, "Error": error})
    return sorted(nodes, key=lambda node: node["Name"])


async def root_certificate(call: Call) -> Answer:
    state = call.view.state
    if (root := webroots.current(state)) is None:
        raise ApiError(
            404, "the swarm has no CA for web sites yet; see `ingress enable --swarm-ca`"
        )
    old = webroots.previous(state)
    domains = [one for one in webroots.domains(state) if not webroots.permits(root, f"*.{one}")]
    return json_response(
        {
            "Certificate": root.certificate.decode(),
            "Permitted": webroots.permitted_names(root),
            "LeftOut": list(dict.fromkeys((*domains, *left_out(state, call.view.now)))),
            "OverlapUntil": timestamp(old.valid_until) if old else "",
        }
    )


async def rotate_root(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    overlap = fields.integer("Overlap", webroots.OVERLAP * 10**9) / 1e9
    fields.done()
    await call.control.change(partial(webroots.rotate, overlap))


async def finish_rotation(call: Call) -> None:
    await call.control.change(webroots.finish)


async def renew(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    hosts = [host.lower() for host in fields.texts("Hosts")]
    fields.done()
    await call.control.change(partial(force_renewal, hosts))


def _state_here(call: Call, name: str) -> dict[str, Any]:
    proxy, error = call.node.proxies.state_of(name)
    state = "starting" if error is None else "failed" if error else "running"
    document = {"Version": proxy.version if proxy else 0, "State": state, "Error": error or ""}
    if name != INGRESS:
        return document
    recent = [
        {"Service": service, "Windows": [{"Requests": n, "Errors": m} for n, m in windows]}
        for service, windows in call.node.proxies.recent_errors().items()
    ]
    return document | {"Listens": call.node.proxies.has_ingress(), "Errors": recent}


async def _state_from(call: Call, node: Node, name: str) -> Fields:
    if node.id == call.node.status.node_id:
        return Fields(_state_here(call, name))
    stream = await call.node.dial_api(node.id, looks=True)
    status, document = await fetch(
        stream, f"/swarmlet/proxies/{name}/state", bytes_max=ANSWER_BYTES_MAX
    )
    if status != 200:
        raise Broken(f"status {status}")
    return Fields(document)


async def state(call: Call) -> Answer:
    return json_response(_state_here(call, _name_in(call)))


async def routes(call: Call) -> Answer:
    return json_response(call.node.proxies.table(with_secrets=call.request.query.flag("secrets")))


async def follow(call: Call) -> Answer:
    query = call.request.query
    return Upgraded(call.node.proxies.follow(query.text("as"), with_secrets=query.flag("secrets")))


async def scale_function(call: Call) -> Answer:
    """The body is a service's spec, of which only the size and the gateways' own label count."""
    body, state, peer = await call.request.body.json(), call.view.state, call.request.peer
    gateway = state.find(Table.PROXY, FUNCTIONS)
    if call.masked and not (peer and runs_on(gateway, state.nodes.get(peer.node))):
        raise ApiError(403, "a worker may scale functions only if it runs the gateway")
    service = find_service(state, call.params["id"])
    spec = service.spec
    if FUNCTION not in spec.labels or not isinstance(spec.mode, Replicated):
        raise ApiError(400, f"service {spec.name} is not a function with replicas")
    fields = Fields(body)
    mode = fields.child("Mode")
    size = mode and mode.child("Replicated")
    replicas = size.integer("Replicas") if size else -1
    if not 0 <= replicas <= FUNCTION_REPLICAS_MAX:
        raise ApiError(400, f"Mode.Replicated.Replicas: give 0 to {FUNCTION_REPLICAS_MAX}")
    labels = {**spec.labels, FUNCTION_USED: fields.text_map("Labels").get(FUNCTION_USED, "")[:64]}
    await call.control.update_service(
        service.id,
        dataclasses.replace(spec, mode=Replicated(replicas), labels=labels),
        version=call.request.query.number("version", -1),
        autoscaled=True,
        ask_registry=False,
    )
    return Response(204)


ROUTES = (
    Route("POST", _PATH, Once(enable, 204), Right.MANAGE),
    Route("DELETE", _PATH, Once(disable, 204), Right.MANAGE),
    Route("GET", _PATH, inspect, Right.MANAGE, VIEWER),
    Route("GET", f"{_PATH}/state", state, Right.NODE),
    Route("GET", "/swarmlet/ingress/ca", root_certificate, Right.MANAGE, VIEWER),
    Route("POST", "/swarmlet/ingress/ca/rotate", Once(rotate_root, 204), Right.MANAGE),
    Route("POST", "/swarmlet/ingress/ca/finish", Once(finish_rotation, 204), Right.MANAGE),
    Route("POST", "/swarmlet/ingress/renew", Once(renew, 204), Right.MANAGE),
    Route("GET", "/swarmlet/routes", routes, Right.HOST, replace(VIEWER, secret_flag="secrets")),
    Route("POST", "/swarmlet/routes/follow", follow, Right.HOST),
    Route("POST", "/swarmlet/functions/{id}/scale", scale_function, Right.OWN),
)
