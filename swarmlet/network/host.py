"""Observes what this host has apart from us: its programs' ports, its addresses and its disk.

A shell around host.py, overlay/sockets.py and overlay/hostaddresses.py. It looks every second.
"""

from __future__ import annotations

import logging
import math
import socket
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from ipaddress import IPv6Address
from pathlib import Path

import trio

from overlay.hostaddresses import HostPrefix, read_host_prefixes, read_links_ipv6
from overlay.modules import has_module
from overlay.monitor import ADDRESSES, ADDRESSES_6, LINKS, ROUTES, ROUTES_6, messages, subscribed
from overlay.naming import Naming
from overlay.publishing import runs
from overlay.rtnetlink import ROUTE
from overlay.sockets import Socket, has_sctp, read_listeners
from overlay.topology import HostPort, IPNetwork, Listener, Protocol
from swarmlet.cluster.session import HeldPort, HostView
from swarmlet.cluster.session import HostPrefix as SurroundingView
from swarmlet.engine.cdifiles import read_registry
from swarmlet.engine.host import disk_fault, emulated, low_resources
from swarmlet.files.bootid import boot_id
from swarmlet.files.trees import remove_all
from swarmlet.model.subnets import OF_BRIDGE
from swarmlet.network.interfaces import is_lost
from swarmlet.network.local import ports_without_address
from swarmlet.network.sockets import sockets_of
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate
from swarmlet.util.waiting import Notifier, sleep_about

logger = logging.getLogger(__name__)

#: Debian's packages make this file when an update takes effect only after a reboot.
REBOOT_REQUIRED = Path("/run/reboot-required")

# Which ports belong to programs of this host, after several looks.
#
# Published ports are translated before any program sees a packet, so without this a service could
# take a port from a program that has it: SSH from its users, or gossip from this swarm. The other
# way round, only root's programs take a port that was published first.


#: Seconds for which a port stays its program's when that has closed it: it may be restarting.
RELEASE = 5.0
#: Seconds for which a program that came late stays behind when the port is no longer published:
#: a task that is replaced, or a container that restarts, publishes it again.
BEHIND = 60.0


@dataclass(frozen=True, slots=True, order=True)
class Holder:
    """A user other than root who listens on a port."""

    protocol: str
    port: int
    uid: int


@dataclass(frozen=True, slots=True)
class Holders:
    """Those who had their ports before these were published. It is stored while any port is."""

    first: tuple[Holder, ...] = ()


class Precedence:
    """Which program was first at a published port. Mutable; one owner steps it.

    It goes by the user and not by the socket, so that a program keeps its port through a restart.
    """

    def __init__(self, stored: Holders | None = None) -> None:
        """With *stored* ones, the first ports were published before this daemon began."""
        self._first = set(stored.first if stored else ())
        self._resumes = stored is not None
        self._published: frozenset[tuple[str, int]] = frozenset()
        self._late: dict[Holder, float] = {}  # when each was last seen at a published port

    @property
    def to_store(self) -> Holders | None:
        return Holders(tuple(sorted(self._first))) if self._published else None

    def publish(self, ports: frozenset[tuple[str, int]], found: Collection[Socket]) -> None:
        """These *ports* are published from now on, while *found* listen."""
        if not self._resumes:
            there = {_holder(one) for one in found if one.uid} - self._late.keys()
            self._first |= {one for one in there if (one.protocol, one.port) not in self._published}
        self._first = {one for one in self._first if (one.protocol, one.port) in ports}
        self._published, self._resumes = ports, False

    def heeded(self, found: Collection[Socket], now: float) -> list[Socket]:
        """Return *found* without those of users who came after their port was published."""
        others = {_holder(one) for one in found if one.uid} - self._first
        self._late = {one: at for one, at in self._late.items() if now - at < BEHIND}
        self._late |= {one: now for one in others if (one.protocol, one.port) in self._published}
        return [one for one in found if not one.uid or _holder(one) not in self._late]


def _holder(socket: Socket) -> Holder:
    return Holder(socket.listener.protocol.value, socket.listener.port, socket.uid)


class Memory:
    """Mutable; one owner steps it."""

    def __init__(self) -> None:
        self._seen_at: dict[Listener, float] = {}
        self._before: frozenset[Listener] = frozenset()
        self._looked_at = -math.inf

    def forget(self, ports: Collection[tuple[str, int]]) -> None:
        """Free *ports*, (protocol, port), that programs have closed: they are to be published."""
        for one in [one for one in self._seen_at if (one.protocol.value, one.port) in ports]:
            del self._seen_at[one]

    def step(self, found: Collection[Listener], now: float) -> frozenset[Listener]:
        """Return what is held, when *found* is what listens at *now*.

        A program that asks something by UDP has a port for a moment: that is not held before the
        second look, unless there was none for long.
        """
        before, self._before = self._before, frozenset(found)
        is_late, self._looked_at = now - self._looked_at >= RELEASE, now
        for one in self._before:
            if is_late or one in before or one.protocol is not Protocol.UDP:
                self._seen_at[one] = now
        for one in [one for one, at in self._seen_at.items() if now - at >= RELEASE]:
            del self._seen_at[one]
        return frozenset(self._seen_at)


