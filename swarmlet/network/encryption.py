"""What this host needs for encrypted networks: its keys, and the device that a short process makes.

A shell around tunnelkeys.py and overlay/tunnel.py. The device outlives this daemon. While there is
none, or something is missing, nothing of these networks leaves the host.
"""

from __future__ import annotations

import logging
import random
import shutil
import socket
import time
from base64 import b64encode
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path

import trio
lazy from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from overlay.hostaddresses import read_local_routes
from overlay.modules import has_module
from overlay.monitor import ADDRESSES, LINKS, ROUTES, subscribed
from overlay.naming import TUNNEL_NAMESPACE, Naming
from overlay.netlink import RTA_OIF, RTM_GETROUTE, RTMSG
from overlay.netns import run_in_netns
from overlay.rtnetlink import ROUTE, NetlinkSocket, u32
from overlay.topology import WIREGUARD_OVERHEAD_BYTES, IPAddress
from overlay.tunnel import MISSING, PROGRAM, RTPROT_STATIC, Peer, Tunnel
from swarmlet.files.trees import remove_all
from swarmlet.network.helper import HelperFailed, run_helper
from swarmlet.network.sockets import look_inside
from swarmlet.network.tunnelkeys import Listed, TunnelKey, TunnelKeys, advance, devices
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)

KEYS_FILE = "wireguard"
#: Seconds from one look whether the device is there to the next, unless the kernel tells sooner.
LOOK = 5.0
#: Seconds from a notice to the look: the kernel tells of a link before it removes its routes.
SETTLE = 0.05
#: Seconds after which a host that is new in the tunnel is greeted again, if it has not answered.
AGAIN = 1.0
#: The least and most seconds between two reviews: the greetings of hosts in step would cross.
REVIEW = 120.0, 170.0
#: Seconds after which all hosts are greeted again, when a copy of this one withdraws. The copy can
#: take a session again until its device is gone, and that takes longer on a slow host.
RECLAIM = 1.0, 10.0, 40.0
BEGINS = "this host's encryption is being set up"


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """What the cluster says of the tunnel."""

    address: IPAddress
    port: int  # where other nodes reach this one
    mtu_bytes: int  # of the underlay
    peers: tuple[Peer, ...]


class Review:
    """Has WireGuard forget the last handshakes of hosts whose clocks may have gone back.

    That is done at once for the keys in *reset*, and every few minutes for sessions that have run
    out (tunnel.changes).
    """

    def __init__(self) -> None:
        self._due: float | None = None
        self.reset: set[str] = set()

    async def if_due(self, tunnel: Tunnel) -> None:
        if not tunnel.peers:
            return
        if self._due is None:
            self._due = trio.current_time() + random.uniform(*REVIEW)
        if self.reset or trio.current_time() >= self._due:
            self._due = None
            if fault := await self.make(replace(tunnel, review=True)):
                logger.warning("tunnel not reviewed reason=%s", fault)

    async def make(self, tunnel: Tunnel) -> str:
        """As make_tunnel(), with the resets that are due."""
        reset, self.reset = self.reset, set()
        if fault := await make_tunnel(replace(tunnel, reset=tuple(sorted(reset)))):
            self.reset |= reset
        return fault


