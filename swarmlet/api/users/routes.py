"""/swarmlet/users and /swarmlet/invitations. Sessions are the gate's own (gate.py).

GET    /swarmlet/users                          [{"Name", "Role", "HasPassword", "Tokens", ...}]
POST   /swarmlet/users                          {"Name", "Role", "Sites", "Password"}
GET    /swarmlet/users/{name}
POST   /swarmlet/users/{name}/update            {"Role", "Sites"}, or one of them
POST   /swarmlet/users/{name}/password          {"Password"}, and for one's own "CurrentPassword"
DELETE /swarmlet/users/{name}
GET    /swarmlet/users/{name}/tokens            [{"Name", "CreatedAt", "ExpiresAt"}]
POST   /swarmlet/users/{name}/tokens            {"Name", "TTL": nanoseconds} -> the same and "Token"
DELETE /swarmlet/users/{name}/tokens/{token}
DELETE /swarmlet/users/{name}/sessions/{id}     what the gate asks of the leader at a sign-out
POST   /swarmlet/invitations                    {"Role", "Sites"} -> {"Token", "ExpiresAt"}
GET    /swarmlet/invitations                    [{"ID", "Role", "By", "CreatedAt", "ExpiresAt"}]
DELETE /swarmlet/invitations/{id}
POST   /swarmlet/invitations/accept             {"Token", "Name", "Password"} -> as a sign-in;
                                                {"Token", "DryRun": true} only checks the token

A user without a password can only use API tokens. Calls that answer with a token are not repeated
after the loss of a leader, because the token would have to be stored for that.
"""

from __future__ import annotations

import secrets
from functools import partial
from typing import Any, Final

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import ADMIN, ANYONE, SELF_OR_ADMIN, Right
from swarmlet.api.users import credentials, passwords
from swarmlet.docker.times import timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Field, Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import levels, users
from swarmlet.model import ApiToken, Invitation, Table, User
from swarmlet.model.users import UserRole, check_name, check_password
from swarmlet.util.numerals import SHORT_ID
lazy from swarmlet.model.selector import parse_selector

INVITATION_SECONDS: Final = 24 * 3600.0
TOKEN_SECONDS_MAX: Final = 10 * 365 * 86400.0

_new_key = partial(secrets.token_bytes, 32)


def _write_user(user: User) -> dict[str, Any]:
    return {
        "Name": user.id,
        "Role": str(user.role),
        "Sites": user.sites,
        "HasPassword": bool(user.password_hash),
        "Tokens": [_write_token(token) for token in user.tokens],
        "CreatedAt": timestamp(user.created_at),
        "UpdatedAt": timestamp(user.updated_at),
    }


def _write_token(token: ApiToken) -> dict[str, Any]:
    return {
        "Name": token.name,
        "CreatedAt": timestamp(token.created_at),
        "ExpiresAt": timestamp(token.expires_at) if token.expires_at else None,
    }


def _user_in(call: Call) -> User:
    return users.find(call.view.state, call.params["name"])


def _calling_user(call: Call) -> str:
    """The user that makes the call; "" at the root socket."""
    return call.request.caller.user if call.request.caller else ""


def _read_sites(call: Call, given: Field) -> str:
    """The selector that limits a user to some sites; "" for no limit."""
    if sites := given.text(""):
        parse_selector(sites)
        if not any(not one.site for one in call.view.state.rows(Table.FLEET).values()):
            raise ApiError(409, "only the hub of a fleet has users that are limited to sites")
        # An older manager would give such a user the whole hub.
        levels.require(call.view.state, levels.RELEASE_1_1, "users that are limited to sites")
    return sites


async def _new_user(name: str, role: UserRole, sites: str, password: str) -> User:
    check_name(name)
    hashed = await passwords.hash_password(check_password(password)) if password else ""
    return User(id=name, role=role, sites=sites, password_hash=hashed, session_key=_new_key())


async def list_users(call: Call) -> Answer:
    rows = call.view.state.rows(Table.USER)
    return json_response([_write_user(rows[name]) for name in sorted(rows)])


async def inspect_user(call: Call) -> Answer:
    return json_response(_write_user(_user_in(call)))


