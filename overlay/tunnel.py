"""The WireGuard device of this host, through which the packets of its encrypted networks go.

A short process, `python -m overlay.tunnel`, which is told by JSON how the device shall be, makes it
so and ends. It uses pyroute2, which costs 12 MB: no daemon should have that in its memory for a
device that changes when nodes come and go.

The device is in a namespace that has no other way out (naming.TUNNEL_NAMESPACE), and so is the end
of every encrypted network's VXLAN. What cannot be encrypted has nowhere to go: not before there is
a device, not when it is lost, not to a host whose key is unknown. Only the device's own socket is
in the host's namespace, for it stays where the device was made.

The kernel's WireGuard is taken, or else wireguard-go, a program that does the same for a tun
device. That runs on by itself, as the containers do while the daemon restarts.

A device has one key for ever. When that is to change, a second device joins it, with a port and an
address in the tunnel of its own. Others send to either while they learn of it; then one route leads
to the new one, and the old one goes. So a change of keys loses no packet.

A second device, the NAT tunnel, is in the host's own namespace: hosts that can only dial out are
reached by it (swarmlet/network/natpeers.py).
"""

from __future__ import annotations

import errno
import json
import os
import signal
import socket
import struct
import subprocess
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Protocol

lazy from pyroute2 import IPRoute, NetlinkError, WireGuard

from overlay import netns
from overlay.hostaddresses import read_local_routes
from overlay.rtnetlink import NetlinkSocket

