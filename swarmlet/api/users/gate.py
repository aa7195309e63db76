"""Stands between users.sock and the router: every request needs `Authorization: Bearer TOKEN`.

POST   /swarmlet/sessions           {"Name", "Password"} -> {"Token", "ExpiresAt", "User"}
GET    /swarmlet/sessions/current   the same without the token
DELETE /swarmlet/sessions/current   signs out

Signing in and accepting an invitation need no token. The relay gives the client's address in
X-Forwarded-For, by which wrong passwords are counted.
"""

from __future__ import annotations

import logging
import math
import secrets
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.api.cluster.redaction import redact_event, redact_json
from swarmlet.api.http.rights import SITE_API
from swarmlet.api.http.router import Router, as_api_error, compile_pattern
from swarmlet.api.users import credentials, passwords
from swarmlet.api.users.credentials import Login
from swarmlet.api.users.throttle import Throttle
from swarmlet.cluster.state import ClusterState
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    Request,
    Response,
    Send,
    Streamed,
    Upgraded,
    error_response,
    gathered,
    json_response,
    values_of,
    with_warning,
)
from swarmlet.http.upstream import FORWARDED
from swarmlet.model import Table, User
from swarmlet.model.users import ANONYMOUS, UserRole
from swarmlet.util.waiting import Stopped, run_unless
lazy from swarmlet.api.users import sitelimit

logger = logging.getLogger(__name__)

SESSIONS: Final = "/swarmlet/sessions"
CURRENT: Final = f"{SESSIONS}/current"
ACCEPT: Final = "/swarmlet/invitations/accept"
#: For the body of a request without a token.
ANONYMOUS_BYTES_MAX, ANONYMOUS_SECONDS = 8192, 10.0
#: Seconds that this manager has to catch up, when a token or a user may be newer than its state.
CATCH_UP_SECONDS: Final = 2.0
#: Seconds between two checks that an open stream's token still holds.
RECHECK_SECONDS: Final = 0.5
#: Seconds that a sign-out waits for the leader, and then between two tries in the background.
SIGN_OUT_SECONDS, SIGN_OUT_RETRY_SECONDS = 3.0, 5.0
#: Sign-outs that may wait for a leader.
SIGN_OUTS_MAX: Final = 256
#: An answer that is redacted is in memory as a whole. A long one is redacted in a thread.
REDACTED_BYTES_MAX, THREAD_FROM_BYTES = 32 << 20, 64 << 10
#: Not passed on: a worker must not get a user's token.
DROPPED_HEADERS: Final = frozenset({"authorization", "cookie", FORWARDED})
#: Routes whose JSON may go on for ever. It has only figures, or a site has redacted it already.
ENDLESS: Final = frozenset({"/containers/{id}/stats", "/swarmlet/stats", SITE_API})
NOT_VALID: Final = "the session or token has expired, was revoked or is wrong; sign in again"


