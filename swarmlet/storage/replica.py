"""A replica's side of a session: it applies what the writer sends, in order.

Pure.
"""

from __future__ import annotations

from dataclasses import replace

from swarmlet.storage import protocol
from swarmlet.storage.copy import DAMAGED, DIGEST_BYTES, Copy
from swarmlet.storage.generations import BRANCHES_MAX, NO_GENERATION, History
from swarmlet.storage.protocol import (
    Begin,
    Clear,
    Data,
    Network,
    Welcome,
    pack_regions,
    unpack_regions,
)
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted

#: A replica that works through a long queue says after so many bytes that it is alive.
ALIVE_BYTES = 256 << 10
#: How many damaged blocks it asks for at a time.
REPAIRS_MAX = 64


class Replica:
    def __init__(self, me: str, writer: str, epoch: int, copy: Copy, network: Network) -> None:
        self.writer, self.epoch = writer, epoch
        self._me, self._copy, self._network = me, copy, network
        self._unanswered = 0
        self._writers_version = 0
        self._is_equal = False
        self._reported: set[int] = set()  # damaged blocks

    def welcome(self, size: int, *, is_outdated: bool) -> None:
        copy = self._copy
        self._grow(min(size, protocol.SIZE_MAX))
        tracks_writer = self.writer in copy.header.tracked
        marks = pack_regions(set(copy.marks))
        history = copy.header.history if copy.has_generations else None
        welcome = Welcome(
            copy.size,
            copy.header.is_complete,
            tracks_writer,
            marks,
            protocol.VERSION,
            history,
            is_outdated,
        )
        self._answer(protocol.WELCOME, payload=pack(welcome))

    def receive(self, kind: int, a: int, b: int, payload: Data) -> None:
        """Raises BadMessage, and OSError if the disk fails."""
        copy = self._copy
        if not self._is_equal and kind in (protocol.WRITE, protocol.TRIM):
            copy.store(is_inconsistent=True)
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
                history = self._history_in(payload)
                copy.flush()
                copy.store(
                    is_complete=True, is_inconsistent=False, history=history, missing=NO_GENERATION
                )
                copy.track(self.writer)
                self._is_equal = True
                self._answer(protocol.FLUSHED, a)
            case protocol.GENERATION if self._is_equal:
                history = self._history_in(payload)
                copy.flush()
                copy.store(history=history)
            case protocol.BEGIN:
                self._writers_version = a
                expected = unpack_untrusted(Begin, bytes(payload)).expected
                if copy.header.history.lacks(expected):
                    copy.store(missing=expected)
            case protocol.UNREADABLE if a < copy.blocks:
                copy.note_damaged(a, b)
            case protocol.CLEAR:
                clear = unpack_untrusted(Clear, bytes(payload))
                if len(clear.nodes) > protocol.NODES_MAX or any(len(n) > 64 for n in clear.nodes):
                    raise BadMessage("these are not the nodes of a volume")
                history = replace(copy.header.history, cleared=a if copy.has_generations else 0)
                copy.clear(set(clear.nodes) - {self._me}, unpack_regions(clear.keep), history)
            case _:
                raise BadMessage(f"message {kind} ({a}, {b}) does not fit the volume")
        if copy.damaged or self._reported:
            self._ask_for_repairs()

    def _history_in(self, payload: Data) -> History:
        if not (payload and self._copy.has_generations):
            return History()
        history = unpack_untrusted(History, bytes(payload))
        if len(history.branches) > BRANCHES_MAX:
            raise BadMessage("the history is too long")
        return history

    def _ask_for_repairs(self) -> None:
        damaged = self._copy.damaged.keys()
        self._reported &= damaged
        if self._is_equal and self._writers_version:
            for block in sorted(damaged - self._reported)[: REPAIRS_MAX - len(self._reported)]:
                self._answer(protocol.REPAIR, block)
                self._reported.add(block)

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
