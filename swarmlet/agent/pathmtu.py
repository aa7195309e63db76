"""The largest packet that reaches each other node.

A VPN, DSL or a mobile line between two hosts is often narrower than their interfaces, and many drop
what is too large without a word: connections open, and hang at their first full packet. So each
path is measured with pings, as RFC 8899 does it with probes: only what arrives counts, and nothing
depends on a router's error messages. The narrowest path is part of the node's facts, and the least
of all nodes' is the MTU of the swarm's networks: all containers on one network must have the same.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial

import trio

from overlay.topology import IPV6_MTU_BYTES_MIN, WIREGUARD_OVERHEAD_BYTES, IPAddress
from swarmlet.agent.cards import mtu_toward
from swarmlet.agent.detours import is_detour, place_of
from swarmlet.agent.discovery import ip
from swarmlet.agent.echo import Echo, open_echo
from swarmlet.cluster.session import NodeView
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Bell, for_each, wait_any

logger = logging.getLogger(__name__)

#: No path is taken for narrower than IPv6 allows. What loses such pings is a firewall, more likely.
FLOOR_BYTES = IPV6_MTU_BYTES_MIN
#: What such a path leaves within the detour.
DETOUR_FLOOR_BYTES = FLOOR_BYTES - WIREGUARD_OVERHEAD_BYTES
#: How often a size must arrive while all larger ones are lost. With half of all pings lost, one
#: search in some thousands ends too low by chance, and the next one puts it right.
CONFIRMATIONS = 12
#: Rounds in a row without any reply, after which the path is unknown.
SILENT_ROUNDS = 4
#: Seconds: for the replies of a round, and between two rounds.
PATIENCE, PAUSE = 1.5, 0.1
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
        self._wish = Bell()
        self._has_tried_all = False

    def want(self, interface_bytes: int, others: Mapping[IPAddress, int]) -> None:
        """Keep the paths to *others* measured; each has the MTU that it tells of its own.

        When that changes, or this host's interface does, the path is measured again at once.
        """
        if (interface_bytes, others) != (self._interface_bytes, self._others):
            self._interface_bytes, self._others = interface_bytes, others
            self._wish.ring()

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
            wish, top, others = self._wish.rung, self._interface_bytes, self._others
            self._results = {a: result for a, result in self._results.items() if a in others}
            await for_each(others.items(), partial(self._keep, top), at_once=AT_ONCE)
            self._has_tried_all = top > 0
            self._changed()
            with trio.move_on_at(min((r.due for r in self._results.values()), default=math.inf)):
                await wait_any([partial(self._wish.wait_beyond, wish), self._wait_doubted])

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
        floor = DETOUR_FLOOR_BYTES if is_detour(address) else FLOOR_BYTES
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
    with trio.move_on_after(PATIENCE) as waiting:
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
