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

docs/ingress.md explains these and the other options.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_network
from typing import NamedTuple
from urllib.parse import quote, unquote

from swarmlet.docker.units import parse_size
from swarmlet.fields.errors import SpecError
from swarmlet.util.numerals import is_number, parse_duration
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

#: The options that take no value, and those that take one, each with an example.
SWITCHES = "http", "h2c", "strip", "sticky", "backend-tls"
_VALUED = {
    "allow": "192.168.1.0/24",
    "auth": "the name of a secret",
    "weight": "10",
    "forward-auth": "authelia:9091/api/authz/forward-auth",
    "auth-header": "X-User",
    "rate-limit": "100/m",
    "max-body": "10m",
    "timeout": "30s",
    "idle-timeout": "10m",
    "redirect": "example.com, https://example.com/shop or /shop",
    "header": "X-Frame-Options:DENY",
}
REPEATABLE = "allow", "auth-header", "header"
#: The keys of a route's long form.
PARTS = "host", "path", "port", "exact", *SWITCHES, *_VALUED
#: An ingress of 1.0.0 knows only these, and drops all routes of a service that has another.
OPTIONS_OF_1_0 = "http", "h2c", "strip", "sticky", "allow", "auth"
#: The greatest weight, and that of a route without one beside routes that have one.
WEIGHT_MAX, WEIGHT_DEFAULT = 1000, 100

_ROUTE = re.compile(
    r"(?P<host>(?:\*\.)?[A-Za-z0-9](?:[A-Za-z0-9.-]*[A-Za-z0-9])?|)"
    r"(?P<exact>=?)(?P<path>/\S*|)(?:\s+(?P<port>\d{1,5}))?"
    rf"(?P<options>(?:\s+(?:{'|'.join(SWITCHES)}|(?:{'|'.join(_VALUED)})=\S+))*)"
)
#: What the long form's values look like; the others are true or false.
_VALUES = {"host": r"[^\s,/=]+", "path": r"/[^\s,]*", "port": r"[0-9]{1,5}"}
_VALUES |= dict.fromkeys(_VALUED, r"[^\s,]+") | {"weight": r"[0-9]{1,4}"}
_EXAMPLES = {"host": "shop.example.com", "path": "/api", "port": "8080", **_VALUED}
_FIELD_NAME = r"[A-Za-z0-9][-A-Za-z0-9_.]{0,99}"
#: The ingress writes these itself, since they decide where a message ends.
_FRAMING = re.compile(
    "connection|content-length|expect|host|http2-settings|keep-alive|proxy-connection|te|trailer"
    "|transfer-encoding|upgrade",
    re.IGNORECASE,
)


class Rate(NamedTuple):
    requests: int
    seconds: float


class AuthService(NamedTuple):
    name: str
    port: int  # 0: that of its first route
    target: str  # a path, perhaps with a query


class Redirect(NamedTuple):
    """What is empty stays as the request has it."""

    scheme: str
    authority: str
    path: str
    query: str  # with its `?`


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    service: str
    host: str = ""  # "": any; "*.example.com": all names below example.com
    path: str = "/"
    is_exact: bool = False
    port: int = 80
    words: tuple[str, ...] = ()  # the options, as they are written behind the port
    is_plain: bool = False  # not sent on to HTTPS
    is_h2c: bool = False
    strips: bool = False
    is_sticky: bool = False
    has_backend_tls: bool = False
    allowed: tuple[str, ...] = ()  # subnets; without any, all clients are
    logins: str = ""  # the name of a secret
    weight: int | None = None
    auth_service: AuthService | None = None
    auth_fields: tuple[str, ...] = ()
    rate: Rate | None = None
    body_max: float = math.inf
    answer_seconds: float = 0.0  # 0: the default
    idle_seconds: float = 0.0  # 0: the default
    redirect: Redirect | None = None
    response_fields: tuple[tuple[bytes, bytes], ...] = ()  # an empty value removes the field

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
        return bool(self.allowed or self.logins or self.auth_service or self.rate)

    @property
    def options(self) -> list[str]:
        return list(dict.fromkeys(self.words))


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
        if key == "header":  # the label separates options by blanks, and routes by commas
            value = re.sub(
                r"[%,\s]", lambda found: quote(found[0]), re.sub(r":\s+", ":", value, count=1)
            )
        if not re.fullmatch(_VALUES.get(key, "(?i:true|false)"), value):
            raise SpecError(
                LABEL, f"{key} cannot be {value[:80]!r}; write {_EXAMPLES.get(key, 'true')}"
            )
        if key not in REPEATABLE:
            given[key] = value
        if key in _VALUED:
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


def with_auth_services(label: str, rename: Callable[[str], str]) -> str:
    """Return *label* with other names for the services that `forward-auth=` asks."""
    return re.sub(r"(?<=\sforward-auth=)[^\s,:/]+", lambda found: rename(found[0]), label)


