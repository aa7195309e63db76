"""/swarmlet/fleet: this swarm's part in a fleet.

GET                       {"Role": "hub", "site" or "", "Name", "Addresses", "ViewOnly", "Error"}
POST .../init             {"Addresses", "Listen"}: become a hub, or change its addresses
POST .../join             {"Token", "Name", "Labels", "ViewOnly"}: become a site
POST .../access           {"ViewOnly"}, on a site
POST .../leave            -> {"Warnings"}
POST .../sites/{name}/labels, variables    {"Add", "Remove"}

For the fleet's process: GET .../credentials. tokens.py admits and removes sites.
"""

from __future__ import annotations

import base64
import secrets
from dataclasses import replace

from swarmlet.api.fleet import (
    deployments,
    dns,
    images,
    machines,
    processclient,
    reboots,
    recoverykeys,
    sitebackups,
    sites,
    siteupgrade,
    tokens,
    tunnels,
    upgrades,
)
from swarmlet.api.fleet.records import credentials_of, fleet_of, the_site
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.manager import approvals, levels
from swarmlet.manager.errors import Unavailable
from swarmlet.manager.fleet import check_in_no_fleet, check_no_sites
from swarmlet.manager.view import View
from swarmlet.model import Fleet, Table
from swarmlet.model.objects import SINCE
from swarmlet.model.proxies import parse_listen
lazy from swarmlet.identity.fleetca import new_hub, new_request
lazy from swarmlet.model import fleet as rules

_PATH = "/swarmlet/fleet"
#: Both are below the time that a node waits for the leader's answer.
JOIN_SECONDS, LEAVE_SECONDS = 45.0, 10.0


async def inspect(call: Call) -> Answer:
    fleet = fleet_of(call)
    role = "" if fleet is None else "site" if fleet.site else "hub"
    error = (await processclient.state(call.node))["Error"] if fleet else ""
    fleet = fleet or Fleet()
    settings = {"Addresses": fleet.addresses, "Listen": fleet.listen, "ViewOnly": fleet.view_only}
    return json_response({"Role": role, "Name": fleet.site, **settings, "Error": error})


async def leave(call: Call) -> list[str]:
    if (fleet := fleet_of(call)) is None:
        raise ApiError(409, "this swarm is not in a fleet")
    warnings, cluster = [], call.view.state.cluster
    assert cluster is not None
    if fleet.site and cluster.rehearsal is None:
        request = {"Action": "leave", "Takeover": cluster.takeover}
        try:
            await processclient.ask_hub(credentials_of(fleet), request, LEAVE_SECONDS)
        except ApiError as exc:
            if exc.status != 403:  # the hub has removed it already, or a copy has taken it over
                warnings.append(f"{exc}; run `swarmlet fleet rm {fleet.site}` there")

    def step(view: View, draft: Draft) -> None:
        check_no_sites(view.state)
        draft.delete(fleet)
        tokens.delete_all(draft)
        approvals.withdraw_all(draft)
        for history in view.state.rows(Table.SITE_HISTORY).values():
            draft.delete(history)
        _drop_orders(draft)

    await call.control.change(step)
    return warnings


def _drop_orders(draft: Draft) -> None:
    """The stacks go on running, and an order that is not deployed yet never will be."""
    for followed in draft.state.rows(Table.FOLLOWED_STACK).values():
        if followed.source == rules.SOURCE:
            draft.delete(followed)
    siteupgrade.release_upgrade(draft)


async def credentials(call: Call) -> Answer:
    """From this manager's own copy, since a site also reports that it has no leader."""
    if (view := call.node.own_view) is None or not view.state.rows(Table.FLEET):
        raise Unavailable("this manager knows of no fleet")
    rows = view.state.rows(Table.FLEET_SITE).values()
    names = {rules.fingerprint(site.certificate): site.id for site in rows}
    cluster = view.state.cluster
    assert cluster is not None
    return json_response(
        {
            **credentials_of(view.state.rows(Table.FLEET)["fleet"]),
            "Takeover": cluster.takeover,
            "Rehearsal": cluster.rehearsal is not None,
            "Sites": names,
            "Takeovers": {site.id: site.takeover for site in rows if site.takeover},
            "EnrollmentFiles": {
                one.id: {"ExpiresAt": one.expires_at, "IsForOne": one.approval is not None}
                for one in view.state.rows(Table.ENROLLMENT_FILE).values()
            },
            "Approvals": {
                one.id: one.created_at for one in view.state.rows(Table.FLEET_MACHINE).values()
            },
        }
    )


# On the hub.