class Encryption:
    """run() owns all of it. *changed* is called when one of its public attributes has changed."""

    def __init__(self, run_dir: Path, state_dir: Path, changed: Callable[[], None]) -> None:
        self._namespace = run_dir / "netns" / TUNNEL_NAMESPACE
        self._file = state_dir / KEYS_FILE
        self._changed = changed
        self._keys: TunnelKeys | None = None
        self._epoch = 0
        self._listed = Listed()
        self._wanted: Wanted | None = None
        self._made: Tunnel | None = None
        self._strangers: set[str] = set()  # the keys of such hosts
        self._again_at = 0.0
        self._reclaim_at: list[float] = []
        self._review = Review()
        self._notifier = Notifier()
        #: Why encrypted networks do not work here; "" if they do.
        self.fault = BEGINS
        #: What can_encrypt() last said. Others ask here, since that may block.
        self.has_wireguard = False

    @property
    def public_keys(self) -> tuple[str, ...]:
        """What other nodes are told; nothing if this host cannot encrypt."""
        return self._keys.public if self._keys is not None else ()

    def want(self, wanted: Wanted | None, epoch: int, listed: tuple[str, ...] | None) -> None:
        """Have the tunnel as *wanted*; None: no network here is encrypted.

        *epoch* is gossip's, *listed* are this node's keys as all nodes know them, if that is sure.
        """
        if listed is not None and listed != self._listed.public:
            self._listed = Listed(listed, time.time())
        if (wanted, epoch) != (self._wanted, self._epoch):
            self._wanted, self._epoch = wanted, epoch
            self._notifier.ring()

    def reset(self, keys: Iterable[str]) -> None:
        """The host with these public *keys* has booted or set its clock."""
        if self._wanted is not None:
            self._review.reset.update(keys)
            self._notifier.ring()

    def reclaim(self) -> None:
        """Make new handshakes with all hosts, because another host has had this one's keys.

        WireGuard sends to the address that a key was last heard from.
        """
        self._reclaim_at = [trio.current_time() + delay for delay in RECLAIM]

    async def forget(self) -> None:
        """This host has left its cluster: its keys mean nothing any more."""
        self._keys, self._wanted, self._made, self._epoch = None, None, None, 0
        await trio.to_thread.run_sync(remove_all, self._file)

    async def run(self) -> None:
        while True:
            since = self._notifier.rung
            # From before the look, so that nothing is missed; and for one turn only, because a
            # socket keeps its namespace alive.
            notices = await self._subscribe()
            with notices or nullcontext():
                await self._reconcile_all()
                async with trio.open_nursery() as nursery:
                    if notices and not self.fault:  # a try that fails causes notices itself
                        nursery.start_soon(self._ring_when_told, notices)
                    with trio.move_on_after(self._pause):
                        await self._notifier.wait_beyond(since)
                    nursery.cancel_scope.cancel()

    @property
    def _pause(self) -> float:
        if self._wanted is None and self._keys is not None and len(self._keys.keys) == 1:
            return float("inf")
        return AGAIN if self._made and self._strangers else LOOK

    async def _subscribe(self) -> socket.socket | None:
        if self._wanted is None:
            return None
        subscribe = partial(subscribed, ROUTE, LINKS | ADDRESSES | ROUTES)
        return await look_inside(self._namespace, subscribe, None)

    async def _ring_when_told(self, notices: socket.socket) -> None:
        """Whatever it is: nothing but the devices is in that namespace."""
        await trio.lowlevel.wait_readable(notices)
        await trio.sleep(SETTLE)
        self._notifier.ring()

    async def _reconcile_all(self) -> None:
        before = self.public_keys, self.fault, self.has_wireguard
        try:
            self.has_wireguard = self.has_wireguard or await trio.to_thread.run_sync(can_encrypt)
            lack = await self._reconcile_keys() if self._epoch else BEGINS  # 0: in no cluster
            if self._wanted is None:
                self._made, self.fault = None, BEGINS
            elif self._keys is None:
                self.fault = lack
            else:
                await self._reconcile_device(self._wanted, self._keys)
        finally:  # after a fault as well: the next turn would not see that the keys are new
            if before != (self.public_keys, self.fault, self.has_wireguard):
                self._changed()

    async def _reconcile_keys(self) -> str:
        """Take the step that is due; return why that cannot be done, "" if it is."""
        try:
            if self._keys is None:
                if not self.has_wireguard:
                    return MISSING
                self._keys = await trio.to_thread.run_sync(self._read_keys)
            keys = advance(self._keys, self._epoch, time.time(), _new_key, self._listed)
            if keys is not self._keys:
                await trio.to_thread.run_sync(write_record, self._file, keys)
                self._keys = keys
                logger.info("tunnel keys changed numbers=%s", [key.number for key in keys.keys])
        except OSError as exc:
            logger.warning("tunnel keys not stored reason=%s", exc)
            return f"this host cannot store its keys for encrypted networks: {exc}"
        return ""

    def _read_keys(self) -> TunnelKeys | None:
        try:
            return read_record(self._file, TunnelKeys)
        except DamagedRecord as exc:  # nothing is lost: other nodes learn of new ones
            logger.warning("tunnel keys replaced reason=%s", exc)
            return None

    async def _reconcile_device(self, wanted: Wanted, keys: TunnelKeys) -> None:
        link = Naming().tunnel_link
        own = devices(keys, wanted.address, wanted.port, link)
        tunnel = Tunnel(
            namespace=str(self._namespace),
            devices=own,
            gone=tuple({f"{link}0", f"{link}1"} - {device.link for device in own}),
            mtu_bytes=wanted.mtu_bytes - WIREGUARD_OVERHEAD_BYTES,
            peers=wanted.peers,
        )
        if self._reclaim_at and trio.current_time() >= self._reclaim_at[0]:
            del self._reclaim_at[0]
            self._review.reset.update(peer.key for peer in wanted.peers)
        if tunnel == self._made and await trio.to_thread.run_sync(is_made, tunnel):
            if self._strangers and trio.current_time() >= self._again_at:
                again, self._strangers = tuple(sorted(self._strangers)), set()
                await make_tunnel(replace(tunnel, again=again))  # else WireGuard goes on trying
            await self._review.if_due(tunnel)
            return
        before, self._made = self._made, None
        if fault := await self._review.make(tunnel):
            if fault != self.fault:
                logger.warning("tunnel not made reason=%s", fault)
            # The keys' next step waits: it might give up the only device that works.
            self._listed = replace(self._listed, since=time.time())
        else:
            self._made = tunnel
            self._strangers |= _strangers(tunnel, before)
            self._again_at = trio.current_time() + AGAIN
            logger.info("tunnel made peers=%d", len(tunnel.peers))
        self.fault = fault


