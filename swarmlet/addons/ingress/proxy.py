"""Hands requests to the services that have a route for them."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Sequence
from functools import lru_cache, partial
from pathlib import Path
from time import monotonic
from urllib.parse import unquote

import trio

from swarmlet.addons import privileges
from swarmlet.addons.ingress.guards import has_login
from swarmlet.addons.ingress.readings import without_prefix
from swarmlet.addons.ingress.sni import Handshakes
from swarmlet.addons.ingress.table import Destination, Index, cookie_value, routes_of
from swarmlet.addons.proxy import program
from swarmlet.addons.proxy.backends import Backend
from swarmlet.addons.proxy.bridge import Waiter
from swarmlet.addons.proxy.exchange import Exchange, Fields
from swarmlet.addons.proxy.feed import Feed, Service, Table
from swarmlet.addons.proxy.forwarded import (
    forwarded_fields,
    is_secure,
    is_within,
    origin_of,
    parse_networks,
)
from swarmlet.addons.proxy.loop import Loop
from swarmlet.addons.proxy.relay import Relay, Room
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, socket_path
from swarmlet.files.tlskeys import load_pair
from swarmlet.model import Proxy
from swarmlet.model.proxies import INGRESS_SOCKET, INGRESS_UID, listeners_of
from swarmlet.model.routes import CHALLENGE, CHALLENGE_PATH, Route
from swarmlet.streams.addresses import without_port
from swarmlet.util.waiting import run_program

logger = logging.getLogger(__name__)

#: Under way at a time, with WebSockets and those that wait for a task.
REQUESTS_MAX = 4096
#: How long a request that reaches no task tries again, and the pause before each try.
RETRY_SECONDS, RETRY_PAUSE = 5.0, 0.1
HTTPS_PORT = 443
#: The modules that the first HTTP/2 request and the first certificate need, and their libraries.
_LOADED_LATER = (
    *("swarmlet.addons.proxy.http2", "h2"),
    *("swarmlet.model.servercertificates", "cryptography"),
)
_ASK_FOR_LOGIN = ((b"WWW-Authenticate", b'Basic realm="Restricted", charset="UTF-8"'),)


@lru_cache(4096)
def _host_of(authority: bytes) -> str:
    return without_port(authority.decode()).lower().removesuffix(".")


class Ingress:
    def __init__(self, loop: Loop, settings: Proxy) -> None:
        self._loop, self._trusted = loop, parse_networks(settings.trusted)
        #: Where those are sent that ask without TLS for a host with a certificate.
        self._https_port = next((port for _, port, tls in listeners_of(settings) if tls), 0)
        self.handshakes = Handshakes()
        self.feed = Feed(loop, self.take)
        self.room = Room(REQUESTS_MAX)
        self._labels: dict[str, str] = {}  # the routes, by service
        self._index = Index(())
        self._services: dict[str, Service] = {}
        self._secrets: dict[str, bytes] = {}
        self._challenges: dict[bytes, bytes] = {}  # the answers, by path
        self._destinations: dict[int, Destination] = {}  # by the id() of their routes in the index

    def take(self, table: Table) -> None:
        """Use the routes, tasks, certificates, logins and answers to challenges in *table*."""
        self._services = {one.name: one for one in table.services if one.routes}
        labels = {name: service.routes for name, service in self._services.items()}
        if labels != self._labels:
            routes: list[Route] = []
            for name, label in labels.items():
                own, fault = routes_of(name, label)
                routes += own
                if fault and self._labels.get(name) != label:
                    logger.warning("%s", fault)
            self._labels, self._index = labels, Index(routes)
        self._destinations = {}
        self._secrets = {secret.name: secret.data for secret in table.secrets}
        self._challenges = {
            (CHALLENGE_PATH + secret.labels[CHALLENGE]).encode(): secret.data
            for secret in table.secrets
            if CHALLENGE in secret.labels
        }
        if self._https_port:
            self.handshakes.take(table.secrets)

    def handle(self, exchange: Exchange, *, has_waited: bool = False) -> None:
        if (destination := self._admit(exchange)) is None:
            return
        backend = _logged_in_at(exchange, destination) if exchange.client.reserved else None
        if backend is None and destination.cookie:
            backend = self._stuck_to(exchange, destination)
        backend = backend or destination.balancer.choose()
        if backend is None and has_waited:
            backend = destination.balancer.last_resort()
        if exchange.waits_until != math.inf and monotonic() > exchange.waits_until:
            reason = destination.balancer.failure
            exchange.refuse(503, f"service {destination.name} cannot be reached: {reason}")
        elif backend is None:
            self._wait(exchange, destination.name)
        else:
            route = destination.route_of[backend]
            exchange.counts = self.feed.counts[route.service]  # several may share the route
            if why := self.room.enter(route.service):
                exchange.refuse(503, why)
                return
            target, fields = exchange.target, forwarded_fields(exchange, self._trusted)
            if route.strips:
                target = _stripped(route, target, fields)
            is_multiplexed = not exchange.upgrade and (route.is_h2c or _is_grpc(exchange))
            relay = _Routed(exchange, backend, self, route.service, destination.cookie)
            relay.start(target, fields, is_multiplexed=is_multiplexed)

    def _admit(self, exchange: Exchange) -> Destination | None:
        """Return where the request goes, or answer it here."""
        if self._challenges and exchange.target in self._challenges:
            exchange.answer(200, [], self._challenges[exchange.target])
            return None
        host, sent = _host_of(exchange.authority), exchange.target.partition(b"?")[0].decode()
        path = unquote(sent) if "%" in sent else sent
        if (routes := self._index.find(host, path)) is None:
            exchange.counts = self.feed.counts[""]
            if self.feed.table is None:
                exchange.refuse(503, self.feed.failure)
            else:
                exchange.refuse(404, f"no service has a route for {host[:100]}{path[:100]}")
            return None
        destination = self._destinations.get(id(routes)) or self._destination(routes)
        exchange.counts = self.feed.counts[destination.name]
        guards: Sequence[Destination] = ()
        if self._index.has_guards(host) or ".." in path or "%2" in path:  # encoded twice
            try:
                guards = list(map(self._destination, self._index.guarded(host, sent, routes)))
            except ValueError as exc:
                exchange.refuse(400, f"{path[:100]} {exc}")
                return None
        if (
            self._https_port
            and not exchange.client.is_tls
            and not all(one.is_plain for one in (destination, *guards))
            and self.handshakes.has_certificate(host)
            and not is_secure(exchange)
        ):
            port = f":{self._https_port}" if self._https_port != HTTPS_PORT else ""
            exchange.answer(
                308, [(b"Location", f"https://{host}{port}".encode() + exchange.target)]
            )
        elif not guards or self._passes_guards(exchange, guards):
            return destination
        return None

    def _destination(self, routes: list[Route]) -> Destination:
        if id(routes) not in self._destinations:
            made = Destination(routes, self._services, self._secrets, self.feed)
            self._destinations[id(routes)] = made
        return self._destinations[id(routes)]

    def _passes_guards(self, exchange: Exchange, guards: Sequence[Destination]) -> bool:
        address, login = origin_of(exchange, self._trusted), exchange.value(b"authorization")
        if not all(is_within(address, networks) for one in guards for networks in one.allowed):
            exchange.refuse(403, f"clients from {address[:60]} are not allowed here")
        elif closed := next((one for one in guards if one.fault), None):
            exchange.refuse(503, f"service {closed.name} is closed: {closed.fault}")
        elif not all(has_login(login, logins) for one in guards for logins in one.logins):
            exchange.refuse(401, "a login is needed", _ASK_FOR_LOGIN)
        else:
            return True
        return False

    @staticmethod
    def _stuck_to(exchange: Exchange, destination: Destination) -> Backend | None:
        backend = destination.by_cookie.get(_cookie_in(exchange, destination.cookie))
        if backend is None or backend.is_suspect or monotonic() < backend.shunned_until:
            return None
        return backend

    def again(self, exchange: Exchange) -> None:
        """Send a request that has reached no task to another, by the routes as they are now."""
        exchange.waits_until = min(exchange.waits_until, monotonic() + RETRY_SECONDS)
        self.handle(exchange)

    def _wait(self, exchange: Exchange, service: str) -> None:
        if why := self.room.enter(service):
            exchange.refuse(503, why)
            return
        exchange.waits_until = min(exchange.waits_until, monotonic() + RETRY_SECONDS)
        since = self.feed.changed.rung

        async def wait(_: Waiter) -> None:
            try:
                with trio.move_on_after(RETRY_PAUSE):
                    await self.feed.changed.wait_beyond(since)
            finally:
                self.room.leave(service)
            if not exchange.is_over:
                exchange.wait_with(None)
                self.handle(exchange, has_waited=True)

        Waiter(self._loop, exchange, wait)


class _Routed(Relay):
    __slots__ = "_cookie", "_ingress", "_service"

    def __init__(
        self, exchange: Exchange, backend: Backend, ingress: Ingress, service: str, cookie: bytes
    ) -> None:
        Relay.__init__(self, exchange, backend)
        self._ingress, self._service, self._cookie = ingress, service, cookie

    def again(self) -> None:
        self.ended()
        self._ingress.again(self.exchange)

    def ended(self) -> None:
        self._ingress.room.leave(self._service)

    def refuse(self, status: int, reason: str) -> None:
        self.exchange.refuse(status, f"service {self._service} did not answer: {reason}")

    def answering(self, fields: Fields) -> None:
        if self._cookie:
            value = cookie_value(self.backend.task)
            if _cookie_in(self.exchange, self._cookie) != value:
                end = b"; Secure" if is_secure(self.exchange) else b""
                cookie = b"%b=%b; Path=/; HttpOnly; SameSite=Lax%b" % (self._cookie, value, end)
                fields.append((b"Set-Cookie", cookie))


def _logged_in_at(exchange: Exchange, destination: Destination) -> Backend | None:
    """A login with NTLM takes several requests, which must all use one connection."""
    backends = exchange.client.reserved.values()
    return next((one for one in backends if one in destination.route_of and not one.is_lost), None)


def _cookie_in(exchange: Exchange, name: bytes) -> bytes:
    for field, value in exchange.fields:
        for pair in value.split(b";") if field.lower() == b"cookie" else ():
            found, _, given = pair.strip().partition(b"=")
            if found == name:
                return given
    return b""


def _is_grpc(exchange: Exchange) -> bool:
    """gRPC needs HTTP/2 all the way. Its variant for browsers does not."""
    if exchange.version != "2":
        return False
    kind = exchange.value(b"content-type")
    return kind.startswith(b"application/grpc") and not kind.startswith(b"application/grpc-web")


def _stripped(route: Route, target: bytes, fields: Fields) -> bytes:
    """Return *target* without the route's path, which is added to *fields*."""
    if not (prefix := route.path.rstrip("/")):
        return target
    path, mark, query = target.partition(b"?")
    fields[:] = [field for field in fields if field[0].lower() != b"x-forwarded-prefix"]
    fields.append((b"X-Forwarded-Prefix", prefix.encode()))
    return without_prefix(prefix, path.decode()).encode() + mark + query


