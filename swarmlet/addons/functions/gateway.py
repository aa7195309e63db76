"""The gateway's HTTP server, with the endpoints of OpenFaaS that `faas-cli` and callers use.

/system/…              functions, secrets, logs: for the operator
/function/NAME         a call; what follows the name, and the query, are the function's
/async-function/NAME   the same later: 202 at once, and the answer goes to X-Callback-Url
/healthz               200 when it knows the functions
"""

from __future__ import annotations

import logging
import os
import platform
import re
import secrets
import time
from collections.abc import Awaitable, Callable
from functools import partial
from urllib.parse import unquote

import trio

from swarmlet import VERSION
from swarmlet.addons.functions.errors import CallFailed
from swarmlet.addons.functions.invocation import Invocation
from swarmlet.addons.functions.invoker import Calls
from swarmlet.addons.functions.queue import BODY_BYTES_MAX, Queue, Waiting
from swarmlet.addons.functions.spec import NAMESPACE
from swarmlet.addons.functions.system import Administration
from swarmlet.addons.proxy import program
from swarmlet.addons.proxy.bridge import Waiter, to_headers
from swarmlet.addons.proxy.exchange import Exchange, Fields
from swarmlet.addons.proxy.forwarded import forwarded_fields, parse_networks
from swarmlet.addons.proxy.loop import Loop
from swarmlet.addons.proxy.relay import Room
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.docker.localauth import GATEWAY_PASSWORD, NONCE, PROOF, beside_socket, gateway_proof
from swarmlet.fields.errors import SpecError
from swarmlet.http.basicauth import has_login
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Headers,
    Request,
    Response,
    Upgraded,
    json_response,
)
from swarmlet.model import Proxy
from swarmlet.util.waiting import run_program

logger = logging.getLogger(__name__)

#: The user of /system, as OpenFaaS names it.
USER = "admin"
#: What a service may be called. A name goes into the path of calls to the daemon.
NAME = re.compile(r"[A-Za-z0-9][-\w]{0,127}", re.ASCII)
#: Under way at a time.
CALLS_MAX = 4096
TEXT = (("Content-Type", "text/plain; charset=utf-8"),)


class _Call(Invocation):
    """One whose caller waits for the answer. It has its place in *room* already."""

    def __init__(
        self, calls: Calls, room: Room, exchange: Exchange, name: str, target: bytes, fields: Fields
    ) -> None:
        self._room, self._began_at = room, time.time()
        self._id = exchange.value(b"x-call-id") or secrets.token_hex(16).encode()
        super().__init__(calls, exchange, name, target, [*fields, (b"X-Call-Id", self._id)])

    def answering(self, fields: Fields) -> None:
        super().answering(fields)
        fields += (
            (b"X-Call-Id", self._id),
            (b"X-Start-Time", b"%d" % (self._began_at * 1e9)),
            (b"X-Duration-Seconds", b"%.6f" % (time.time() - self._began_at)),
        )

    def ended(self) -> None:
        super().ended()
        self._room.leave(self.name)


class Gateway:
    """Answers requests.

    Args:
        password: Is needed for /system.
        proves: Whether to show clients that it has the password. Only for a generated one: the
            proof would let a stranger guess a weak one offline.
    """

    def __init__(
        self, loop: Loop, daemon: Daemon, settings: Proxy, *, password: str, proves: bool = False
    ) -> None:
        assert password
        self._loop, self._password, self._proves = loop, password, proves
        self._trusted = parse_networks(settings.trusted)
        self.calls = Calls(loop, daemon, settings.timeout)
        self._room = Room(CALLS_MAX)  # the queue has its own bounds
        self._queue = Queue(daemon, self.calls, [host.lower() for host in settings.callbacks])
        self._administration = Administration(daemon, self.calls)

    async def run(self) -> None:
        """Scale the functions and work on the queue, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.calls.keep_sizes)
            nursery.start_soon(self._queue.work)

    def handle(self, exchange: Exchange) -> None:
        kind, name, target = _split(exchange.target)
        if kind != "function":
            Waiter(self._loop, exchange, self._answer)
            return
        try:
            name = _name_of(name)
            if why := self._room.enter(name):
                raise CallFailed(429, why)
        except CallFailed as exc:
            exchange.refuse(exc.status, str(exc))
            return
        exchange.upgrade = b""  # a call has a time limit, which a tunnel would not keep
        _Call(self.calls, self._room, exchange, name, target, self._forwarded(exchange)).begin()

    async def _answer(self, waiter: Waiter) -> None:
        answer = await _or_refusal(waiter.request, self._respond, waiter.exchange)
        assert not isinstance(answer, Upgraded)
        await waiter.answer(answer)

    async def _respond(self, request: Request, exchange: Exchange) -> Answer:
        kind, name, target = _split(exchange.target)
        if kind == "async-function":
            headers = to_headers(self._forwarded(exchange))
            return await self._call_later(request, _name_of(name), target.decode(), headers)
        match request.path.split("/"):
            case [_, "healthz", *_]:
                await self.calls.check_informed()
                return Response(200, b"OK", TEXT)
            case [_, "system", *_]:
                return await self._administer(request, exchange.client.port)
        return _refusal(404, f"page not found: {request.path[:100]}")

    # Functions.

    async def _call_later(
        self, request: Request, name: str, target: str, headers: Headers
    ) -> Answer:
        if request.method != "POST":
            raise ApiError(405, "an asynchronous call is a POST")
        if callback := request.headers.get("x-callback-url", ""):
            await self._queue.callbacks.check(callback)
        await self.calls.look(self.calls.function(name))
        body = await request.body.read(BODY_BYTES_MAX)
        if given := request.headers.get("x-call-id"):
            if not given.isascii():
                raise ApiError(400, "X-Call-Id: must be ASCII")
            headers += (("X-Call-Id", given),)
        id_ = await self._queue.add(Waiting(name, "POST", target, headers, body, callback))
        return Response(202, b"", (("X-Call-Id", id_), *TEXT))

    def _forwarded(self, exchange: Exchange) -> Fields:
        """The call's header fields without its id, and who asked."""
        fields = forwarded_fields(exchange, self._trusted)
        return [field for field in fields if field[0].lower() != b"x-call-id"]

    # The operator's.

    async def _administer(self, request: Request, port: int) -> Answer:
        if "origin" in request.headers:
            raise ApiError(403, "web pages may call functions, and nothing else here")
        if not has_login(request, USER, self._password):
            return self._unauthorized(request, port)
        path = request.path.removeprefix("/system/")
        match request.method, path:
            case "GET", "info":
                version = {"release": VERSION, "sha": ""}
                provider = {"provider": "swarmlet", "orchestration": "swarmlet", "version": version}
                document = {"provider": provider, "version": version, "arch": platform.machine()}
                return json_response(document)
            case "GET", "namespaces":
                return json_response([NAMESPACE])
        await self.calls.check_manager()
        return await self._administration.respond(request, path)

    def _unauthorized(self, request: Request, port: int) -> Response:
        headers: Headers = (("WWW-Authenticate", 'Basic realm="Restricted"'), *TEXT)
        if self._proves and (nonce := request.headers.get(NONCE.lower())):
            headers += ((PROOF, gateway_proof(self._password, nonce, request.address, port)),)
        return Response(401, b"invalid credentials\n", headers)


