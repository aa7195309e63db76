"""Encrypted networks: what their tasks say leaves a host encrypted, or not at all. Level 4."""

from __future__ import annotations

import secrets
import select
import shutil
import signal
import socket
import subprocess
import sys
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network, ip_address
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from overlay import netns
from overlay.modules import has_module
from overlay.naming import TUNNEL_NAMESPACE, tunnel_address
from overlay.topology import Network, NetworkId, Topology
from overlay.tunnel import DISCARD_PORT, MISSING, Device, Peer, Program, Tunnel, _create, changes
from swarmlet.network.encryption import is_made
from swarmlet.runtime.syscalls import pidfd_open, pidfd_send_signal
from tests.lab import eventually
from tests.overlay.lab import (
    TIMEOUT,
    Host,
    Lab,
    Task,
    answering,
    ask_udp,
    laboratory,
    reconciling,
    run_in,
    socket_in,
    topology_of,
)

pytestmark = pytest.mark.level4

VAULT = Network(
    id=NetworkId("vault"), name="vault", vni=5002, subnet=IPv4Network("10.3.0.0/24"), encrypted=True
)
ONE, TWO = Task("one", 0, (VAULT,), 11), Task("two", 1, (VAULT,), 12)
PORT = 7948
#: A frame that begins a handshake: Ethernet, IP and UDP, and WireGuard's message.
INITIATION_BYTES = 42 + 148
#: It is in each datagram of the test, and in the answers.
SECRET = "the-word-that-nobody-may-see"


@dataclass
class Member:
    """A host with its devices: two keys, of which it uses some, the first to send with."""

    host: Host
    name: str = field(default_factory=lambda: f"wg{secrets.token_hex(4)}")
    keys: list[X25519PrivateKey] = field(
        default_factory=lambda: [X25519PrivateKey.generate(), X25519PrivateKey.generate()]
    )
    used: tuple[int, ...] = (0,)

    def peer(self, number: int) -> Peer:
        return Peer(
            key=b64encode(self.keys[number].public_key().public_bytes_raw()).decode(),
            endpoint=str(self.host.address),
            port=PORT + number,
            address=str(tunnel_address(self.host.address, number)),
        )

    def tunnel(self, *peers: Peer) -> Tunnel:
        return Tunnel(
            namespace=str(self.host.run_dir / "netns" / TUNNEL_NAMESPACE),
            devices=tuple(
                Device(
                    link=f"{self.name}{number}",
                    private_key=b64encode(self.keys[number].private_bytes_raw()).decode(),
                    port=PORT + number,
                    address=str(tunnel_address(self.host.address, number)),
                )
                for number in self.used
            ),
            gone=tuple(f"{self.name}{number}" for number in (0, 1) if number not in self.used),
            mtu_bytes=1420,
            peers=peers,
        )

    def lose(self, number: int) -> None:
        """End the program that encrypts, or remove the kernel's device."""
        link, namespace = f"{self.name}{number}", self.host.run_dir / "netns" / TUNNEL_NAMESPACE
        found = subprocess.run(["pgrep", "-f", f"foreground {link}$"], capture_output=True)
        if found.returncode:
            run_in(namespace, "ip", "link", "del", link)
        else:
            with open(pidfd_open(int(found.stdout))) as program:
                pidfd_send_signal(program.fileno(), signal.SIGKILL)
                # Its device and its port go with its last thread.
                assert select.select([program], [], [], TIMEOUT)[0]

    async def make(self, *peers: Peer, refused: str = "", again: bool = False) -> None:
        command = [f"--net={self.host.namespace}", sys.executable, "-m", "overlay.tunnel"]
        keys = tuple(peer.key for peer in peers if again)
        text = replace(self.tunnel(*peers), again=keys).to_json()
        done = await trio.run_process(
            ["nsenter", *command], stdin=text.encode(), capture_stderr=True, check=False
        )
        assert bool(done.returncode) is bool(refused), done.stderr.decode()
        assert refused in done.stderr.decode()

    def topology(self, lab: Lab, other: Host, number: int) -> Topology:
        """What the host is told: the *other* uses its key of that *number*."""
        tunnels = {other.address: tunnel_address(other.address, number)}
        return topology_of(lab, self.host, [ONE, TWO], tunnels=tunnels)


@contextmanager
def watching(host: Host) -> Iterator[socket.socket]:
    """What crosses the host's underlay, either way."""

    def listen() -> socket.socket:
        sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        sock.bind(("eth0", 0))
        return sock

    with netns.run_in_netns(host.namespace, listen) as sock:
        yield sock


