"""A connection through a proxy: by HTTP's CONNECT, or by SOCKS 5 (RFC 1928, RFC 1929)."""

from __future__ import annotations

from ipaddress import ip_address

import h11
import trio

from swarmlet.images.errors import RegistryError, RegistryUnavailable, TunnelRefused
from swarmlet.images.proxies import Proxy
from swarmlet.streams.addresses import format_address
from swarmlet.util.httpstream import ClientStream

SOCKS, CONNECT, NO_LOGIN, PASSWORD, NOT_ALLOWED = 5, 1, 0, 2, 2
#: The kinds of addresses, and the bytes that those of IP take.
IPV4, NAME, IPV6 = 1, 3, 4
LENGTHS = {IPV4: 4, IPV6: 16}
TEXT_BYTES_MAX = 255


async def open_tunnel(stream: trio.abc.Stream, proxy: Proxy, host: str, port: int) -> None:
    """Have *proxy* pass on all bytes to *host* from now on; if not, close *stream*.

    Raises RegistryError, and what the stream raises.
    """
    target = format_address((host, port))
    refusal = f"the {proxy} does not let through to {target}"
    try:
        if proxy.is_socks:
            await _connect_by_socks(stream, proxy, host, port)
        elif (status := await _connect_by_http(stream, proxy, target)) // 100 != 2:
            if status == 407:  # it would refuse a plain request, too
                raise RegistryError(f"{refusal}: it says 407, and wants (another) password")
            kind = RegistryUnavailable if status >= 500 else TunnelRefused
            raise kind(f"{refusal}: it says {status or 'nothing'}")
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise


async def _connect_by_http(stream: trio.abc.Stream, proxy: Proxy, target: str) -> int:
    connection = ClientStream(stream)
    headers = list({"host": target, "user-agent": "swarmlet", **proxy.headers}.items())
    await connection.send(h11.Request(method="CONNECT", target=target, headers=headers))
    return getattr(await connection.receive_event(), "status_code", 0)


async def _connect_by_socks(stream: trio.abc.Stream, proxy: Proxy, host: str, port: int) -> None:
    """The proxy looks up names: this host may have no DNS."""
    await _log_in(stream, proxy)
    try:
        address = ip_address(host)
        place = bytes([IPV4 if address.version == 4 else IPV6]) + address.packed
    except ValueError:
        place = bytes([NAME]) + _counted(host)
    await stream.send_all(bytes([SOCKS, CONNECT, 0]) + place + port.to_bytes(2))
    _, code, _, kind = await _receive(stream, 4)
    if code:
        raise (TunnelRefused if code == NOT_ALLOWED else RegistryUnavailable)(
            f"the {proxy} does not let through to {format_address((host, port))}: "
            f"it says {code}, a failure of SOCKS"
        )
    length = LENGTHS.get(kind) or (await _receive(stream, 1))[0]
    await _receive(stream, length + 2)  # its own address and port


async def _log_in(stream: trio.abc.Stream, proxy: Proxy) -> None:
    methods = bytes([NO_LOGIN, PASSWORD] if proxy.socks_login else [NO_LOGIN])
    await stream.send_all(bytes([SOCKS, len(methods)]) + methods)
    version, method = await _receive(stream, 2)
    if version != SOCKS:
        raise RegistryError(f"the {proxy} does not speak SOCKS 5")
    if method == PASSWORD and proxy.socks_login:
        await stream.send_all(b"\1" + b"".join(map(_counted, proxy.socks_login)))
        _, method = await _receive(stream, 2)
    if method:
        raise RegistryError(f"the {proxy} wants (another) password")


def _counted(text: str) -> bytes:
    data = text.encode()
    if len(data) > TEXT_BYTES_MAX:
        raise RegistryError(f"SOCKS takes no name or password of over {TEXT_BYTES_MAX} bytes")
    return bytes([len(data)]) + data


async def _receive(stream: trio.abc.Stream, count: int) -> bytes:
    data = b""
    while len(data) < count:
        if not (more := await stream.receive_some(count - len(data))):
            raise trio.BrokenResourceError("it closed the connection")
        data += more
    return data
