"""Path MTU discovery: finds the largest packet that reaches each other node.

A VPN, DSL or a mobile line between two hosts is often narrower than their interfaces, and many drop
what is too large without a word: connections open, and hang at their first full packet. So each
path is measured with pings, as RFC 8899 does it with probes: only what arrives counts, and nothing
depends on a router's error messages. The narrowest path is part of the node's facts, and the least
of all nodes' is the MTU of the swarm's networks: all containers on one network must have the same.
"""

from __future__ import annotations

import logging
import math
import os
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from overlay.netns import run_in_netns
from overlay.topology import IPV6_MTU_BYTES_MIN, WIREGUARD_OVERHEAD_BYTES, IPAddress
from swarmlet.cluster.session import NodeView
from swarmlet.network.discovery import ip
from swarmlet.network.interfaces import mtu_toward
from swarmlet.network.natpeers import is_in_nat_tunnel, place_of
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier, for_each, wait_any

logger = logging.getLogger(__name__)

# Echo requests (ping) of a chosen size, which no router may cut into fragments.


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
        # Zeros add nothing to a checksum; the IPv6 one the kernel fills in.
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


#: No path is taken for narrower than IPv6 allows. What loses such pings is a firewall, more likely.
FLOOR_BYTES = IPV6_MTU_BYTES_MIN
#: What such a path leaves within the NAT tunnel.
NAT_TUNNEL_FLOOR_BYTES = FLOOR_BYTES - WIREGUARD_OVERHEAD_BYTES
#: How often a size must arrive while all larger ones are lost. With half of all pings lost, one
#: search in some thousands ends too low by chance, and the next one puts it right.
CONFIRMATIONS = 12
#: Rounds in a row without any reply, after which the path is unknown.
SILENT_ROUNDS = 4
#: Seconds: for the replies of a round, and between two rounds.
TIMEOUT, PAUSE = 1.5, 0.1
#: Seconds until a path is measured again; after a silence at first sooner, then twice as late.
INTERVAL, RETRY = 600.0, 10.0
#: Seconds between looks at what routers have told the kernel. It sends no event of that.
GLANCE = 10.0
AT_ONCE = 8

#: Sends pings of these sizes, largest first, and returns the largest that was answered, or 0.
Round = Callable[[Sequence[int]], Awaitable[int]]


async def search(ping: Round, top: int, before: int = 0, floor: int = FLOOR_BYTES) -> int:
    """Return the largest size from *floor* to *top* that arrives; 0 if none does.

    A path that is as wide as *top*, or as it was *before*, costs one round of up to three pings.
    """
    expected = before if 0 < before < top else top
    low = await ping(sorted({top, min(expected + 1, top), expected}, reverse=True))
    if low == expected:
        return low
    confirmed = silent = 0
    while low < top and confirmed < CONFIRMATIONS:
        if silent == SILENT_ROUNDS:
            return 0
        start = low or min(floor, top)
        # Each round finds the highest bit of what is missing.
        steps = (start + (1 << bit) for bit in range((top - start).bit_length()))
        arrived = await ping(sorted({top, *steps, start}, reverse=True))
        silent = 0 if arrived else silent + 1
        if arrived > low:
            low, confirmed = arrived, 0
        elif arrived == low > 0:
            confirmed += 1
    return low


@dataclass(frozen=True, slots=True)
class _Result:
    ends: tuple[int, int]  # the MTU of this host's interface then, and what the other node told
    narrow_bytes: int  # 0: not known to be narrower than the interface
    due: float
    retry: float
    kernel_bytes: int = 0  # what the kernel took for the path's MTU then

    def is_doubted(self, address: IPAddress) -> bool:
        """Whether the kernel has since been told of a narrower path, and drops full packets."""
        return 0 < mtu_toward(address) < min(self.kernel_bytes, self.narrow_bytes or self.ends[0])


