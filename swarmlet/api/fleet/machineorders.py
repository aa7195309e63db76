"""On the hub: tells an approved machine what to do next. The hub's process calls these.

POST /swarmlet/fleet/machines/{id}/order    {"Facts", "NodeID", "InFleet", "Restored"}
GET .../machines/{id}/packages/{digest}     from ?offset=, as a site gets a blob

An order follows from the approval and from what the machine and its site are now. So either side
may lose power at any time, and the next order goes on from there. It is one of these:

    {"Package"}    switch to this version          {"Wait": why}    ask again soon
    {"Join"}       the body of POST /swarm/join    {"Done": true}   the hub has seen the result
    {"NewSite"}    create a swarm, and join the fleet with this token
    {"Restore"}    restore the site from this repository
"""

from __future__ import annotations

import hmac
import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import quote

import trio

from swarmlet.api.fleet import images, processclient, tunnels
from swarmlet.api.fleet.records import the_hub
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.http.upstream import Broken, fetch
from swarmlet.images.reference import Digest
from swarmlet.manager import approvals, rollouts
from swarmlet.manager.errors import NotFound
from swarmlet.manager.view import View
from swarmlet.model import Approval, Fleet, FleetMachine, FleetSite, Table, enrollment
from swarmlet.model.enrollment import JOIN, NEW_SITE, RESTORE
from swarmlet.model.fleet import UPGRADE, Token, fingerprint
from swarmlet.model.users import UserRole
from swarmlet.model.versions import is_older

#: For one answer of a site, and for which the token is valid with which a machine joins it.
SITE_SECONDS, TOKEN_SECONDS = 10.0, 600
ANSWER_BYTES_MAX = 8 << 20


async def _ask_site(call: Call, approval: Approval, path: str, document: Any = None) -> Any:
    """Call the site's API as the admin who has approved. Raises ApiError: 502 may pass."""
    site = approval.site
    try:
        with trio.fail_after(SITE_SECONDS):
            stream = await tunnels.open_site(call.node, site, approval.by, UserRole.ADMIN)
            status, answer = await fetch(stream, path, bytes_max=ANSWER_BYTES_MAX, post=document)
    except Broken, trio.TooSlowError:
        raise ApiError(502, f"site {site} does not answer") from None
    if status >= 400:
        reason = enrollment.plain(Fields(answer).text("message"))
        raise ApiError(502 if status >= 500 else 409, f"site {site}: {reason}")
    return answer


async def _replacement(call: Call, approval: Approval) -> Fields:
    path = f"/swarmlet/nodes/{quote(approval.replaces, safe='')}/replacement"
    return Fields(await _ask_site(call, approval, path))


async def _node_names(call: Call, approval: Approval) -> set[str]:
    nodes = Fields({"Nodes": await _ask_site(call, approval, "/nodes")}).children("Nodes")
    return {node.within("Description").text("Hostname") for node in nodes}


async def _link_of(call: Call, site: str) -> Mapping[str, Any]:
    link: Mapping[str, Any] = (await processclient.state(call.node)).get("Sites", {}).get(site, {})
    return link


async def check(
    call: Call, approval: Approval, facts: Mapping[str, Any]
) -> tuple[Approval, list[str]]:
    """Refuse now what would fail later. Return the approval to store, and warnings."""
    site, link = approval.site, await _link_of(call, approval.site)
    if approval.action == RESTORE and link.get("Connected"):
        raise ApiError(409, f"site {site} is connected, so it is not lost; --into adds a node")
    if approval.action != JOIN or (approvals.founder_of(call.view, site) and not approval.replaces):
        return approval, []
    report = link.get("Report") or {}
    if report.get("ViewOnly"):
        raise ApiError(409, f"site {site} allows the hub only to view")
    if report and not report["TakesSettings"]:
        raise ApiError(409, f"site {site} runs {report['Version']}; upgrade it first")
    await _package_to_join(call, approval, facts)
    if approval.name and approval.name in await _node_names(call, approval):
        raise ApiError(409, f"site {site} has a node {approval.name}; --replace takes its place")
    if not approval.replaces:
        return approval, []
    old = await _replacement(call, approval)  # by its name from now on, which outlasts its ID
    warnings = [enrollment.plain(text) for text in old.texts("Warnings")]
    return replace(approval, replaces=enrollment.plain(old.text("Name"))), warnings


