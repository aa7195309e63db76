"""A replica's side of a session: it applies what the writer sends, in order.

Pure.
"""

from __future__ import annotations

from swarmlet.storage import protocol
from swarmlet.storage.copy import DAMAGED, DIGEST_BYTES, Copy
from swarmlet.storage.protocol import Clear, Data, Network, Welcome, pack_regions, unpack_regions
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted

#: A replica that works through a long queue says after so many bytes that it is alive.
ALIVE_BYTES = 256 << 10


class Replica:
    def __init__(self, me: str, writer: str, epoch: int, copy: Copy, network: Network) -> None:
        self.writer, self.epoch = writer, epoch
        self._me, self._copy, self._network = me, copy, network
        self._unanswered = 0

    def welcome(self, size: int) -> None:
        copy = self._copy
        self._grow(min(size, protocol.SIZE_MAX))
        tracks_writer = self.writer in copy.header.tracked
        marks = pack_regions(set(copy.marks))
        welcome = Welcome(copy.size, copy.header.is_complete, tracks_writer, marks)
        self._answer(protocol.WELCOME, payload=pack(welcome))

    def receive(self, kind: int, a: int, b: int, payload: Data) -> None:
        """Raises BadMessage, and OSError if the disk fails."""
        copy = self._copy
        match kind:
            case protocol.WRITE if 0 < len(payload) <= copy.size - a:
                copy.write(a, payload)
                self._unanswered += len(payload)
                if self._unanswered >= ALIVE_BYTES:
                    self._answer(protocol.ALIVE)
            case protocol.FLUSH:
                copy.flush()
                self._answer(protocol.FLUSHED, a)
            case protocol.TRIM if 0 < b <= copy.size - a:
                copy.trim(a, b)
            case protocol.PING:
                self._answer(protocol.ALIVE)
            case protocol.GROW if a <= protocol.SIZE_MAX:
                self._grow(a)
            case protocol.COMPARE if b <= min(copy.region_blocks, copy.blocks - a):
                self._answer(protocol.DIFFERENT, a, self._differences(a, b, bytes(payload)))
            case protocol.FETCH if a < copy.blocks:
                self._answer(protocol.FETCHED, a, copy.block(a) or b"")
            case protocol.EQUAL:
                copy.flush()
                copy.store(is_complete=True)
                copy.track(self.writer)
                self._answer(protocol.FLUSHED, a)
            case protocol.CLEAR:
                clear = unpack_untrusted(Clear, bytes(payload))
                if len(clear.nodes) > protocol.NODES_MAX or any(len(n) > 64 for n in clear.nodes):
                    raise BadMessage("these are not the nodes of a volume")
                copy.clear(set(clear.nodes) - {self._me}, unpack_regions(clear.keep))
            case _:
                raise BadMessage(f"message {kind} ({a}, {b}) does not fit the volume")

    def _grow(self, size: int) -> None:
        if size > self._copy.size:
            self._copy.reserve(size)
            self._copy.grow(size)

    def _differences(self, first: int, count: int, digests: bytes) -> bytes:
        theirs = digests.ljust(count * DIGEST_BYTES, b"\0")
        ours, _ = self._copy.digests(first, count, count)
        return bytes(
            n
            for n, digest in enumerate(ours)
            if digest == DAMAGED or not theirs.startswith(digest, n * DIGEST_BYTES)
        )

    def _answer(self, kind: int, a: int = 0, payload: Data = b"") -> None:
        self._unanswered = 0
        self._network.send(self.writer, kind, a, 0, payload)
