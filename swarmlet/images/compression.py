"""Compressed streams: found out by their first bytes, undone in bounded memory.

Pure. gzip in one or many members (pigz and eStargz write many), zstd, xz, bzip2, and no compression
at all. What a media type says about it is not believed: Docker does
not either, and images exist that lie.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Callable, Generator
from functools import partial
from typing import Any
lazy import bz2
lazy import lzma

from swarmlet.images.errors import BadLayer

GZIP_MAGIC = b"\x1f\x8b"
ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
#: A frame that readers skip (RFC 8878, 3.1.2); pzstd begins with one.
ZSTD_SKIPPED = re.compile(rb"[\x50-\x5f]\x2a\x4d\x18")
XZ_MAGIC = b"\xfd7zXZ\0"
#: bzip2's first four bytes are letters, as the name of a file in a tar could be; a block follows.
BZIP2_MAGIC = re.compile(rb"BZh[1-9](1AY&SY|\x17rE8P\x90)")
MAGIC_BYTES = 10
#: What a layer may be by OCI's media types; the rest is compressed again when it is taken in.
OF_LAYERS = frozenset({"gzip", "zstd"})
#: Bytes that are read from a stream and given on at once.
CHUNK_BYTES = 64 * 1024
#: A frame may ask its reader for a window of up to 2 GiB; `zstd -19` uses 8 MiB, `--long` 128.
ZSTD_WINDOW_LOG_MAX = 27
#: `xz -9` wants 65 MiB.
XZ_BYTES_MAX = 128 * 1024 * 1024
#: zlib for gzip's framing.
GZIP_WBITS = 31
#: Level 1 gives 1.07 times the size of level 6 in 0.4 of the time
#: (199 MB of /usr: 98.5 MB in 3.0 s, 92.4 MB in 7.7 s).
GZIP_LEVEL = 1
#: Of so many bytes the first few tell whether the rest is worth compressing: photos, jars and
#: archives are not, and cost a second for each 30 MB.
GZIP_BLOCK, GZIP_SAMPLE = 256 * 1024, 8 * 1024
#: The same behind a block that was not: to look costs as much as to sum a third of the block.
GZIP_GLANCE = 2 * 1024
#: What is not goes into blocks as they are (RFC 1951, 3.2.4), of at most 65,535 bytes. Each has its
#: length before it, and the same inverted. zlib makes them at a third of the speed.
STORED_BYTES = 32 * 1024
STORED_HEAD = struct.pack("<BHH", 0, STORED_BYTES, STORED_BYTES ^ 0xFFFF)
GZIP_HEAD = b"\x1f\x8b\x08\0\0\0\0\0\0\xff"  # RFC 1952, of no time and no system
#: zlib for blocks without a frame of their own.
RAW = -zlib.MAX_WBITS


class Gzip:
    """Compresses as zlib's own objects do; what would not get smaller is stored as it is.

    The same bytes give the same result, however they come.
    """

    def __init__(self) -> None:
        self._waiting = bytearray()
        self._sum = self._size = 0
        self._blocks = zlib.compressobj(GZIP_LEVEL, wbits=RAW)
        self._is_storing = False

    def compress(self, data: bytes) -> bytes:
        if len(data) == GZIP_BLOCK and not self._waiting:
            return self._take(data)
        self._waiting += data
        out = []
        while len(self._waiting) >= GZIP_BLOCK:
            out.append(self._take(take_off(self._waiting, GZIP_BLOCK)))
        return b"".join(out)

    def flush(self) -> bytes:
        """Return the rest, and the end."""
        last = self._take(bytes(self._waiting)) + self._blocks.flush()
        return last + struct.pack("<II", self._sum, self._size & 0xFFFFFFFF)

    def _take(self, block: bytes) -> bytes:
        """Only the last *block* is shorter than GZIP_BLOCK."""
        out: list[bytes | memoryview] = [] if self._size else [GZIP_HEAD]
        sample = block[: GZIP_GLANCE if self._is_storing else GZIP_SAMPLE]
        is_dense = len(zlib.compress(sample, GZIP_LEVEL)) > 0.95 * len(sample)
        self._sum = zlib.crc32(block, self._sum)
        self._size += len(block)
        if is_dense and len(block) == GZIP_BLOCK:
            if not self._is_storing:
                # A whole number of bytes, after which other blocks may follow.
                out.append(self._blocks.flush(zlib.Z_FULL_FLUSH))
                self._is_storing = True
            view = memoryview(block)
            for start in range(0, GZIP_BLOCK, STORED_BYTES):
                out += (STORED_HEAD, view[start : start + STORED_BYTES])
        else:
            if self._is_storing:
                self._blocks, self._is_storing = zlib.compressobj(GZIP_LEVEL, wbits=RAW), False
            out.append(self._blocks.compress(block))
        return b"".join(out)


def take_off(waiting: bytearray, count: int) -> bytes:
    """Return the first *count* bytes of *waiting*, which loses them."""
    with memoryview(waiting) as view:
        found = bytes(view[:count])
    del waiting[:count]
    return found


def sniff(head: bytes) -> str:
    """Return "gzip", "zstd", "xz", "bzip2" or "" for a stream that begins with *head*.

    MAGIC_BYTES of it are enough.
    """
    for kind, magic in (("gzip", GZIP_MAGIC), ("zstd", ZSTD_MAGIC), ("xz", XZ_MAGIC)):
        if head.startswith(magic):
            return kind
    if ZSTD_SKIPPED.match(head):
        return "zstd"
    return "bzip2" if BZIP2_MAGIC.match(head) else ""


def decompress(read: Callable[[int], bytes]) -> Generator[bytes]:
    """Yield the plain bytes of the stream that *read* gives, in chunks of CHUNK_BYTES at most.

    *read* is a file's: up to so many bytes, b"" at the end.

    Raises:
        BadLayer: When the compressed stream is broken.
    """
    head = read(CHUNK_BYTES)
    while 0 < len(head) < MAGIC_BYTES and (more := read(CHUNK_BYTES)):
        head += more
    kind = sniff(head)
    if kind == "gzip":
        yield from _gunzip(head, read)
    elif kind == "zstd":
        yield from _unzstd(head, read)
    elif kind == "xz":
        new = partial(lzma.LZMADecompressor, lzma.FORMAT_XZ, XZ_BYTES_MAX)
        yield from _undo(kind, new, lzma.LZMAError, head, read)
    elif kind == "bzip2":
        yield from _undo(kind, bz2.BZ2Decompressor, OSError, head, read)
    else:
        while head:
            yield head
            head = read(CHUNK_BYTES)


def _gunzip(data: bytes, read: Callable[[int], bytes]) -> Generator[bytes]:
    member = zlib.decompressobj(GZIP_WBITS)
    try:
        while data:
            if plain := member.decompress(data, CHUNK_BYTES):
                yield plain
            if not member.eof:
                data = member.unconsumed_tail or read(CHUNK_BYTES)
                continue
            # gzip pads with zeros to a tape's block; another member follows at once.
            data = member.unused_data.lstrip(b"\0") or read(CHUNK_BYTES).lstrip(b"\0")
            if data:
                member = zlib.decompressobj(GZIP_WBITS)
    except zlib.error as error:
        raise BadLayer(f"the gzip stream is broken: {error}") from None
    if not member.eof:
        raise BadLayer("the gzip stream ends too early")


def _unzstd(head: bytes, read: Callable[[int], bytes]) -> Generator[bytes]:
    try:
        from compression import zstd
    except ImportError:
        raise BadLayer(
            "the layer is compressed with zstd, and this node's Python was built without it; push "
            "the image with gzip"
        ) from None
    limit: dict[int, int] = {zstd.DecompressionParameter.window_log_max: ZSTD_WINDOW_LOG_MAX}
    new = partial(zstd.ZstdDecompressor, options=limit)
    yield from _undo("zstd", new, zstd.ZstdError, head, read)


def _undo(
    kind: str,
    new: Callable[[], Any],
    fault: type[Exception],
    data: bytes,
    read: Callable[[int], bytes],
) -> Generator[bytes]:
    """Undo one or many streams, each by a decompressor of the standard library that *new* makes."""
    stream = new()
    while True:
        try:
            plain = stream.decompress(data, CHUNK_BYTES)
        except fault as error:
            raise BadLayer(f"the {kind} stream is broken: {error}") from None
        if plain:
            yield plain
        data = b""
        if stream.eof:
            data = stream.unused_data.lstrip(b"\0") or read(CHUNK_BYTES).lstrip(b"\0")
            if not data:
                return
            stream = new()
        elif stream.needs_input:
            data = read(CHUNK_BYTES)
            if not data:
                raise BadLayer(f"the {kind} stream ends too early")


class Pushback:
    """A file again, after its first bytes were looked at."""

    def __init__(self, head: bytes, read: Callable[[int], bytes]) -> None:
        self._head = head
        self._read = read

    def read(self, count: int = CHUNK_BYTES) -> bytes:
        if not self._head:
            self._head = self._read(count)
        found, self._head = self._head[:count], self._head[count:]
        return found