def frames(sock: socket.socket) -> list[bytes]:
    sock.setblocking(False)
    found = []
    while True:
        try:
            found.append(sock.recv(1 << 16))
        except BlockingIOError:
            return found


@asynccontextmanager
async def asking(namespace: Path, address: object) -> AsyncIterator[list[int]]:
    """Ask the server at *address* every few milliseconds; yields what was not answered, at last."""
    client = trio.socket.from_stdlib_socket(socket_in(namespace, socket.SOCK_DGRAM))
    lost: list[int] = []
    ends = trio.Event()

    async def ask(*, task_status: trio.TaskStatus[None]) -> None:
        number = 0
        while not ends.is_set():
            await client.send(SECRET.encode())
            number += 1
            with trio.move_on_after(TIMEOUT) as time_limit:
                await client.recv(1000)
            if time_limit.cancelled_caught:
                lost.append(number)
            task_status.started() if number == 1 else None
            await trio.sleep(0.002)

    with client:
        await client.connect((str(address), 80))
        async with trio.open_nursery() as nursery:
            await nursery.start(ask)
            yield lost
            ends.set()


needs_wireguard = pytest.mark.skipif(
    not (has_module("wireguard") or shutil.which("wireguard-go")), reason=MISSING
)


@needs_wireguard
def test_no_device_stays_on_the_host_if_its_namespace_has_just_gone(tmp_path: Path) -> None:
    link = f"wg{secrets.token_hex(4)}"
    with laboratory(tmp_path, hosts=1) as lab:
        with pytest.raises(FileNotFoundError):
            netns.run_in_netns(lab.hosts[0].namespace, lambda: _create(link, f"{tmp_path}/gone"))
        assert link not in run_in(lab.hosts[0].namespace, "ip", "link")


@needs_wireguard
async def test_a_host_that_has_moved_leaves_its_address_in_the_tunnel_to_others(
    tmp_path: Path,
) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        host, other = lab.hosts
        member = Member(host)
        async with reconciling(host):
            await host.reconciler.converge(member.topology(lab, other, 0))
            await member.make()
            before, host.address = host.address, other.address
            await member.make()
            shown = run_in(host.run_dir / "netns" / TUNNEL_NAMESPACE, "ip", "address")
            member.used = ()
            await member.make()
    assert f"{tunnel_address(other.address, 0)}/32" in shown
    assert f"{tunnel_address(before, 0)}/32" not in shown


