"""Routes: the label `swarmlet.routes=shop.example.com 80, *.example.com/api 8080 strip`. Pure.

Each is HOST/PATH PORT OPTION...; without a host it is for all of them, and without a port it is 80.
A path is the beginning of those that are meant, up to a slash, or with = in front the very one.
`/api/*` is the same as `/api`. `--route` and the key of Compose write this label.

    http           serve it without TLS too, where the ingress has a certificate for the host
    h2c            the tasks speak HTTP/2 without TLS; calls of gRPC use that anyway
    strip          take the path off the front of the request's
    sticky         keep a client with one task, by a cookie
    allow=SUBNET   refuse clients from elsewhere; it may be given several times
    auth=SECRET    ask for one of the logins in that secret, which has a USER:PASSWORD on each line
    weight=N       its service's share of the requests, among those with the same host and path
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_network
from urllib.parse import quote, unquote

from swarmlet.fields.errors import SpecError
from swarmlet.util.numerals import is_number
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
CHALLENGE_PATH = "/.well-known/acme-challenge/"
#: The label with which the ingress gets a certificate that the swarm has got; it names the issuer.
ISSUED = "swarmlet.issued"

#: The options that take no value, and the keys of a route's long form.
SWITCHES = "http", "h2c", "strip", "sticky"
PARTS = "host", "path", "port", "exact", *SWITCHES, "allow", "auth", "weight"
#: The greatest weight, and that of a route without one beside routes that have one.
WEIGHT_MAX, WEIGHT_DEFAULT = 1000, 100

_ROUTE = re.compile(
    r"(?P<host>(?:\*\.)?[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|)"
    r"(?P<exact>=?)(?P<path>/\S*|)(?:\s+(?P<port>\d{1,5}))?"
    r"(?P<options>(?:\s+(?:http|h2c|strip|sticky|allow=\S+|auth=\S+|weight=\S+))*)"
)
#: What the long form's values look like; the others are true or false.
_VALUES = {"host": r"[^\s,/=]+", "path": r"/[^\s,]*", "port": r"[0-9]{1,5}"}
_VALUES |= {"allow": r"[^\s,]+", "auth": r"[^\s,]+", "weight": r"[0-9]{1,4}"}
_EXAMPLES = {"host": "shop.example.com", "path": "/api", "port": "8080"}
_EXAMPLES |= {"allow": "192.168.1.0/24", "auth": "the name of a secret", "weight": "10"}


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
    weight: int | None = None

    @property
    def rank(self) -> tuple[bool, bool, bool, int]:
        """The greatest is meant, as with Kubernetes: the nearest host, then the longest path."""
        length = len(unquote(self.path))
        return bool(self.host), not self.host.startswith("*."), self.is_exact, length

    @property
    def place(self) -> str:
        """The host and the path, which are the same for all routes that take the same requests."""
        path = quote(unquote(self.path), "/:@")
        return f"{self.host}={path}" if self.is_exact else self.host + path.rstrip("/") or "/"

    @property
    def is_guarded(self) -> bool:
        return bool(self.allowed or self.logins)

    @property
    def options(self) -> list[str]:
        """As they are written behind the port."""
        flags = {"http": self.is_plain, "h2c": self.is_h2c}
        flags |= {"strip": self.strips, "sticky": self.is_sticky}
        return [
            *(word for word, is_set in flags.items() if is_set),
            *(f"allow={subnet}" for subnet in self.allowed),
            *([f"auth={self.logins}"] if self.logins else []),
            *([f"weight={self.weight}"] if self.weight is not None else []),
        ]


def read_routes(service: str, label: str) -> list[Route]:
    """Raises SpecError."""
    return [_read_route(service, text) for text in split_routes(label)]


def split_routes(label: str) -> list[str]:
    return [text for part in label.split(",") if (text := part.strip())]


def join_routes(texts: Iterable[str]) -> str:
    return ", ".join(texts)


def check_routes(label: str) -> list[Route]:
    """As read_routes(), for new ones: a slip such as `shop, 8080` is refused too."""
    routes = read_routes("", label)
    if number := next((route.host for route in routes if is_number(route.host)), ""):
        example = f"`shop.example.com {number[:5]}`, or `/ {number[:5]}` for all hosts"
        raise SpecError(LABEL, f"{number[:20]} is not a host; write {example}")
    return routes


def route_of_parts(parts: Iterable[tuple[str, str]]) -> str:
    """Write the route whose long form has these keys and values. Raises SpecError."""
    given: dict[str, str] = {}
    options = []
    for key, value in parts:
        if key not in PARTS:
            raise SpecError(LABEL, f"{key[:40]!r} is not known; there are {', '.join(PARTS)}")
        if key in given:
            raise SpecError(LABEL, f"{key} is given twice")
        if not re.fullmatch(_VALUES.get(key, "(?i:true|false)"), value):
            raise SpecError(
                LABEL, f"{key} cannot be {value[:80]!r}; write {_EXAMPLES.get(key, 'true')}"
            )
        if key != "allow":
            given[key] = value
        if key in ("allow", "auth", "weight"):
            options.append(f"{key}={value}")
        elif key in SWITCHES and value.lower() == "true":
            options.append(key)
    exact = "=" if given.get("exact", "").lower() == "true" else ""
    where = f"{given.get('host', '')}{exact}{given.get('path', '/' if exact else '')}" or "/"
    text = " ".join((where, given.get("port", "80"), *options))
    check_routes(text)
    return text


def parse_route(text: str) -> list[str]:
    """Read the value of a flag: as in the label, as `shop:8080`, or `host=shop,port=8080,strip`.

    Raises ValueError.
    """
    try:
        if re.match(r"(?:host|port)=(?!/)|path=", text):
            pairs = (part.strip().partition("=") for part in text.split(","))
            return [route_of_parts((key, value if has else "true") for key, has, value in pairs)]
        if not check_routes(text := from_url_form(text)):
            raise ValueError("is empty; write for example 'shop.example.com 8080'")
    except SpecError as exc:
        raise ValueError(exc.reason) from None
    return split_routes(text)


def from_url_form(text: str) -> str:
    """Write `shop:8080/api`, which needs no quotes in a shell, as `shop/api 8080`."""
    url = re.match(r"([^\s/:,=]*):([0-9]{1,5})(/[^\s,]*)?(?![^\s,])", text)
    return f"{url[1] + (url[3] or '') or '/'} {url[2]}{text[url.end() :]}" if url else text


def route_key(text: str) -> str:
    """Two routes with the same key take the same requests."""
    for route in valid_routes(text):
        return route.place
    return text


def with_logins(label: str, names: Mapping[str, str]) -> str:
    """Return *label* with other *names* for the secrets of its logins."""
    return re.sub(r"(?<=\sauth=)[^\s,]+", lambda found: names.get(found[0], found[0]), label)


def _read_route(service: str, text: str) -> Route:
    match = _ROUTE.fullmatch(text)
    port = int(match["port"] or 80) if match is not None else 0
    if match is None or not 0 < port < 65_536:
        raise SpecError(
            LABEL,
            f"{text[:80]!r} is not a route; write for example shop.example.com/api 8080, "
            f"and behind that any of {', '.join(SWITCHES)}, allow=SUBNET, auth=SECRET, weight=N",
        )
    path = match["path"] or "/"
    if path.endswith("/*") and not match["exact"]:
        path = path[:-2] or "/"
    options = match["options"].split()
    logins = [word.removeprefix("auth=") for word in options if word.startswith("auth=")]
    allowed = tuple(word.removeprefix("allow=") for word in options if word.startswith("allow="))
    if len(logins) > 1:
        raise SpecError(LABEL, f"{text[:80]!r} names several secrets; put all logins into one")
    weights = [word.removeprefix("weight=") for word in options if word.startswith("weight=")]
    if weights and not (
        re.fullmatch(_VALUES["weight"], " ".join(weights)) and int(weights[0]) <= WEIGHT_MAX
    ):
        raise SpecError(LABEL, f"{text[:80]!r} must have one weight, from 0 to {WEIGHT_MAX}")
    for subnet in allowed:
        try:
            ip_network(subnet, strict=False)
        except ValueError:
            raise SpecError(LABEL, f"allow={subnet[:60]} is not an address or a subnet") from None
    return Route(
        service=service,
        host=match["host"].lower(),
        path=path,
        is_exact=bool(match["exact"]),
        port=port,
        is_plain="http" in options,
        is_h2c="h2c" in options,
        strips="strip" in options,
        is_sticky="sticky" in options,
        allowed=allowed,
        logins=logins[0] if logins else "",
        weight=int(weights[0]) if weights else None,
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
