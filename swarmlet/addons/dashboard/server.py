"""Decides what a request is for, and refuses those of other origins.

POST /ui/api/session      as POST /swarmlet/sessions, but answers with a cookie and a key
POST /ui/api/invitation   the same for POST /swarmlet/invitations/accept
DELETE /ui/api/session    signs out
POST /ui/api/stack        plans or deploys a Compose file (stacks.py)
GET /ui/...               the page and its files (pages.py)
GET .../exec/ID/start     from the page, as a WebSocket: a terminal
all other paths           the API, for the page with its session or for a client with its own token
"""

from __future__ import annotations

import json
import re
import secrets
import ssl
from dataclasses import replace
from typing import Any

import trio

from swarmlet.addons.dashboard import sessions
from swarmlet.addons.dashboard.pages import Pages, accepts_gzip
from swarmlet.addons.dashboard.relay import Relay, compressed
from swarmlet.addons.dashboard.stacks import Stacks
from swarmlet.http import websocket
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Body,
    RawStream,
    Request,
    Response,
    Upgraded,
    as_json,
    error_response,
    json_response,
)
from swarmlet.http.listeners import serve_http

SIGN_INS = {
    "/ui/api/session": "/swarmlet/sessions",
    "/ui/api/invitation": "/swarmlet/invitations/accept",
}
CURRENT_SESSION = "/swarmlet/sessions/current"
TERMINAL = re.compile(r".*/exec/[0-9a-f]+/start")
#: For every answer that has no such header itself. The policy is for the API's answers, which may
#: be any file of a container.
DEFAULT_HEADERS = (
    ("Cache-Control", "no-store"),
    ("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'; sandbox"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Referrer-Policy", "same-origin"),
    ("X-Content-Type-Options", "nosniff"),
)


async def serve(
    host: str,
    port: int,
    context: ssl.SSLContext,
    socket_path: str,
    *,
    task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Until cancelled; started() returns the port. Raises OSError, in a group."""
    async with trio.open_nursery() as nursery:
        respond = Dashboard(Relay(socket_path, nursery), Stacks(socket_path, nursery)).respond
        await serve_http(
            host, port, respond, context, without_tls=_to_https, task_status=task_status
        )


async def _to_https(request: Request) -> Answer:
    """A browser tries HTTP first for an address that was typed without its scheme."""
    host = request.headers.get("host", "")
    is_browser = request.method == "GET" and "authorization" not in request.headers
    if not (is_browser and re.fullmatch(r"[\w.:\[\]-]+", host) and request.target.startswith("/")):
        return error_response(400, "this port speaks HTTPS: begin the address with https://")
    return Response(307, b"", (("Location", f"https://{host}{request.target}"),))


class Dashboard:
    def __init__(self, relay: Relay, stacks: Stacks) -> None:
        self._relay, self._stacks, self._pages = relay, stacks, Pages()

    async def respond(self, request: Request) -> Answer:
        try:
            answer = await self._respond(request)
        except ApiError as exc:
            answer = error_response(exc.status, str(exc))
        if isinstance(answer, Upgraded):
            return answer
        given = {name.lower() for name, _ in answer.headers}
        added = (header for header in DEFAULT_HEADERS if header[0].lower() not in given)
        return replace(answer, headers=(*answer.headers, *added))

    async def _respond(self, request: Request) -> Answer:
        path = request.target.partition("?")[0]
        if path in ("/", "/ui"):
            return Response(307, b"", (("Location", "/ui/"),))
        if path.startswith("/ui/") and not path.startswith("/ui/api/"):
            return self._pages.respond(request)
        _check_origin(request)
        if sessions.key_of(request.headers) is None and not path.startswith("/ui/"):
            return await self._relay.ask(request)
        if request.method == "POST" and path in SIGN_INS:
            return await self._sign_in(request, SIGN_INS[path])
        if not (token := sessions.token_of(request.headers)):
            raise ApiError(401, "you are not signed in")
        match request.method, path:
            case "DELETE", "/ui/api/session":
                return await self._sign_out(request, token)
            case "POST", "/ui/api/stack":
                await self._require_admin(request, token)
                return await self._stacks.respond(request, token)
            case "GET", _ if request.wants_upgrade and TERMINAL.fullmatch(path):
                return await self._terminal(request, token)
        own = {name: text for name, text in request.headers.items() if name != sessions.KEY_HEADER}
        answer = await self._relay.ask(replace(request, headers=own), token)
        return compressed(answer) if accepts_gzip(request) else answer

    async def _call(self, request: Request, token: str) -> Response:
        answer = await self._relay.ask(request, token)
        assert isinstance(answer, Response), "these calls have short answers"
        return answer

    async def _sign_in(self, request: Request, path: str) -> Response:
        if sessions.key_of(request.headers) is None:  # which no form can send
            raise ApiError(403, f"only the dashboard's page signs in here; programs use {path}")
        answer = await self._call(replace(request, target=path), "")
        if answer.status >= 300:
            return answer
        session = json.loads(answer.body)
        token = session.pop("Token").encode()
        key = secrets.token_bytes(len(token))
        answer = json_response({**session, "Key": key.hex()})
        cookie = sessions.set_cookie(request.headers, token, key)
        return replace(answer, headers=(*answer.headers, cookie))

    async def _sign_out(self, request: Request, token: str) -> Response:
        answer = await self._call(_instead(request, "DELETE", CURRENT_SESSION), token)
        return replace(answer, headers=(*answer.headers, sessions.set_cookie(request.headers)))

    async def _require_admin(self, request: Request, token: str) -> None:
        """The daemon would refuse the calls of others anyway. This spares starting a process."""
        answer = await self._call(_instead(request, "GET", CURRENT_SESSION), token)
        document = json.loads(answer.body)
        if answer.status != 200:
            raise ApiError(answer.status, document["message"])
        if document["User"]["Role"] != "admin":
            raise ApiError(403, "only an admin may deploy a stack")

    async def _terminal(self, request: Request, token: str) -> Answer:
        """A page cannot take over a connection as Docker's clients do."""
        agreed = (*websocket.accept(request), ("Sec-WebSocket-Protocol", sessions.PROTOCOL))
        start = _instead(request, "POST", request.target, {"Tty": True})
        answer = await self._relay.ask(replace(start, headers={"upgrade": "tcp"}), token)
        if not isinstance(answer, Upgraded):
            return answer

        async def run(raw: RawStream) -> None:
            client = websocket.WebSocketStream(raw)
            await answer.run(client)
            await client.send_eof()

        return Upgraded(run, "", answer.close, "websocket", agreed)


def _instead(request: Request, method: str, target: str, document: Any = None) -> Request:
    """Return another request of the same client."""
    body = Body.of(b"" if document is None else as_json(document))
    return replace(request, method=method, target=target, headers={}, body=body)


def _check_origin(request: Request) -> None:
    """Programs send neither header. "none" is an address that the user has typed."""
    own = f"https://{request.headers.get('host', '')}"
    is_foreign = request.headers.get("sec-fetch-site", "none") not in ("none", "same-origin")
    if is_foreign or request.headers.get("origin", own) != own:
        raise ApiError(403, "requests of other web pages are refused")
