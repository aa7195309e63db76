"""What `net check` sends, and how it names a way that ends too early."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Mapping, Set
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from overlay import arp
from overlay.dns import Kind as Question
from overlay.netns import run_in_netns
from overlay.topology import Attachment, IPAddress, IPNetwork
from swarmlet.network.pathmtu import open_echo
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import leaf_of

#: Seconds for one answer, and how often it is asked for: a busy host may lose one.
TIMEOUT, TRIES = 1.0, 3
#: Questions that are under way at a time.
AT_ONCE = 50
RESOLVER = "127.0.0.11", 53
HOST = Path("/proc/self/ns/net")
REFUSED, SILENT = "refuses", "does not answer"
STALLED = "takes the connection, then says nothing"
#: Seconds for a program to notice a connection: a busy one is far slower than its kernel.
PROGRAM_TIMEOUT = 5.0
#: Hardly a task listens there (RFC 863), so its kernel answers and its program is left alone.
DISCARD_PORT = 9
#: Of asm-generic/socket.h: IPv4 datagrams go without a checksum.
SO_NO_CHECK = 11


@dataclass(frozen=True, slots=True)
class Fault:
    """*hop*: the first thing on the way that does not work; *advice*: the likely cause, and what to
    do."""

    network: str
    to: str
    hop: str
    advice: str


@dataclass(frozen=True, slots=True)
class Checked:
    """What one node has found: how many ways it tried, and which of them end too early.

    *notes* say what it has not tried, or cannot judge. At *ipv6* another node can try this one's
    published ports (check_by_ipv6): no node knows that address of another.

    *unheard* are tasks that are not ready, on hosts of which nothing answers. Only their own node
    knows whether they have their interfaces yet: it names those that do as *attached*.
    """

    ways: int
    faults: tuple[Fault, ...]
    notes: tuple[str, ...] = ()
    ipv6: IPAddress | None = None
    unheard: tuple[str, ...] = ()
    attached: tuple[str, ...] = ()


def write_checked(checked: Checked) -> Mapping[str, object]:
    """As the API has it."""
    return {
        "Ways": checked.ways,
        "Faults": [
            {"Network": f.network, "To": f.to, "Hop": f.hop, "Advice": f.advice}
            for f in checked.faults
        ],
        "Notes": list(checked.notes),
        "IPv6": str(checked.ipv6 or ""),
        "Unheard": list(checked.unheard),
        "Attached": list(checked.attached),
    }


def misrouted(address: IPAddress, subnet: IPNetwork) -> str:
    """Return the advice for a *subnet* of ours, if the host sends to *address* in it elsewhere."""
    ip = "ip" if subnet.version == 4 else "ip -6"
    return (
        f"another route, as of a VPN, comes before ours (`ip route get {address}`): "
        f"leave the subnet out of it, or `{ip} rule add to {subnet} lookup main`"
    )


def in_short(names: Set[str]) -> str:
    return min(names) + (f" and {len(names) - 1} more" if len(names) > 1 else "")


async def connect(address: str, port: int, *, lines: int = 1, hangs_up: bool = False) -> str:
    """Return how a connection over so many *lines* fails, "" if it does not.

    The kernel takes connections for a frozen program, too. That shows if it is one that *hangs_up*
    when its client has nothing to say.
    """
    failure = SILENT
    # The kernel asks again by itself, and takes a late answer: on a long line each is.
    with trio.move_on_after(lines * TRIES * TIMEOUT) as waiting:
        for _ in range(TRIES):
            try:
                stream = await trio.open_tcp_stream(address, port)
            except OSError as exc:
                refused = isinstance(leaf_of(exc.__cause__ or exc), ConnectionRefusedError)
                failure = REFUSED if refused else SILENT
                continue
            with stream.socket, suppress(trio.BrokenResourceError):
                if hangs_up:
                    failure, waiting.deadline = STALLED, trio.current_time() + PROGRAM_TIMEOUT
                    await stream.send_eof()
                    await stream.receive_some()
            return ""
    return failure


async def ping(source: Path, address: IPAddress, *, size_bytes: int = 0) -> bool:
    """Whether *address* answers an echo request from *source*; of *size_bytes*, in one piece."""
    with suppress(OSError):
        async with open_echo(address, source) as echo:
            for _ in range(TRIES):
                with trio.move_on_after(TIMEOUT):
                    await echo.send(size_bytes)
                    await echo.receive()
                    return True
    return False


async def loses_checksums(source: Path, address: IPAddress) -> bool:
    """Whether datagrams from *source* get to *address* only if they have no checksum.

    The kernel leaves those of TCP and UDP to the network interface, and makes that of a ping
    itself. Some interfaces, and NAT in Linux, get them wrong inside VXLAN.
    """
    if not await _is_refused(source, address, tries=1, has_checksum=False):
        return False  # the container drops such datagrams, which tells nothing
    return not await _is_refused(source, address, tries=TRIES, has_checksum=True)


async def _is_refused(source: Path, address: IPAddress, *, tries: int, has_checksum: bool) -> bool:
    try:
        with await _datagram_socket(source, socket.AF_INET) as sock:
            sock.setsockopt(socket.SOL_SOCKET, SO_NO_CHECK, not has_checksum)
            await sock.connect((str(address), DISCARD_PORT))
            for _ in range(tries):
                with trio.move_on_after(TIMEOUT):
                    await sock.send(b"swarmlet net check")
                    await sock.recv(1)
    except OSError as exc:
        return isinstance(exc, ConnectionRefusedError)
    return False


async def answers_arp(source: Path, own: Attachment, address: IPAddress, mac: str) -> bool:
    """Whether *address* answers a request to *mac* now: the kernel's table says what once did."""
    if address.version != 4:
        return False
    with suppress(OSError), await _datagram_socket(source, socket.AF_PACKET) as sock:
        await sock.bind((own.interface, arp.ETH_P_ARP))
        request = arp.request(sock.getsockname()[4], own.address, address)
        for _ in range(TRIES):
            with trio.move_on_after(TIMEOUT):
                await sock.sendto(request, arp.to(own.interface, mac))
                while True:
                    if arp.is_reply_of(await sock.recv(64), address):
                        return True
    return False


async def resolves(source: Path, name: str, kind: Question) -> bool:
    """Whether the resolver that containers have answers with an address."""
    identity = os.urandom(2)
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    question = identity + struct.pack("!5H", 0x100, 1, 0, 0, 0) + labels
    question += struct.pack("!xHH", kind, 1)
    with suppress(OSError), await _datagram_socket(source, socket.AF_INET) as sock:
        for _ in range(TRIES):
            with trio.move_on_after(TIMEOUT):
                await sock.sendto(question, RESOLVER)
                answer = await sock.recv(1 << 12)
                return answer[:2] == identity and struct.unpack_from("!H", answer, 6)[0] > 0
    return False


async def _datagram_socket(source: Path, family: int) -> trio.socket.SocketType:
    """Return one in the namespace *source*. Raises OSError."""
    open_socket = partial(socket.socket, family, socket.SOCK_DGRAM)
    opened = await trio.to_thread.run_sync(run_in_netns, source, open_socket)
    return trio.socket.from_stdlib_socket(opened)
