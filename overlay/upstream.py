"""Asking the host's own DNS resolvers what is not ours to answer. A Trio shell.

A question is handed on as it came, under a number and from a port of our own, and a reply
is taken only if it is to that number and question (RFC 5452).
"""

from __future__ import annotations

import ipaddress
import random
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeAlias

import trio

from overlay import dns, netns
from overlay.dns import BadMessage, Query, Rcode
from overlay.topology import IPAddress

Server: TypeAlias = tuple[IPAddress, int]
#: To a server from a sandbox's namespace, or from the host's.
_Way: TypeAlias = tuple[Path | None, Server]

#: Seconds that one server gets. glibc's clients ask again after five. After half of them the
#: question is sent once more, and to the next server: either reply is taken.
SERVER_SECONDS = 4.0
#: A server that was silent for that half is still asked first, since it may know names that the
#: next does not. Until it replies again, the next is asked this soon: some clients wait one second.
SILENT_SECONDS = 0.3
#: So often one question waits the whole half for it all the same: it may be far away.
RETRY_SECONDS = 60.0
#: Silent servers that are remembered.
SILENT_MAX = 1024
#: As many servers as glibc's (MAXNS in resolv.h).
SERVERS_MAX = 3
MESSAGE_BYTES_MAX = 65535
RESOLV_CONF = Path("/etc/resolv.conf")
#: A longer file is not a resolv.conf.
RESOLV_CONF_BYTES_MAX = 65536
DNS_PORT = 53
LENGTH_BYTES = 2
#: Where resolv.conf(5) looks when the file names no server.
OWN_SERVER: Server = (ipaddress.ip_address("127.0.0.1"), DNS_PORT)


class Upstream:
    """The resolvers that *servers* gives, asked in order.

    Args:
        servers: called for each question, because a laptop changes networks.
        rng: source of message numbers, which must not be predictable.
    """

    def __init__(self, servers: Callable[[], Sequence[Server]], rng: random.Random) -> None:
        self._servers = servers
        self._rng = rng
        self._silent: dict[_Way, float] = {}  # when each is waited for again

    async def ask(
        self,
        query: Query,
        data: bytes,
        *,
        by_tcp: bool,
        servers: Sequence[IPAddress] = (),
        namespace: Path | None = None,
    ) -> bytes | None:
        """Return the reply to *data*, which is *query*; None if no server gave one.

        *servers* are asked from the network *namespace*, if there are any, in place of our own.
        """
        answers: list[bytes] = []
        failures: list[bytes] = []
        asked = [(server, DNS_PORT) for server in servers] or self._servers()
        kind = trio.socket.SOCK_STREAM if by_tcp else trio.socket.SOCK_DGRAM
        exchange = _ask_tcp if by_tcp else _ask_udp
        origin = namespace if servers else None

        async def ask_one(server: Server, ended: trio.Event) -> None:
            number = self._rng.getrandbits(16)
            with (
                suppress(OSError, trio.BrokenResourceError, BadMessage),
                trio.move_on_after(SERVER_SECONDS),
                await _socket_to(server, kind, origin) as sock,
            ):
                await sock.connect(_pair(server))
                reply, code = await exchange(sock, query, number, dns.with_id(data, number))
                self._silent.pop((origin, server), None)
                if code in (Rcode.SERVFAIL, Rcode.REFUSED):
                    failures.append(reply)
                else:
                    answers.append(reply)
                    nursery.cancel_scope.cancel()
            ended.set()

        async with trio.open_nursery() as nursery:
            for server in asked[:SERVERS_MAX]:
                ended = trio.Event()
                nursery.start_soon(ask_one, server, ended)
                await self._give_head_start((origin, server), ended)
        replies = answers or failures[-1:]
        return dns.with_id(replies[0], query.id) if replies else None

    async def _give_head_start(self, way: _Way, ended: trio.Event) -> None:
        """Return when the next server is to be asked."""
        now, seconds = trio.current_time(), SERVER_SECONDS / 2
        if now < self._silent.get(way, now):
            seconds = SILENT_SECONDS
        elif way in self._silent:
            self._silent[way] = now + RETRY_SECONDS
        with trio.move_on_after(seconds):
            await ended.wait()
            return
        self._silent.setdefault(way, now + RETRY_SECONDS)
        if len(self._silent) > SILENT_MAX:
            del self._silent[next(iter(self._silent))]


async def _ask_udp(
    sock: trio.socket.SocketType, query: Query, number: int, message: bytes
) -> tuple[bytes, int]:
    while True:  # the caller's deadline bounds the wait
        await sock.send(message)
        with trio.move_on_after(SERVER_SECONDS / 2):
            while True:
                reply = await sock.recv(MESSAGE_BYTES_MAX)
                with suppress(BadMessage):  # late or forged
                    return reply, dns.check_reply_untrusted(query, number, reply)


async def _ask_tcp(
    sock: trio.socket.SocketType, query: Query, number: int, message: bytes
) -> tuple[bytes, int]:
    stream = trio.SocketStream(sock)
    await send_message(stream, message)
    reply = await receive_message(stream)
    if reply is None:
        raise BadMessage("the connection was closed instead of a reply")
    return reply, dns.check_reply_untrusted(query, number, reply)


async def send_message(stream: trio.abc.SendStream, message: bytes) -> None:
    """Send *message* as TCP carries them: after its length (RFC 1035 section 4.2.2)."""
    await stream.send_all(len(message).to_bytes(LENGTH_BYTES, "big") + message)


async def receive_message(stream: trio.abc.ReceiveStream) -> bytes | None:
    """Return the next message, None if the peer closed before there was a whole one.

    Raises:
        OSError, trio.BrokenResourceError: the connection broke.
    """
    length = await _receive_exactly(stream, LENGTH_BYTES)
    if length is None:
        return None
    return await _receive_exactly(stream, int.from_bytes(length, "big"))


async def _receive_exactly(stream: trio.abc.ReceiveStream, count: int) -> bytes | None:
    data = bytearray()
    while len(data) < count:
        part = await stream.receive_some(count - len(data))
        if not part:
            return None
        data += part
    return bytes(data)


def read_resolv_conf(path: Path = RESOLV_CONF) -> list[Server]:
    """Return the name servers of *path*; this host's own if it is missing or names none."""
    return named_servers(path) or [OWN_SERVER]


def named_servers(path: Path) -> list[Server]:
    try:
        with path.open("rb") as file:
            text = file.read(RESOLV_CONF_BYTES_MAX).decode(errors="replace")
    except OSError:
        text = ""
    servers: list[Server] = []
    for line in text.splitlines():
        match line.split():
            case ["nameserver", address, *_]:
                try:
                    servers.append((ipaddress.ip_address(address), DNS_PORT))
                except ValueError:
                    continue
    return servers


async def _socket_to(
    server: Server, kind: socket.SocketKind, namespace: Path | None
) -> trio.socket.SocketType:
    family = socket.AF_INET if server[0].version == 4 else socket.AF_INET6
    if namespace is None:
        return trio.socket.socket(family, kind)
    make = partial(socket.socket, family, kind)
    made = await trio.to_thread.run_sync(netns.run_in_netns, namespace, make)
    return trio.socket.from_stdlib_socket(made)


def _pair(server: Server) -> tuple[str, int]:
    return str(server[0]), server[1]
