"""This host's end of the WireGuard tunnel to nodes behind NAT: its key, address and device.

A shell. The device outlives this daemon, as the containers do.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

import trio

from overlay.monitor import ADDRESSES, LINKS, ROUTES, subscribed, tells_of_loss
from overlay.naming import NAT_TUNNEL_SUBNET, Naming
from overlay.reconciler import NOTICE_SECONDS
from overlay.rtnetlink import ROUTE
from overlay.topology import NAT_TUNNEL_MTU_BYTES
from overlay.tunnel import HOST, MISSING, Device, Tunnel, greet, is_there
from swarmlet.cluster.session import NodeView
from swarmlet.files.trees import remove_all
from swarmlet.model import NodeId, nat_tunnel_port
from swarmlet.network.encryption import (
    LOOK,
    SETTLE,
    Review,
    is_made,
    new_key_pair,
)
from swarmlet.network.interfaces import is_own
from swarmlet.network.natpeers import (
    KEEPALIVE,
    choose_address,
    is_in_nat_tunnel,
    nat_tunnel_peers,
    needs_nat_tunnel,
    route_mtu_bytes,
)
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

FILE = "detour"


@dataclass(frozen=True, slots=True, kw_only=True)
class TunnelEnd:
    """*local_address*: this host's own, if a manager saw it come from another; else empty."""

    private_key: str  # Base64
    public_key: str
    address: str
    local_address: str = ""


