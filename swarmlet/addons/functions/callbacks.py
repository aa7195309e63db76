"""Where the answer to an asynchronous call may be sent.

Anybody may call a function and name a callback. Programs trust requests from their own host, and
link-local addresses lead to a cloud's metadata service, so the gateway posts to neither.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

import trio

from swarmlet.addons.functions.errors import CallFailed
from swarmlet.images.http import Origin

#: Linux takes 0.0.0.0 for the host itself.
THIS_NETWORK: Final = ip_network("0.0.0.0/8")
#: Any port will do for asking the kernel about a route.
DISCARD_PORT: Final = 9


async def callback_addresses(allowed: Collection[str], origin: Origin) -> list[str]:
    """Resolve *origin*, and return the addresses to connect to.

    The operator's *allowed* hosts, each with or without a port, are not checked.

    Raises:
        CallFailed: One of them is of this host, or link-local.
        OSError, UnicodeError: The name does not resolve.
    """
    rows = await trio.socket.getaddrinfo(origin.host, origin.port, type=socket.SOCK_STREAM)
    addresses = [str(row[4][0]) for row in rows]
    host = f"[{origin.host}]" if ":" in origin.host else origin.host
    if host not in allowed and f"{host}:{origin.port}" not in allowed:
        for address in addresses:
            if is_local(ip_address(address)):
                raise CallFailed(
                    400,
                    f"callbacks do not go to {host}, which is the gateway's own host or link-local;"
                    f" `swarmlet function serve --allow-callback {host}:{origin.port}` allows it",
                )
    return addresses


def is_local(address: IPv4Address | IPv6Address) -> bool:
    """Whether *address* is loopback, link-local or one that this host has now."""
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    if address.is_loopback or address.is_link_local or address.is_unspecified:
        return True
    return address in THIS_NETWORK or _is_own(address)


def _is_own(address: IPv4Address | IPv6Address) -> bool:
    """Ask the kernel whether *address* is its own source. Connecting by UDP sends nothing."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            if family == socket.AF_INET:  # else a secondary address has the primary as its source
                probe.bind((str(address), 0))
            probe.connect((str(address), DISCARD_PORT))
            return ip_address(probe.getsockname()[0]) == address
    except OSError as exc:
        if exc.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EADDRINUSE):
            raise  # the kernel has not answered the question
        return False
