"""Routes: `--label swarmlet.routes='shop.example.com 80, *.example.com/api 8080'`. Pure.

Each is HOST/PATH PORT; without a host it is for all of them, and without a port it is 80. A path is
the beginning of those that are meant, up to a slash, or with = in front the very one. With `http`
behind the port it is served without TLS too, where the ingress has a certificate for the host.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable
from urllib.parse import unquote

from swarmlet.fields.errors import SpecError
from swarmlet.streams.addresses import without_port
from swarmlet.util.records import dataclass

LABEL = "swarmlet.routes"
_ROUTE = re.compile(
    r"(?P<host>(?:\*\.)?[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|)"
    r"(?P<exact>=?)(?P<path>/\S*|)(?:\s+(?P<port>\d{1,5}))?"
    r"(?P<plain>\s+http)?"
)
#: A request may name its host in its first line (RFC 9112, 3.2.2).
_ABSOLUTE = re.compile(r"https?://(?P<authority>[^/?]*)/?(?P<rest>.*)", re.IGNORECASE)
#: A step up in a path, as any server takes it: Tomcat also with a parameter, IIS with a backslash.
_UP = re.compile(r"[/\\]\.\.(?:;[^/\\]*)?(?=[/\\]|\Z)")


@dataclass(frozen=True, slots=True)
class Asked:
    """What a request is for: *authority* is the host with its port, *target* has the query."""

    authority: str
    target: str

    @classmethod
    def read(cls, host_header: str, target: str) -> Asked:
        if absolute := _ABSOLUTE.fullmatch(target):
            return cls(absolute["authority"], f"/{absolute['rest']}")
        return cls(host_header, target)

    @property
    def host(self) -> str:
        return without_port(self.authority).lower().removesuffix(".")

    @property
    def path(self) -> str:
        return unquote(self.target.partition("?")[0])

    @property
    def resolved_path(self) -> str:
        """The path as a server takes it that follows each `..`."""
        plain, steps = _UP.subn("/..", self.path)
        return posixpath.normpath(plain.replace("\\", "/")) if steps else plain


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    service: str
    host: str = ""  # "": any; "*.example.com": one label more
    path: str = "/"
    is_exact: bool = False
    port: int = 80
    is_plain: bool = False  # not sent on to HTTPS

    def fits(self, host: str, path: str) -> bool:
        if self.host.startswith("*."):
            if host.partition(".")[2] != self.host[2:]:
                return False
        elif self.host not in ("", host):
            return False
        own = unquote(self.path)  # as that of a request is
        if self.is_exact:
            return path == own
        beginning = own.rstrip("/")
        return path == beginning or path.startswith(f"{beginning}/")

    @property
    def rank(self) -> tuple[bool, bool, bool, int]:
        """The greatest is meant, as with Kubernetes: the nearest host, then the longest path."""
        length = len(unquote(self.path))
        return bool(self.host), not self.host.startswith("*."), self.is_exact, length


def read_routes(service: str, label: str) -> list[Route]:
    """Raises SpecError."""
    routes = []
    for text in filter(None, (part.strip() for part in label.split(","))):
        match = _ROUTE.fullmatch(text)
        port = int(match["port"] or 80) if match is not None else 0
        if match is None or not 0 < port < 65_536:
            raise SpecError(
                LABEL, f"{text[:80]!r} is not a route; write for example shop.example.com/api 8080"
            )
        routes.append(
            Route(
                service=service,
                host=match["host"].lower(),
                path=match["path"] or "/",
                is_exact=bool(match["exact"]),
                port=port,
                is_plain=bool(match["plain"]),
            )
        )
    return routes


def write_route(host: str, path: str, port: int, *, is_exact: bool, is_plain: bool = False) -> str:
    end = " http" if is_plain else ""
    return f"{host}{'=' if is_exact else ''}{path or '/'} {port}{end}"


def choose(routes: Iterable[Route], host: str, path: str) -> list[Route]:
    """The routes that a request takes: several if services share one."""
    fitting = [route for route in routes if route.fits(host, path)]
    best = max((route.rank for route in fitting), default=None)
    return [route for route in fitting if route.rank == best]