class Gate:
    def __init__(self, node: LocalNode, router: Router) -> None:
        self._node = node
        self._router = router
        self._throttle = Throttle()
        self._signing_out: set[str] = set()  # sessions whose end is not in this manager's state yet

    async def respond(self, request: Request) -> Answer:
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        headers = {key: text for key, text in request.headers.items() if key not in DROPPED_HEADERS}
        request = replace(request, headers=headers, lines=(), caller=ANONYMOUS)
        try:
            answer = await self._respond(
                request, token.strip() if scheme.lower() == "bearer" else ""
            )
        except (ApiError, SpecError) as exc:
            error = as_api_error(exc, request)
            answer = error_response(error.status, str(error), error.code)
        return _with_advice(answer) if isinstance(answer, Response) else answer

    async def _respond(self, request: Request, token: str) -> Answer:
        asked = request.method, request.path
        if asked == ("POST", SESSIONS):
            return await self._sign_in(await _with_short_body(request))
        if asked == ("POST", ACCEPT):
            return await self._router.respond(await _with_short_body(request))
        if not token:
            raise ApiError(401, "sign in, or send an API token as `Authorization: Bearer TOKEN`")
        if self._login(token) is None:
            await self._catch_up()
        if (login := self._login(token)) is None:
            raise ApiError(401, NOT_VALID)
        request = replace(request, caller=login.caller)
        if asked == ("GET", CURRENT):
            return json_response(credentials.write_login(login))
        if asked == ("DELETE", CURRENT):
            return await self._sign_out(request, login)

        def check() -> None:
            now = self._login(token)
            if now is None or not now.allows(login.user.role):
                raise ApiError(401, NOT_VALID)
            if now.user.sites:
                route, params = self._router.find(request.method, request.path)
                if refusal := sitelimit.refusal(self._state(), now.user, route, params):
                    raise ApiError(403, refusal)

        check()
        answer = await self._pass_on(replace(request, body=request.body.checked(check)), login)
        if not login.allows(UserRole.ADMIN):
            answer = await redacted(request, answer)
        match answer:
            case Streamed():
                return replace(answer, produce=partial(_while_valid, check, answer.produce))
            case Upgraded():
                return replace(answer, run=partial(_while_valid, check, answer.run))
        return answer

    async def _pass_on(self, request: Request, login: Login) -> Answer:
        name = login.user.id
        if request.method == "GET" or not request.path.startswith("/swarmlet/users"):
            return await self._router.respond(request)
        checks_password = request.path.endswith("/password")
        if checks_password and (refusal := self._attempt(request, name)):
            return refusal
        answer = await self._router.respond(request)
        if checks_password and _status(answer) != 403:
            self._throttle.succeed(_address_of(request), name)
        await self._catch_up()  # so that the change holds here when its answer arrives
        return answer

    # Tokens.

    def _state(self) -> ClusterState:
        if (view := self._node.own_view) is None:
            raise ApiError(
                503,
                "this node cannot check users now: it is not a manager, or it is locked or "
                "starting; try another manager",
            )
        return view.state

    def _login(self, token: str) -> Login | None:
        login = credentials.authenticate_untrusted(self._state(), token, time.time())
        return None if login is None or login.session in self._signing_out else login

    async def _catch_up(self) -> None:
        if not self._node.status.is_leader:
            with trio.move_on_after(CATCH_UP_SECONDS):
                await self._node.catch_up()

    # Sessions.

    async def _sign_in(self, request: Request) -> Response:
        fields = Fields(await request.body.json())
        # Phones begin a word with a capital, and end it with a blank.
        name, password = fields.text("Name").strip().lower()[:80], fields.text("Password")
        self._state()
        if refusal := self._attempt(request, name):
            return refusal
        await self._catch_up()
        user: User | None = self._state().find(Table.USER, name)
        if not await passwords.is_right(password, user.password_hash if user else "") or not user:
            # People type their password into the field for the name.
            known = name if user else "(unknown)"
            logger.warning("sign-in refused user=%s address=%r", known, _address_of(request))
            raise ApiError(401, "the name or the password is wrong")
        self._throttle.succeed(_address_of(request), name)
        logger.info("signed in user=%s address=%r", name, _address_of(request))
        session = credentials.start_session(user, secrets.token_hex(16), time.time())
        return json_response(session, 201)

    def _attempt(self, request: Request, name: str) -> Response | None:
        """Count an attempt with a password. Return the refusal if there were too many."""
        wait = math.ceil(self._throttle.attempt(_address_of(request), name, trio.current_time()))
        if not wait:
            return None
        refusal = error_response(429, f"too many wrong passwords; try again in {wait} seconds")
        return replace(refusal, headers=(*refusal.headers, ("Retry-After", str(wait))))

    async def _sign_out(self, request: Request, login: Login) -> Response:
        """It holds here at once, and on the other managers when a leader has stored it."""
        if not login.session:
            raise ApiError(400, "an API token has no session to end; revoke the token")
        if len(self._signing_out) >= SIGN_OUTS_MAX:
            raise ApiError(503, "too many sign-outs wait for a leader; try again later")
        self._signing_out.add(login.session)
        stored = trio.Event()
        self._node.start_soon(self._store_sign_out, request, login, stored)
        with trio.move_on_after(SIGN_OUT_SECONDS):
            await stored.wait()
            return Response(204)
        return with_warning(Response(204), "the other managers learn of it when there is a leader")

    async def _store_sign_out(self, request: Request, login: Login, stored: trio.Event) -> None:
        path = f"/swarmlet/users/{login.user.id}/sessions/{login.session}"
        request = replace(request, target=path, path=path, version=(0, 0), headers={})
        # The state says when it is done: the user may have been removed meanwhile, for example.
        while time.time() < login.expires_at and not self._has_ended(login):
            answer = await self._router.respond(replace(request, body=Body.of(b"")))
            await self._catch_up()
            if _status(answer) == 204:
                stored.set()
            if not self._has_ended(login):
                await trio.sleep(SIGN_OUT_RETRY_SECONDS)
        stored.set()
        self._signing_out.discard(login.session)

    def _has_ended(self, login: Login) -> bool:
        if (view := self._node.own_view) is None:
            return False
        user: User | None = view.state.find(Table.USER, login.user.id)
        is_void = user is None or user.session_key != login.user.session_key
        return is_void or (user is not None and login.session in user.signed_out)


