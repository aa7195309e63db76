"""Which route a request takes, and which tasks serve that route."""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from urllib.parse import unquote

from swarmlet.addons.ingress.guards import read_logins
from swarmlet.addons.proxy.backends import Backend, Balancer
from swarmlet.addons.proxy.feed import Feed, Service
from swarmlet.addons.proxy.forwarded import parse_networks
from swarmlet.fields.errors import SpecError
from swarmlet.model.routes import Route, read_routes, valid_routes
from swarmlet.util.numerals import is_number

#: A step up in a path, as any server takes it: Tomcat also with a parameter, IIS with a backslash.
_UP = re.compile(r"[/\\]\.\.(?:;[^/\\]*)?(?=[/\\]|\Z)")
_PARAMETER = re.compile(r";[^/]*")
_requests_of = attrgetter("host", "path", "is_exact")


def resolved(path: str) -> str:
    """Return *path* as a server takes it that follows each `..`."""
    plain, steps = _UP.subn("/..", path)
    return posixpath.normpath(plain.replace("\\", "/")) if steps else plain


def simplified(path: str) -> str:
    """Return *path* as the most lenient server takes it: also without `//`, `/./` and `;x`."""
    plain = _PARAMETER.sub("", path.replace("\\", "/").partition("#")[0])
    return posixpath.normpath(f"/{plain.lstrip('/')}")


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


class _Paths:
    """The routes of one host. Several services may share one."""

    __slots__ = "exact", "longest", "prefixes"

    def __init__(self) -> None:
        self.exact: dict[str, list[Route]] = {}
        self.prefixes: dict[str, list[Route]] = {}  # without a slash at the end
        self.longest = 0

    def add(self, route: Route) -> None:
        path = unquote(route.path)  # as that of a request is
        known, key = (self.exact, path) if route.is_exact else (self.prefixes, path.rstrip("/"))
        if key not in known or known[key][0].rank < route.rank:
            known[key] = []
        if not known[key] or known[key][0].rank == route.rank:
            known[key].append(route)
        self.longest = max(self.longest, len(key))

    def find(self, path: str) -> list[Route] | None:
        if found := self.exact.get(path) or self.prefixes.get(path):
            return found
        end = self.longest + 1
        while (end := path.rfind("/", 0, end)) >= 0:
            if found := self.prefixes.get(path[:end]):
                return found
        return None


class Index:
    """Finds routes in a time that does not grow with their number."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._hosts: dict[str, _Paths] = {}
        for route in routes:
            if route.host not in self._hosts:
                self._hosts[route.host] = _Paths()
            self._hosts[route.host].add(route)

    def find(self, host: str, path: str) -> list[Route] | None:
        """Return the routes of the nearest host and the longest path, always as the same list."""
        hosts = self._hosts
        if (paths := hosts.get(host)) is not None and (found := paths.find(path)):
            return found
        for name in f"*.{host.partition('.')[2]}", "":
            if (paths := hosts.get(name)) is not None and (found := paths.find(path)):
                return found
        return None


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
        for route in routes:
            service = services[route.service]
            old_port = _port_before(route, service.routes_before)
            for task in service.tasks:
                if task.is_ready:
                    port = old_port if task.is_outdated else route.port
                    self.route_of[feed.backend(task, port)] = route
        self.balancer = Balancer(list(self.route_of))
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
        self.is_guarded = bool(self.allowed or self.logins or self.fault)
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
    ports = [old.port for old in valid_routes(label) if _requests_of(old) == _requests_of(route)]
    return ports[0] if ports and route.port not in ports else route.port
