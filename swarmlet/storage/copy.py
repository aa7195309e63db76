"""One copy of a volume: its data, and what it must remember across a power cut.

Pure: it works on three files that it is given.

    data        the volume, sparse
    state       the Header twice, then a byte for each region: 1 if it is marked
    checksums   a CRC-32 for each block, 0 for a block of zeros

A marked region may differ from other copies. An unmarked one has valid checksums, so that a copy
can tell by itself whether a block is damaged. They are computed when a mark is cleared, which keeps
them out of the way of writes.

A block is checked whenever it is read, and before a part of it is overwritten: else its next
checksum would cover the damage. Its sectors then fail to read until they are written again.

The first write to a block also replaces its checksum by UNKNOWN, without waiting for the disk. So
after a restart, a marked block that does not match its checksum is *suspect*: either it is damaged,
or it was written shortly before a power cut.
"""

from __future__ import annotations

import errno
import struct
import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from typing import Any, Protocol

from swarmlet.storage.control import SECTOR_BYTES
from swarmlet.storage.generations import NO_GENERATION, Generation, History
from swarmlet.storage.protocol import Data
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.records import dataclass

DIGEST_BYTES = 16
#: In place of a block's digest.
ZEROS, DAMAGED = bytes(DIGEST_BYTES), b"\xff" * DIGEST_BYTES
#: How many blocks one call of tidy() reads, and how many regions it looks at.
TIDY_BLOCKS_MAX = TIDY_REGIONS_MAX = 64
#: How many damaged blocks are remembered, and how many across a restart. Others are found again.
DAMAGED_MAX, DAMAGED_STORED_MAX = 4096, 100
#: The count of repaired blocks is reset after so long without another.
REPAIRED_SECONDS = 7 * 86400.0
#: In place of a checksum.
UNKNOWN = 0xFFFFFFFF

_SLOT_BYTES = 4096
HEADER_BYTES = _MARKS_AT = 2 * _SLOT_BYTES
_SLOT = struct.Struct("<4sII")  # magic, CRC-32 and length of the record
_MAGIC = b"SWV1"
_CHECKSUM = struct.Struct("<I")


class DamagedBlock(OSError):
    def __init__(self, block: int) -> None:
        super().__init__(errno.EIO, f"block {block} is damaged")
        self.block = block