@needs_wireguard
async def test_only_a_peer_that_has_never_answered_is_greeted_again(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        first, second = (Member(host) for host in lab.hosts)
        async with reconciling(*lab.hosts):
            for member, peer in ((first, second), (second, first)):
                await member.host.reconciler.converge(member.topology(lab, peer.host, 0))
            one, other = first.host.sandbox("one"), TWO.address(VAULT)
            with watching(first.host) as wire:

                def handshakes() -> int:
                    return sum(len(frame) == INITIATION_BYTES for frame in frames(wire))

                try:
                    await first.make(second.peer(0))
                    await eventually(handshakes)
                    await first.make(second.peer(0), again=True)
                    await eventually(handshakes, within=4)  # WireGuard's own next try takes 5 s
                    await second.make(first.peer(0))
                    async with answering(second.host.sandbox("two"), SECRET, 80):
                        await eventually(lambda: ask_udp(one, other, 80))
                        handshakes()
                        await first.make(second.peer(0), again=True)
                        await ask_udp(one, other, 80)
                    assert not handshakes()
                finally:
                    for member in (first, second):
                        member.used = ()
                        await member.make()


@needs_wireguard
async def test_no_word_of_an_encrypted_network_leaves_in_plain_text(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        first, second = (Member(host) for host in lab.hosts)
        other = TWO.address(VAULT)
        with watching(first.host) as one_wire, watching(second.host) as other_wire:
            async with reconciling(*lab.hosts):
                for member, peer in ((first, second), (second, first)):
                    await member.host.reconciler.converge(member.topology(lab, peer.host, 0))
                one, two = first.host.sandbox("one"), second.host.sandbox("two")
                async with answering(two, SECRET, 80):
                    with pytest.raises((trio.TooSlowError, OSError)):
                        await ask_udp(one, other, 80, seconds=0.3)  # there is no device yet
                    with socket_in(first.host.namespace, socket.SOCK_DGRAM) as program:
                        program.bind(("", PORT))
                        await first.make(second.peer(0), refused=f"port {PORT}, for")
                    await first.make(second.peer(0))
                    with pytest.raises((trio.TooSlowError, OSError)):
                        await ask_udp(one, other, 80, seconds=0.3)  # the other end has none
                    await second.make(first.peer(0))
                    assert SECRET in await ask_udp(one, other, 80)

                    # Both hosts change their keys while tasks talk: nothing is lost.
                    async with asking(one, other) as lost:
                        for used in ((0, 1), (1, 0), (1,)):
                            first.used = second.used = used
                            for member, peer in ((first, second), (second, first)):
                                await member.make(*map(peer.peer, sorted(used)))
                                told = member.topology(lab, peer.host, used[0])
                                await member.host.reconciler.converge(told)
                    assert lost == []

                    # The device is lost, and comes back.
                    second.lose(1)
                    with pytest.raises((trio.TooSlowError, OSError)):
                        await ask_udp(one, other, 80, seconds=0.3)
                    with socket_in(first.host.sandbox(TUNNEL_NAMESPACE), socket.SOCK_DGRAM) as ear:
                        ear.bind(("", DISCARD_PORT))
                        ear.settimeout(TIMEOUT)
                        await second.make(first.peer(1))
                        # Until it is greeted, the other end sends by the session that is lost.
                        assert ear.recv(1) == b""
                    assert SECRET in await ask_udp(one, other, 80)
            seen = [*frames(one_wire), *frames(other_wire)]
    udp = (frame for frame in seen if frame[12:14] + frame[23:24] == b"\x08\x00\x11")
    ports = {int.from_bytes(frame[36:38]) for frame in udp}
    assert PORT in ports
    assert not any(SECRET.encode() in frame for frame in seen)
    assert 4789 not in ports


@pytest.mark.parametrize("host", ["10.0.0.5", "192.168.1.1", "100.64.0.9", "1.2.3.4", "fd00::5"])
def test_each_host_has_two_addresses_in_the_tunnel(host: str) -> None:
    inner = {tunnel_address(ip_address(host), number) for number in (0, 1)}
    assert len(inner) == 2
    assert ip_address(host).version == 6 or ip_address(host) in inner
    assert not any(a.is_multicast or a.is_loopback or a.packed[0] == 0 for a in inner)


@needs_wireguard
async def test_a_route_that_another_program_has_taken_is_missed(tmp_path: Path) -> None:
    with laboratory(tmp_path, hosts=2) as lab:
        member = Member(lab.hosts[0])
        tunnel, link = member.tunnel(), f"{member.name}0"
        async with reconciling(member.host):
            await member.host.reconciler.converge(member.topology(lab, lab.hosts[1], 0))
            try:
                for harm in (
                    f"link set {link} down",
                    f"address flush {link}",
                    f"route flush table local dev {link}",
                    "route del default",
                ):
                    await member.make()
                    assert is_made(tunnel)
                    run_in(Path(tunnel.namespace), "ip", *harm.split())
                    assert not is_made(tunnel), harm
            finally:
                member.used = ()
                await member.make()


@pytest.mark.parametrize(("age", "is_over"), [(0, False), (150, False), (200, True), (-3600, True)])
def test_a_peer_begins_anew_when_its_session_has_run_out(age: int, is_over: bool) -> None:
    told = Peer(key="key", endpoint="", port=0, address="240.0.0.1")
    found = replace(told, endpoint="198.51.100.1", port=40000)
    engine = Mock(peers=lambda: {found}, met=lambda: {"key": time.time() - age})
    assert changes(engine, [told], (), review=False) == ([], set())
    expected = ([found], {"key"}) if is_over else ([], set())
    assert changes(engine, [told], (), review=True) == expected


HANGING = """
import socket, sys
with socket.create_server(sys.argv[1], family=socket.AF_UNIX):
    print(flush=True)
    sys.stdin.read()
"""


def test_a_program_that_hangs_makes_room_for_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    monkeypatch.setattr("overlay.tunnel.SOCKETS", Path())
    monkeypatch.setattr("overlay.tunnel.SECONDS", 0.01)
    command = sys.executable, "-c", HANGING, "wg0.sock"
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        assert program.stdout is not None
        program.stdout.readline()
        with pytest.raises(OSError, match="hangs"):
            Program("wg0").peers()
    assert program.returncode == -signal.SIGKILL
