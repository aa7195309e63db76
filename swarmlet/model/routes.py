"""Routes: `--label swarmlet.routes='shop.example.com 80, *.example.com/api 8080 strip'`. Pure.

Each is HOST/PATH PORT OPTION...; without a host it is for all of them, and without a port it is 80.
A path is the beginning of those that are meant, up to a slash, or with = in front the very one.

    http           serve it without TLS too, where the ingress has a certificate for the host
    h2c            the tasks speak HTTP/2 without TLS; calls of gRPC use that anyway
    strip          take the path off the front of the request's
    sticky         keep a client with one task, by a cookie
    allow=SUBNET   refuse clients from elsewhere; it may be given several times
    auth=SECRET    ask for one of the logins in that secret, which has a USER:PASSWORD on each line
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_network
from urllib.parse import unquote

from swarmlet.fields.errors import SpecError
from swarmlet.util.records import dataclass

LABEL = "swarmlet.routes"
#: The label that makes a service a function; its value is the function's name.
FUNCTION = "com.openfaas.function"
#: Where a function listens, as OpenFaaS has it.
FUNCTION_PORT = 8080
#: The label by which gateways tell each other what a function needs, and the most that it can have.
FUNCTION_USED, FUNCTION_REPLICAS_MAX = "com.openfaas.scale.used", 1000
#: The label of a secret that answers an HTTP-01 challenge of ACME; its value is the token.
CHALLENGE = "swarmlet.acme-challenge"

_ROUTE = re.compile(
    r"(?P<host>(?:\*\.)?[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|)"
    r"(?P<exact>=?)(?P<path>/\S*|)(?:\s+(?P<port>\d{1,5}))?"
    r"(?P<options>(?:\s+(?:http|h2c|strip|sticky|allow=\S+|auth=\S+))*)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    service: str
    host: str = ""  # "": any; "*.example.com": one label more
    path: str = "/"
    is_exact: bool = False
    port: int = 80
    is_plain: bool = False  # not sent on to HTTPS
    is_h2c: bool = False
    strips: bool = False
    is_sticky: bool = False
    allowed: tuple[str, ...] = ()  # subnets; without any, all clients are
    logins: str = ""  # the name of a secret

    @property
    def rank(self) -> tuple[bool, bool, bool, int]:
        """The greatest is meant, as with Kubernetes: the nearest host, then the longest path."""
        length = len(unquote(self.path))
        return bool(self.host), not self.host.startswith("*."), self.is_exact, length

    @property
    def options(self) -> list[str]:
        """As they are written behind the port."""
        flags = {"http": self.is_plain, "h2c": self.is_h2c}
        flags |= {"strip": self.strips, "sticky": self.is_sticky}
        return [
            *(word for word, is_set in flags.items() if is_set),
            *(f"allow={subnet}" for subnet in self.allowed),
            *([f"auth={self.logins}"] if self.logins else []),
        ]


def read_routes(service: str, label: str) -> list[Route]:
    """Raises SpecError."""
    texts = filter(None, (part.strip() for part in label.split(",")))
    return [_read_route(service, text) for text in texts]


def _read_route(service: str, text: str) -> Route:
    match = _ROUTE.fullmatch(text)
    port = int(match["port"] or 80) if match is not None else 0
    if match is None or not 0 < port < 65_536:
        raise SpecError(
            LABEL, f"{text[:80]!r} is not a route; write for example shop.example.com/api 8080"
        )
    options = match["options"].split()
    logins = [word.removeprefix("auth=") for word in options if word.startswith("auth=")]
    allowed = tuple(word.removeprefix("allow=") for word in options if word.startswith("allow="))
    if len(logins) > 1:
        raise SpecError(LABEL, f"{text[:80]!r} names several secrets; put all logins into one")
    for subnet in allowed:
        try:
            ip_network(subnet, strict=False)
        except ValueError:
            raise SpecError(LABEL, f"allow={subnet[:60]} is not an address or a subnet") from None
    return Route(
        service=service,
        host=match["host"].lower(),
        path=match["path"] or "/",
        is_exact=bool(match["exact"]),
        port=port,
        is_plain="http" in options,
        is_h2c="h2c" in options,
        strips="strip" in options,
        is_sticky="sticky" in options,
        allowed=allowed,
        logins=logins[0] if logins else "",
    )


def write_route(host: str, path: str, port: int, *, is_exact: bool, is_plain: bool = False) -> str:
    end = " http" if is_plain else ""
    return f"{host}{'=' if is_exact else ''}{path or '/'} {port}{end}"


def valid_routes(label: str) -> list[Route]:
    """The routes in *label*; none if it is invalid, since then the ingress serves none."""
    with suppress(SpecError):
        return read_routes("", label)
    return []


def is_routed(labels: Mapping[str, str]) -> bool:
    """Whether the ingress or the gateway sends requests to the service with these *labels*."""
    return LABEL in labels or FUNCTION in labels


def routed_ports(labels: Mapping[str, str]) -> frozenset[int]:
    """The ports of its tasks to which they send them."""
    ports = {route.port for route in valid_routes(labels.get(LABEL, ""))}
    return frozenset(ports | {FUNCTION_PORT} if FUNCTION in labels else ports)
