"""Hands requests to the services that have a route for them."""

from __future__ import annotations

import ipaddress
import logging
import signal
import ssl
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import TypeAlias

import trio

from swarmlet.addons.ingress.routes import Asked, Route, choose
from swarmlet.addons.ingress.sni import Handshakes
from swarmlet.addons.ingress.table import Place, Table
from swarmlet.client.asyncclient import Connector, Daemon
from swarmlet.client.sync import ClientError
from swarmlet.files.tlskeys import load_pair
from swarmlet.http.exchange import (
    ApiError,
    Begin,
    Headers,
    Relayed,
    Request,
    Response,
    Upgraded,
    values_of,
)
from swarmlet.http.listeners import serve_http
from swarmlet.http.reverseproxy import IDLE_SECONDS, Pool, Room, relay
from swarmlet.http.upstream import Broken, Unanswered, Upstream, end_to_end
from swarmlet.streams.splice import splice
from swarmlet.util.waiting import run_program

#: Until a task has begun its answer, from when it has last read.
ANSWER_SECONDS = 300.0
#: Under way at a time. Each takes one of the daemon's TUNNELS_MAX, which a gateway needs, too.
REQUESTS_MAX = 1024
#: Connections that wait for a next request.
IDLE_MAX = 128
#: What may be sent a second time (RFC 9110, 9.2.1).
SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
#: Tasks that are tried for a request before it pauses.
TRIES = 3
#: How long a request that reaches no task tries again, and the pause before each look.
RETRY_SECONDS, RETRY_PAUSE = 5.0, 0.2
#: Requests that do so at a time: a service that is down must leave room for the others.
RETRYING_MAX = REQUESTS_MAX // 4
HTTPS_PORT = 443
#: Address and port, and TLS or none.
Listening: TypeAlias = tuple[tuple[str, int], ssl.SSLContext | None]
TEXT = (("Content-Type", "text/plain; charset=utf-8"),)


class Ingress:
    """*https_port*: where those are sent that ask without TLS for a host with a certificate."""

    def __init__(self, daemon: Daemon, handshakes: Handshakes, https_port: int = 0) -> None:
        self._handshakes = handshakes
        self._https_port = https_port
        self._table = Table(daemon)
        self._connector = Connector(daemon)
        self._room, self._retrying = Room(REQUESTS_MAX), 0
        self._idle = Pool[Place](IDLE_MAX)

    async def respond(self, request: Request, *, scheme: str) -> Response | Relayed:
        asked = Asked.read(request.headers.get("host", ""), request.target)
        host, path = asked.host, asked.path
        try:
            await self._table.refresh()
        except ClientError as exc:
            return _refusal(503, str(exc))
        routes = self._table.routes
        found = choose(routes, host, path)
        if asked.resolved_path != path and choose(routes, host, asked.resolved_path) != found:
            return _refusal(400, f"{path[:100]} leads from one route into another")
        if not found:
            return _refusal(404, f"no service has a route for {host[:100]}{path[:100]}")
        if (
            scheme == "http"
            and self._https_port
            and self._handshakes.has_certificate(host)
            and not any(route.is_plain for route in found)
        ):
            port = f":{self._https_port}" if self._https_port != HTTPS_PORT else ""
            return Response(308, b"", (("Location", f"https://{host}{port}{asked.target}"),))
        return Relayed(partial(self._pass_on, request, asked, scheme, found))

    async def _pass_on(
        self,
        request: Request,
        asked: Asked,
        scheme: str,
        routes: list[Route],
        begin: Begin,
    ) -> Response | Upgraded | None:
        service, places = routes[0].service, self._table.places(routes)
        if why := self._room.why_full(service):
            return _refusal(503, why)
        places.sort(key=self._is_avoided)
        async with AsyncExitStack() as held:
            held.enter_context(self._room.taken(service))
            ask = partial(
                relay,
                request,
                begin=begin,
                target=asked.target,
                host=asked.authority,
                headers=_forwarded(request, asked.authority, scheme),
                upgrade=_upgrade_of(request),
                seconds=ANSWER_SECONDS,
            )
            try:
                kept = self._idle.take(places[:1])
                if kept and not _may_repeat(request):
                    # The server may close it just as this goes out; and it may serve no other one.
                    await kept[1].aclose()
                elif kept:
                    service = kept[0].service
                    try:
                        await ask(kept[1])
                        return None
                    except Unanswered:
                        pass
                    finally:
                        await self._idle.give_back(*kept)
                place, upstream = await self._reach(places, routes)
                service = place.service  # a route may have moved, or have several
                held.push_async_callback(self._idle.give_back, place, upstream)
                head = await ask(upstream)
            except ClientError as exc:
                return _refusal(503, str(exc))
            except ApiError as exc:
                return _refusal(exc.status, str(exc))
            except Broken as exc:
                return _refusal(502, f"service {service} did not answer: {exc}")
            except trio.TooSlowError:
                return _refusal(
                    504, f"service {service} did not answer within {ANSWER_SECONDS:g} s"
                )
            if not head.is_upgraded:
                return None
            protocol = next(iter(values_of(head.headers, "upgrade")), "tcp")
            join = partial(splice, server=upstream.raw())
            return Upgraded(join, "", held.pop_all().aclose, protocol, end_to_end(head.headers))

    async def run(self) -> None:
        """Look for routes, and close connections that no request has wanted, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._table.follow)
            while True:
                await trio.sleep(IDLE_SECONDS)
                await self._idle.close_old()

    async def _reach(self, places: list[Place], routes: list[Route]) -> tuple[Place, Upstream]:
        """Connect to one of *places*, or to a task that follows them. Raises ClientError.

        Nothing of the request was sent yet, so it may be tried again whatever its method is.
        """
        try:
            return await self._connect(places, routes[0].service)
        except ClientError:
            if self._retrying >= RETRYING_MAX:
                raise
        deadline = trio.current_time() + RETRY_SECONDS
        self._retrying += 1
        try:
            while True:
                await trio.sleep(RETRY_PAUSE)
                await self._table.refresh(RETRY_PAUSE)
                routes = self._table.successors(routes) or routes
                try:
                    return await self._connect(self._table.places(routes), routes[0].service)
                except ClientError:
                    if trio.current_time() >= deadline:
                        raise
        finally:
            self._retrying -= 1

    async def _connect(self, places: list[Place], service: str) -> tuple[Place, Upstream]:
        """Try a few of *places*. Raises ClientError."""
        reason, left = "it has no running task", list(places)
        for _ in places[:TRIES]:
            place = min(left, key=self._is_avoided)
            left.remove(place)
            try:
                stream = await self._connector.connect(place.task, place.node, place.port)
                return place, self._idle.open(place, stream)
            except ClientError as exc:
                reason = str(exc)
        raise ClientError(f"service {service} cannot be reached: {reason}")

    def _is_avoided(self, place: Place) -> bool:
        return self._connector.avoids(place.node)


def _forwarded(request: Request, authority: str, scheme: str) -> Headers:
    """The request's headers, with who asked and for what."""
    names = ("x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip")
    kept = [(n, v) for n, v in end_to_end(request.lines) if n.lower() not in names]
    before = values_of(request.lines, "x-forwarded-for")
    return (
        *kept,
        ("X-Forwarded-For", ", ".join(filter(None, (*before, request.address)))),
        ("X-Forwarded-Host", authority),
        ("X-Forwarded-Proto", scheme),
        ("X-Real-IP", request.address),
    )


