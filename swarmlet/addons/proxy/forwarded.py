"""Tells a task who the client is, in `Forwarded` (RFC 7239) and `X-Forwarded-*`. Pure.

What a client says there itself is dropped, unless it is a proxy that the operator trusts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import TypeAlias

from swarmlet.addons.proxy.exchange import Client, Exchange, Fields

Networks: TypeAlias = Sequence[IPv4Network | IPv6Network]

#: CGI makes the same variable of a name with underscores, so those count as well.
_FRAMING = b"content-length", b"transfer-encoding"
_CLAIMS = b"forwarded", b"x-real-ip", b"x-forwarded"


def parse_networks(texts: Iterable[str]) -> Networks:
    """Raises ValueError."""
    return tuple(ip_network(text, strict=False) for text in texts)


def is_within(address: str, networks: Networks) -> bool:
    if not networks:
        return False
    try:
        parsed = ip_address(address)
    except ValueError:
        return False
    return any(parsed in network for network in networks)


@lru_cache(512)
def _is_reserved(name: bytes) -> bool:
    """Whether only a proxy may write the field *name*."""
    plain = name.lower().replace(b"_", b"-")
    return plain.startswith(b"x-forwarded-") or plain in _CLAIMS or plain in _FRAMING


@lru_cache(2048)
def _own_fields(address: str, is_tls: bool, authority: bytes) -> Fields:
    who, scheme = address.encode(), b"https" if is_tls else b"http"
    _, colon, port = authority.rpartition(b":")
    if not (colon and port.isdigit()):
        port = b"443" if is_tls else b"80"
    node = b'"[%b]"' % who if b":" in who else who
    return [
        (b"X-Forwarded-For", who),
        (b"X-Forwarded-Host", authority),
        (b"X-Forwarded-Port", port),
        (b"X-Forwarded-Proto", scheme),
        (b"X-Real-IP", who),
        (b"Forwarded", b'for=%b;host="%b";proto=%b' % (node, authority, scheme)),
    ]


def forwarded_fields(exchange: Exchange, trusted: Networks) -> Fields:
    """Return the header fields for the task, in a new list."""
    client = exchange.client
    own = _own_fields(client.address, client.is_tls, exchange.authority)
    fields = [field for field in exchange.fields if not _is_reserved(field[0])]
    if not client.is_trusted or len(fields) == len(exchange.fields):
        return fields + own
    claims: dict[bytes, tuple[bytes, bytes]] = {}
    for name, value in exchange.fields:
        if _is_reserved(name) and b"_" not in name:
            before = claims.get(name.lower())
            claims[name.lower()] = name, b"%b, %b" % (before[1], value) if before else value
    for name, value in own:
        claimed = claims.pop(name.lower(), None)
        if claimed is not None and name in (b"X-Forwarded-For", b"Forwarded"):
            fields.append((name, b"%b, %b" % (claimed[1], value)))
        elif name == b"X-Real-IP":
            fields.append((name, origin_of(exchange, trusted).encode()))
        elif claimed is not None or name != b"Forwarded":
            # A `Forwarded` of ours alone would name the proxy as the client.
            fields.append((name, claimed[1] if claimed else value))
    return [*fields, *claims.values()]


def origin_of(exchange: Exchange, trusted: Networks) -> str:
    """Return the client's address: the last on the request's way that is not a trusted proxy."""
    address = exchange.client.address
    if exchange.client.is_trusted:
        values = (value for name, value in exchange.fields if name.lower() == b"x-forwarded-for")
        for hop in reversed(b",".join(values).split(b",")):
            address = hop.strip().decode(errors="replace") or address
            if not is_within(address, trusted):
                break
    return address


def is_secure(exchange: Exchange) -> bool:
    """Whether the client uses TLS, to us or to a trusted proxy."""
    client: Client = exchange.client
    return client.is_tls or (client.is_trusted and exchange.value(b"x-forwarded-proto") == b"https")