async def redacted(request: Request, answer: Answer) -> Answer:
    """Redact all JSON, whichever handler or node has made it, so that none can forget to."""
    type_ = "".join(values_of(answer.headers, "content-type"))
    if isinstance(answer, Upgraded) or "json" not in type_:
        return answer
    if isinstance(answer, Streamed):
        if any(compile_pattern(pattern).fullmatch(request.path) for pattern in ENDLESS):
            return answer
        if request.path == "/events":
            return replace(answer, produce=partial(_redact_events, answer.produce))
        answer = await gathered(answer, bytes_max=REDACTED_BYTES_MAX)
    if len(answer.body) < THREAD_FROM_BYTES:
        return replace(answer, body=redact_json(answer.body))
    return replace(answer, body=await trio.to_thread.run_sync(redact_json, answer.body))


async def _redact_events(produce: Callable[[Send], Awaitable[None]], send: Send) -> None:
    await produce(lambda event: send(redact_event(event)))


async def _while_valid[T](
    check: Callable[[], None], act: Callable[[T], Awaitable[None]], argument: T
) -> None:
    """Run a stream, and break it off when *check* raises ApiError."""

    def is_revoked() -> bool:
        with suppress(ApiError):
            check()
            return False
        return True

    try:
        await run_unless(partial(act, argument), is_revoked, every=RECHECK_SECONDS)
    except Stopped:
        raise ApiError(401, NOT_VALID) from None


async def _with_short_body(request: Request) -> Request:
    with trio.move_on_after(ANONYMOUS_SECONDS):
        return replace(request, body=Body.of(await request.body.read(ANONYMOUS_BYTES_MAX)))
    raise ApiError(408, "the body of the request took too long to arrive")


def _address_of(request: Request) -> str:
    """The last entry is the relay's own. Those before it are what a client has claimed."""
    return request.headers.get("x-forwarded-for", "").rpartition(",")[2].strip()[:64]


def _status(answer: Answer) -> int:
    return 101 if isinstance(answer, Upgraded) else answer.status


def _with_advice(answer: Response) -> Response:
    """Add the header that tells a refused client how to go on (RFC 9110, RFC 6585)."""
    advice = {401: ("WWW-Authenticate", "Bearer"), 429: ("Retry-After", "1")}.get(answer.status)
    if advice is None or values_of(answer.headers, advice[0].lower()):
        return answer
    return replace(answer, headers=(*answer.headers, advice))