# What a published port needs of this host's kernel.


def missing_protocols() -> tuple[str, ...]:
    """Return what no port of this host can have. A module that is at hand is not loaded for it."""
    return () if has_module("sctp") or has_sctp() else ("sctp",)


def check_protocols(ports: Iterable[tuple[int, str]]) -> None:
    """Raises UnusableTemplate if one of *ports*, (number, protocol), cannot be served here."""
    port = next((number for number, protocol in ports if protocol == "sctp"), None)
    if port is not None and not has_sctp():
        raise UnusableTemplate(f"port {port}/sctp: the kernel of this host has no SCTP")


#: Seconds between two looks at the ports, and how many of those for one at the addresses.
LOOK, LOOKS, LOOKS_MAX = 1.0, 5, 600
PROC = Path("/proc")
NAMING = Naming()
#: What is told to the leader, at most.
PORTS_MAX, PREFIXES_MAX = 500, 200
#: A subnet of no more addresses is a line to one peer, of which a VPN server has hundreds.
LINE_ADDRESSES = 4
#: The first port that the kernel gives to clients: most UDP sockets from there on are no servers.
EPHEMERAL = 32_768
HOLDERS_FILE = "port-holders"
ALL_OF_IPV6 = IPv6Address("::")


class HostObserver:
    """*changed* rings when another program has a port that is published, or addresses changed."""

    def __init__(
        self,
        gateway: IPNetwork,
        state_dir: Path,
        own: Callable[[], frozenset[int]] = frozenset,
        advertised: Callable[[], str] = str,
    ) -> None:
        """*gateway* is where the containers have their way out: taken as well. *own* gives the
        inodes of sockets that are ours: no other program has those ports."""
        self._gateway = gateway
        self._state_dir = str(state_dir)
        self._advertised = advertised  # "" outside of a swarm
        self._disk_fault = ""
        self._low = False, False  # the disk, and the memory
        self._boot = "", False  # its ID, and whether the operating system asks for another
        self.own_sockets = own
        self._yielding: frozenset[Listener] = frozenset()
        self._memory = Memory()
        self._precedence = Precedence()
        self._holders_file = state_dir / HOLDERS_FILE
        self._stored: Holders | None = None
        self._inodes: dict[Listener, int] = {}
        self._published: frozenset[tuple[str, int]] = frozenset()
        self._programs: dict[int, str] = {}
        self.containers: tuple[HostPort, ...] = ()  # of standalone ones: theirs like a program's
        self.sandboxes = 0  # how many of those have a network
        self.bridges: frozenset[IPNetwork] = frozenset()  # of this host's own networks
        self.present: frozenset[Listener] = frozenset()  # at the last look
        self.listeners: frozenset[Listener] = frozenset()  # with those that may be back soon
        self.networks: frozenset[HostPrefix] = frozenset()
        # Apart from those: a bridge may well have a piece of its LAN's IPv6 prefix.
        self._links_ipv6: frozenset[HostPrefix] = frozenset()
        self._ingress_ipv6: IPNetwork | None = None
        self.overlap: HostPrefix | None = None  # this host's own addresses in that subnet
        self._devices: tuple[str, ...] = ()
        self._lacks: tuple[str, ...] = ()
        self._emulates: tuple[str, ...] = ()
        #: Reads the ports that the administrator has reserved; called in a thread.
        self.read_reserved: Callable[[], Iterable[int]] = tuple
        self._reserved: tuple[tuple[int, int], ...] = ()
        self._notices: socket.socket | None = None  # of links, addresses and routes, while run()
        self._is_stale = True  # one has come since *networks* were read
        self._reading = trio.Lock()
        self.is_log_short: Callable[[], bool] = bool  # as in HostView
        self.view = HostView()
        self.changed = Notifier()

    async def load(self) -> None:
        """Read who was first at the published ports; after a restart no look could tell."""
        try:
            self._stored = await trio.to_thread.run_sync(read_record, self._holders_file, Holders)
        except (DamagedRecord, OSError) as exc:
            logger.warning("holders of ports not read reason=%s", exc)
        self._precedence = Precedence(self._stored)

    async def store(self) -> None:
        """Write that down, if it has changed."""
        if (holders := self._precedence.to_store) == self._stored:
            return
        try:
            if holders is None:
                await trio.to_thread.run_sync(remove_all, self._holders_file)
            else:
                await trio.to_thread.run_sync(write_record, self._holders_file, holders)
        except OSError as exc:
            logger.warning("holders of ports not stored reason=%s", exc)
        self._stored = holders  # after a failure too: each pass would log it again

    async def run(self) -> None:
        """Look again and again, until cancelled."""
        self._lacks = await trio.to_thread.run_sync(missing_protocols)
        with suppress(OSError):  # then each look reads all
            self._notices = subscribed(ROUTE, LINKS | ADDRESSES | ADDRESSES_6 | ROUTES | ROUTES_6)
        try:
            await self._keep_looking()
        finally:
            if self._notices is not None:
                self._notices.close()
            self._notices = None

    async def _keep_looking(self) -> None:
        while True:
            began = trio.current_time()
            await self.look_at_networks(anyway=True)  # some routes go without a notice
            await trio.to_thread.run_sync(self._read_files)
            took = trio.current_time() - began
            # A router may have a million routes: at most a hundredth of the time goes into them.
            until = trio.current_time() + min(max(LOOKS * LOOK, 100 * took), LOOKS_MAX * LOOK)
            while trio.current_time() < until:
                began = time.thread_time()
                self.look_at_ports()
                took = time.thread_time() - began
                await self._tell()
                # A media server has thousands of ports. One look without a port must not free it.
                await sleep_about(min(max(LOOK, 100 * took), RELEASE - LOOK))

    def _read_files(self) -> None:
        """Blocks. One thread does all of it, since handing over costs more than each part."""
        self._disk_fault = disk_fault(self._state_dir, self._disk_fault)
        self._low = low_resources(self._state_dir, self._low)
        self._devices = read_registry().names
        self._emulates = emulated()
        self._boot = boot_id(), REBOOT_REQUIRED.exists()
        self._reserved = tuple(runs(self.read_reserved()))

    async def look(self) -> HostView:
        """Look at all of it now, before ports or addresses are given out."""
        await self.look_at_networks()
        self.look_at_ports()
        await self._tell()
        return self.view

    def let_yield(self, listeners: frozenset[Listener]) -> None:
        """Have these *listeners* of the daemon give way to what is published at their ports."""
        self._yielding = listeners

    @property
    def disputed(self) -> frozenset[Listener]:
        """The listeners at ports that are published here."""
        return frozenset(
            one for one in self.listeners if (one.protocol.value, one.port) in self._published
        )

    def look_at_ports(self, published: frozenset[tuple[str, int]] | None = None) -> None:
        """See which ports are in use: half a millisecond.

        *published* are those that clients find containers at from now on, (protocol, port).
        """
        before = self.disputed
        if published is not None:
            self._memory.forget(published - self._published)
            self._published = published
        try:
            found = read_listeners(ipv6=True, besides=self.own_sockets())
            if published is not None:
                self._precedence.publish(published, found)
            heeded = self._precedence.heeded(found, trio.current_time())
            sockets = {s.listener: s.inode for s in heeded}
            for listener in self._yielding:
                sockets.pop(listener, None)
            for one in [one for one in sockets if one.address is None]:
                sockets.pop(replace(one, address=ALL_OF_IPV6), None)  # sshd has both: told once
        except OSError as exc:
            logger.warning("ports of the host not read reason=%s", exc)
            return
        self._inodes |= sockets
        self.present = frozenset(sockets)
        self.listeners = self._memory.step(self.present, trio.current_time())
        self._inodes = {one: self._inodes[one] for one in self.listeners}
        if self.disputed != before:
            self.changed.ring()

    def programs_now(self) -> Collection[Listener]:
        """Look, and return the listeners that a port published now could collide with."""
        self.look_at_ports()
        return {one for one in self.present if serves(one) or one in self.listeners}

    async def look_at_networks(self, *, anyway: bool = False) -> None:
        """Read them if the kernel has told of a change: reading lists every container's link."""
        async with self._reading:
            try:
                self._is_stale |= self._notices is None or bool(list(messages(self._notices)))
                if not (self._is_stale or anyway):
                    return
                found = await trio.to_thread.run_sync(read_host_prefixes, NAMING)
                self._links_ipv6 = await trio.to_thread.run_sync(read_links_ipv6, NAMING)
            except OSError as exc:
                logger.warning("addresses of the host not read reason=%s", exc)
                return
            self._is_stale = False
        self._find_overlap()
        if found != self.networks:
            self.networks = found
            self.changed.ring()

    def watch_ingress(self, subnet_ipv6: IPNetwork | None) -> None:
        """Keep *overlap* up to date for that subnet. A host may get its addresses later."""
        if subnet_ipv6 != self._ingress_ipv6:
            self._ingress_ipv6 = subnet_ipv6
            with suppress(OSError):  # look_at_networks() says why
                self._links_ipv6 = read_links_ipv6(NAMING)
            self._find_overlap()

    def _find_overlap(self) -> None:
        ingress = self._ingress_ipv6
        within = (one for one in self._links_ipv6 if ingress and one.subnet.overlaps(ingress))
        if (found := min(within, key=str, default=None)) != self.overlap:
            if found:
                logger.warning("ingress network overlaps the host's IPv6 own=%s", found)
            self.overlap = found
            self.changed.ring()

    def note_shutdown(self) -> None:
        self.view = replace(self.view, shuts_down=True)

    async def _tell(self) -> None:
        """Make the leader's view of this host, with the names of programs that are in the way."""
        in_the_way = {self._inodes[one] for one in self.disputed}
        if unknown := in_the_way - self._programs.keys():
            names = await trio.to_thread.run_sync(programs_of, unknown)
            self._programs |= {inode: names.get(inode, "") for inode in unknown}
        self._programs = {i: name for i, name in self._programs.items() if i in in_the_way}
        disputed = self.disputed  # there may have been another look meanwhile
        ports = [
            HeldPort(
                protocol=one.protocol.value,
                port=one.port,
                address=str(one.address or ""),
                program=self._programs.get(self._inodes[one], ""),
            )
            for one in sorted(self.listeners, key=lambda one: (one not in disputed, str(one)))
            if one in disputed or (one in self.present and not one.address and serves(one))
        ]
        ports[len(disputed) : len(disputed)] = [
            HeldPort(
                protocol=port.protocol.value,
                port=port.port,
                address=str(port.within.network_address)
                if port.within and port.within.prefixlen
                else "",
                program=f"container {port.sandbox[:SHORT_ID]}",
            )
            for port in self.containers[:PORTS_MAX]
        ]
        view = HostView(
            ports=tuple(ports[:PORTS_MAX]),
            surroundings=_to_tell(self._gateway, self.bridges, self.networks, self._links_ipv6),
            disk_fault=self._disk_fault,
            devices=self._devices,
            lacks=self._lacks,
            bridge_ports=self.sandboxes + ports_without_address(self._gateway),
            lacks_address=is_lost(self._advertised()),
            shuts_down=self.view.shuts_down,
            emulates=self._emulates,
            reserved=self._reserved[:PORTS_MAX],
            is_log_short=self.is_log_short(),
            is_disk_low=self._low[0],
            is_memory_low=self._low[1],
            boot_id=self._boot[0],
            needs_reboot=self._boot[1],
        )
        if view != self.view:
            self.view = view
            self.changed.ring()