def _strangers(tunnel: Tunnel, before: Tunnel | None) -> set[str]:
    """Return the keys of the new hosts that this one greets again; of two, only one does.

    Not a new key of a known host: packets may be waiting for that handshake, and would be lost.
    """
    known = {peer.endpoint for peer in before.peers} if before else set()
    own = tunnel.devices[0].address
    return {peer.key for peer in tunnel.peers if peer.endpoint not in known and peer.address > own}


def can_encrypt() -> bool:
    """Whether this host has a WireGuard. Blocks while a directory of the PATH hangs."""
    return has_module("wireguard") or shutil.which(PROGRAM) is not None


def _new_key(number: int) -> TunnelKey:
    private, public = new_key_pair()
    return TunnelKey(number=number, private=private, public=public)


def new_key_pair() -> tuple[str, str]:
    """Return a private key and its public half, as WireGuard's tools have them."""
    key = X25519PrivateKey.generate()
    private, public = key.private_bytes_raw(), key.public_key().public_bytes_raw()
    return b64encode(private).decode(), b64encode(public).decode()


def is_made(tunnel: Tunnel) -> bool:
    """Whether the devices are there, and the routes, which go with their link or its address."""

    def look() -> bool:
        links = [socket.if_nametoindex(device.link) for device in tunnel.devices]
        static = RTMSG.pack(socket.AF_INET, 0, 0, 0, 0, RTPROT_STATIC, 0, 0, 0)
        with NetlinkSocket() as sock:
            local = read_local_routes(sock)
            own = (ip_address(device.address).packed for device in tunnel.devices)
            leads_out = bool(sock.dump(RTM_GETROUTE, static + u32(RTA_OIF, links[0])))
            return leads_out and local.issuperset(zip(own, links, strict=True))

    try:
        return run_in_netns(Path(tunnel.namespace), look)
    except OSError:
        return False


async def make_tunnel(tunnel: Tunnel) -> str:
    """Return why it could not be made, "" if it is."""
    try:
        await run_helper("overlay.tunnel", stdin=tunnel.to_json().encode())
    except HelperFailed as exc:
        return str(exc)
    return ""