async def foresee(call: Call, approval: Approval) -> list[str]:
    """Warnings for an approval beforehand. Much may change until its machine arrives."""
    try:
        texts = (await _replacement(call, approval)).texts("Warnings") if approval.replaces else ()
    except ApiError as exc:
        return [f"the machine could not replace {approval.replaces} now: {exc}"]
    return [enrollment.plain(text) for text in texts]


def _packages(view: View) -> list[tuple[dict[str, Any], str]]:
    """Those that `fleet upgrade` has given to the hub, each with the image that holds it."""
    return [
        (package, revision.images[package["Architecture"]])
        for revision in rollouts.by_stack(view.state).get(UPGRADE, ())
        if revision.upgrade_request
        for package in json.loads(revision.upgrade_request)["Packages"]
    ]


def _package(view: View, version: str, facts: Mapping[str, Any]) -> dict[str, Any] | None:
    wanted = version, facts["Architecture"]
    found = (one for one, _ in _packages(view) if (one["Version"], one["Architecture"]) == wanted)
    return next(found, None) if facts["Packaged"] and version != facts["Version"] else None


async def _package_to_join(
    call: Call, approval: Approval, facts: Mapping[str, Any]
) -> dict[str, Any] | None:
    """None if the machine has the site's version, or pip has installed it. Raises ApiError."""
    installed = Fields(await _ask_site(call, approval, "/swarmlet/installation"))
    version = enrollment.plain(installed.text("Running"))
    package = _package(call.view, version, facts)
    if package is None and facts["Packaged"] and version != facts["Version"]:
        raise ApiError(
            409,
            f"site {approval.site} runs {version} and the machine {facts['Version']}, and the hub "
            f"has no package of {version} for {facts['Architecture']}; give it one with "
            f"`swarmlet fleet upgrade PACKAGE --to name={approval.site}`",
        )
    return package


async def _package_to_found(
    call: Call, approval: Approval, facts: Mapping[str, Any]
) -> dict[str, Any] | None:
    """That of the version that the site had, or else of a newer one that the fleet gives to it."""
    state, name = call.view.state, approval.site
    if report := (await _link_of(call, name)).get("Report"):
        if not report["TakesSettings"]:  # that release could not go on with the order
            return None
        return _package(call.view, report["Version"], facts)
    site = state.find(Table.FLEET_SITE, name) or FleetSite(id=name, labels=approval.labels)
    rollout = state.find(Table.ROLLOUT, UPGRADE)
    order = rollout and rollouts.order_for(rollouts.by_stack(state)[UPGRADE], rollout, site)
    if order and is_older(facts["Version"], order[0].release):
        return _package(call.view, order[0].release, facts)
    return None


def token_of(hub: Fleet, machine: FleetMachine) -> Token:
    """With which *machine* creates its site. It is not stored, and ends with the approval."""
    text = f"new site {machine.id} {machine.created_at}"
    signature = hmac.digest(hub.token_key, text.encode(), "sha256")[:16]
    return Token(hub.addresses, fingerprint(hub.certificate), 0, signature)


async def _join(call: Call, machine: FleetMachine, facts: Mapping[str, Any]) -> dict[str, Any]:
    approval = machine.approval
    if package := await _package_to_join(call, approval, facts):
        return {"Package": package}
    role, labels = approval.role or "worker", dict(approval.labels)
    body: dict[str, Any]
    if approval.replaces:
        old = await _replacement(call, approval)
        role, labels, body = old.text("Role"), old.text_map("Labels"), {"Replace": old.text("Name")}
    else:
        name = approval.name or await _free_name(call, machine, facts["Hostname"])
        body = {"Witness": role == "witness"} | ({"Name": name} if name else {})
    role = "worker" if role == "worker" else "manager"
    asked = {"Role": role, "Labels": labels, "TTL": TOKEN_SECONDS * 10**9}
    swarm = Fields(await _ask_site(call, approval, "/info")).within("Swarm")
    body["RemoteAddrs"] = [one.text("Addr") for one in swarm.children("RemoteManagers")]
    token = Fields(await _ask_site(call, approval, "/swarmlet/tokens", asked)).text("Token")
    return {"Join": body | {"JoinToken": token}}