PROGRAM = "wireguard-go"
#: Where it listens for its configuration, in the text format of WireGuard's user-space API.
SOCKETS = Path("/var/run/wireguard")
SECONDS = 10.0
#: So long after a handshake WireGuard drops its keys (Reject-After-Time).
SESSION_SECONDS = 180
#: Nothing listens there (RFC 863).
DISCARD_PORT = 9
#: Seconds between two questions whether it has begun.
PAUSE = 0.02
MISSING = (
    "this host's kernel has no WireGuard: `apt-get install wireguard-go`, or boot a kernel that "
    "has it, as Debian's"
)
RTPROT_STATIC = 4  # linux/rtnetlink.h
HOST = Path("/proc/self/ns/net")


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """Another host: its public key (Base64), where it is, and its address in the tunnel.

    One without an *endpoint* is found by its own packets. *beyond* are addresses of hosts that it
    passes packets on to; it hears of us every *keepalive* seconds, if that is not 0.
    """

    key: str
    endpoint: str
    port: int
    address: str
    beyond: tuple[str, ...] = ()
    keepalive: int = 0

    @property
    def addresses(self) -> tuple[str, ...]:
        return self.address, *self.beyond

    def is_like(self, known: Peer | None) -> bool:
        """Whether the device has it already, as *known*."""
        return (
            known is not None
            and sorted(known.addresses) == sorted(self.addresses)
            and known.keepalive == self.keepalive
            and (not self.endpoint or (known.endpoint, known.port) == (self.endpoint, self.port))
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Device:
    """One of this host's own: its private key, UDP port, and address in the tunnel."""

    link: str
    private_key: str
    port: int
    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Tunnel:
    """What shall be in the *namespace*. Packets leave by the first of *devices*; *gone* has links
    that are not needed any more. *route* says which packets those are; unless
    *route_mtu_bytes* is 0, none of them is larger, but for those that measure a path.

    Peers with the keys in *again* are removed and added if they have never answered: see greet().
    So are those in *reset*, and in a *review* those whose session has run out: see changes().
    """

    namespace: str
    devices: tuple[Device, ...]
    gone: tuple[str, ...]
    mtu_bytes: int
    peers: tuple[Peer, ...]
    route: str = "default"
    again: tuple[str, ...] = ()
    review: bool = False
    route_mtu_bytes: int = 0
    reset: tuple[str, ...] = ()

    def to_json(self) -> str:
        return json.dumps(asdict(self))


class Engine(Protocol):
    """What encrypts: the kernel, or a program."""

    def peers(self) -> set[Peer]:
        """Return the peers that it has."""
        ...

    def met(self) -> dict[str, int]:
        """Return by their keys when the last handshake succeeded, in Unix time, if any has."""
        ...

    def set_up(self, device: Device, new: Iterable[Peer], gone: Iterable[str]) -> None:
        """Add or change the peers *new*, and remove the keys *gone*.

        The others it does not touch: for a moment it would take nothing from them.
        """
        ...


class Kernel:
    """To be used within the namespace of the device *link*."""

    def __init__(self, link: str) -> None:
        self._link = link
        self._socket = WireGuard()

    def peers(self) -> set[Peer]:
        return {
            Peer(
                key=_text(peer.get_attr("WGPEER_A_PUBLIC_KEY")),
                endpoint=str(endpoint.get("addr", "")),
                port=int(endpoint.get("port", 0)),
                address=addresses[0],
                beyond=tuple(addresses[1:]),
                keepalive=int(peer.get_attr("WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL") or 0),
            )
            for peer in self._listed()
            for endpoint in [peer.get_attr("WGPEER_A_ENDPOINT") or {}]
            for addresses in [
                _addresses(a["addr"] for a in peer.get_attr("WGPEER_A_ALLOWEDIPS") or ())
            ]
        }

    def met(self) -> dict[str, int]:
        return {
            _text(peer.get_attr("WGPEER_A_PUBLIC_KEY")): int(at)
            for peer in self._listed()
            if (at := (peer.get_attr("WGPEER_A_LAST_HANDSHAKE_TIME") or {}).get("tv_sec"))
        }

    def _listed(self) -> list[Any]:
        messages = self._socket.info(self._link)
        return [peer for one in messages for peer in one.get_attr("WGDEVICE_A_PEERS") or ()]

    def set_up(self, device: Device, new: Iterable[Peer], gone: Iterable[str]) -> None:
        link = self._link
        self._socket.set(link, private_key=device.private_key, listen_port=device.port)
        for key in gone:
            self._socket.set(link, peer={"public_key": key, "remove": True})
        for peer in new:
            where: dict[str, Any] = {}
            if peer.endpoint:
                where = {"endpoint_addr": peer.endpoint, "endpoint_port": peer.port}
            self._socket.set(
                link,
                peer={
                    "public_key": peer.key,
                    **where,
                    "persistent_keepalive": peer.keepalive,
                    "replace_allowed_ips": True,
                    "allowed_ips": [_whole(address) for address in peer.addresses],
                },
            )


def _text(key: str | bytes) -> str:
    return key if isinstance(key, str) else key.decode()


def _addresses(networks: Iterable[str]) -> list[str]:
    """The addresses that *networks* are; one is "" if there are none."""
    return [network.partition("/")[0] for network in networks] or [""]


class Program:
    """wireguard-go, by its socket."""

    def __init__(self, link: str) -> None:
        self._path = SOCKETS / f"{link}.sock"

    def _listed(self) -> dict[str, dict[str, list[str]]]:
        """Return what it says of each peer, by its key."""
        found: list[dict[str, list[str]]] = []
        for name, value in self._ask("get=1"):
            if name == "public_key":
                found.append({})
            if found:
                found[-1].setdefault(name, []).append(value)
        return {b64encode(bytes.fromhex(peer["public_key"][0])).decode(): peer for peer in found}

    def met(self) -> dict[str, int]:
        return {
            key: at
            for key, peer in self._listed().items()
            if (at := int(peer.get("last_handshake_time_sec", ["0"])[0]))
        }

    def peers(self) -> set[Peer]:
        return {
            Peer(
                key=key,
                endpoint=host.strip("[]"),
                port=int(port or 0),
                address=addresses[0],
                beyond=tuple(addresses[1:]),
                keepalive=int(peer.get("persistent_keepalive_interval", ["0"])[0]),
            )
            for key, peer in self._listed().items()
            for addresses in [_addresses(peer.get("allowed_ip", ()))]
            for host, _, port in [peer.get("endpoint", [""])[0].rpartition(":")]
        }

    def set_up(self, device: Device, new: Iterable[Peer], gone: Iterable[str]) -> None:
        has_port = ("listen_port", str(device.port)) in self._ask("get=1")
        lines = ["set=1", f"private_key={_hex(device.private_key)}"]
        if not has_port:  # else it would open its socket again, and lose packets
            lines.append(f"listen_port={device.port}")
        for key in gone:
            lines += [f"public_key={_hex(key)}", "remove=true"]
        for peer in new:
            host = f"[{peer.endpoint}]" if ":" in peer.endpoint else peer.endpoint
            lines += [
                f"public_key={_hex(peer.key)}",
                *([f"endpoint={host}:{peer.port}"] if host else []),
                f"persistent_keepalive_interval={peer.keepalive}",
                "replace_allowed_ips=true",
                *(f"allowed_ip={_whole(address)}" for address in peer.addresses),
            ]
        self._ask(*lines)

    def _ask(self, *lines: str) -> list[tuple[str, str]]:
        """Raises OSError: it does not answer, or refuses."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(SECONDS)
            sock.connect(str(self._path))
            answer = b""
            try:
                sock.sendall("\n".join((*lines, "", "")).encode())
                while not answer.endswith(b"\n\n") and (more := sock.recv(1 << 16)):
                    answer += more
            except TimeoutError:
                _kill_server(sock)
                raise OSError(errno.ETIMEDOUT, f"{PROGRAM} hangs") from None
        found = [(name, value) for name, _, value in map(_parted, answer.decode().split())]
        code = abs(int(dict(found).get("errno", errno.EIO)))
        if code:
            raise OSError(code, f"{PROGRAM} refuses: {os.strerror(code)}")
        return found


def _kill_server(sock: socket.socket) -> None:
    """Its device and its port go with it, so the next try starts another."""
    credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    if pid := struct.unpack("3i", credentials)[0]:  # 0: it is outside of our PID namespace
        os.kill(pid, signal.SIGKILL)


def _parted(line: str) -> tuple[str, str, str]:
    return line.partition("=")


def _hex(key: str) -> str:
    return b64decode(key).hex()


def _whole(address: str) -> str:
    return f"{address}/{ip_address(address).max_prefixlen}"


def make(tunnel: Tunnel) -> None:
    """Have everything there as *tunnel* says. Raises OSError with what is missing.

    Moves the calling thread into the tunnel's namespace.
    """
    with open(HOST, "rb") as host:
        netns.enter(Path(tunnel.namespace))
        for device in tunnel.devices:
            if not is_there(device.link):
                netns.enter_descriptor(host.fileno(), "host")
                _create(device.link, tunnel.namespace)
                netns.enter(Path(tunnel.namespace))
    greeted: set[Peer] = set()
    for device in tunnel.devices:
        is_program = (SOCKETS / f"{device.link}.sock").exists()
        engine: Engine = Program(device.link) if is_program else Kernel(device.link)
        again = tunnel.again if device is tunnel.devices[0] else ()
        new, gone = changes(engine, tunnel.peers, again, review=tunnel.review, reset=tunnel.reset)
        # An address is one peer's at a time: it goes from the old one to the new one.
        engine.set_up(device, new, gone)
        greeted.update(new)
    _connect(tunnel)
    greet(peer.address for peer in greeted)


def changes(
    engine: Engine,
    peers: Collection[Peer],
    again: Iterable[str],
    *,
    review: bool,
    reset: Iterable[str] = (),
) -> tuple[list[Peer], set[str]]:
    """Return the peers to add or change, and the keys to remove before that.

    WireGuard refuses a handshake whose timestamp is older than the peer's last one, until the peer
    is removed and added. That is done for the keys in *reset*, whose hosts have set their clocks.
    In case that news was missed, a *review* does it for the peers whose session has run out.
    """
    known, met, now = {peer.key: peer for peer in engine.peers()}, engine.met(), time.time()
    gone = known.keys() - {peer.key for peer in peers}
    gone |= (known.keys() & again) - met.keys()
    gone |= known.keys() & reset
    if review:
        gone |= {key for key, at in met.items() if abs(now - at) > SESSION_SECONDS}
    new = []
    for peer in peers:
        before = known.get(peer.key)
        if peer.key in gone or not peer.is_like(before):
            # One that is found by its packets is greeted where it was last.
            place = peer if peer.endpoint or before is None else before
            new.append(replace(peer, endpoint=place.endpoint, port=place.port))
    return new, gone


def is_there(link: str) -> bool:
    """Whether the calling thread's namespace has *link*."""
    with suppress(OSError):
        return bool(socket.if_nametoindex(link))
    return False


def _create(link: str, namespace: str) -> None:
    """Make the device in the host's namespace and move it away: its socket stays."""
    # Opened first: if its last network goes meanwhile, the device ends with it, not on the host.
    with open(namespace, "rb") as target, IPRoute() as routes:
        if not is_there(link):  # an earlier try may have been cut off
            (SOCKETS / f"{link}.sock").unlink(missing_ok=True)  # of a program that is gone
            try:
                routes.link("add", ifname=link, kind="wireguard")
            except NetlinkError as exc:
                if exc.code != errno.EOPNOTSUPP:
                    raise
                _start_program(link)
        routes.link("set", index=socket.if_nametoindex(link), net_ns_fd=target.fileno())


def _start_program(link: str) -> None:
    """Return when it answers. It goes on in the background, with the device that it has made."""
    try:
        process = subprocess.Popen(
            [PROGRAM, "--foreground", link],  # by itself it would say too early that it is ready
            start_new_session=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={**os.environ, "LOG_LEVEL": "silent"},
        )
    except FileNotFoundError:
        raise OSError(errno.ENOENT, MISSING) from None
    deadline = time.monotonic() + SECONDS
    while process.poll() is None and time.monotonic() < deadline:
        with suppress(OSError):
            Program(link).peers()
            return
        time.sleep(PAUSE)  # noqa: TID251 (this process is there for nothing else)
    process.kill()
    raise OSError(errno.EIO, f"{PROGRAM} does not start: is there a /dev/net/tun (`modprobe tun`)?")


def _connect(tunnel: Tunnel) -> None:
    """Give the devices their addresses, and the namespace its one way out."""
    with IPRoute() as routes:
        routes.link("set", index=socket.if_nametoindex("lo"), state="up")
        for device in tunnel.devices:
            index = socket.if_nametoindex(device.link)
            length = ip_address(device.address).max_prefixlen
            routes.addr("replace", index=index, address=device.address, prefixlen=length)
            routes.link("set", index=index, mtu=tunnel.mtu_bytes, state="up")
            with NetlinkSocket() as sock:
                has_route = (ip_address(device.address).packed, index) in read_local_routes(sock)
            if not has_route:  # another program has flushed it
                for step in "del", "add":
                    routes.addr(step, index=index, address=device.address, prefixlen=length)
        metrics = {"metrics": {"mtu": tunnel.route_mtu_bytes}} if tunnel.route_mtu_bytes else {}
        for first in tunnel.devices[:1]:
            routes.route(
                "replace",
                family=socket.AF_INET6 if ":" in first.address else socket.AF_INET,
                dst=tunnel.route,
                oif=socket.if_nametoindex(first.link),
                prefsrc=first.address,
                proto=RTPROT_STATIC,
                **metrics,
            )
        for device in tunnel.devices:  # after the host has moved, the old one may be another's
            index, own = socket.if_nametoindex(device.link), ip_address(device.address)
            for found in list(routes.get_addr(index=index)):
                address = ip_address(found.get_attr("IFA_ADDRESS"))
                if address != own and found["prefixlen"] == address.max_prefixlen:
                    routes.addr(
                        "del", index=index, address=str(address), prefixlen=found["prefixlen"]
                    )
        for link in filter(is_there, tunnel.gone):
            routes.link("del", index=socket.if_nametoindex(link))  # a program of it ends, too


def greet(addresses: Iterable[str]) -> None:
    """Send a datagram to each address in the tunnel, so that both ends agree on a session now.

    One that has a session with a device that is lost would use it for 15 s more.

    Where two greet each other at once, each drops its own handshake for the other's, and neither
    succeeds. Both try again after five seconds, and on a long line these cross as well. A peer that
    is removed and added again (Tunnel.again) is greeted at once, and out of step with the other.
    """
    for address in addresses:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as sock, suppress(OSError):
            sock.sendto(b"", (address, DISCARD_PORT))


def read(document: Mapping[str, Any]) -> Tunnel:
    """Return what Tunnel.to_json() wrote."""
    return Tunnel(
        namespace=document["namespace"],
        devices=tuple(Device(**device) for device in document["devices"]),
        gone=tuple(document["gone"]),
        mtu_bytes=document["mtu_bytes"],
        peers=tuple(Peer(**{**p, "beyond": tuple(p["beyond"])}) for p in document["peers"]),
        route=document["route"],
        again=tuple(document.get("again", ())),  # an older daemon may still run after an upgrade
        review=document.get("review", False),
        route_mtu_bytes=document.get("route_mtu_bytes", 0),
        reset=tuple(document.get("reset", ())),
    )


def main() -> None:
    tunnel = read(json.load(sys.stdin))
    try:
        make(tunnel)
    except Exception as exc:
        if errno.EADDRINUSE in (getattr(exc, "errno", 0), getattr(exc, "code", 0)):
            ports = " or ".join(str(device.port) for device in tunnel.devices)
            what = "encrypted networks" if tunnel.route == "default" else "nodes behind routers"
            sys.exit(f"UDP port {ports}, for {what}, is in use by another program")
        if not isinstance(exc, OSError):
            raise
        sys.exit(exc.strerror or str(exc))


if __name__ == "__main__":
    main()
