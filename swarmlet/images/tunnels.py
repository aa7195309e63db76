"""A connection through a proxy: by HTTP's CONNECT, or by SOCKS 5."""

from __future__ import annotations

from contextlib import suppress

import h11
import trio

from swarmlet.images import socks
from swarmlet.images.errors import RegistryError, RegistryUnavailable, TunnelRefused
from swarmlet.images.proxies import Proxy
from swarmlet.streams.addresses import format_address
from swarmlet.util.httpstream import ClientStream


async def open_tunnel(stream: trio.abc.Stream, proxy: Proxy, host: str, port: int) -> None:
    """Have *proxy* pass on all bytes to *host* from now on; if not, close *stream*.

    Raises RegistryError, and what the stream raises.
    """
    target = format_address((host, port))
    refusal = f"the {proxy} does not let through to {target}"
    try:
        if proxy.is_socks:
            await _talk(stream, socks.connect(proxy, host, port))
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


async def _talk(stream: trio.abc.Stream, dialogue: socks.Dialogue) -> None:
    said, count = next(dialogue)
    with suppress(StopIteration):
        while True:
            await stream.send_all(said)
            said, count = dialogue.send(await _receive(stream, count))


async def _receive(stream: trio.abc.Stream, count: int) -> bytes:
    data = b""
    while len(data) < count:
        if not (more := await stream.receive_some(count - len(data))):
            raise trio.BrokenResourceError("it closed the connection")
        data += more
    return data