async def _free_name(call: Call, machine: FleetMachine, hostname: str) -> str:
    """Machines from one image have one host name. Return "" if this one can keep it."""
    others = [
        one.approval.name or json.loads(one.facts)["Hostname"]
        for one in approvals.unfinished(call.view, machine.approval.site)
        if one.created_at < machine.created_at
    ]
    if hostname not in {*others, *await _node_names(call, machine.approval)}:
        return ""
    name = f"{hostname[:58]}-{machine.code.lower()}"
    return name if enrollment.is_node_name(name) else f"node-{machine.code.lower()}"


async def _next_order(call: Call, machine: FleetMachine, fields: Fields) -> dict[str, Any]:
    approval, node = machine.approval, fields.text("NodeID")
    facts = enrollment.read_facts_untrusted(fields.within("Facts"))
    site: FleetSite | None = call.view.state.find(Table.FLEET_SITE, approval.site)
    if approval.action == JOIN:
        if site is None:
            return {"Wait": f"site {approval.site} is not there yet"}
        if not node:
            return await _join(call, machine, facts)
        found = Fields(await _ask_site(call, approval, f"/nodes/{quote(node, safe='')}"))
        is_ready = found.within("Status").text("State") == "ready"
        return {"Done": True} if is_ready else {"Wait": "it has joined, and is not ready yet"}
    if not node and (package := await _package_to_found(call, approval, facts)):
        return {"Package": package}
    if approval.action == NEW_SITE:
        if not (site and site.certificate == machine.certificate and fields.flag("InFleet")):
            token = token_of(the_hub(call), machine).text()
            return {"NewSite": {"Token": token, "Name": approval.name}}
    elif not fields.flag("Restored"):
        if site is None or not site.backup_access:
            raise ApiError(409, f"site {approval.site} no longer shares its backups")
        return {"Restore": json.loads(site.backup_access)}
    is_connected = (await _link_of(call, approval.site)).get("Connected")
    return {"Done": True} if is_connected else {"Wait": "its site has no link to the hub yet"}


def _approved(call: Call) -> FleetMachine:
    found: FleetMachine | None = call.view.state.find(Table.FLEET_MACHINE, call.params["id"])
    if found is None:
        raise NotFound("machine", call.params["id"])
    return found


async def order(call: Call) -> Answer:
    machine, fields = _approved(call), Fields(await call.request.body.json())
    if machine.done_at:
        return json_response({"Done": True})
    try:
        found = await _next_order(call, machine, fields)
    except ApiError as exc:
        if exc.status != 502:
            raise
        found = {"Wait": str(exc)}

    def finish(view: View, draft: Draft) -> None:
        if (now := view.state.find(Table.FLEET_MACHINE, machine.id)) is not None:
            approval = replace(now.approval, variables=frozendict())
            draft.put(replace(now, approval=approval, done_at=view.now, updated_at=view.now))

    if "Done" in found:
        await call.control.change(finish)
    return json_response(found)


async def serve_package(call: Call) -> Answer:
    digest = call.params["digest"]
    image = next((image for one, image in _packages(call.view) if one["Digest"] == digest), None)
    if _approved(call).done_at or image is None:
        raise ApiError(404, "the hub has no such package for this machine")
    if not call.node.images.has(Digest(digest)):  # another manager led when it was uploaded
        await call.node.images.ask_others(image)
    return images.send_blob(call, Digest(digest))


_PATH = "/swarmlet/fleet/machines/{id}"
ROUTES = (
    Route("POST", f"{_PATH}/order", order, Right.MANAGE),
    Route("GET", f"{_PATH}/packages/{{digest}}", serve_package, Right.MANAGE),
)
