"""Connections between storage processes: mutual TLS 1.3 with the nodes' certificates.

Connecting blocks, so it is done in short-lived threads. An open connection never blocks, and
belongs to the thread of its volume. TLS works on memory, so that a large write takes a few system
calls and not one for each TLS record.
"""

from __future__ import annotations

import mmap
import socket
import ssl
import struct
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from swarmlet.files.tlskeys import load_text
from swarmlet.storage import protocol
from swarmlet.storage.control import Identity, Peer
from swarmlet.storage.protocol import PAYLOAD_BYTES_MAX, Data

ALPN = "sl-volume/1"
CONNECT_SECONDS, HANDSHAKE_SECONDS = 1.0, 4.0
#: Small writes wait for their flush, or until they add up to this.
BATCH_BYTES = 64 << 10
#: What is encrypted or received at a time.
PIECE_BYTES = 256 << 10
#: A peer that leaves so much unread is cut off. The volume's thread stops sending long before.
BACKLOG_BYTES_MAX = 64 << 20
VOLUME_ID_BYTES_MAX = 255

_HEAD = struct.Struct("<BQQI")  # kind, two numbers, and the length of the payload
_RECORD_BYTES = 16 << 10
_NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME: a box may boot in 1970

Message = tuple[int, int, int, memoryview]


class Tls:
    """Raises OSError or ValueError if *identity* is not usable."""

    def __init__(self, identity: Identity) -> None:
        self.identity = identity
        self.client = self._context(ssl.PROTOCOL_TLS_CLIENT)
        self.server = self._context(ssl.PROTOCOL_TLS_SERVER)
        self.server.num_tickets = 0

    def _context(self, side: int) -> ssl.SSLContext:
        context = ssl.SSLContext(side)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # the node's id counts
        context.verify_mode = ssl.CERT_REQUIRED
        flags = context.verify_flags | ssl.VERIFY_X509_STRICT | _NO_CHECK_TIME
        context.verify_flags = ssl.VerifyFlags(flags)
        context.load_verify_locations(cadata=b"".join(self.identity.roots))
        load_text(context, self.identity.pem.decode())
        context.set_alpn_protocols([ALPN])
        # Without AES instructions, as on a Raspberry Pi 4, ChaCha20 is several times faster.
        has_aes = "aes" in Path("/proc/cpuinfo").read_text().split()
        suites = "TLS_AES_128_GCM_SHA256:" * has_aes + "TLS_CHACHA20_POLY1305_SHA256"
        context.set_ciphersuites(suites)
        return context