class File(Protocol):
    """All methods raise OSError. Only sync() makes a change durable."""

    def size(self) -> int: ...
    def resize(self, size: int) -> None: ...
    def read(self, offset: int, length: int) -> bytes: ...
    def write(self, offset: int, data: Data) -> None: ...
    def punch(self, offset: int, length: int) -> None: ...
    def sync(self) -> None: ...
    def next_data(self, offset: int) -> int:
        """Return where the hole at *offset* ends: *offset* itself if it is not in one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Header:
    volume: str
    size: int = 0
    epoch: int = 0  # the highest seen
    #: It once was equal to the writer's copy, or is the first one. Half a copy is not a volume.
    is_complete: bool = False
    #: The nodes that confirmed each clearing of marks since this copy was equal to theirs. Two
    #: copies that track each other differ only in marked regions. Others are compared in full.
    tracked: tuple[str, ...] = ()
    #: The nodes that the writer may have proposed at this epoch and revision.
    proposed: tuple[str, ...] = ()
    proposed_at: tuple[int, int] = (0, 0)
    scrubbed_at: float = 0.0
    # Release 1.0 ignores the rest, and may leave it out of date. So what would mislead later is
    # stored only with Copy.has_generations.
    #: It was written to in a catch-up that has not ended. Unless it is in sync, it then holds a
    #: state that the volume never had.
    is_inconsistent: bool = False
    history: History = History()
    #: A generation that it should have and lacks, until it has caught up.
    missing: Generation = NO_GENERATION
    #: On the writer: the nodes that have every write which was acknowledged in this epoch.
    up_to_date: tuple[str, ...] = ()
    damaged: tuple[tuple[int, int], ...] = ()  # see Copy.damaged
    #: How many damaged blocks have become sound again lately, and when the last one did.
    repaired: int = 0
    repaired_at: float = 0.0


class Copy:
    """After any OSError but that of read() or reserve(), the object must not be used again."""

    def __init__(
        self,
        volume: str,
        data: File,
        state: File,
        checksums: File,
        reserve: Callable[[int], None],
        *,
        block_bytes: int = 1 << 16,
        region_blocks: int = 256,
    ) -> None:
        """*reserve* raises OSError if the disk lacks room for a volume of the given size."""
        self._data, self._state, self._checksums = data, state, checksums
        self.reserve = reserve
        self.block_bytes, self.region_blocks = block_bytes, region_blocks
        self.region_bytes = block_bytes * region_blocks
        self._zeros = bytes(block_bytes)
        self._zeros_crc = zlib.crc32(self._zeros)
        self._all_blocks = (1 << region_blocks) - 1
        self._sector_bytes = min(SECTOR_BYTES, block_bytes // 2)
        self._all_sectors = (1 << block_bytes // self._sector_bytes) - 1
        #: For each marked region, a bit for each block whose checksum is out of date.
        self.marks: dict[int, int] = {}
        #: Those of these bits whose checksum was replaced by UNKNOWN since the copy was opened.
        self._written: dict[int, int] = {}
        #: For each damaged block, a bit for each sector that has not been written since.
        self.damaged: dict[int, int] = {}
        self._unreadable: set[int] = set()  # damaged blocks that only the disk has refused
        self._repaired = 0  # blocks that the header does not count yet
        #: Marked regions that all copies have confirmed, and that only wait for their checksums.
        self._clean: set[int] = set()
        self._is_flushed = False  # a killed process leaves its writes in the page cache
        #: Called with the offset and the length of each change, before it is made.
        self.before_change: Callable[[int, int], None] | None = None
        self._load(volume)
        #: The node cannot be rolled back to release 1.0.
        self.has_generations = bool(self.header.history.branches)

    def _load(self, volume: str) -> None:
        self._state.sync()  # what a killed process wrote is about to be relied on
        slots = [self._state.read(at, _SLOT_BYTES) for at in (0, _SLOT_BYTES)]
        header = read_header(volume, b"".join(slots))
        self.header, self.size = header, header.size
        self.damaged = dict(header.damaged)
        marks = self._state.read(_MARKS_AT, self.regions)
        has_data = 0 < self.size <= self._data.size()
        is_whole = (
            has_data
            and len(marks) == self.regions
            and self._checksums.size() >= self.blocks * _CHECKSUM.size
        )
        if is_whole:
            self.marks = {region: self._all_blocks for region, mark in enumerate(marks) if mark}
            for at, slot in zip((0, _SLOT_BYTES), slots, strict=True):
                if _header_in(slot) != header:
                    self._state.write(at, _slot_of(header))
                    self._state.sync()
            return
        # The data that is left is kept. It may be all there is, and it shortens the rebuild.
        self.store(is_complete=header.is_complete and has_data, tracked=(), up_to_date=())
        self.size = self._data.size()
        self.damaged = {block: it for block, it in self.damaged.items() if block < self.blocks}
        self._mark(range(self.regions))
        self.marks = dict.fromkeys(self.marks, self._all_blocks)
        self._checksums.resize(self.blocks * _CHECKSUM.size)
        self._checksums.sync()
        self._data.sync()
        self.store(size=self.size)

    @property
    def blocks(self) -> int:
        return -(-self.size // self.block_bytes)

    @property
    def regions(self) -> int:
        return -(-self.size // self.region_bytes)

    def store(self, **changes: Any) -> None:
        """Change the header durably. One of its two slots is whole at any time."""
        header = replace(self.header, **changes)
        if header != self.header:
            for at in (0, _SLOT_BYTES):
                self._state.write(at, _slot_of(header))
                self._state.sync()
            self.header = header

    def fence(self, epoch: int) -> None:
        if epoch > self.header.epoch:
            self.store(epoch=epoch, up_to_date=())

    def track(self, node: str) -> None:
        self.store(tracked=tuple(sorted({*self.header.tracked, node})))

    def grow(self, size: int) -> None:
        if size <= self.size:
            return
        regions, self.size = self.regions, size
        self._data.resize(size)
        self._checksums.resize(self.blocks * _CHECKSUM.size)
        # Written out, so that setting a mark needs no room on the disk.
        self._state.write(_MARKS_AT + regions, bytes(self.regions - regions))
        for file in (self._data, self._checksums, self._state):
            file.sync()
        self.store(size=size)

    def read(self, offset: int, length: int) -> bytes:
        """Raises DamagedBlock."""
        each, end, pieces = self.block_bytes, min(offset + length, self.size), []
        while offset < end:
            stop = min(end, offset - offset % each + each)
            pieces.append(self._read_within(offset // each, offset % each, stop - offset))
            offset = stop
        return b"".join(pieces)

    def _read_within(self, block: int, start: int, length: int) -> bytes:
        region, bit = divmod(block, self.region_blocks)
        if self._written.get(region, 0) >> bit & 1 or block in self.damaged:
            first, end = start // self._sector_bytes, -(-(start + length) // self._sector_bytes)
            if not self.damaged.get(block, 0) & ((1 << end) - (1 << first)):
                with suppress(OSError):  # there is no checksum to check
                    return self._data.read(block * self.block_bytes + start, length)
        if (data := self.block(block)) is None:
            raise DamagedBlock(block)
        if self.is_suspect(block, data):  # the reader relies on it from now on
            self._forget_checksums(region, bit, bit + 1)
        return data[start : start + length]

    def write(self, offset: int, data: Data) -> None:
        if self.before_change:
            self.before_change(offset, len(data))
        self._write(offset, data)

    def _write(self, offset: int, data: Data) -> None:
        self._prepare(offset, len(data))
        self._data.write(offset, data)
        if self.damaged:
            self._note_overwritten(offset, offset + len(data))

    def trim(self, offset: int, length: int) -> None:
        if self.before_change:
            self.before_change(offset, length)
        self._prepare(offset, length)
        self._data.punch(offset, length)
        if self.damaged:
            self._note_overwritten(offset, offset + length)

    def flush(self) -> None:
        if not self._is_flushed:
            self._data.sync()
            self._is_flushed = True

    def _prepare(self, offset: int, length: int) -> None:
        self._is_flushed = False
        each, marks = self.region_blocks, self.marks
        first, end = offset // self.block_bytes, (offset + length - 1) // self.block_bytes + 1
        region, low = divmod(first, each)
        if end - first <= 2 and region not in self._clean:
            bits = ((1 << (end - first)) - 1) << low
            if self._written.get(region, 0) & bits == bits:  # the usual case
                return
        for edge in (offset, offset + length):
            if edge % self.block_bytes and edge < self.size:
                self._check_before_write(edge // self.block_bytes)
        regions = range(region, (end - 1) // each + 1)
        for region in regions:
            if region not in marks:
                self._mark(regions)
            low, high = max(first - region * each, 0), min(end - region * each, each)
            self._forget_checksums(region, low, high)
            self._clean.discard(region)

    def _check_before_write(self, block: int) -> None:
        if not self._is_marked(block) and self.block(block) is None:
            self._store_damage()

    def _forget_checksums(self, region: int, low: int, high: int) -> None:
        bits, written = (1 << high) - (1 << low), self._written.get(region, 0)
        if written & bits != bits:
            at = (region * self.region_blocks + low) * _CHECKSUM.size
            self._checksums.write(at, _CHECKSUM.pack(UNKNOWN) * (high - low))
            self._written[region] = written | bits
        self.marks[region] |= bits

    def _mark(self, regions: range) -> None:
        self._state.write(_MARKS_AT + regions.start, b"\1" * len(regions))
        self._state.sync()
        for region in regions:
            self.marks.setdefault(region, 0)

    def clear(self, others: Iterable[str], keep: set[int], history: History) -> None:
        """Note that this copy and those of *others* have flushed the same, except in *keep*."""
        self.store(tracked=tuple(sorted(others)), history=history)
        self._clean = self.marks.keys() - keep

    def tidy(self) -> None:
        """Do a bounded part of the work that clear() has left: store checksums, remove marks."""
        budget, done = TIDY_BLOCKS_MAX, []
        for region in sorted(self._clean)[:TIDY_REGIONS_MAX]:
            budget -= self._update_checksums(region, budget)
            if self.marks[region]:
                break
            done.append(region)
        if not done:
            return
        self._checksums.sync()
        for region in done:
            self._state.write(_MARKS_AT + region, b"\0")
            self._clean.remove(region)
            del self.marks[region]
            self._written.pop(region, None)
        self._state.sync()

    def _update_checksums(self, region: int, budget: int) -> int:
        """Return how many blocks were read."""
        first, stale, count = region * self.region_blocks, self.marks[region], 0
        end = min(first + self.region_blocks, self.blocks)
        old = self._checksums.read(first * _CHECKSUM.size, (end - first) * _CHECKSUM.size)
        new, data_at = bytearray(old), -1
        for block in range(first, end):
            if not stale >> (block - first) & 1 or block in self.damaged:
                continue
            if data_at < block * self.block_bytes:
                data_at = self._data.next_data(block * self.block_bytes)
            checksum = 0
            if data_at < (block + 1) * self.block_bytes:
                if count == budget:
                    stale = stale >> (block - first) << (block - first)
                    break
                count += 1
                checksum = self._checksum_of(self.unchecked_block(block) or b"")
            _CHECKSUM.pack_into(new, (block - first) * _CHECKSUM.size, checksum)
        else:
            stale = 0
        if new != old:
            self._checksums.write(first * _CHECKSUM.size, new)
        self.marks[region] = stale
        self._written[region] = self._written.get(region, 0) & stale
        return count

    def _checksum_of(self, data: Data) -> int:
        """The last block is padded, so that it keeps its checksum when the volume grows."""
        return zlib.crc32(self._zeros[len(data) :], zlib.crc32(data)) ^ self._zeros_crc

    def _is_marked(self, block: int) -> bool:
        region, bit = divmod(block, self.region_blocks)
        return bool(self.marks.get(region, 0) >> bit & 1)

    def _stored_checksum(self, block: int) -> int:
        return int.from_bytes(
            self._checksums.read(block * _CHECKSUM.size, _CHECKSUM.size), "little"
        )

    def block_length(self, block: int) -> int:
        return min(self.block_bytes, self.size - block * self.block_bytes)

    def unchecked_block(self, block: int) -> bytes | None:
        """Return None if the disk cannot read it."""
        try:
            return self._data.read(block * self.block_bytes, self.block_length(block))
        except OSError:
            return None

    def block(self, block: int) -> bytes | None:
        """Return None if it is damaged, and remember that."""
        data, is_known = self.unchecked_block(block), block in self.damaged
        if self.damaged.get(block, self._all_sectors) != self._all_sectors:
            return None
        if data is None:
            is_sound = False
        elif self._is_marked(block):
            is_sound = not is_known or block in self._unreadable
        else:
            is_sound = self.matches_checksum(block, data)
        if is_sound and is_known:  # the disk had only failed to read it
            self._note_repaired(block)
        elif not is_sound and not is_known and len(self.damaged) < DAMAGED_MAX:
            self.damaged[block] = self._all_sectors
            self._unreadable.update(() if data else (block,))
        return data if is_sound else None

    def matches_checksum(self, block: int, data: Data) -> bool:
        return self._checksum_of(data) == self._stored_checksum(block)

    def is_suspect(self, block: int, data: Data) -> bool:
        """*data* is what block() has returned."""
        if not self._is_marked(block):
            return False
        return self._stored_checksum(block) not in (UNKNOWN, self._checksum_of(data))

    def is_original(self, block: int, data: Data) -> bool:
        """Whether *data*, which another copy found sound, is what a damaged block should hold."""
        is_checksum_damaged = data == self.unchecked_block(block)
        return is_checksum_damaged or self.matches_checksum(block, data)

    def repair(self, block: int, data: Data) -> None:
        """Take from *data* the sectors that are damaged, or all if the block is only suspect."""
        offset, each = block * self.block_bytes, self._sector_bytes
        sectors = self.damaged.get(block, self._all_sectors)
        if sectors == self._all_sectors:
            self._write(offset, data)
            return
        for at in range(0, len(data), each):
            if sectors >> at // each & 1:
                self._write(offset + at, data[at : at + each])

    def note_damaged(self, block: int, sectors: int) -> None:
        """Take over the damage of the copy from which this block was just written."""
        if len(self.damaged) < DAMAGED_MAX:
            self.damaged[block] = sectors & self._all_sectors or self._all_sectors
            self._store_damage()

    def _note_overwritten(self, start: int, end: int) -> None:
        each, sector, has_changed = self.block_bytes, self._sector_bytes, False
        blocks = range(start // each, (end - 1) // each + 1)
        among = blocks if len(blocks) < len(self.damaged) else self.damaged
        for block in [one for one in among if one in blocks and one in self.damaged]:
            low = -(-max(start - block * each, 0) // sector)
            high = (each if end == self.size else min(end - block * each, each)) // sector
            left = self.damaged[block] & ~((1 << max(low, high)) - (1 << low))
            has_changed |= left != self.damaged[block]
            self.damaged[block] = left
            if not left:
                self._note_repaired(block)
        if has_changed:
            self._store_damage()

    def _note_repaired(self, block: int) -> None:
        del self.damaged[block]
        self._unreadable.discard(block)
        self._repaired += 1

    def _store_damage(self) -> None:
        if not self.has_generations:
            return
        # Blocks that were partly written go first: they have no checksum that would tell.
        blocks = sorted(self.damaged.items(), key=lambda one: one[1] == self._all_sectors)
        if (damaged := tuple(blocks[:DAMAGED_STORED_MAX])) != self.header.damaged:
            self._data.sync()  # a sector is sound only once its new data is on the disk
            self.store(damaged=damaged)

    def record_damage(self, now: float) -> None:
        """Store what reads have found."""
        header = self.header
        if self.damaged or header.damaged:
            self._store_damage()
        if self._repaired:
            self.store(repaired=header.repaired + self._repaired, repaired_at=now)
            self._repaired = 0
        elif header.repaired and abs(now - header.repaired_at) >= REPAIRED_SECONDS:
            self.store(repaired=0)

    def is_hole(self, block: int) -> bool:
        return self._data.next_data(block * self.block_bytes) >= (block + 1) * self.block_bytes

    def is_zeros(self, data: bytes) -> bool:
        return self._zeros.startswith(data)

    def digests(self, first: int, count: int, reads_max: int) -> tuple[list[bytes], int]:
        """Return the digests of up to *count* blocks, and how many of them had to be read."""
        stored = self._checksums.read(first * _CHECKSUM.size, count * _CHECKSUM.size)
        found: list[bytes] = []
        reads, data_at = 0, -1
        for block, (checksum,) in enumerate(_CHECKSUM.iter_unpack(stored), first):
            if data_at < block * self.block_bytes:
                data_at = self._data.next_data(block * self.block_bytes)
            if data_at >= (block + 1) * self.block_bytes and not checksum:
                found.append(ZEROS)
                continue
            if reads == reads_max:
                break
            reads += 1
            if (data := self.block(block)) is None:
                found.append(DAMAGED)
            else:
                found.append(ZEROS if self.is_zeros(data) else sha256(data).digest()[:DIGEST_BYTES])
        return found, reads


def _slot_of(header: Header) -> bytes:
    body = pack(header)
    assert len(body) <= _SLOT_BYTES - _SLOT.size
    return (_SLOT.pack(_MAGIC, zlib.crc32(body), len(body)) + body).ljust(_SLOT_BYTES, b"\0")


def read_header(volume: str, start: bytes) -> Header:
    """Return the header in the *start* of a file `state`; that of a new copy if it has none."""
    header = _header_in(start[:_SLOT_BYTES]) or _header_in(start[_SLOT_BYTES:])
    return header if header is not None and header.volume == volume else Header(volume=volume)


def _header_in(slot: bytes) -> Header | None:
    magic, crc, length = _SLOT.unpack_from(slot.ljust(_SLOT.size))
    body = slot[_SLOT.size : _SLOT.size + length]
    try:
        return (
            unpack_untrusted(Header, body) if (magic, crc) == (_MAGIC, zlib.crc32(body)) else None
        )
    except BadMessage:
        return None