class NatTunnel:
    """run() owns the device. *changed* is called when the device has."""

    def __init__(
        self, state_dir: Path, changed: Callable[[], None], has_wireguard: Callable[[], bool]
    ) -> None:
        self._file = state_dir / FILE
        self._changed = changed
        self._has_wireguard = has_wireguard
        self._own = NodeId("")
        self._end: TunnelEnd | None = None
        self._stored: TunnelEnd | None = None
        self._tunnel: Tunnel | None = None  # as it shall be
        self._made: Tunnel | None = None
        self._notifier = Notifier()
        self._greeted_at = -math.inf
        self._review = Review()
        #: Why this host cannot take part, though it should; "" if it can.
        self.fault = ""
        #: It was behind a router without a WireGuard when its session began: nobody reaches it.
        self.is_stranded = False
        #: Begins another session, in which a manager says again where it sees this host.
        self.dial_again: Callable[[], None] = lambda: None

    # What the node is told, and tells.

    def begin(self, own: NodeId) -> None:
        """This host is node *own*, with what it had before."""
        self._own = own
        try:
            self._end = self._stored = read_record(self._file, TunnelEnd)
        except (DamagedRecord, OSError) as exc:
            logger.warning("NAT tunnel begins again reason=%s", exc)

    @property
    def own_address(self) -> str:
        """Where others reach this node, if it is behind a router; else ""."""
        return self._end.address if self._end is not None and self._end.local_address else ""

    @property
    def facts(self) -> tuple[str, str]:
        """The address and the public key of this end."""
        return (self._end.address, self._end.public_key) if self._end is not None else ("", "")

    def relay_to(self, address: str) -> str:
        """The address of the end that passes packets on to *address*; "" if none is between."""
        peers = self._tunnel.peers if self._tunnel is not None else ()
        return next((peer.address for peer in peers if address in peer.beyond), "")

    def hear(self, seen: str, local_address: str) -> bool:
        """A manager sees this host, whose address is *local_address*, come from the address *seen*.

        Return whether others reach it elsewhere from now on.
        """
        if not seen or ip_address(seen).version == 6 or ip_address(local_address).version == 6:
            return False
        if is_in_nat_tunnel(ip_address(seen)):  # on that way no router shows
            return False
        before = self.own_address
        if not is_own(seen):
            if self._end is not None or self._make_end(()):
                assert self._end is not None
                self._end = replace(self._end, local_address=local_address)
        elif before and self._end is not None and self._end.local_address != local_address:
            self._end = replace(
                self._end, local_address=""
            )  # it has moved, and nothing is in between
        self.is_stranded = self._end is None and not is_own(seen)
        self._notifier.ring()
        return self.own_address != before

    def want(self, nodes: Collection[NodeView], alive: Collection[NodeId]) -> None:
        """Have the device that these *nodes* need. Only the *alive* pass anything on."""
        own = next((node for node in nodes if node.id == self._own), None)
        behind = bool(self.own_address)
        wanted = None
        if own is not None and (behind or any(map(needs_nat_tunnel, nodes))):
            if self._end is None or self._end.address != choose_address(self._own, nodes):
                self._make_end(nodes)
            if self._end is not None:
                wanted = self._as_tunnel(self._end, own.port, nodes, alive)
        if wanted != self._tunnel:
            self._tunnel = wanted
            self._notifier.ring()

    def reset(self, key: str) -> None:
        """The host with that public *key* has booted or set its clock."""
        if self._tunnel is not None:
            self._review.reset.add(key)
            self._notifier.ring()

    def _make_end(self, nodes: Iterable[NodeView]) -> bool:
        """Have a key, and an address that no other node has; False if there is no WireGuard."""
        if self._end is None and not self._has_wireguard():
            if not self.fault:
                logger.warning("nodes behind a router and this one cannot meet reason=%s", MISSING)
            self.fault = MISSING
            return False
        self.fault = ""
        address = choose_address(self._own, nodes)
        if self._end is not None:
            self._end = replace(self._end, address=address)
        else:
            private, public = new_key_pair()
            self._end = TunnelEnd(private_key=private, public_key=public, address=address)
        return True

    def _as_tunnel(
        self, end: TunnelEnd, port: int, nodes: Collection[NodeView], alive: Collection[NodeId]
    ) -> Tunnel:
        device = Device(
            link=Naming().nat_tunnel_link,
            private_key=end.private_key,
            port=nat_tunnel_port(port),
            address=end.address,
        )
        return Tunnel(
            namespace=str(HOST),
            devices=(device,),
            gone=(),
            mtu_bytes=NAT_TUNNEL_MTU_BYTES,
            peers=nat_tunnel_peers(nodes, self._own, behind=bool(end.local_address), alive=alive),
            route=str(NAT_TUNNEL_SUBNET),
            route_mtu_bytes=route_mtu_bytes(nodes),
        )

    # The device.

    async def forget(self) -> None:
        """This host has left its cluster."""
        self._end = self._stored = self._tunnel = None
        self.is_stranded = False
        await trio.to_thread.run_sync(remove_all, self._file)
        await self._reconcile_device()

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_notices)
            await self._keep()

    async def _follow_notices(self) -> None:
        """Look at once when another program harms the device. Free for hosts that have none."""
        while True:
            while self._tunnel is None:
                await self._notifier.wait()
            with suppress(OSError), subscribed(ROUTE, LINKS | ADDRESSES | ROUTES) as sock:
                while self._tunnel is not None:
                    await trio.lowlevel.wait_readable(sock)
                    # A try that fails causes notices itself: the next one waits for its time.
                    if tells_of_loss(sock, Naming().nat_tunnel_link) and not self.fault:
                        await trio.sleep(SETTLE)
                        self._notifier.ring()
                        await trio.sleep(NOTICE_SECONDS)
            await trio.sleep(LOOK)

    async def _keep(self) -> None:
        while True:
            since = self._notifier.rung
            await self._store()
            await self._reconcile_device()
            await self._greet()
            if self.is_stranded and self._has_wireguard():
                self.is_stranded = False
                self.dial_again()
            with trio.move_on_after(LOOK if self._tunnel or self.is_stranded else math.inf):
                await self._notifier.wait_beyond(since)

    async def _greet(self) -> None:
        """Hold the way open. WireGuard's own signs of life do that, too, but need no answer.

        After a packet without one it shakes hands again: the other end may have lost its device.
        """
        now = trio.current_time()
        if self._tunnel is None or not self.own_address or now - self._greeted_at < KEEPALIVE:
            return
        self._greeted_at = now
        await trio.to_thread.run_sync(greet, [peer.address for peer in self._tunnel.peers])

    async def _store(self) -> None:
        if self._end is None or self._end == self._stored:
            return
        end = self._end
        try:
            await trio.to_thread.run_sync(write_record, self._file, end)
            self._stored = end
        except OSError as exc:
            logger.warning("key of the NAT tunnel not stored reason=%s", exc)

    async def _reconcile_device(self) -> None:
        tunnel, link = self._tunnel, Naming().nat_tunnel_link
        if tunnel is None:
            tunnel = Tunnel(
                namespace=str(HOST),
                devices=(),
                gone=(link,),
                mtu_bytes=NAT_TUNNEL_MTU_BYTES,
                peers=(),
            )
            if self._made == tunnel or not is_there(link):
                return
        elif tunnel == self._made and await trio.to_thread.run_sync(is_made, tunnel):
            await self._review.if_due(tunnel)
            return
        self._made = None  # a try that fails may have changed a part
        if fault := await self._review.make(tunnel):
            if fault != self.fault:
                logger.warning("NAT tunnel not made reason=%s", fault)
        else:
            logger.info("NAT tunnel made peers=%d", len(tunnel.peers))
            self._made = tunnel
            self._changed()
        self.fault = fault
