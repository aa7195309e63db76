"""A layer, compressed or not, becomes a directory that overlayfs can use as a lower one.

Sync: call it in a worker thread. The work is extract.py's; here is the stream, which is counted
against the limit and summed for the diff id while it passes.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Generator, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol

from swarmlet.images.compression import decompress
from swarmlet.images.config import WASM_FILE
from swarmlet.images.errors import BadLayer
from swarmlet.images.extract import PULSE_ENTRIES, LayerExtractor, Limits
from swarmlet.images.reference import Digest
from swarmlet.images.tarstream import UNKNOWN, Blocks, Entry, Kind, TarReader, skip_padding
from swarmlet.util.records import dataclass

#: What a WebAssembly module begins with.
WASM_MAGIC = b"\0asm"


class Readable(Protocol):
    """The part of a file's interface that is needed here."""

    def read(self, count: int, /) -> bytes: ...


@dataclass(frozen=True, slots=True)
class LayerFacts:
    """What was unpacked: *diff_id* is the digest of the plain tar, *left_out* counts devices."""

    diff_id: Digest
    entries: int
    size: int
    left_out: int


def unpack_layer(
    source: Readable,
    target: Path,
    parents: Sequence[Path],
    limits: Limits,
    pulse: Callable[[], None] = lambda: None,
) -> LayerFacts:
    """Unpack the layer *source*, compressed or not, into the empty directory *target*.

    *parents* are the directories of the layers below, topmost first. *pulse* is called often and
    may raise to give up. The caller compares the diff id, and removes *target* after a failure.

    Raises:
        BadLayer: The tar is broken, hostile or too large.
        NoSpace: Going on would eat the disk's reserve.
    """
    with (
        _plain_stream(source, limits) as stream,
        contextlib.closing(LayerExtractor(target, parents, limits, pulse)) as unpacker,
    ):
        if stream.blocks.starts_with(WASM_MAGIC):
            # A layer of an OCI artifact for WebAssembly is the module itself.
            module = Entry((WASM_FILE.encode(),), Kind.FILE, UNKNOWN, 0o755, 0, 0, 0)
            unpacker.place(module, iter(partial(stream.blocks.some, 1 << 20), b""))
        reader = TarReader(stream.blocks, entries_max=limits.entries_max)
        for entry in reader:
            unpacker.place(entry, reader.content())
        unpacker.finish()
        stream.drain()
        return LayerFacts(
            stream.digest, unpacker.entries, unpacker.content_bytes, unpacker.left_out
        )


def check_layer(
    source: Readable, limits: Limits, pulse: Callable[[], None] = lambda: None
) -> LayerFacts:
    """Read the layer *source* to its end without making anything; raises as unpack_layer does."""
    entries = size = devices = 0
    with _plain_stream(source, limits) as stream:
        for entry in TarReader(stream.blocks, entries_max=limits.entries_max):
            if entries % PULSE_ENTRIES == 0:
                pulse()
            entries += 1
            size += entry.size
            devices += entry.kind is Kind.DEVICE
        stream.drain()
    return LayerFacts(stream.digest, entries, size, devices)


class _PlainStream:
    """The layer without its compression: counted, and summed for the diff id."""

    def __init__(self, chunks: Generator[bytes], bytes_max: int) -> None:
        self.blocks = Blocks(self._refill)
        self._chunks = chunks
        self._bytes_left = self._bytes_max = bytes_max
        self._sum = hashlib.sha256()

    @property
    def digest(self) -> Digest:
        return Digest(f"sha256:{self._sum.hexdigest()}")

    def _refill(self) -> bytes:
        block = next(self._chunks, b"")
        self._bytes_left -= len(block)
        if self._bytes_left < 0:
            raise BadLayer(f"the layer is larger than {self._bytes_max} bytes when unpacked")
        self._sum.update(block)
        return block

    def drain(self) -> None:
        """Read what follows the archive's end: tar pads to a tape's block, and it is summed too."""
        skip_padding(iter(self._refill, b""))


@contextlib.contextmanager
def _plain_stream(source: Readable, limits: Limits) -> Iterator[_PlainStream]:
    chunks = decompress(source.read)
    try:
        yield _PlainStream(chunks, limits.layer_bytes_max)
    finally:
        chunks.close()