@lru_cache(maxsize=1)
def _to_tell(
    gateway: IPNetwork, bridges: frozenset[IPNetwork], *networks: frozenset[HostPrefix]
) -> tuple[SurroundingView, ...]:
    """Return those that a network of the swarm would most likely overlap: private and large."""

    def rank(one: HostPrefix) -> tuple[bool, bool, int, str]:
        is_lan = one.is_link and one.subnet.num_addresses > LINE_ADDRESSES
        is_public = one.subnet.version == 4 and one.subnet.network_address.is_global
        return is_public, not is_lan, one.subnet.prefixlen, str(one)

    ranked = sorted({HostPrefix(gateway, NAMING.gateway_link)}.union(*networks), key=rank)
    ranked += sorted((HostPrefix(subnet, OF_BRIDGE) for subnet in bridges), key=rank)
    return tuple(
        SurroundingView(subnet=str(one.subnet), interface=one.interface, is_link=one.is_link)
        for one in ranked[:PREFIXES_MAX]
    )


def serves(one: Listener) -> bool:
    """Whether that is a server's port, and not a client's."""
    return one.protocol is not Protocol.UDP or one.port < EPHEMERAL


def programs_of(inodes: Collection[int]) -> dict[int, str]:
    """Return who has the sockets *inodes*, as `sshd (pid 812)`. Sync: it goes through /proc."""
    found: dict[int, str] = {0: "the kernel"}
    for process in PROC.iterdir():
        if not process.name.isdigit():
            continue
        with suppress(OSError):  # it has ended
            for inode in sockets_of(int(process.name)):
                if inode in inodes and inode not in found:
                    name = (process / "comm").read_text(errors="replace").strip()
                    found[inode] = f"{name} (pid {process.name})"
    return found