def _name_of(text: str) -> str:
    """`resize`, and `resize.openfaas-fn`."""
    name, _, namespace = text.partition(".")
    if namespace not in ("", NAMESPACE):
        raise CallFailed(404, f"there is no namespace {namespace[:60]!r}; leave it out")
    if not NAME.fullmatch(name):
        text = f"there is no function {name[:70]}; `swarmlet function ls` lists them"
        raise CallFailed(404, text)
    return name


def _split(target: bytes) -> tuple[str, str, bytes]:
    """Return the kind of call, the function's name, and the target for it; or no kind."""
    path, mark, query = target.partition(b"?")
    _, kind, name, rest, *_ = *path.split(b"/", 3), b"", b"", b""
    if not name or kind not in (b"function", b"async-function"):
        return "", "", b""
    return kind.decode(), unquote(name), b"/" + rest + mark + query


async def _or_refusal[T](
    request: Request, work: Callable[..., Awaitable[T]], *arguments: object
) -> T | Response:
    """Return what *work* makes of the request and the arguments, or why it could not."""
    try:
        return await work(request, *arguments)
    except (ApiError, CallFailed, Refused) as exc:
        return _refusal(exc.status, str(exc))
    except SpecError as exc:
        return _refusal(400, str(exc))
    except ClientError as exc:
        return _refusal(503, str(exc))
    except Exception as exc:  # a bug, which one call may trigger, and others must not feel
        logger.error("call failed path=%s", request.path, exc_info=exc)
        return _refusal(500, f"{type(exc).__name__} in the gateway: see its log")


def _refusal(status: int, text: str) -> Response:
    """Its text alone: `faas-cli` shows it as it is."""
    return Response(status, f"{text}\n".encode(), TEXT)


# The gateway as a program.


#: At a boot the gateway may start before the daemon, which writes the password.
DAEMON_SECONDS = 30.0


def run(host: str, settings: Proxy, password: str = "", *, supervised_as: str = "") -> None:
    """Serve with the daemon at *host*, until SIGTERM. Raises ClientError.

    Without a *password* it has the one that was generated for this host.
    """
    program.start_logging("gateway")
    loop, daemon = Loop(), Daemon(host)
    known = password or _generated_password(host)
    gateway = Gateway(loop, daemon, settings, password=known, proves=not password)
    serve = partial(program.serve, supervised_as=supervised_as)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(loop.run)
            nursery.start_soon(gateway.run)
            await serve(daemon, settings, loop, gateway.calls.feed, gateway.handle)
            nursery.cancel_scope.cancel()

    run_program(main)


def _generated_password(host: str) -> str:
    """Raises ClientError."""
    path = beside_socket(host, GATEWAY_PASSWORD)
    deadline = time.monotonic() + DAEMON_SECONDS
    while not os.path.exists(path) and time.monotonic() < deadline:
        time.sleep(0.2)  # noqa: TID251 (before the event loop runs)
    try:
        password = path.read_text().strip()
    except OSError as exc:
        advice = "start the daemon, which writes it, or give --password-file"
        raise ClientError(f"{path} cannot be read ({exc.strerror}); {advice}") from None
    if not password:
        raise ClientError(f"{path} is empty; restart the daemon, or give --password-file")
    logging.getLogger(__name__).info("the password of the user admin is in %s", path)
    return password
