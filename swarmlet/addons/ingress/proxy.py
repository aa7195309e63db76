"""Hands requests to the services that have a route for them."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Awaitable, Callable, Sequence
from functools import lru_cache, partial
from pathlib import Path
from time import monotonic
from urllib.parse import unquote

import trio

from swarmlet.addons import privileges
from swarmlet.addons.ingress import forwardauth
from swarmlet.addons.ingress.forwardauth import is_identity, plain_name
from swarmlet.addons.ingress.guards import Logins, RateLimits, client_of, login_in
from swarmlet.addons.ingress.logins import Busy, Passwords
from swarmlet.addons.ingress.readings import without_prefix
from swarmlet.addons.ingress.relays import (
    Adjusted,
    Admissions,
    Routed,
    too_large,
    with_route_fields,
)
from swarmlet.addons.ingress.sni import Handshakes
from swarmlet.addons.ingress.table import Destination, Index, cookie_value, routes_of
from swarmlet.addons.proxy import program
from swarmlet.addons.proxy.backends import Backend
from swarmlet.addons.proxy.bridge import Waiter
from swarmlet.addons.proxy.exchange import Exchange, Fields, has_http2
from swarmlet.addons.proxy.feed import Feed, Service, Table
from swarmlet.addons.proxy.forwarded import (
    forwarded_fields,
    is_secure,
    is_within,
    origin_of,
    parse_networks,
)
from swarmlet.addons.proxy.loop import Loop
from swarmlet.addons.proxy.relay import Room
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, socket_path
from swarmlet.files.tlskeys import load_pair
from swarmlet.model import Proxy
from swarmlet.model.proxies import INGRESS_SOCKET, INGRESS_UID, listeners_of
from swarmlet.model.routes import CHALLENGE, CHALLENGE_PATH, AuthService, Route
from swarmlet.streams.addresses import without_port
from swarmlet.util.waiting import run_program

logger = logging.getLogger(__name__)

#: Under way at a time, with WebSockets and those that wait for a task.
REQUESTS_MAX = 4096
#: How long a request that reaches no task tries again, and the pause before each try.
RETRY_SECONDS, RETRY_PAUSE = 5.0, 0.1
HTTPS_PORT = 443
#: The modules that the first HTTP/2 request, certificate and hash need, and their libraries.
_LOADED_LATER = (
    *(["swarmlet.addons.proxy.http2"] if has_http2() else []),
    *("swarmlet.model.servercertificates", "cryptography"),
    "bcrypt",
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
        self._rates, self._passwords = RateLimits(), Passwords()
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

    def handle(
        self, exchange: Exchange, admissions: Admissions | None = None, has_waited: bool = False
    ) -> None:
        """*admissions* is None when the request comes for the first time."""
        if (destination := self._admit(exchange, admissions)) is None:
            return
        backend = _logged_in_at(exchange, destination) if exchange.client.reserved else None
        stuck = _stuck_to(exchange, destination) if destination.cookies else None
        backend = backend or stuck or destination.balancer.choose()
        if backend is None and has_waited:
            backend = destination.balancer.last_resort()
        if exchange.waits_until != math.inf and monotonic() > exchange.waits_until:
            reason = destination.balancer.failure
            exchange.refuse(503, f"service {destination.name} cannot be reached: {reason}")
        elif backend is None:
            self._wait_for_task(exchange, destination.name, admissions or {})
        else:
            route = destination.route_of[backend]
            exchange.counts = self.feed.counts[route.service]  # several may share the route
            if why := self.room.enter(route.service):
                exchange.refuse(503, why)
                return
            target, fields = exchange.target, forwarded_fields(exchange, self._trusted)
            if route.strips:
                target = _stripped(route, target, fields)
            if not (destination.is_adjusted or admissions):
                relay = Routed(exchange, backend, route, self.room, self.again)
            elif max(exchange.length, len(exchange.body)) > route.body_max:
                self.room.leave(route.service)
                exchange.refuse(413, too_large(route))
                return
            else:
                relay = Adjusted(exchange, backend, route, self.room, self.again)
                added = _identify(fields, destination, admissions or {})
                if destination.cookies and backend is not stuck:
                    added.append(_cookie(exchange, destination.cookies[route.service], backend))
                relay.admissions = admissions
                relay.adjust(added)
            is_multiplexed = not exchange.upgrade and (route.is_h2c or _is_grpc(exchange))
            relay.start(target, fields, is_multiplexed=is_multiplexed)

    def _admit(self, exchange: Exchange, admissions: Admissions | None) -> Destination | None:
        """Return where the request goes. Otherwise it is answered here, or handled again later."""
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
        elif not guards or self._passes_guards(exchange, guards, admissions):
            if destination.redirecting is None:
                return destination
            _redirect(exchange, destination.redirecting)
        return None

    def _destination(self, routes: list[Route]) -> Destination:
        if id(routes) not in self._destinations:
            made = Destination(routes, self._services, self._secrets, self.feed)
            self._destinations[id(routes)] = made
        return self._destinations[id(routes)]

    def _passes_guards(
        self, exchange: Exchange, guards: Sequence[Destination], admissions: Admissions | None
    ) -> bool:
        address = origin_of(exchange, self._trusted)
        if not all(is_within(address, networks) for one in guards for networks in one.allowed):
            exchange.refuse(403, f"clients from {address[:60]} are not allowed here")
            return False
        for one in guards if admissions is None else ():
            for rate in one.rates:
                if wait := self._rates.take(one.place, rate, address, monotonic()):
                    retry = (b"Retry-After", b"%d" % math.ceil(wait))
                    exchange.refuse(429, "too many requests; try again later", [retry])
                    return False
        if closed := next((one for one in guards if one.fault), None):
            exchange.refuse(503, f"service {closed.name} is closed: {closed.fault}")
            return False
        admissions = admissions or {}
        for one in guards:
            login = login_in(exchange.value(b"authorization")) if one.logins else b""
            for logins in one.logins:
                if self._passwords.is_known(login, logins):
                    continue
                if login and logins.hashes:
                    check = partial(self._check_password, exchange, login, logins, address)
                    self._handle_after(exchange, one.name, check, admissions)
                else:
                    exchange.refuse(401, "a login is needed", _ASK_FOR_LOGIN)
                return False
        for one in guards:
            for asked in one.auth_services:
                if asked not in admissions:
                    ask = partial(self._ask, exchange, one, asked, admissions)
                    self._handle_after(exchange, one.name, ask, admissions)
                    return False
        return True

    async def _check_password(
        self, exchange: Exchange, login: bytes, logins: Logins, address: str
    ) -> None:
        try:
            if not await self._passwords.check(login, logins, client_of(address)):
                exchange.refuse(401, "a login is needed", _ASK_FOR_LOGIN)
        except Busy:
            exchange.refuse(429, "too many logins are being checked", [(b"Retry-After", b"1")])

    async def _ask(
        self, exchange: Exchange, guard: Destination, asked: AuthService, admissions: Admissions
    ) -> None:
        result = await forwardauth.ask(
            exchange,
            _authority_of(exchange),
            forwarded_fields(exchange, self._trusted),
            guard.auth_services[asked],
            asked.target,
            guard.identity or (),
        )
        if isinstance(result, str):
            why = f"service {asked.name}, which checks its logins, did not answer: {result}"
            exchange.refuse(503, f"service {guard.name} is closed: {why}")
        elif result is not None:
            admissions[asked] = result

    def again(self, exchange: Exchange, admissions: Admissions | None) -> None:
        """Send a request that has reached no task to another, by the routes as they are now."""
        exchange.waits_until = min(exchange.waits_until, monotonic() + RETRY_SECONDS)
        self.handle(exchange, admissions or {})

    def _wait_for_task(self, exchange: Exchange, service: str, admissions: Admissions) -> None:
        exchange.waits_until = min(exchange.waits_until, monotonic() + RETRY_SECONDS)
        since = self.feed.changed.rung

        async def pause() -> None:
            with trio.move_on_after(RETRY_PAUSE):
                await self.feed.changed.wait_beyond(since)

        self._handle_after(exchange, service, pause, admissions, has_waited=True)

    def _handle_after(
        self,
        exchange: Exchange,
        service: str,
        work: Callable[[], Awaitable[None]],
        admissions: Admissions,
        has_waited: bool = False,
    ) -> None:
        """Handle the request again after *work*, unless that answers it."""
        if why := self.room.enter(service):
            exchange.refuse(503, why)
            return

        async def wait(_: Waiter) -> None:
            try:
                await work()
            finally:
                self.room.leave(service)
            if not exchange.is_over:
                exchange.wait_with(None)
                self.handle(exchange, admissions, has_waited)

        Waiter(self._loop, exchange, wait)


def _authority_of(exchange: Exchange) -> bytes:
    """The host as routes are matched with it, and the port that the client has named."""
    return _host_of(exchange.authority).encode() + _port_of(exchange)


def _port_of(exchange: Exchange) -> bytes:
    """With its colon; empty if the client has named none."""
    _, colon, port = exchange.authority.rpartition(b":")
    return colon + port if colon and port.isdigit() else b""


def _redirect(exchange: Exchange, route: Route) -> None:
    assert route.redirect is not None
    scheme, authority, path, query = (part.encode() for part in route.redirect)
    own_scheme, own = b"https" if is_secure(exchange) else b"http", _authority_of(exchange)
    if authority and not scheme and b":" not in authority:  # another name of this ingress
        authority += _port_of(exchange)
    target = _stripped(route, exchange.target, []) if route.strips else exchange.target
    rest, mark, asked = target.partition(b"?")
    if route.strips or not path:
        path = path.rstrip(b"/") + rest
    location = b"%b://%b%b%b" % (
        scheme or own_scheme,
        authority or own,
        path,
        query or mark + asked,
    )
    if location == b"%b://%b%b" % (own_scheme, own, exchange.target):
        exchange.refuse(508, f"the route {route.place} redirects this request to itself")
    else:
        # Browsers keep a 308 for good, which suits another host but not a page of this one.
        fields = with_route_fields(route, [(b"Location", location)])
        exchange.answer(308 if authority else 307, fields)


def _identify(fields: Fields, destination: Destination, admissions: Admissions) -> Fields:
    """Replace what *fields* say about the user, and return the fields for the client."""
    if destination.identity is None and not admissions:
        return []
    told = [field for one in admissions.values() for field in one.for_task]
    names = {*(destination.identity or ()), *(plain_name(name) for name, _ in told)}
    fields[:] = [*(field for field in fields if not is_identity(field[0], names)), *told]
    return [field for one in admissions.values() for field in one.for_client]


def _stuck_to(exchange: Exchange, destination: Destination) -> Backend | None:
    for name in destination.cookies.values():
        backend = destination.by_cookie.get(_cookie_in(exchange, name))
        if backend is not None and not backend.is_suspect and monotonic() >= backend.shunned_until:
            return backend
    return None


def _cookie(exchange: Exchange, name: bytes, backend: Backend) -> tuple[bytes, bytes]:
    value, end = cookie_value(backend.task), b"; Secure" if is_secure(exchange) else b""
    return b"Set-Cookie", b"%b=%b; Path=/; HttpOnly; SameSite=Lax%b" % (name, value, end)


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
