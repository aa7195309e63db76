"""The gateway's HTTP server, with the endpoints of OpenFaaS that `faas-cli` and callers use.

/system/…              functions, secrets, logs: for the operator
/function/NAME         a call; what follows the name, and the query, are the function's
/async-function/NAME   the same later: 202 at once, and the answer goes to X-Callback-Url
/healthz               200 when the swarm can be asked
"""

from __future__ import annotations

import ipaddress
import logging
import os
import platform
import secrets
import signal
import time
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from ipaddress import IPv4Network, IPv6Network, ip_address
from urllib.parse import unquote

import trio

from swarmlet import VERSION
from swarmlet.addons.functions.errors import CallFailed, why_failed
from swarmlet.addons.functions.invoker import Calls
from swarmlet.addons.functions.queue import BODY_BYTES_MAX, Queue, Waiting
from swarmlet.addons.functions.spec import NAMESPACE
from swarmlet.addons.functions.system import Administration
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.docker.localauth import GATEWAY_PASSWORD, NONCE, PROOF, beside_socket, gateway_proof
from swarmlet.fields.errors import SpecError
from swarmlet.http.basicauth import has_login
from swarmlet.http.connections import CLIENTS_PER_USER_MAX
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Begin,
    Headers,
    Relayed,
    Request,
    Response,
    Send,
    json_response,
)
from swarmlet.http.listeners import serve_http
from swarmlet.http.reverseproxy import Room, relay
from swarmlet.http.upstream import Broken, end_to_end
from swarmlet.util.waiting import leaf_of, run_program

logger = logging.getLogger(__name__)

#: The user of /system, as OpenFaaS names it.
USER = "admin"
#: Under way at a time. All may come from one address, and each has a connection to the daemon.
CALLS_MAX = CLIENTS_PER_USER_MAX - 40
TEXT = (("Content-Type", "text/plain; charset=utf-8"),)
#: What only a proxy may say about a caller, beside all headers that begin with X-Forwarded-.
OF_PROXIES = ("forwarded", "x-real-ip")


