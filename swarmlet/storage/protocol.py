"""The messages between a volume's writer and its replicas.

Pure. A message is a kind, two numbers and a payload. The writer dials, and a session is one
connection. The replica handles messages in order, so a comparison sees exactly the writes that were
sent before it. That is what lets a copy catch up beside live I/O.
"""

from __future__ import annotations

from typing import Final, Protocol

from swarmlet.storage.generations import Generation, History
from swarmlet.util.records import dataclass

Data = bytes | bytearray | memoryview

#: The largest write of the kernel, and the largest payload.
PAYLOAD_BYTES_MAX = 1 << 20
#: Of a volume: the marks of its regions fit into one payload.
SIZE_MAX = 64 << 40
#: That hold or build a copy of one volume.
NODES_MAX = 16
#: The core has no clock. It counts ticks, which do not add up while its own thread is held up.
TICK_SECONDS = 0.25
#: Release 1.0 has version 0, and ends a session at a message that it does not know.
VERSION = 1

# From the writer. The numbers travel, so they are never reused.
HELLO: Final = 1  # epoch, size; the volume's id
WRITE: Final = 2  # offset; the data
TRIM: Final = 3  # offset, length
FLUSH: Final = 4  # position
GROW: Final = 5  # size
COMPARE: Final = 6  # first block, count; the writer's digests without those of trailing zeros
FETCH: Final = 7  # block
EQUAL: Final = 8  # position; a History or nothing. A flush which also ends the comparison.
CLEAR: Final = 9  # History.cleared; a Clear
PING: Final = 10
# From the writer, since version 1.
BEGIN: Final = 11  # the writer's version; a Begin
GENERATION: Final = 12  # a History
UNREADABLE: Final = 13  # block, and a bit for each sector of it that no copy could repair
# From a replica.
WELCOME: Final = 32  # a Welcome
REFUSED: Final = 33  # the highest epoch that it has seen, and whether its disk has failed
FLUSHED: Final = 34  # position
DIFFERENT: Final = 35  # first block; a byte for each block that differs, counted from the first
FETCHED: Final = 36  # block; its data, or nothing if it is damaged
ALIVE: Final = 37
# From a replica, since version 1.
REPAIR: Final = 38  # a block that is damaged there


@dataclass(frozen=True, slots=True)
class Welcome:
    size: int
    is_complete: bool
    tracks_writer: bool  # see Header.tracked
    marks: bytes  # as pack_regions() makes it
    version: int = 0
    history: History | None = None  # None if it stores no generations
    is_outdated: bool = False  # see Header.missing


@dataclass(frozen=True, slots=True)
class Begin:
    #: A generation that the replica must have had, since it is in sync.
    expected: Generation


@dataclass(frozen=True, slots=True)
class Clear:
    """All of *nodes* have flushed the same data, except in the regions of *keep*."""

    nodes: tuple[str, ...]
    keep: bytes


class Network(Protocol):
    """One connection for each node. No call blocks, raises or calls back."""

    def dial(self, node: str, epoch: int, size: int) -> None:
        """Connect and say HELLO. What follows is a message, or the news of a disconnection."""

    def send(self, node: str, kind: int, a: int = 0, b: int = 0, payload: Data = b"") -> None:
        """Queue a message. WRITE and TRIM may wait for a later one."""

    def close(self, node: str) -> None:
        """End the connection or the dialling. Nothing more is heard of it."""


def pack_regions(regions: set[int]) -> bytes:
    bits = bytearray(max(regions, default=-1) // 8 + 1)
    for region in regions:
        bits[region // 8] |= 1 << region % 8
    return bytes(bits)


def unpack_regions(bits: bytes) -> set[int]:
    return {at * 8 + n for at, byte in enumerate(bits) if byte for n in range(8) if byte >> n & 1}
