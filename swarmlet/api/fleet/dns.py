"""The hub answers the DNS-01 challenges of its sites, so that only it has the DNS credentials.

GET /swarmlet/fleet/dns                   {"Secret", "Sites": {NAME: [DOMAIN]}}
POST /swarmlet/fleet/dns                  {"Secret"}, or {"Sites", "Grant", "Revoke"}, or both
POST /swarmlet/fleet/sites/{name}/dns     from the hub's process: {"Action", "Domain", "Value"}

A site sends only the digest that is to stand in the record. Its keys stay with it.
"""

from __future__ import annotations

import re
from dataclasses import replace

from swarmlet.api.fleet.records import the_hub, the_site
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.manager import levels
from swarmlet.manager.errors import NotFound
from swarmlet.manager.view import View
from swarmlet.model import Table
from swarmlet.model.issuers import DOMAINS_MAX, is_host, is_within, missing_library, read_domains
lazy from swarmlet.api.cluster import dns01
lazy from swarmlet.model.acmesecrets import read_provider

#: A site waits 20 seconds for the hub's answer.
CHANGE_SECONDS = 17.0


async def inspect(call: Call) -> Answer:
    secret, sites = the_hub(call).dns_secret, call.view.state.rows(Table.FLEET_SITE).values()
    granted = {site.id: site.domains for site in sites if site.domains}
    return json_response({"Secret": secret, "Sites": granted})


async def configure(call: Call) -> None:
    fields = Fields(body := await call.request.body.json())
    secret, names = fields.text("Secret"), fields.texts("Sites")
    granted, revoked = (read_domains(fields, key, key) for key in ("Grant", "Revoke"))
    fields.done()

    def step(view: View, draft: Draft) -> None:
        hub = the_hub(call)
        levels.require(view.state, levels.RELEASE_1_1, "DNS challenges for sites")
        if secret:
            if missing := missing_library(with_dns=True):
                raise ApiError(400, missing)
            try:
                read_provider(view.state.rows(Table.SECRET).values(), secret)
            except ValueError as exc:
                raise ApiError(400, f"the secret {secret[:70]} {exc}") from None
        if "Secret" in body:
            draft.put(replace(hub, dns_secret=secret))
        for name in dict.fromkeys(names):
            if (site := view.state.find(Table.FLEET_SITE, name)) is None:
                raise NotFound("site", name)
            if unknown := set(revoked) - set(site.domains):
                raise ApiError(400, f"site {name} is not granted {min(unknown)}")
            if len(domains := {*site.domains, *granted} - set(revoked)) > DOMAINS_MAX:
                raise SpecError("Grant", f"a site can have at most {DOMAINS_MAX} domains")
            draft.put(replace(site, domains=tuple(sorted(domains))))

    await call.control.change(step)


async def answer_challenge(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    change = {key: fields.text(key) for key in ("Action", "Domain", "Value")}
    site, secret, domain = the_site(call), the_hub(call).dns_secret, change["Domain"]
    is_digest = re.fullmatch(r"[-_A-Za-z0-9]{43}", change["Value"])
    if not (is_digest and change["Action"] in dns01.ACTIONS and is_host(domain)) or "*" in domain:
        raise ApiError(400, "that is not a challenge of DNS-01")
    if not any(is_within(domain, granted) for granted in site.domains):
        command = f"swarmlet fleet dns --grant {domain} {site.id}"
        raise ApiError(403, f"{domain} is not granted to this site; on the hub, run `{command}`")
    if not secret:
        raise ApiError(409, "it has no DNS provider; there, run `swarmlet fleet dns --secret NAME`")
    return json_response(await dns01.change_record(call.view.state, secret, change, CHANGE_SECONDS))


_PATH = "/swarmlet/fleet/dns"
ROUTES = (
    Route("GET", _PATH, inspect, Right.MANAGE),
    Route("POST", _PATH, Once(configure, 204, may_skip=True), Right.MANAGE),
    Route("POST", "/swarmlet/fleet/sites/{name}/dns", answer_challenge, Right.MANAGE),
)