def mtus_of(nodes: Iterable[NodeView], here: IPAddress) -> dict[IPAddress, int]:
    """Return where *nodes* are reached from the address *here*, with the MTU that each tells."""
    return {
        address: node.underlay_mtu
        for node in nodes
        if node.address and (address := ip(place_of(node, here))).version == here.version
    }


class PathMtus:
    """Owned by its run() task."""

    def __init__(self, changed: Callable[[], None]) -> None:
        """*changed* is called when narrowest() may have changed."""
        self._changed = changed
        self._interface_bytes = 0
        self._others: Mapping[IPAddress, int] = {}
        self._results: dict[IPAddress, _Result] = {}
        self._requested = Notifier()
        self._has_tried_all = False

    def want(self, interface_bytes: int, others: Mapping[IPAddress, int]) -> None:
        """Keep the paths to *others* measured; each has the MTU that it tells of its own.

        When that changes, or this host's interface does, the path is measured again at once.
        """
        if (interface_bytes, others) != (self._interface_bytes, self._others):
            self._interface_bytes, self._others = interface_bytes, others
            self._requested.ring()

    def narrowest(self, told_bytes: int) -> int:
        """The least MTU of this host's interface and its paths; 0 if none is known.

        Until each has been tried, what the node has *told* before counts as well: a daemon that
        starts again changes no network, and writes nothing to the managers' log.
        """
        sizes = [self._interface_bytes, 0 if self._has_tried_all else told_bytes]
        sizes += [result.narrow_bytes for result in self._results.values()]
        return min(filter(None, sizes), default=0)

    async def run(self) -> None:
        while True:
            generation, top, others = self._requested.rung, self._interface_bytes, self._others
            self._results = {a: result for a, result in self._results.items() if a in others}
            await for_each(others.items(), partial(self._keep, top), at_once=AT_ONCE)
            self._has_tried_all = top > 0
            self._changed()
            with trio.move_on_at(min((r.due for r in self._results.values()), default=math.inf)):
                await wait_any(
                    [partial(self._requested.wait_beyond, generation), self._wait_doubted]
                )

    async def _wait_doubted(self) -> None:
        while True:
            await trio.sleep(GLANCE if self._results else math.inf)
            if any(result.is_doubted(address) for address, result in self._results.items()):
                return

    async def _keep(self, top: int, other: tuple[IPAddress, int]) -> None:
        address, theirs = other
        last = self._results.get(address) or _Result((0, 0), 0, 0.0, RETRY)
        is_fresh = last.ends == (top, theirs) and trio.current_time() < last.due
        if is_fresh and not last.is_doubted(address):
            return
        believed = mtu_toward(address)
        floor = NAT_TUNNEL_FLOOR_BYTES if is_in_nat_tunnel(address) else FLOOR_BYTES
        try:
            async with open_echo(address) as echo:
                found = await search(partial(_round, echo), top, last.narrow_bytes, floor)
        except OSError:
            found = 0
        if found:
            narrow, wait, retry = found if found < top else 0, INTERVAL, RETRY
        else:  # a line that is down has not become wider
            narrow, wait, retry = last.narrow_bytes, last.retry, min(2 * last.retry, INTERVAL)
        due = trio.current_time() + wait
        self._results[address] = _Result((top, theirs), narrow, due, retry, believed)
        if narrow != last.narrow_bytes:
            logger.info("path mtu measured peer=%s bytes=%d", address, found)
            self._changed()


async def _round(echo: Echo, sizes: Sequence[int]) -> int:
    largest = 0
    with trio.move_on_after(TIMEOUT) as waiting:
        for size in sizes:
            await echo.send(size)
        while largest < sizes[0]:
            size = await echo.receive()
            if not min(FLOOR_BYTES, sizes[-1]) <= size <= sizes[0]:
                continue  # some hosts cut their replies short
            largest = max(largest, size)
            if size == sizes[-1]:  # sent last, so the others would be back by now
                waiting.deadline = min(waiting.deadline, trio.current_time() + PAUSE)
    return largest