class Connection:
    """The constructor shakes hands, and raises OSError. *node* is then who the peer is."""

    def __init__(self, sock: socket.socket, tls: Tls, *, is_server: bool) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket, self.fd = sock, sock.fileno()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = tls.server if is_server else tls.client
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._deadline = time.monotonic() + HANDSHAKE_SECONDS
        self._batch = bytearray()
        self._unsent: deque[memoryview] = deque()
        self.backlog = 0  # bytes that the socket has not taken yet
        self.is_broken = False
        self.node = self._shake_hands(tls.identity.floor)
        # Mapped, so that only the pages that are used take memory.
        size = _HEAD.size + PAYLOAD_BYTES_MAX + PIECE_BYTES + 2 * _RECORD_BYTES
        self._plain = memoryview(mmap.mmap(-1, size, mmap.MAP_PRIVATE))
        self._filled = 0

    def _shake_hands(self, floor: float) -> str:
        while True:
            try:
                self._tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._exchange()
        self.socket.sendall(self._outgoing.read())
        certificate = self._tls.getpeercert() or {}
        subject: dict[str, str] = dict(part[0] for part in certificate["subject"])  # type: ignore[misc]
        if ssl.cert_time_to_seconds(str(certificate["notAfter"])) < floor:
            raise ConnectionError("the peer's certificate has ended")
        if self._tls.selected_alpn_protocol() != ALPN:
            raise ConnectionError("the peer speaks another protocol")
        return subject.get("commonName", "")

    def _exchange(self) -> None:
        if (left := self._deadline - time.monotonic()) <= 0:
            raise TimeoutError
        self.socket.settimeout(left)
        self.socket.sendall(self._outgoing.read())
        if not (data := self.socket.recv(_RECORD_BYTES)):
            raise ConnectionError("the peer hung up")
        self._incoming.write(data)

    def _read_exactly(self, length: int) -> bytes:
        data = b""
        while len(data) < length:
            try:
                if not (more := self._tls.read(length - len(data))):
                    raise ConnectionError("the peer hung up")
                data += more
            except ssl.SSLWantReadError:
                self._exchange()
        return data

    def read_hello(self) -> tuple[str, int, int]:
        """Wait for the first message, and return its volume, epoch and size. Raises OSError."""
        kind, epoch, size, length = _HEAD.unpack(self._read_exactly(_HEAD.size))
        if kind != protocol.HELLO or length > VOLUME_ID_BYTES_MAX:
            raise ConnectionError("the peer did not begin with HELLO")
        volume = self._read_exactly(length).decode(errors="replace")
        self.socket.setblocking(False)
        return volume, epoch, size

    def close(self) -> None:
        self.is_broken = True
        self.socket.close()

    def send(self, kind: int, a: int = 0, b: int = 0, payload: Data = b"") -> None:
        """Never raises: a failure sets *is_broken*."""
        batch = self._batch
        batch += _HEAD.pack(kind, a, b, len(payload))
        if len(payload) < BATCH_BYTES:
            batch += payload
            if len(batch) >= BATCH_BYTES or kind not in (protocol.WRITE, protocol.TRIM):
                self.push()
            return
        self._encrypt_batch()
        view = memoryview(payload)
        for at in range(0, len(view), PIECE_BYTES):
            self._encrypt(view[at : at + PIECE_BYTES])
            self.push()

    def _encrypt_batch(self) -> None:
        if self._batch:
            self._encrypt(self._batch)
            self._batch.clear()

    def _encrypt(self, data: Data) -> None:
        try:
            done = self._tls.write(data)
            while done < len(data):
                done += self._tls.write(memoryview(data)[done:])
        except OSError:
            self.is_broken = True

    def push(self) -> None:
        """Send as much of what is queued as the socket takes."""
        self._encrypt_batch()
        unsent = self._unsent
        if encrypted := self._outgoing.read():
            unsent.append(memoryview(encrypted))
            self.backlog += len(encrypted)
        try:
            while unsent:
                sent = self.socket.send(unsent[0])
                self.backlog -= sent
                if sent < len(unsent[0]):
                    unsent[0] = unsent[0][sent:]
                    break
                unsent.popleft()
        except BlockingIOError:
            pass
        except OSError:
            self.is_broken = True
        if self.backlog > BACKLOG_BYTES_MAX:
            self.is_broken = True

    def receive(self) -> Iterator[Message]:
        """Yield the messages that have arrived. A payload is valid until the next is asked for."""
        plain, start, filled = self._plain, 0, self._filled
        is_over = False
        try:
            data = self.socket.recv(PIECE_BYTES)
            is_over = not data
            self._incoming.write(data)
            while self._incoming.pending and not is_over:
                count: int = self._tls.read(_RECORD_BYTES, plain[filled:])  # type: ignore[assignment]
                filled += count
                is_over = not count
        except BlockingIOError, ssl.SSLWantReadError:
            pass
        except OSError:
            is_over = True
        while filled - start >= _HEAD.size and not self.is_broken:
            kind, a, b, length = _HEAD.unpack_from(plain, start)
            is_over |= length > PAYLOAD_BYTES_MAX
            if (end := start + _HEAD.size + length) > filled:
                break
            yield kind, a, b, plain[end - length : end]
            start = end
        if 0 < start < filled:
            plain[: filled - start] = plain[start:filled]
        self._filled = filled - start
        self.is_broken |= is_over


def connect(peer: Peer, tls: Tls) -> Connection:
    """Raises OSError."""
    family = socket.AF_INET6 if ":" in peer.host else socket.AF_INET
    sock = socket.socket(family)
    try:
        sock.settimeout(CONNECT_SECONDS)
        sock.connect((peer.host, peer.port))
        connection = Connection(sock, tls, is_server=False)
        if connection.node != peer.node:
            raise ConnectionError(f"another node answers at {peer.host}")
    except BaseException:
        sock.close()
        raise
    sock.setblocking(False)
    return connection


def listen(host: str, port: int) -> socket.socket:
    """Raises OSError."""
    is_dual = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual or ":" in host else socket.AF_INET
    listener = socket.create_server((host, port), family=family, dualstack_ipv6=is_dual)
    listener.setblocking(False)
    return listener
