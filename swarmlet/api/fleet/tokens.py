"""/swarmlet/fleet: join tokens, and the sites that join and leave.

POST .../token            {"TTL", "Rotate", "Name", "Labels", "Uses"} -> {"Token", "ExpiresAt"}
DELETE .../sites/{name}   also revokes all tokens

For the fleet's process: POST .../sites with the greeting of a new site, and POST
.../sites/{name}/leave.

The hub's key signs a plain token, which is not stored. One with a name, labels or a number of uses
is random, and has a record. Both look the same to a site, so one of 1.0.0 can use them.
"""

from __future__ import annotations

import hmac
import secrets
from dataclasses import replace

from swarmlet.api.fleet.machineorders import token_of
from swarmlet.api.fleet.records import the_hub, the_site
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.docker.times import timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.manager import approvals, incidents, levels
from swarmlet.manager.fleet import SITES_MAX, admit_site
from swarmlet.manager.view import View
from swarmlet.model import Fleet, FleetMachine, FleetSite, FleetToken, SiteHistory, Table
from swarmlet.model.enrollment import NEW_SITE
from swarmlet.model.objects import SINCE
from swarmlet.model.users import Caller, UserRole, Via
lazy from swarmlet.identity.fleetca import BadRequest, sign_untrusted
lazy from swarmlet.model import fleet as rules

_PATH = "/swarmlet/fleet"
DAY = 86_400.0
TTL_DEFAULT, TTL_MAX = DAY, 366 * DAY
ADVICE = "`swarmlet fleet token` on the hub prints a new one"


def delete_all(draft: Draft) -> None:
    for row in draft.state.rows(Table.FLEET_TOKEN).values():
        draft.delete(row)


def _revoke_all(draft: Draft, key: bytes, now: float) -> None:
    if (hub := draft.find(Table.FLEET, "fleet")) is None:
        raise ApiError(409, "this swarm is no longer the hub of a fleet")
    draft.put(replace(hub, token_key=key, updated_at=now))
    delete_all(draft)