async def create_user(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    asked = fields.text("Name"), fields.choice("Role", UserRole, UserRole.VIEWER)
    sites, password = _read_sites(call, fields.field("Sites")), fields.text("Password")
    fields.done()
    user = await _new_user(*asked, sites, password)
    await call.control.change(partial(users.create, user=user))


async def update_user(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    role, given, limit = None, fields.field("Role"), fields.field("Sites")
    sites = None if limit.value is None else _read_sites(call, limit)
    if sites is None or given.value is not None:
        given.filled_text()
        role = given.choice(UserRole, UserRole.VIEWER)
    fields.done()
    name, keep_admin = call.params["name"], bool(_calling_user(call))
    step = partial(users.set_rights, name=name, role=role, sites=sites, keep_admin=keep_admin)
    await call.control.change(step)


async def remove_user(call: Call) -> None:
    name, keep_admin = call.params["name"], bool(_calling_user(call))
    await call.control.change(partial(users.remove, name=name, keep_admin=keep_admin))


async def set_password(call: Call) -> None:
    fields, user = Fields(await call.request.body.json()), _user_in(call)
    password, current = check_password(fields.text("Password")), fields.text("CurrentPassword")
    fields.done()
    # Whoever finds a browser that is signed in must not be able to keep the account.
    if _calling_user(call) == user.id and not await passwords.is_right(current, user.password_hash):
        raise ApiError(403, "the current password is wrong")
    hashed = await passwords.hash_password(password)
    step = partial(users.set_password, name=user.id, password_hash=hashed, key=_new_key())
    await call.control.change(step)


async def end_session(call: Call) -> None:
    name, session = call.params["name"], call.params["id"][:64]
    # Twice its life, because the clock of the manager that began it may be ahead.
    until = call.view.now + 2 * credentials.SESSION_SECONDS
    step = partial(users.sign_out, name=name, session=session, until=until, new_key=_new_key)
    await call.control.change(step)


async def list_tokens(call: Call) -> Answer:
    return json_response([_write_token(token) for token in _user_in(call).tokens])


async def create_token(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    name, seconds = check_name(fields.text("Name")), fields.seconds("TTL")
    fields.done()
    if not 0 <= seconds <= TOKEN_SECONDS_MAX:
        raise SpecError("TTL", "give up to ten years, or 0 for a token that does not expire")
    secret, now = credentials.API_TOKEN_PREFIX + secrets.token_hex(32), call.view.now
    token = ApiToken(
        name=name,
        digest=credentials.digest_of(secret),
        created_at=now,
        expires_at=now + seconds if seconds else 0.0,
    )
    await call.control.change(partial(users.add_token, name=call.params["name"], token=token))
    return json_response({**_write_token(token), "Token": secret}, 201)


async def revoke_token(call: Call) -> None:
    name, token = call.params["name"], call.params["token"]
    await call.control.change(partial(users.revoke_token, name=name, token=token))


async def invite(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    role = fields.choice("Role", UserRole, UserRole.VIEWER)
    sites = _read_sites(call, fields.field("Sites"))
    fields.done()
    secret = credentials.INVITATION_PREFIX + secrets.token_hex(32)
    invitation = Invitation(
        id=credentials.digest_of(secret),
        role=role,
        sites=sites,
        by=_calling_user(call),
        expires_at=call.view.now + INVITATION_SECONDS,
    )
    await call.control.change(partial(users.invite, invitation=invitation))
    return json_response({"Token": secret, "ExpiresAt": timestamp(invitation.expires_at)}, 201)


async def list_invitations(call: Call) -> Answer:
    return json_response(
        [
            {
                "ID": one.id[:SHORT_ID],
                "Role": str(one.role),
                "Sites": one.sites,
                "By": one.by,
                "CreatedAt": timestamp(one.created_at),
                "ExpiresAt": timestamp(one.expires_at),
            }
            for one in users.open_invitations(call.view)
        ]
    )


async def revoke_invitation(call: Call) -> None:
    await call.control.change(partial(users.revoke_invitation, short_id=call.params["id"]))


async def accept_invitation(call: Call) -> Response:
    fields = Fields(await call.request.body.json())
    digest = credentials.digest_of(fields.text("Token"))
    invitation = users.find_invitation(call.view, digest)  # before the costly hash
    if fields.flag("DryRun"):
        return json_response({"Role": str(invitation.role), "Sites": invitation.sites})
    name, password = fields.text("Name"), check_password(fields.text("Password"))
    fields.done()
    user = await _new_user(name, invitation.role, invitation.sites, password)
    await call.control.change(partial(users.accept, digest=digest, user=user))
    return json_response(credentials.start_session(user, secrets.token_hex(16), call.view.now), 201)


_USER = "/swarmlet/users/{name}"
ROUTES = tuple(
    Route(method, pattern, handler, Right.MANAGE, access)
    for method, pattern, handler, access in (
        ("GET", "/swarmlet/users", list_users, ADMIN),
        ("POST", "/swarmlet/users", Once(create_user, 201, lambda name: {"Name": name}), ADMIN),
        ("GET", _USER, inspect_user, SELF_OR_ADMIN),
        ("DELETE", _USER, Once(remove_user, 204), ADMIN),
        ("POST", f"{_USER}/update", Once(update_user, 204), ADMIN),
        ("POST", f"{_USER}/password", Once(set_password, 204), SELF_OR_ADMIN),
        ("GET", f"{_USER}/tokens", list_tokens, SELF_OR_ADMIN),
        ("POST", f"{_USER}/tokens", create_token, SELF_OR_ADMIN),
        ("DELETE", f"{_USER}/tokens/{{token}}", Once(revoke_token, 204), SELF_OR_ADMIN),
        (
            "DELETE",
            f"{_USER}/sessions/{{id}}",
            Once(end_session, 204, idempotent=True),
            SELF_OR_ADMIN,
        ),
        ("POST", "/swarmlet/invitations", invite, ADMIN),
        ("GET", "/swarmlet/invitations", list_invitations, ADMIN),
        ("DELETE", "/swarmlet/invitations/{id}", Once(revoke_invitation, 204), ADMIN),
        # The invitation is the proof, and the handler checks it.
        ("POST", "/swarmlet/invitations/accept", accept_invitation, ANYONE),
    )
)