def _read_route(service: str, text: str) -> Route:
    match = _ROUTE.fullmatch(text)
    port = int(match["port"] or 80) if match is not None else 0
    if match is None or not 0 < port < 65_536:
        known = ", ".join((*SWITCHES, *(f"{key}=" for key in _VALUED)))
        raise SpecError(
            LABEL,
            f"{text[:80]!r} is not a route; write for example shop.example.com/api 8080, "
            f"and behind that any of {known}",
        )
    path = match["path"] or "/"
    if path.endswith("/*") and not match["exact"]:
        path = path[:-2] or "/"
    words = tuple(match["options"].split())
    given: dict[str, list[str]] = {key: [] for key in (*SWITCHES, *_VALUED)}
    for key, _, value in (word.partition("=") for word in words):
        given[key].append(value)
    if len(given["auth"]) > 1:
        raise SpecError(LABEL, f"{text[:80]!r} names several secrets; put all logins into one")
    if (weights := given["weight"]) and not (
        re.fullmatch(_VALUES["weight"], " ".join(weights)) and int(weights[0]) <= WEIGHT_MAX
    ):
        raise SpecError(LABEL, f"{text[:80]!r} must have one weight, from 0 to {WEIGHT_MAX}")
    for subnet in given["allow"]:
        try:
            ip_network(subnet, strict=False)
        except ValueError:
            raise SpecError(LABEL, f"allow={subnet[:60]} is not an address or a subnet") from None

    def each[T](key: str, read: Callable[[str], T]) -> Iterator[T]:
        if len(given[key]) > 1 and key not in REPEATABLE:
            raise SpecError(LABEL, f"{text[:80]!r} has {key}= twice")
        for value in given[key]:
            try:
                yield read(value)
            except ValueError:
                reason = f"{key} cannot be {value[:80]!r}; write for example {_VALUED[key]}"
                raise SpecError(LABEL, reason) from None

    route = Route(
        service=service,
        host=match["host"].lower(),
        path=path,
        is_exact=bool(match["exact"]),
        port=port,
        words=words,
        is_plain=bool(given["http"]),
        is_h2c=bool(given["h2c"]),
        strips=bool(given["strip"]),
        is_sticky=bool(given["sticky"]),
        has_backend_tls=bool(given["backend-tls"]),
        allowed=tuple(given["allow"]),
        logins=next(iter(given["auth"]), ""),
        weight=int(weights[0]) if weights else None,
        auth_service=next(each("forward-auth", _read_auth_service), None),
        auth_fields=tuple(each("auth-header", _read_field_name)),
        rate=next(each("rate-limit", _read_rate), None),
        body_max=next(each("max-body", parse_size), 0) or math.inf,
        answer_seconds=next(each("timeout", _read_seconds), 0.0),
        idle_seconds=next(each("idle-timeout", _read_seconds), 0.0),
        redirect=next(each("redirect", _read_redirect), None),
        response_fields=tuple(each("header", _read_field)),
    )
    if route.auth_fields and route.auth_service is None:
        raise SpecError(LABEL, f"{text[:80]!r} has auth-header=, which needs forward-auth=")
    if route.redirect and weights:
        raise SpecError(LABEL, f"{text[:80]!r} is a redirect, which cannot have a weight")
    if route.redirect == ("", route.host, "", "") and not route.strips:
        raise SpecError(LABEL, f"{text[:80]!r} redirects to itself")
    return route


# Each of these reads the value of an option, or raises ValueError.


def _matched(pattern: str, text: str) -> re.Match[str]:
    if (match := re.fullmatch(pattern, text)) is None:
        raise ValueError(text)
    return match


def _read_seconds(text: str) -> float:
    """With 0 there is no limit."""
    return min(parse_duration(text), 10**18) / 1e9 or math.inf


def _read_rate(text: str) -> Rate:
    match = _matched(r"([1-9][0-9]{0,8})/([0-9]{0,5})(s|m|h)", text)
    if not (seconds := parse_duration(f"{match[2] or 1}{match[3]}") / 1e9):
        raise ValueError(text)
    return Rate(int(match[1]), seconds)


def _read_auth_service(text: str) -> AuthService:
    match = _matched(r"([A-Za-z0-9][-A-Za-z0-9_.]*)(?::([1-9][0-9]{0,4}))?(/[!-~]*)?", text)
    if (port := int(match[2] or 0)) > 65_535:
        raise ValueError(text)
    return AuthService(match[1], port, match[3] or "/")


def _read_redirect(text: str) -> Redirect:
    authority = r"[A-Za-z0-9][-A-Za-z0-9.]*(?::[0-9]{1,5})?"
    match = _matched(rf"(?:(?:(https?)://)?({authority}))?(/[!->@-~]*)?(\?[!-~]*)?", text)
    return Redirect(match[1] or "", (match[2] or "").lower(), match[3] or "", match[4] or "")


def _read_field_name(text: str) -> str:
    if _FRAMING.fullmatch(text):
        raise ValueError(text)
    return _matched(_FIELD_NAME, text)[0]


def _read_field(text: str) -> tuple[bytes, bytes]:
    match = _matched(r"([^:]*):([ -~]{0,4096})", unquote(text))
    return _read_field_name(match[1]).encode(), match[2].strip().encode()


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
    ports = {one.port for one in valid_routes(labels.get(LABEL, "")) if one.redirect is None}
    return frozenset(ports | {FUNCTION_PORT} if FUNCTION in labels else ports)