async def create(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    ttl, rotate = fields.seconds("TTL", TTL_DEFAULT), fields.flag("Rotate")
    name, uses = fields.text("Name"), fields.integer("Uses", least=0)
    labels = rules.check_labels(fields.text_map("Labels"))
    fields.done()
    if not 1 <= ttl <= TTL_MAX:
        raise SpecError("TTL", "must be from 1 second to 366 days")
    if uses > SITES_MAX:
        raise SpecError("Uses", f"a fleet has at most {SITES_MAX} sites")
    hub, end = the_hub(call), int(call.view.now + ttl)
    key = secrets.token_bytes(32) if rotate else hub.token_key
    pin, row = rules.fingerprint(hub.certificate), None
    token = rules.Token(hub.addresses, pin, end, rules.sign_expiry(key, end))
    if name or labels or uses:
        what = "tokens with a name, labels or a number of uses"
        levels.require(call.view.state, SINCE[Table.FLEET_TOKEN], what)
        token = replace(token, signature=secrets.token_bytes(len(token.signature)))
        site = name and rules.check_site_name(name)
        row = FleetToken(id=token.id, expires_at=end, site=site, labels=labels, uses_max=uses)

    def step(view: View, draft: Draft) -> None:
        stored = view.state.rows(Table.FLEET_TOKEN).values()
        ended = [one for one in stored if one.expires_at < view.now or one.is_used_up]
        if rotate:
            _revoke_all(draft, key, view.now)
        elif len(stored) - len(ended) >= SITES_MAX:
            raise ApiError(409, f"{SITES_MAX} such tokens are valid; --rotate revokes them")
        else:
            for one in ended:
                draft.delete(one)
        if row:
            draft.put(replace(row, created_at=view.now, updated_at=view.now))

    if rotate or row:
        await call.control.change(step)
    return json_response({"Token": token.text(), "ExpiresAt": timestamp(end)})


def _check_token(view: View, given: rules.Token) -> FleetToken | None:
    """Return its record, if it has one. Raises ApiError unless it admits a site now."""
    hub: Fleet | None = view.state.find(Table.FLEET, "fleet")
    row: FleetToken | None = view.state.find(Table.FLEET_TOKEN, given.id)
    signature = rules.sign_expiry(hub.token_key, given.expires_at) if hub else b""
    if row is None and not hmac.compare_digest(given.signature, signature):
        raise ApiError(403, f"the token has been revoked or is not this hub's; {ADVICE}")
    if given.expires_at < view.now:
        raise ApiError(403, f"the token has expired; {ADVICE}")
    if row and row.is_used_up:
        raise ApiError(403, f"the token has been used as often as it allows; {ADVICE}")
    return row


def _asked_site(fields: Fields, token: FleetToken | None) -> FleetSite:
    """A token with a name or labels fixes all labels: they decide which stacks a site gets."""
    name = fields.text("Name") or (token.site if token else "")
    if not name:
        raise SpecError("Name", "this token does not name the site; give --name")
    labels = rules.check_labels(fields.text_map("Labels"))
    if token and token.site not in ("", name):
        raise ApiError(403, f"the token is for the site {token.site}; leave out --name")
    if token and (token.site or token.labels):
        if not labels.items() <= token.labels.items():
            raise ApiError(403, "the token fixes the site's labels; leave out --label")
        labels = frozendict(token.labels)
    return FleetSite(id=rules.check_site_name(name), labels=labels)


def _as_it_left(site: FleetSite, history: SiteHistory, token: FleetToken | None) -> FleetSite:
    """A site that joins again keeps its labels, unless a token from after its leaving fixes others.

    Else it could choose its stacks, its secrets and its users with a token that it has kept.
    """
    is_fixed = token is not None and bool(token.site or token.labels)
    if not history.left_at or (token and is_fixed and token.created_at > history.left_at):
        return site
    if not is_fixed and not site.labels.items() <= history.labels.items():
        advice = "leave out --label, and change them on the hub with `swarmlet fleet update`"
        raise ApiError(403, f"site {site.id} keeps the labels with which it has left; {advice}")
    return replace(site, labels=history.labels)


def _by_site(call: Call, name: str, token: FleetToken | None = None) -> Call:
    """The history names the site, and not root, as whom the fleet's process calls."""
    caller = Caller(name, UserRole.ADMIN, Via.SITE, token.short_id if token else "")
    return replace(call, request=replace(call.request, caller=caller))


def _founder_with(view: View, hub: Fleet, given: rules.Token) -> FleetMachine | None:
    """The approved machine that is to create a site with this token."""
    founders = (one for one in approvals.unfinished(view) if one.approval.action == NEW_SITE)
    return next((one for one in founders if token_of(hub, one).id == given.id), None)


async def admit(call: Call) -> Answer:
    """All of the body is a stranger's, so the token is checked first."""
    hub, fields = the_hub(call), Fields(await call.request.body.json())
    given = rules.parse_token(fields.text("Token"))
    machine = _founder_with(call.view, hub, given)
    token = None if machine else _check_token(call.view, given)
    site = FleetSite(id=machine.approval.site) if machine else _asked_site(fields, token)
    try:
        certificate = sign_untrusted(hub.certificate, hub.key, site.id, fields.blob("Request"))
    except BadRequest as exc:
        raise SpecError("Request", str(exc)) from None

    def step(view: View, draft: Draft) -> None:
        if machine:
            approvals.create_site(view, draft, machine.id, certificate)
            return
        if row := _check_token(view, given):  # another site may have been faster
            draft.put(replace(row, uses=row.uses + 1, updated_at=view.now))
        admit_site(view.state, site, view.state.find(Table.FLEET_SITE, site.id))
        history = incidents.history_of(view.state, site.id)
        new = _as_it_left(site, history, row)
        draft.put(replace(new, certificate=certificate, created_at=view.now, updated_at=view.now))
        if history.left_at:
            draft.put(replace(history, left_at=0.0, labels=frozendict()))

    await _by_site(call, site.id, token).control.change(step)
    return json_response({"Certificate": certificate, "Name": site.id}, 201)


async def remove_site(call: Call) -> None:
    """Whoever has the site may have a token, too."""
    site, key = the_site(call), secrets.token_bytes(32)

    def step(view: View, draft: Draft) -> None:
        draft.delete(view.state.find(Table.FLEET_SITE, site.id) or site)
        if history := view.state.find(Table.SITE_HISTORY, site.id):
            draft.delete(history)
        _revoke_all(draft, key, view.now)
        approvals.withdraw_all(draft, site.id)

    await call.control.change(step)


async def let_leave(call: Call) -> None:
    """It revokes nothing, or any site could spoil the tokens of others."""

    name = the_site(call).id

    def step(view: View, draft: Draft) -> None:
        if (site := view.state.find(Table.FLEET_SITE, name)) is None:
            return
        draft.delete(site)
        approvals.withdraw_all(draft, name)
        if levels.has(view.state, SINCE[Table.SITE_HISTORY]):
            incidents.note_departure(draft, site, view.now)

    await _by_site(call, name).control.change(step)


ROUTES = (
    Route("POST", f"{_PATH}/token", create, Right.MANAGE),
    Route("POST", f"{_PATH}/sites", admit, Right.MANAGE),
    Route("DELETE", f"{_PATH}/sites/{{name}}", Once(remove_site, 204), Right.MANAGE),
    Route("POST", f"{_PATH}/sites/{{name}}/leave", Once(let_leave, 204), Right.MANAGE),
)
