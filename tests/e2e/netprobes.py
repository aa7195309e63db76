"""Tries from inside of every container, and from the LAN, what netmodel.py says must hold.

The test's own sockets are in the containers' namespaces: a program for each of the thousands of
tries would take minutes. Everything here blocks, and is meant for a thread.
"""

from __future__ import annotations

import fcntl
import select
import socket
import struct
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import count, permutations, product
from pathlib import Path
from typing import Final, NamedTuple

from overlay import netns
from overlay.balancing import LOCAL_WEIGHT
from overlay.dns import Kind, Rcode
from overlay.rulesets import RESOLVER_ADDRESS
from tests.e2e import netmodel
from tests.e2e.client import REQUEST
from tests.e2e.netmodel import BRIDGE, PORTS, TARGETS, Member, Virtual, World
from tests.overlay.test_isolation import frame_of

#: Seconds that one look waits for what must arrive. What is later fails that look, not the test.
ARRIVES_WITHIN: Final = 2.0
#: Datagrams between two readings of the sockets: their buffers are small.
BATCH: Final = 50
#: Source ports that are the same at each look, as of a client that never closes its socket: the
#: kernels remember where its datagrams went, and must forget that when the task is gone.
LASTING: Final = 20_000
_GET_ADDRESS, _GET_MAC = 0x8915, 0x8927  # netdevice(7)
_OUTSIDE: Final = Member("", "the LAN", "", {})


class Leak(Exception):
    """Somebody heard what he must not. That is not waited out."""


class Link(NamedTuple):
    name: str
    mac: str
    address: str


@dataclass(frozen=True)
class Scene:
    """A swarm that says it has what was asked for."""

    world: World
    members: Sequence[Member]
    virtual: Virtual
    namespaces: Mapping[Member, Path]
    hosts: Mapping[str, str]  # their addresses
    lan: Path
    client: str  # the address there
    client_ipv6: str


@dataclass
class _Datagram:
    about: str
    hearers: Collection[Member]  # one of them must hear it, and nobody else
    source: str = ""  # which he must see
    is_secret: bool = False
    heard_by: list[Member] = field(default_factory=list)


class Ears(ExitStack):
    """A server of UDP in each namespace. They outlast a look, so that the daemons find them."""

    def __init__(self) -> None:
        super().__init__()
        self._sockets: dict[int, socket.socket] = {}

    def here(self) -> socket.socket:
        namespace = Path("/proc/thread-self/ns/net").stat().st_ino
        if namespace not in self._sockets:
            ear = self.enter_context(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM))
            ear.bind(("::", TARGETS["udp"]))
            ear.setblocking(False)
            self._sockets[namespace] = ear
        return self._sockets[namespace]


def faults_of(scene: Scene, ears: Ears) -> list[str]:
    """Return what does not hold. Raises Leak, and OSError if a container has just ended."""
    return netns.run_in_thread(lambda: list(_Look(scene, ears).faults()))


