"""Which proxy stands between this host and a registry: HTTPS_PROXY, HTTP_PROXY and NO_PROXY.

Pure. Read as Docker's daemon does (Go's httpproxy): in capitals or not, and never for this host
itself.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from dataclasses import field
from ipaddress import ip_address, ip_network
from urllib.parse import SplitResult, unquote, urlsplit

from swarmlet.files.urls import HIDDEN
from swarmlet.images.errors import RegistryError
from swarmlet.streams.addresses import format_address, is_loopback
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

SETTINGS = ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
#: The kinds of proxies, with their usual ports.
PORTS = {"http": 80, "https": 443, "socks5": 1080, "socks5h": 1080}


@dataclass(frozen=True, slots=True)
class Proxy:
    host: str
    port: int
    headers: Mapping[str, str] = field(default=frozendict(), repr=False)  # with its password
    is_socks: bool = False
    socks_login: tuple[str, ...] = field(default=(), repr=False)  # user and password
    has_tls: bool = False  # on the way to the proxy itself

    @property
    def authority(self) -> str:
        return format_address((self.host, self.port))

    def __str__(self) -> str:
        return f"proxy {self.host}:{self.port}"


def find_proxy(scheme: str, host: str, port: int, environment: Mapping[str, str]) -> Proxy | None:
    """Raises RegistryError if the proxy is named in a way that cannot be used."""
    name = f"{scheme.upper()}_PROXY"
    text, without = setting(name, environment), setting("NO_PROXY", environment)
    if not text or _goes_without(host.lower(), port, without):
        return None
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        found, number = parts.hostname, parts.port or PORTS.get(parts.scheme)
    except ValueError:
        parts, found, number = urlsplit(""), None, 0
    if not (found and number and parts.scheme in PORTS):
        raise RegistryError(
            f"{name} of the daemon is not http://[USER:PASSWORD@]HOST:PORT, https://… or socks5://…"
        )
    if parts.scheme.startswith("socks"):
        given = (parts.username, parts.password or "") if parts.username else ()
        return Proxy(found, number, is_socks=True, socks_login=tuple(map(unquote, given)))
    login = login_in(parts)
    headers = {"proxy-authorization": login} if login else {}
    return Proxy(found, number, headers, has_tls=parts.scheme == "https")


def setting(name: str, environment: Mapping[str, str]) -> str:
    return environment.get(name) or environment.get(name.lower()) or ""


def settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return those that are set, for a child; in small letters, which is how Git reads them."""
    found = {name.lower(): setting(name, environment) for name in SETTINGS}
    return {name: text for name, text in found.items() if text}


def shown(name: str, environment: Mapping[str, str]) -> str:
    """Return a proxy's setting without its user and password."""
    return re.sub(r"(?s)^(\w+://)?.*@", rf"\1{HIDDEN}@", setting(name, environment))


def login_in(url: SplitResult) -> str:
    """Return the header's value for the user and password in *url*; "" if it has none."""
    if url.username is None:
        return ""
    pair = f"{unquote(url.username)}:{unquote(url.password or '')}"
    return f"Basic {base64.b64encode(pair.encode()).decode()}"


def _goes_without(host: str, port: int, without: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        address = None
    if is_loopback(host):
        return True
    for entry in without.lower().replace(",", " ").split():
        if entry == "*":
            return True
        try:
            if address is not None and address in ip_network(entry):
                return True
        except ValueError:
            pass  # a name, perhaps with a port
        name, colon, wanted = entry.rpartition(":")
        if colon and is_number(wanted):
            if int(wanted) != port:
                continue
            entry = name.strip("[]")
        entry = entry.removeprefix("*")
        if host == entry or host.endswith(entry if entry.startswith(".") else f".{entry}"):
            return True
    return False
