"""A client's part of SOCKS 5 (RFC 1928, RFC 1929). Pure: pulls speak it in Trio, builds without."""

from __future__ import annotations

from collections.abc import Generator
from ipaddress import ip_address
from typing import TypeAlias

from swarmlet.images.errors import RegistryError, RegistryUnavailable, TunnelRefused
from swarmlet.images.proxies import Proxy
from swarmlet.streams.addresses import format_address

SOCKS, CONNECT, NO_LOGIN, PASSWORD, NOT_ALLOWED = 5, 1, 0, 2, 2
#: The kinds of addresses, and the bytes that those of IP take.
IPV4, NAME, IPV6 = 1, 3, 4
LENGTHS = {IPV4: 4, IPV6: 16}
TEXT_BYTES_MAX = 255

#: Yields what to send and how many bytes to receive then, and is sent these.
Dialogue: TypeAlias = Generator[tuple[bytes, int], bytes]


def connect(proxy: Proxy, host: str, port: int) -> Dialogue:
    """Have *proxy* pass on all bytes to *host*. It looks up names: this host may have no DNS.

    Raises RegistryError.
    """
    yield from _log_in(proxy)
    try:
        address = ip_address(host)
        place = bytes([IPV4 if address.version == 4 else IPV6]) + address.packed
    except ValueError:
        place = bytes([NAME]) + _counted(host)
    _, code, _, kind = yield bytes([SOCKS, CONNECT, 0]) + place + port.to_bytes(2), 4
    if code:
        raise (TunnelRefused if code == NOT_ALLOWED else RegistryUnavailable)(
            f"the {proxy} does not let through to {format_address((host, port))}: "
            f"it says {code}, a failure of SOCKS"
        )
    length = LENGTHS.get(kind) or (yield b"", 1)[0]
    yield b"", length + 2  # its own address and port


def _log_in(proxy: Proxy) -> Dialogue:
    methods = bytes([NO_LOGIN, PASSWORD] if proxy.socks_login else [NO_LOGIN])
    version, method = yield bytes([SOCKS, len(methods)]) + methods, 2
    if version != SOCKS:
        raise RegistryError(f"the {proxy} does not speak SOCKS 5")
    if method == PASSWORD and proxy.socks_login:
        _, method = yield b"\1" + b"".join(map(_counted, proxy.socks_login)), 2
    if method:
        raise RegistryError(f"the {proxy} wants (another) password")


def _counted(text: str) -> bytes:
    data = text.encode()
    if len(data) > TEXT_BYTES_MAX:
        raise RegistryError(f"SOCKS takes no name or password of over {TEXT_BYTES_MAX} bytes")
    return bytes([len(data)]) + data