class Gateway:
    """Answers requests.

    Args:
        password: Is needed for /system.
        proves: Whether to show clients that it has the password. Only for a generated one: the
            proof would let a stranger guess a weak one offline.
        proxies: Callers whose X-Forwarded-For is believed.
        callbacks: Hosts that callbacks may go to although they are local.
    """

    def __init__(
        self,
        daemon: Daemon,
        *,
        seconds: float,
        password: str,
        proves: bool = False,
        proxies: Collection[IPv4Network | IPv6Network] = (),
        callbacks: Collection[str] = (),
    ) -> None:
        assert password
        self._proves = proves
        self._proxies = proxies
        self._port = 0
        self._daemon = daemon
        self._password = password
        self._calls = Calls(daemon, seconds)
        self._room = Room(CALLS_MAX)  # the queue has its own bounds
        self._queue = Queue(daemon, self._calls, callbacks)
        self._administration = Administration(daemon, self._calls)

    async def run(
        self,
        host: str,
        port: int,
        *,
        task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve until cancelled; started() returns the port. Raises OSError."""
        async with trio.open_nursery() as nursery:
            serve = partial(serve_http, host, port, self.respond)
            self._port = await nursery.start(serve)
            task_status.started(self._port)
            nursery.start_soon(self._calls.keep_sizes)
            nursery.start_soon(self._queue.work)

    async def respond(self, request: Request) -> Answer | Relayed:
        return await _or_refusal(request, self._respond)

    async def _respond(self, request: Request) -> Answer | Relayed:
        _, kind, *rest = (*request.path.split("/", 3), "")
        match kind:
            case "function" | "async-function" if rest[0]:
                name = _name_of(unquote(rest[0]))
                _, mark, query = request.target.partition("?")
                target = f"/{rest[1] if len(rest) > 1 else ''}{mark}{query}"
                if kind == "async-function":
                    return await self._call_later(request, name, target)
                return Relayed(partial(_or_refusal, request, self._call, name, target))
            case "healthz":
                await self._calls.check_manager()
                return Response(200, b"OK", TEXT)
            case "system":
                return await self._administer(request)
        return _refusal(404, f"page not found: {request.path[:100]}")

    # Functions.

    async def _call(self, request: Request, name: str, target: str, begin: Begin) -> None:
        """Have the function answer; the answer goes on as it comes. Raises CallFailed."""
        id_ = request.headers.get("x-call-id") or secrets.token_hex(16)
        began = time.time()

        async def begin_timed(status: int, headers: Headers) -> Send:
            own = (
                ("X-Call-Id", id_),
                ("X-Start-Time", str(int(began * 1e9))),
                ("X-Duration-Seconds", f"{time.time() - began:.6f}"),
            )
            return await begin(status, (*headers, *own))

        headers = (*self._forwarded(request), ("X-Call-Id", id_))
        if why := self._room.why_full(name):
            raise CallFailed(429, why)
        with self._room.taken(name), trio.move_on_after(self._calls.seconds):
            try:
                async with self._calls.reach(name) as upstream:
                    await relay(request, upstream, begin_timed, target=target, headers=headers)
            except Broken as exc:
                raise CallFailed(*why_failed(name, exc)) from None
            return
        raise CallFailed(504, f"function {name} did not answer within {self._calls.seconds:g} s")

    async def _call_later(self, request: Request, name: str, target: str) -> Answer:
        if request.method != "POST":
            raise ApiError(405, "an asynchronous call is a POST")
        if callback := request.headers.get("x-callback-url", ""):
            await self._queue.callbacks.check(callback)
        await self._calls.look(self._calls.function(name))
        body = await request.body.read(BODY_BYTES_MAX)
        headers = self._forwarded(request)
        if given := request.headers.get("x-call-id"):
            if not given.isascii():
                raise ApiError(400, "X-Call-Id: must be ASCII")
            headers += (("X-Call-Id", given),)
        id_ = await self._queue.add(Waiting(name, "POST", target, headers, body, callback))
        return Response(202, b"", (("X-Call-Id", id_), *TEXT))

    def _forwarded(self, request: Request) -> Headers:
        """The call's headers without its id, and who asked. Only a trusted proxy may say that."""
        kept = [line for line in end_to_end(request.lines) if line[0].lower() != "x-call-id"]
        if not any(ip_address(request.address) in network for network in self._proxies):
            kept = [line for line in kept if not _is_of_proxies(line[0])]
        names = {name.lower() for name, _ in kept}
        told = (
            ("X-Forwarded-For", request.address),
            ("X-Forwarded-Host", request.headers.get("host", "")),
        )
        return (*kept, *(line for line in told if line[0].lower() not in names))

    # The operator's.

    async def _administer(self, request: Request) -> Answer:
        if "origin" in request.headers:
            raise ApiError(403, "web pages may call functions, and nothing else here")
        if not has_login(request, USER, self._password):
            return self._unauthorized(request)
        path = request.path.removeprefix("/system/")
        match request.method, path:
            case "GET", "info":
                version = {"release": VERSION, "sha": ""}
                provider = {"provider": "swarmlet", "orchestration": "swarmlet", "version": version}
                document = {"provider": provider, "version": version, "arch": platform.machine()}
                return json_response(document)
            case "GET", "namespaces":
                return json_response([NAMESPACE])
        return await self._administration.respond(request, path)

    def _unauthorized(self, request: Request) -> Response:
        headers: Headers = (("WWW-Authenticate", 'Basic realm="Restricted"'), *TEXT)
        if self._proves and (nonce := request.headers.get(NONCE.lower())):
            headers += ((PROOF, gateway_proof(self._password, nonce, request.address, self._port)),)
        return Response(401, b"invalid credentials\n", headers)


def _name_of(text: str) -> str:
    """`resize`, and `resize.openfaas-fn`."""
    name, _, namespace = text.partition(".")
    if namespace not in ("", NAMESPACE):
        raise CallFailed(404, f"there is no namespace {namespace[:60]!r}; leave it out")
    return name


def _is_of_proxies(header: str) -> bool:
    # A watchdog makes the same variable of X_Forwarded_For.
    name = header.lower().replace("_", "-")
    return name.startswith("x-forwarded-") or name in OF_PROXIES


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
    except trio.BrokenResourceError:
        raise  # the caller has left
    except Exception as exc:  # a bug, which one call may trigger, and others must not feel
        logger.error("call failed path=%s", request.path, exc_info=exc)
        return _refusal(500, f"{type(exc).__name__} in the gateway: see its log")


def _refusal(status: int, text: str) -> Response:
    """Its text alone: `faas-cli` shows it as it is."""
    return Response(status, f"{text}\n".encode(), TEXT)


# The gateway as a program.


#: At a boot the gateway may start before the daemon, which writes the password.
DAEMON_SECONDS = 30.0


def run(
    host: str,
    listen: str,
    seconds: float,
    password: str,
    *,
    proxies: Collection[str],
    callbacks: Collection[str],
) -> None:
    """Serve at *listen* with the daemon at *host*, until SIGTERM. Raises ClientError.

    Without a *password* it has the one that was generated for this host.
    """
    address, _, port = listen.rpartition(":")
    address = address.strip("[]")
    try:
        if address != "localhost":
            ipaddress.ip_address(address)
        number = int(port)
        if not 0 <= number <= 65_535:
            raise ValueError
    except ValueError:
        text = f"--listen {listen}: is not ADDRESS:PORT, such as 127.0.0.1:8080"
        raise ClientError(text) from None
    try:
        networks = [ipaddress.ip_network(proxy, strict=False) for proxy in proxies]
    except ValueError as exc:
        raise ClientError(f"--trusted-proxy: {exc}") from None
    for callback in callbacks:
        if "/" in callback:
            raise ClientError(f"--allow-callback {callback}: is not HOST or HOST:PORT")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    gateway = Gateway(
        Daemon(host),
        seconds=seconds,
        password=password or _generated_password(host),
        proves=not password,
        proxies=networks,
        callbacks=[callback.lower() for callback in callbacks],
    )
    run_program(_serve, gateway, address, number)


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


async def _serve(gateway: Gateway, address: str, port: int) -> None:
    async with trio.open_nursery() as nursery:
        try:
            actual = await nursery.start(gateway.run, address, port)
        except (OSError, ExceptionGroup) as exc:
            failure = leaf_of(exc)
            if not isinstance(failure, OSError):
                raise
            text = f"{address}:{port} cannot be listened on: {failure.strerror}"
            raise ClientError(text) from None
        print(f"functions are served at http://{address}:{actual}", flush=True)
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                nursery.cancel_scope.cancel()
                return