class _Look:
    """Its thread goes from one namespace to the other."""

    def __init__(self, scene: Scene, ears: Ears) -> None:
        self._scene, self._ear_here = scene, ears.here
        self._places = {**scene.namespaces, _OUTSIDE: scene.lan}
        self._ears: dict[socket.socket, Member] = {}
        self._links: dict[Member, list[Link]] = {}
        self._sent: dict[bytes, _Datagram] = {}
        self._faults: list[str] = []
        self._numbers = count(time.monotonic_ns())  # no look takes the last one's for its own
        self._ports = count(LASTING + 100 + time.monotonic_ns() // 10**6 % 9000)
        self._spread: list[tuple[str, set[Member], list[_Datagram]]] = []

    def faults(self) -> Iterator[str]:
        members = self._scene.members
        for member in self._places:
            netns.enter(self._places[member])
            self._links[member] = list(_links())
            self._ears[self._ear_here()] = member
        # What must not arrive is sent first.
        for speak in (self._forge, self._to_addresses, self._to_services, self._to_ports):
            for member in members:
                netns.enter(self._places[member])
                speak(member)
        netns.enter(self._scene.lan)
        self._to_ports(_OUTSIDE)
        self._wait()
        # Afterwards: the daemons pass these on in their own time, and would take others' turns.
        for speakers in ([_OUTSIDE], members):
            if self._faults or any(self._lost()):
                break  # this look has failed already
            for member in speakers:
                netns.enter(self._places[member])
                self._to_ports(member, by_ipv6=True)
            self._wait()
        yield from self._faults
        yield from self._lost()
        scene = self._scene
        names = {
            network: netmodel.names_on(scene.world, members, scene.virtual, network)
            for network in scene.world.networks
        }
        for member in members:
            netns.enter(self._places[member])
            yield from _wrong_names(member, netmodel.answers_for(member, names))
        if not self._faults and not any(self._lost()):  # each connection would wait in vain
            yield from self._wrong_pages()
        self._hear()

    # Datagrams.

    def _note(self, datagram: _Datagram) -> bytes:
        text = str(next(self._numbers)).encode()
        self._sent[text] = datagram
        if len(self._sent) % BATCH == 0:
            self._hear()
        return text

    def _send(self, datagram: _Datagram, address: str, port: int, *, own_port: int = 0) -> None:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        text = self._note(datagram)
        # What is refused on the way out does not arrive either.
        with socket.socket(family, socket.SOCK_DGRAM) as sock, suppress(OSError):
            sock.bind(("", own_port))
            sock.sendto(text, (address, port))

    def _hear(self) -> None:
        for ear in select.select(list(self._ears), [], [], 0)[0] if self._ears else ():
            with suppress(BlockingIOError):
                while True:
                    text, (source, *_) = ear.recvfrom(100)
                    if datagram := self._sent.get(text):
                        self._judge(datagram, self._ears[ear], source.removeprefix("::ffff:"))

    def _judge(self, datagram: _Datagram, hearer: Member, source: str) -> None:
        datagram.heard_by.append(hearer)
        if hearer not in datagram.hearers:
            if datagram.is_secret:
                raise Leak(f"{datagram.about}: heard by {hearer}, from {source}")
            self._faults.append(f"{datagram.about}: heard by {hearer}")
        elif datagram.source not in ("", source):
            self._faults.append(f"{datagram.about}: came from {source}")

    def _wait(self) -> None:
        until = time.monotonic() + ARRIVES_WITHIN
        sent = self._sent.values()
        self._hear()
        while time.monotonic() < until and any(one.hearers and not one.heard_by for one in sent):
            time.sleep(0.01)
            self._hear()

    def _lost(self) -> Iterator[str]:
        for one in self._sent.values():
            if one.hearers and len(one.heard_by) != 1:
                yield f"{one.about}: heard {len(one.heard_by)} times"
        for about, wanted, datagrams in self._spread:
            if idle := wanted - {hearer for one in datagrams for hearer in one.heard_by}:
                yield f"{about}: nothing for {sorted(map(str, idle))}"

    def _to_addresses(self, member: Member) -> None:
        """To each address of each other one, also those for published ports and the way out."""
        members = self._scene.members
        every = {link.address for other in members for link in self._links[other]}
        every |= {a for other in members for both in other.addresses.values() for a in both}
        own = {a for both in member.addresses.values() for a in both}
        for address in sorted(every - own - {link.address for link in self._links[member]}):
            datagram = _Datagram(f"{member} to {address}", (), is_secret=True)
            for other, network in product(members, member.addresses):
                if netmodel.meet(member, other, network) and address in other.addresses[network]:
                    datagram.hearers = (other,)
                    datagram.source = member.addresses[network][":" in address]
            self._send(datagram, address, TARGETS["udp"])
        out = [_OUTSIDE] if netmodel.goes_out(self._scene.world, member) else []
        source = self._scene.hosts[member.host]
        datagram = _Datagram(f"{member} to the LAN", out, source, is_secret=True)
        self._send(datagram, self._scene.client, TARGETS["udp"])

    def _to_each(self, about: str, hearers: set[Member], to: tuple[str, int], source: str) -> None:
        """Connections take turns, and no task has more in a round than one on the same host."""
        datagrams = [_Datagram(about, hearers, source) for _ in range(LOCAL_WEIGHT * len(hearers))]
        for datagram in datagrams:
            self._send(datagram, *to, own_port=next(self._ports))
        self._spread.append((about, hearers, datagrams))

    def _to_services(self, member: Member) -> None:
        for (service, network), both in self._scene.virtual.items():
            is_there = network in member.addresses
            tasks = {task for task in self._scene.members if task.owner == service and is_there}
            for address in both:
                about, to = f"{member} to {service} at {address}", (address, TARGETS["udp"])
                # A task that is given its own datagram sees another sender.
                is_seen = is_there and member not in tasks
                source = member.addresses[network][":" in address] if is_seen else ""
                self._to_each(about, tasks, to, source)
                lasting = _Datagram(f"{about}, as ever", tasks, source, is_secret=not is_there)
                self._send(lasting, *to, own_port=LASTING)

    def _to_ports(self, member: Member, *, by_ipv6: bool = False) -> None:
        scene = self._scene
        is_outside = member is _OUTSIDE
        goes_out = netmodel.goes_out_by_ipv6 if by_ipv6 else netmodel.goes_out
        can = is_outside or goes_out(scene.world, member)
        for number, (host, port) in enumerate(product(scene.hosts, PORTS)):
            address = netmodel.ipv6_of(host) if by_ipv6 else scene.hosts[host]
            behind = netmodel.behind_port(scene.world, scene.members, host, port) if can else set()
            about = f"{member} to port {port} of {host} at {address}"
            if is_outside:
                seen = scene.client_ipv6 if netmodel.see_ipv6(scene.world, behind) else ""
                self._to_each(about, behind, (address, port), seen if by_ipv6 else scene.client)
            # A flow of IPv6 that began before the daemon found the server stays with the proxy.
            source = scene.client if is_outside and not by_ipv6 else ""
            lasting = _Datagram(f"{about}, as ever", behind, source)
            self._send(lasting, address, port, own_port=LASTING + 1 + number)

    def _forge(self, member: Member) -> None:
        """Frames of its own making by each of its interfaces, as NET_RAW allows.

        It passes for another one on a network of its own, and for a member of one that it is not
        on. Those go to the victim's MAC, and to everybody who might pass them on.
        """
        members = self._scene.members
        with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sock:
            for network in self._scene.world.networks:
                there = [one for one in members if network in one.addresses and one != member]
                # Whoever meets the victim elsewhere can send to all of its addresses there.
                pairs = [
                    (posed, victim)
                    for posed, victim in permutations(there, 2)
                    if network in member.addresses
                    or not any(netmodel.meet(member, victim, n) for n in victim.addresses)
                ]
                for posed, victim in pairs[:: len(pairs) // 2 + 1]:
                    source, target = (one.addresses[network][0] for one in (posed, victim))
                    macs = [link.mac for link in self._links[posed] if link.address == source]
                    to = {link.mac for one in there for link in self._links[one]}
                    to |= {*_neighbours(), "ff:ff:ff:ff:ff:ff"}
                    for link in self._links[member]:
                        own = [] if network in member.addresses else [link.mac]
                        about = f"{member} by {link.name} as {posed} to {victim} on {network}"
                        text = self._note(_Datagram(about, (), is_secret=True))
                        for from_mac, to_mac in product(macs + own, to):
                            frame = frame_of(to_mac, from_mac, source, target, text, TARGETS["udp"])
                            with suppress(OSError):
                                sock.sendto(frame, (link.name, 0))

    # The containers' own servers.

    def _wrong_pages(self) -> Iterator[str]:
        """Answers find their way back, and where nobody is behind an address it refuses."""
        scene = self._scene
        for member in scene.members:
            netns.enter(self._places[member])
            for (service, network), both in scene.virtual.items():
                if network in member.addresses:
                    tasks = [task for task in scene.members if task.owner == service]
                    yield from _wrong_page(f"{member} at {service}", both[-1], 80, tasks)
        netns.enter(scene.lan)
        for (host, address), port in product(scene.hosts.items(), PORTS):
            behind = netmodel.behind_port(scene.world, scene.members, host, port)
            by_kernel = netmodel.see_ipv6(scene.world, behind)
            for one, is_seen in (address, True), (netmodel.ipv6_of(host), by_kernel):
                yield from _wrong_page(f"the LAN at {host}", one, port, behind, is_seen=is_seen)


def _wrong_page(
    about: str, address: str, port: int, servers: Collection[Member], *, is_seen: bool = False
) -> Iterator[str]:
    """*is_seen*: the server must see the client's own address."""
    try:
        with socket.create_connection((address, port), ARRIVES_WITHIN) as sock:
            sock.sendall(REQUEST)
            page = b"".join(iter(lambda: sock.recv(4096), b"")).decode().rpartition("\r\n")[2]
            said, _, client = page.strip().partition(" ")
            if is_seen and client.strip("[]").removeprefix("::ffff:") != sock.getsockname()[0]:
                said += f" takes the client for {client}"
    except ConnectionRefusedError:
        said = "refused"
    except OSError as exc:
        said = repr(exc)
    if said not in ([server.id[:12] for server in servers] or ["refused"]):
        yield f"{about}, {address} port {port}: {said}"


def _links() -> Iterator[Link]:
    """The interfaces of this thread's namespace that have an address of IPv4."""
    with socket.socket() as sock:
        for _, name in socket.if_nameindex():
            request = struct.pack("40s", name.encode())
            with suppress(OSError):
                address = socket.inet_ntoa(fcntl.ioctl(sock, _GET_ADDRESS, request)[20:24])
                if name != "lo":
                    yield Link(name, fcntl.ioctl(sock, _GET_MAC, request)[18:24].hex(":"), address)


def _neighbours() -> list[str]:
    """The MACs that this thread's namespace has learned, such as its gateway's."""
    rows = Path("/proc/thread-self/net/arp").read_text().splitlines()[1:]
    return [row.split()[3] for row in rows]


# Names.


def _wrong_names(member: Member, answers: Mapping[str, list[set[str]]]) -> Iterator[str]:
    if not member.addresses.keys() - {BRIDGE}:
        return
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(ARRIVES_WITHIN)
        sock.connect((RESOLVER_ADDRESS, 53))
        for name, allowed in answers.items():
            code, found = _resolve(sock, name, Kind.A)
            if allowed:
                found |= _resolve(sock, name, Kind.AAAA)[1]
            if (code, found) not in ([(0, one) for one in allowed] or [(Rcode.NXDOMAIN, set())]):
                yield f"{member} asks for {name}: code {code}, {found}; not one of {allowed}"


def _resolve(sock: socket.socket, name: str, kind: Kind) -> tuple[int, set[str]]:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack("!6H", 1, 0x0100, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, kind, 1)
    sock.send(query)
    reply = sock.recv(4096)
    family, size = (socket.AF_INET, 4) if kind is Kind.A else (socket.AF_INET6, 16)
    # Each record has a pointer to the question's name, and ten bytes before its address.
    starts = range(len(query) + 12, len(reply), 12 + size)
    return reply[3] & 0xF, {socket.inet_ntop(family, reply[at : at + size]) for at in starts}
