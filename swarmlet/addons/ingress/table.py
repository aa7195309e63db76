"""Which route a request takes, and which tasks serve that route."""

from __future__ import annotations

import hashlib
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from urllib.parse import unquote

from swarmlet.addons.ingress.forwardauth import plain_name
from swarmlet.addons.ingress.guards import Logins, read_logins
from swarmlet.addons.ingress.readings import fold_case, readings, steps_up, without_prefix
from swarmlet.addons.proxy.backends import Backend, Balancer, WeightedBalancer
from swarmlet.addons.proxy.feed import Feed, Service, Task
from swarmlet.addons.proxy.forwarded import parse_networks
from swarmlet.fields.errors import SpecError
from swarmlet.model.routes import WEIGHT_DEFAULT, AuthService, Route, read_routes, valid_routes
from swarmlet.util.numerals import is_number


@lru_cache(4096)
def routes_of(service: str, label: str) -> tuple[Sequence[Route], str]:
    """Return the routes in *label*, and what is wrong with it."""
    try:
        routes = read_routes(service, label)
    except SpecError as exc:
        return (), f"routes ignored service={service}: {exc}"
    # Taken for a port, a slip such as `shop, 8080` would open the service to every host.
    if number := next((route.host for route in routes if is_number(route.host)), ""):
        advice = f"for a port of all hosts write `/ {number}`"
        return routes, f"route for a host named {number} service={service}: {advice}"
    return routes, ""


class _Paths[T]:
    """What one host has under each path."""

    __slots__ = "exact", "longest", "prefixes"

    def __init__(self) -> None:
        self.exact: dict[str, list[T]] = {}
        self.prefixes: dict[str, list[T]] = {}  # without a slash at the end
        self.longest = 0

    def at(self, path: str, *, is_exact: bool) -> list[T]:
        known, key = (self.exact, path) if is_exact else (self.prefixes, path.rstrip("/"))
        self.longest = max(self.longest, len(key))
        return known.setdefault(key, [])

    def find(self, path: str) -> list[T] | None:
        if found := self.exact.get(path) or self.prefixes.get(path):
            return found
        end = self.longest + 1
        while (end := path.rfind("/", 0, end)) >= 0:
            if found := self.prefixes.get(path[:end]):
                return found
        return None


class Index:
    """Finds routes in a time that does not grow with their number.

    The routes that take the same requests are always returned as the same list.
    """

    def __init__(self, routes: Iterable[Route]) -> None:
        self._hosts: defaultdict[str, _Paths[Route]] = defaultdict(_Paths)
        self._folded: defaultdict[str, _Paths[list[Route]]] = defaultdict(_Paths)
        self._guarded_hosts: set[str] = set()
        self._has_exact = False
        for route in routes:
            self._has_exact |= route.is_exact
            path = unquote(route.path)  # as that of a request is
            same = self._hosts[route.host].at(path, is_exact=route.is_exact)
            if not same:
                self._folded[route.host].at(fold_case(path), is_exact=route.is_exact).append(same)
            is_shared = any(one.weight is not None for one in (route, *same[:1]))
            if not same or is_shared or same[0].rank == route.rank:
                same.append(route)
            elif same[0].rank < route.rank:
                same[:] = [route]
            if route.is_guarded:
                self._guarded_hosts.add(route.host)

    def find(self, host: str, path: str) -> list[Route] | None:
        """Return the routes of the nearest host and the longest path. *path* is decoded."""
        return _find(self._hosts, host, path)

    def has_guards(self, host: str) -> bool:
        return bool(self._guarded_hosts) and not self._guarded_hosts.isdisjoint(_names_of(host))

    def guarded(self, host: str, path: str, taken: list[Route]) -> list[list[Route]]:
        """Return the guarded routes that a server could take the request for.

        *path* is as the client sent it, and leads to the routes *taken*. Raises ValueError
        with the reason to refuse the path.
        """
        found = taken, *self._selected(host, path, taken)
        return list({id(one): one for one in found if any(r.is_guarded for r in one)}.values())

    def _selected(self, host: str, path: str, taken: list[Route]) -> Iterator[list[Route]]:
        paths = readings(path)
        for route in taken:
            if route.strips and (prefix := route.path.rstrip("/")):
                left = readings(without_prefix(prefix, path))
                paths |= {unquote(prefix) + one for one in left}
                # Another route may lead to the same port without `strip`, and guard a path there.
                # One for `/` does not count, since it would leave nothing of this route open.
                for others in (found for one in left for found in self._matches(host, one)):
                    if others[0].path != "/" and (route.service, route.port, "") in _ends(others):
                        yield others
        if any(map(steps_up, paths)) and any(
            _ends(self.find(host, one) or ()) != _ends(taken) for one in paths
        ):
            raise ValueError("leads from one route into another")
        for one in paths:
            yield from self._matches(host, one)

    def _matches(self, host: str, path: str) -> Iterator[list[Route]]:
        """Yield the routes of *path*, also for servers that ignore case or a slash at the end."""
        twin = path[:-1] if path.endswith("/") else f"{path}/"
        for one in (path, twin) if self._has_exact else (path,):
            for routes in self.find(host, one), *(_find(self._folded, host, fold_case(one)) or ()):
                if routes and (one is path or routes[0].is_exact):
                    yield routes