async def init(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    addresses, listen = fields.texts("Addresses"), fields.text("Listen")
    fields.done()
    if not 0 < len(addresses) <= rules.ADDRESSES_MAX:
        raise SpecError(
            "Addresses", f"give 1 to {rules.ADDRESSES_MAX} at which sites reach the hub"
        )
    fleet = fleet_of(call)
    listen = listen or (fleet and fleet.listen) or str(rules.parse_address(addresses[0])[1])
    if not (port := parse_listen(listen, "Listen")[1]):
        raise SpecError("Listen", "needs a port above 0")
    addresses = tuple(rules.with_port(address, port) for address in addresses)
    if fleet is None or fleet.site:
        check_in_no_fleet(fleet)
        own, key = new_hub(call.node.status.cluster_id)
        token_key = secrets.token_bytes(32)
        fleet = Fleet(hub_certificate=own, certificate=own, key=key, token_key=token_key)
    await call.control.put(replace(fleet, addresses=addresses, listen=listen))


async def label_site(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    added, removed, site = fields.text_map("Add"), fields.texts("Remove"), the_site(call)
    fields.done()
    if missing := [key for key in removed if key not in site.labels]:
        raise ApiError(400, f"site {site.id} has no label {missing[0][:70]!r}")
    kept = {key: value for key, value in site.labels.items() if key not in removed}
    await call.control.put(replace(site, labels=rules.check_labels(kept | added)))


async def set_variables(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    added, removed, site = fields.text_map("Add"), fields.texts("Remove"), the_site(call)
    fields.done()
    if missing := [name for name in removed if name not in site.variables]:
        raise ApiError(400, f"site {site.id} has no variable {missing[0][:70]!r}")
    kept = {name: value for name, value in site.variables.items() if name not in removed}
    if (variables := rules.check_variables(kept | added)) != site.variables:
        site = replace(site, variables=variables, variables_serial=call.view.state.index)
    await call.control.put(site)


# On a site.


async def join(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    given, name = rules.parse_token(fields.text("Token")), fields.text("Name")
    if name:
        rules.check_site_name(name)
    labels, view_only = rules.check_labels(fields.text_map("Labels")), fields.flag("ViewOnly")
    fields.done()
    # Before the hub takes the name.
    check_in_no_fleet(fleet_of(call))
    levels.require(call.view.state, SINCE[Table.FLEET], "fleets")
    request, key = new_request(name or "site")
    greeting = {"Action": "join", "Token": given.text(), "Name": name, "Labels": dict(labels)}
    answer = await processclient.ask_hub(
        {"Addresses": given.addresses, "Fingerprint": given.fingerprint},
        greeting | {"Request": base64.b64encode(request).decode()},
        JOIN_SECONDS,
    )
    await call.control.put(
        Fleet(
            site=rules.check_site_name(answer.get("Name", name)),
            addresses=given.addresses,
            hub_certificate=answer["HubCertificate"],
            certificate=answer["Certificate"],
            key=key,
            view_only=view_only,
        )
    )


async def set_access(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    view_only = fields.flag("ViewOnly")
    fields.done()

    def step(view: View, draft: Draft) -> None:
        fleet = view.state.find(Table.FLEET, "fleet")
        if fleet is None or not fleet.site:
            raise ApiError(409, "this swarm is not a site of a fleet")
        draft.put(replace(fleet, view_only=view_only))
        if view_only:
            _drop_orders(draft)

    await call.control.change(step)


ROUTES = (
    Route("GET", _PATH, inspect, Right.MANAGE, VIEWER),
    Route("POST", f"{_PATH}/init", Once(init, 204), Right.MANAGE),
    Route("POST", f"{_PATH}/join", Once(join, 204), Right.MANAGE),
    Route("POST", f"{_PATH}/access", Once(set_access, 204), Right.MANAGE),
    Route("POST", f"{_PATH}/leave", Once(leave, 200, lambda _: {"Warnings": []}), Right.MANAGE),
    Route("GET", f"{_PATH}/credentials", credentials, Right.RELAY),
    Route("POST", f"{_PATH}/sites/{{name}}/labels", Once(label_site, 204), Right.MANAGE),
    Route("POST", f"{_PATH}/sites/{{name}}/variables", Once(set_variables, 204), Right.MANAGE),
    *sites.ROUTES,
    *tokens.ROUTES,
    *machines.ROUTES,
    *recoverykeys.ROUTES,
    *sitebackups.ROUTES,
    *dns.ROUTES,
    *tunnels.ROUTES,
    *deployments.ROUTES,
    *images.ROUTES,
    *upgrades.ROUTES,
    *siteupgrade.ROUTES,
    *reboots.ROUTES,
)