def _may_repeat(request: Request) -> bool:
    has_body = request.length or "transfer-encoding" in request.headers
    return request.method in SAFE_METHODS and not has_body and not request.wants_upgrade


def _upgrade_of(request: Request) -> str:
    """Not to HTTP/2: in that tunnel a client could ask for any path, whatever the routes are."""
    offered = (word.strip() for word in request.headers.get("upgrade", "").split(","))
    return ", ".join(word for word in offered if word and not word.lower().startswith("h2"))


def _refusal(status: int, text: str) -> Response:
    return Response(status, f"{text}\n".encode(), TEXT)


def run(host: str, listen: str, listen_tls: str, certificate: str, key: str) -> None:
    """Serve with the daemon at *host*, until SIGTERM. Raises ClientError."""
    handshakes = Handshakes()
    if certificate:
        try:
            load_pair(handshakes.context, Path(certificate), Path(key or certificate))
        except OSError as exc:
            text = f"--tls-cert {certificate}: cannot be used: {exc.strerror or exc}"
            raise ClientError(text) from None
        handshakes.has_default = True
    places: list[Listening] = [(_place(listen, "--listen"), None)] if listen else []
    port = 0
    if listen_tls:
        places.append((_place(listen_tls, "--listen-tls"), handshakes.context))
        port = places[-1][0][1]
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    daemon = Daemon(host)
    follow = partial(handshakes.follow, daemon)
    run_program(_serve, Ingress(daemon, handshakes, port), places, follow)


def _place(text: str, flag: str) -> tuple[str, int]:
    address, _, port = text.rpartition(":")
    address = address.strip("[]")
    try:
        ipaddress.ip_address(address)
        if not 0 <= int(port) < 65_536:
            raise ValueError
    except ValueError:
        raise ClientError(f"{flag} {text}: is not ADDRESS:PORT, such as 0.0.0.0:80") from None
    return address, int(port)


async def _serve(
    ingress: Ingress, places: list[Listening], follow: Callable[..., Awaitable[None]]
) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ingress.run)
        if any(context is not None for _, context in places):
            await nursery.start(follow)
        for (address, port), context in places:
            scheme = "https" if context is not None else "http"
            respond = partial(ingress.respond, scheme=scheme)
            try:
                actual = await nursery.start(serve_http, address, port, respond, context)
            except OSError as exc:
                text = f"{address}:{port} cannot be listened on: {exc.strerror}"
                raise ClientError(text) from None
            print(f"services with a route are served at {scheme}://{address}:{actual}", flush=True)
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                nursery.cancel_scope.cancel()
                return