@lru_cache(256)
def _names_of(host: str) -> tuple[str, ...]:
    """The hosts of routes that match *host*, the nearest first."""
    return host, *(f"*{host[at:]}" for at, mark in enumerate(host) if mark == "."), ""


def _find[T](hosts: Mapping[str, _Paths[T]], host: str, path: str) -> list[T] | None:
    for name in _names_of(host):
        if (paths := hosts.get(name)) is not None and (found := paths.find(path)):
            return found
    return None


def _ends(routes: Iterable[Route]) -> set[tuple[str, int, str]]:
    """Where *routes* lead: the service, its port, and what is stripped on the way."""
    return {(one.service, one.port, one.path.rstrip("/") if one.strips else "") for one in routes}


class Destination:
    """The ready tasks behind some *routes*, which take the same requests.

    Where services share a route, the guards of each apply to all.
    """

    def __init__(
        self,
        routes: Sequence[Route],
        services: Mapping[str, Service],
        secrets: Mapping[str, bytes],
        feed: Feed,
    ) -> None:
        self.name, self.place = routes[0].service, routes[0].place
        #: With the tasks of a route of weight 0, which keep their sticky clients.
        self.route_of: dict[Backend, Route] = {}
        shares: list[tuple[int, list[Backend]]] = []
        for route in routes:
            backends = _backends(route, services[route.service], feed)
            self.route_of |= dict.fromkeys(backends, route)
            if route.weight != 0:
                shares.append((route.weight or WEIGHT_DEFAULT, backends))
        is_weighted = any(route.weight is not None for route in routes)
        self.balancer = WeightedBalancer(shares) if is_weighted else Balancer(list(self.route_of))
        self.is_plain = any(route.is_plain for route in routes)
        self.redirecting = next((route for route in routes if route.redirect), None)
        self.allowed = [parse_networks(route.allowed) for route in routes if route.allowed]
        self.rates = {route.rate for route in routes if route.rate}
        #: Why nobody can be let in.
        self.fault = ""
        self.logins: list[Logins] = []
        for name in {route.logins for route in routes} - {""}:
            try:
                self.logins.append(read_logins(secrets.get(name)))
            except ValueError as exc:
                self.fault = f"the secret {name} with its logins {exc}"
        self.auth_services: dict[AuthService, Balancer] = {}
        for asked in (route.auth_service for route in routes if route.auth_service):
            try:
                way = route_to(asked, services)
                self.auth_services[asked] = Balancer(_backends(way, services[asked.name], feed))
            except ValueError as exc:
                self.fault = str(exc)
        #: The names of `auth-header=`; None unless a service here relies on `forward-auth=`.
        #: Its open routes count too, since the program cannot tell by which a request has come.
        self.identity: frozenset[bytes] | None = None
        labels = {route.service: services[route.service].routes for route in routes}
        own = [one for name, label in labels.items() for one in routes_of(name, label)[0]]
        if any(route.auth_service for route in own):
            names = (name for route in own for name in route.auth_fields)
            self.identity = frozenset(plain_name(name.encode()) for name in names)
        #: The backends by the values of the cookies for sticky sessions, and those cookies' names.
        #: Each service has its own, so that one which joins the route moves nobody.
        self.by_cookie: dict[bytes, Backend] = {}
        self.cookies: dict[str, bytes] = {}
        if any(route.is_sticky for route in routes):
            self.cookies = {name: b"swarmlet-" + cookie_value(name)[:8] for name in labels}
            self.by_cookie = {cookie_value(backend.task): backend for backend in self.route_of}
        #: Whether its requests need more than the plain relay.
        self.is_adjusted = (
            bool(self.cookies)
            or self.identity is not None
            or any(
                one.answer_seconds
                or one.idle_seconds
                or one.response_fields
                or one.body_max < math.inf
                for one in routes
            )
        )


def route_to(asked: AuthService, services: Mapping[str, Service]) -> Route:
    """Return how the service of `forward-auth=` is reached. Raises ValueError if it is not."""
    service = services.get(asked.name)
    own = routes_of(asked.name, service.routes)[0] if service else ()
    if not (routes := [route for route in own if route.redirect is None]):
        raise ValueError(f"forward-auth needs a service {asked.name} that has a route of its own")
    matching = (route for route in routes if asked.port in (0, route.port))
    return next(matching, Route(service=asked.name, port=asked.port))


def _backends(route: Route, service: Service, feed: Feed) -> list[Backend]:
    def backend(task: Task, way: Route) -> Backend:
        name = "" if way.host.startswith("*") else way.host
        return feed.backend(task, way.port, name if way.has_backend_tls else None)

    before = _route_before(route, service.routes_before)
    ready = (task for task in service.tasks if task.is_ready)
    return [backend(task, before if task.is_outdated else route) for task in ready]


def cookie_value(task: str) -> bytes:
    """The same on every node, and it says nothing about the task."""
    return hashlib.sha256(task.encode()).hexdigest()[:20].encode()


def _route_before(route: Route, label: str) -> Route:
    """Return how the tasks listen that were made when the service had the routes in *label*."""
    olds = [old for old in valid_routes(label) if old.place == route.place]
    ways = [(old.port, old.has_backend_tls) for old in olds]
    return olds[0] if olds and (route.port, route.has_backend_tls) not in ways else route