def run(
    host: str, settings: Proxy, certificate: str = "", key: str = "", *, supervised_as: str = ""
) -> None:
    """Serve with the daemon at *host*, until SIGTERM. Raises ClientError.

    The file *certificate* is for the hosts that have none in the swarm. Started as root, it
    gives that up once it listens, and uses a socket of the daemon that offers only the routes.
    """
    program.start_logging("ingress")
    loop = Loop()
    ingress = Ingress(loop, settings)
    if certificate:
        try:
            load_pair(ingress.handshakes.context, Path(certificate), Path(key or certificate))
        except OSError as exc:
            text = f"--tls-cert {certificate}: cannot be used: {exc.strerror or exc}"
            raise ClientError(text) from None
        ingress.handshakes.has_default = True
    serve = partial(program.serve, context=ingress.handshakes.context, supervised_as=supervised_as)
    if os.geteuid() == 0:
        own_socket = Path(socket_path(host)).resolve().parent / INGRESS_SOCKET
        if supervised_as or own_socket.exists():
            host = f"unix://{own_socket}"
            privileges.keep_reachable(own_socket.parent)
            privileges.load_if_closed(_LOADED_LATER)
            serve = partial(serve, listening=partial(privileges.drop, INGRESS_UID))
        else:
            logger.warning("running as root, since there is no %s", own_socket)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(loop.run)
            await serve(Daemon(host), settings, loop, ingress.feed, ingress.handle)
            nursery.cancel_scope.cancel()

    run_program(main)
