"""One node's part in a volume: the writer, a replica or neither, as record and copy allow.

Pure. The storage process and the simulation both drive the protocol through this class.
"""

from __future__ import annotations

from collections.abc import Callable

from swarmlet.storage.control import SECTOR_BYTES, Record, State
from swarmlet.storage.copy import Copy
from swarmlet.storage.generations import NO_GENERATION
from swarmlet.storage.protocol import REFUSED, WELCOME, Data, Network
from swarmlet.storage.replica import Replica
from swarmlet.storage.writer import Settings, Writer
from swarmlet.util.codec import BadMessage


class Member:
    """All methods raise OSError if the disk fails. The owner then closes it, and starts again."""

    def __init__(
        self,
        me: str,
        record: Record,
        settings: Settings,
        copy: Copy,
        network: Network,
        new_branch: Callable[[], int],
    ) -> None:
        """*new_branch* returns a random number above 0."""
        self.me, self.record, self.copy = me, record, copy
        self._network, self._new_branch = network, new_branch
        self.writer: Writer | None = None
        self._replica: Replica | None = None
        if not copy.size:
            size = record.size - record.size % min(SECTOR_BYTES, copy.block_bytes)
            copy.reserve(size)
            copy.grow(size)
        self.update(record, settings)

    def update(self, record: Record, settings: Settings) -> None:
        if (record.epoch, record.revision) >= (self.record.epoch, self.record.revision):
            if record.epoch != self.record.epoch:
                self.close()
            self.record = record
        record = self.record
        self.copy.fence(record.epoch)
        self.copy.has_generations |= record.has_generations
        is_listed = self.me in record.in_sync and not self._is_fenced()
        if is_listed and self.copy.header.history.lacks(record.generation):
            self.copy.store(missing=record.generation)
        if record.writer == self.me and not record.formatted and not self._is_fenced():
            self.copy.store(is_complete=True)  # nothing exists yet that could be lost
        if not self._may_write():
            self._stop_writing()
        elif self.writer:
            self.writer.update(record, settings)
        else:
            self.close()
            self.writer = Writer(
                self.me, record, settings, self.copy, self._network, self._new_branch()
            )

    def _is_outdated(self) -> bool:
        missing = self.copy.header.missing
        return missing != NO_GENERATION and missing[0] >= self.record.forced_epoch

    def _is_fenced(self) -> bool:
        return self.copy.header.epoch > self.record.epoch

    def _may_write(self) -> bool:
        return (
            self.record.writer == self.me
            and self.me in self.record.in_sync
            and self.copy.header.is_complete
            and not self._is_fenced()
            and not self._is_outdated()
        )

    def _stop_writing(self) -> None:
        if self.writer:
            self.writer.close()
            self.writer = None

    def close(self) -> None:
        self._stop_writing()
        if self._replica:
            self.disconnected(self._replica.writer)

    @property
    def state(self) -> State:
        if self.writer:
            return State.WRITER if self.writer.is_flushed(1) else State.WAITING
        if self.record.formatted and not self.copy.header.is_complete:
            return State.EMPTY
        if self._is_outdated():
            return State.OUTDATED
        return State.FENCED if self.record.writer == self.me else State.REPLICA

    def admit(self, node: str, epoch: int) -> bool:
        """Whether to accept HELLO from *node*. If so, begin() must follow on its connection."""
        if node not in self.record.nodes:
            return False
        if epoch > self.copy.header.epoch:
            self.copy.fence(epoch)
            self.close()
        is_writer = (node, epoch) == (self.record.writer, self.record.epoch)
        return is_writer and node != self.me and not self._is_fenced()

    def begin(self, node: str, epoch: int, size: int) -> None:
        self._replica = Replica(self.me, node, epoch, self.copy, self._network)
        self._replica.welcome(size, is_outdated=self._is_outdated())

    def receive(self, node: str, kind: int, a: int, b: int, payload: Data) -> None:
        replica = self._replica
        try:
            if self.writer:
                self.writer.receive(node, kind, a, b, payload)
                if kind in (WELCOME, REFUSED) and not self._may_write():
                    self.close()
            elif replica and (replica.writer, replica.epoch) == (node, self.copy.header.epoch):
                replica.receive(kind, a, b, payload)
            else:
                self.disconnected(node)
        except BadMessage:
            self.disconnected(node)

    def disconnected(self, node: str) -> None:
        if self.writer:
            self.writer.hang_up(node)
            return
        self._network.close(node)
        if self._replica and self._replica.writer == node:
            self._replica = None

    def tick(self, now: float) -> None:
        if self.writer:
            self.writer.tick(now)
        self.copy.record_damage(now)
        self.copy.tidy()
