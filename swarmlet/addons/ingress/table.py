"""Which route a request takes, and which tasks serve that route."""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from urllib.parse import unquote

from swarmlet.addons.ingress.guards import read_logins
from swarmlet.addons.ingress.readings import fold_case, readings, steps_up, without_prefix
from swarmlet.addons.proxy.backends import Backend, Balancer, WeightedBalancer
from swarmlet.addons.proxy.feed import Feed, Service
from swarmlet.addons.proxy.forwarded import parse_networks
from swarmlet.fields.errors import SpecError
from swarmlet.model.routes import WEIGHT_DEFAULT, Route, read_routes, valid_routes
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


def _names_of(host: str) -> tuple[str, str, str]:
    """The hosts of routes that match *host*, the nearest first."""
    return host, f"*.{host.partition('.')[2]}", ""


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

    Where services share a route, the allow-list and the logins of each apply to all.
    """

    def __init__(
        self,
        routes: Sequence[Route],
        services: Mapping[str, Service],
        secrets: Mapping[str, bytes],
        feed: Feed,
    ) -> None:
        self.name = routes[0].service
        self.route_of: dict[Backend, Route] = {}
        shares: list[tuple[int, list[Backend]]] = []
        for route in routes:
            if route.weight == 0:
                continue
            shares.append((route.weight or WEIGHT_DEFAULT, backends := []))
            service = services[route.service]
            old_port = _port_before(route, service.routes_before)
            for task in service.tasks:
                if task.is_ready:
                    port = old_port if task.is_outdated else route.port
                    backends.append(feed.backend(task, port))
            self.route_of |= dict.fromkeys(backends, route)
        is_weighted = any(route.weight is not None for route in routes)
        self.balancer = WeightedBalancer(shares) if is_weighted else Balancer(list(self.route_of))
        self.is_plain = any(route.is_plain for route in routes)
        self.allowed = [parse_networks(route.allowed) for route in routes if route.allowed]
        self.logins: list[frozenset[bytes]] = []
        #: Why nobody can be let in.
        self.fault = ""
        for name in {route.logins for route in routes} - {""}:
            try:
                self.logins.append(read_logins(secrets.get(name)))
            except ValueError as exc:
                self.fault = f"the secret {name} with its logins {exc}"
        #: The name of the cookie for sticky sessions, and the backends by its values.
        self.cookie = b""
        self.by_cookie: dict[bytes, Backend] = {}
        if any(route.is_sticky for route in routes):
            self.cookie = b"swarmlet-" + cookie_value(min(route.service for route in routes))[:8]
            self.by_cookie = {cookie_value(backend.task): backend for backend in self.route_of}


def cookie_value(task: str) -> bytes:
    """The same on every node, and it says nothing about the task."""
    return hashlib.sha256(task.encode()).hexdigest()[:20].encode()


def _port_before(route: Route, label: str) -> int:
    """Return where the tasks listen that were made when the service had the routes in *label*."""
    ports = [old.port for old in valid_routes(label) if old.place == route.place]
    return ports[0] if ports and route.port not in ports else route.port
