"""Echo requests (ping) of a chosen size, which no router may cut into fragments."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from overlay.netns import run_in_netns
from overlay.topology import IPAddress

#: By the version of IP: the types of a request and of its reply, and the bytes of IP's header.
REQUEST, REPLY, IP_HEAD_BYTES = {4: 8, 6: 128}, {4: 0, 6: 129}, {4: 20, 6: 40}
#: Type, code, checksum, and four bytes by which a reply is recognised.
HEAD = struct.Struct("!BBH4s")
# linux/in.h, linux/in6.h. "Probe" ignores what the kernel believes about the path.
IP_MTU_DISCOVER, IPV6_MTU_DISCOVER, IPV6_DONTFRAG, PMTUDISC_PROBE = 10, 23, 62, 3


class Echo:
    """Requests to one address. A size is that of the whole IP packet, as an MTU counts it."""

    def __init__(self, sock: trio.socket.SocketType, version: int) -> None:
        self._socket = sock
        self._version = version
        self._identity = os.urandom(4)

    async def send(self, size_bytes: int = 0) -> None:
        """A request that cannot leave this host is lost, like one that does not arrive."""
        kind = REQUEST[self._version]
        # Zeros add nothing to a checksum; that of IPv6 the kernel fills in.
        checksum = _checksum(HEAD.pack(kind, 0, 0, self._identity)) if self._version == 4 else 0
        zeros = bytes(max(size_bytes - IP_HEAD_BYTES[self._version] - HEAD.size, 0))
        with suppress(OSError):
            await self._socket.send(HEAD.pack(kind, 0, checksum, self._identity) + zeros)

    async def receive(self) -> int:
        """Wait for the next reply, and return the size of its request."""
        while True:
            with suppress(OSError):  # what a router has said of an earlier request
                reply = await self._socket.recv(1 << 16)
                if self._version == 4:  # of IPv6 the kernel has cut the header off
                    reply = reply[(reply[0] & 15) * 4 :]
                if reply[4:8] == self._identity and reply[0] == REPLY[self._version]:
                    return IP_HEAD_BYTES[self._version] + len(reply)


@asynccontextmanager
async def open_echo(address: IPAddress, namespace: Path | None = None) -> AsyncIterator[Echo]:
    """From this host, or from a network *namespace*. Raises OSError, also if there is no route."""
    if namespace is None:
        opened = _open_socket(address.version)
    else:
        opened = await trio.to_thread.run_sync(
            run_in_netns, namespace, lambda: _open_socket(address.version)
        )
    with trio.socket.from_stdlib_socket(opened) as sock:
        await sock.connect((str(address), 0))
        yield Echo(sock, address.version)


def _open_socket(version: int) -> socket.socket:
    if version == 6:
        sock = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_PROBE)
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_DONTFRAG, 1)
    else:
        sock = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)
        sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_PROBE)
    return sock


def _checksum(data: bytes) -> int:
    """Of the Internet protocols (RFC 1071), for an even number of bytes."""
    total = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
