"""Reading tar from a stream, as untrusted bytes: bounded, strict, in constant memory.

Pure: it asks a function for blocks and yields entries; it makes no file. The formats are POSIX
ustar and pax, and GNU's long names. Of the forms of sparse members it reads pax 1.0, which bsdtar
writes by default for any file with a hole.

Why not the standard library's tarfile: in a stream it keeps every member it saw, it reads extended
headers of any announced length into memory, and the versions that our oldest Python carries hang
on crafted headers (CVE-2024-6232, CVE-2025-8194). (This one takes 17 us an entry, that one 27.)
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from enum import Enum
from typing import TypeAlias

from swarmlet.images.errors import BadLayer
from swarmlet.util.records import dataclass

BLOCK = 512
#: Bytes of one extended header. Go's archive/tar has the same bound; an xattr has up to 64 KiB.
EXTENDED_BYTES_MAX = 1024 * 1024
#: What Linux takes (PATH_MAX, NAME_MAX).
PATH_BYTES_MAX = 4096
NAME_BYTES_MAX = 255
#: Directories in one another, also for all that writes a layer; each is open while those in it are.
DEPTH_MAX = 256
ID_MAX = 2**32 - 2
#: Seconds; beyond are no times but garbage, which utimensat would refuse.
MTIME_MAX = 2**40
#: Zeros that the sparse members of one archive may stand for, at no cost to its sender.
HOLE_BYTES_MAX = 64 << 30
#: What may follow an archive's end. tar pads to a whole record: 10 KiB, or a few MiB for tapes.
PADDING_BYTES_MAX = 64 << 20
XATTR_PREFIX = b"SCHILY.xattr."

_HEADER = struct.Struct("100s8s8s8s12s12s8s1s100s8s32s32s8s8s155s12x")
_ZERO = bytes(BLOCK)
_HOLE_PIECE_BYTES = 64 * 1024


class Kind(Enum):
    FILE = "file"
    DIRECTORY = "directory"
    SYMLINK = "symlink"
    HARDLINK = "hard link"
    FIFO = "fifo"
    DEVICE = "device"


_KINDS = {
    b"0": Kind.FILE,
    b"\0": Kind.FILE,
    b"7": Kind.FILE,
    b"1": Kind.HARDLINK,
    b"2": Kind.SYMLINK,
    b"3": Kind.DEVICE,
    b"4": Kind.DEVICE,
    b"5": Kind.DIRECTORY,
    b"6": Kind.FIFO,
}

#: The size of a file that is as long as its content.
UNKNOWN = -1

Parts: TypeAlias = tuple[bytes, ...]
"""A path inside of an archive: components, none of them empty, "." or ".."; () is the root."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One member. *size* bytes of content follow for files; *link* is raw, as it was written."""

    path: Parts
    kind: Kind
    size: int
    mode: int
    uid: int
    gid: int
    mtime_ns: int
    link: bytes = b""
    xattrs: Mapping[str, bytes] = frozendict()
    is_whiteout: bool = False  # the character device 0:0, which is overlayfs's mark and no device

    @property
    def name(self) -> str:
        """The path as messages show it."""
        return show(self.path)


class Blocks:
    """A stream as blocks of any size, taken in pieces of the reader's size."""

    def __init__(self, refill: Callable[[], bytes]) -> None:
        """*refill* returns the next bytes and b"" at the end, for ever."""
        self._refill = refill
        self._block = memoryview(b"")
        self._at = 0

    def take(self, count: int) -> bytes:
        """Return *count* bytes, fewer only at the end of the stream."""
        end = self._at + count
        if end <= len(self._block):
            found = bytes(self._block[self._at : end])
            self._at = end
            return found
        parts = []
        while count and (part := self.some(count)):
            parts.append(part)
            count -= len(part)
        return b"".join(parts)

    def starts_with(self, text: bytes) -> bool:
        """Whether the block that is read next does; nothing is taken."""
        if self._at == len(self._block):
            self._block = memoryview(self._refill())
            self._at = 0
        return self._block[self._at : self._at + len(text)] == text

    def some(self, most: int) -> memoryview:
        """Return up to *most* bytes that are at hand; nothing only at the end."""
        if self._at == len(self._block):
            self._block = memoryview(self._refill())
            self._at = 0
        found = self._block[self._at : self._at + most]
        self._at += len(found)
        return found


def skip_padding(chunks: Iterable[bytes]) -> None:
    """Read what follows an archive's end, including gzip's checksum. Raises BadLayer.

    Zeros look like an empty archive, so without a limit /dev/zero would be read for ever.
    """
    left = PADDING_BYTES_MAX
    for chunk in chunks:
        if (left := left - len(chunk)) < 0:
            raise BadLayer(
                f"more than {PADDING_BYTES_MAX >> 20} MiB follow its end, so it is not a tar file"
            )


class TarReader:
    """Iterate it for the entries; between two of them content() gives the current file's bytes.

    Raises:
        BadLayer: At the first thing that is wrong. What came before was right.
    """

    def __init__(self, blocks: Blocks, *, entries_max: int) -> None:
        self._blocks = blocks
        self._entries_left = self._entries_max = entries_max
        self._content_left = 0
        self._padding = 0
        self._holes_left = HOLE_BYTES_MAX
        self._sparse: Iterator[memoryview] | None = None
        self.has_end = False  # a block of zeros was read; not every client writes one

    def __iter__(self) -> Iterator[Entry]:
        while (header := self._next_header()) is not None:
            if self._entries_left == 0:
                raise BadLayer(f"the archive has more than {self._entries_max} entries")
            self._entries_left -= 1
            yield self._read_entry(header)

    def content(self) -> Iterator[memoryview]:
        """Yield the rest of the current entry's content."""
        return self._sparse or self._stored()

    def _stored(self, leave: int = 0) -> Iterator[memoryview]:
        """Yield what the archive has of the current entry, but for its last *leave* bytes."""
        while self._content_left > leave:
            part = self._blocks.some(self._content_left - leave)
            if not part:
                raise BadLayer("the archive ends in the middle of a file")
            self._content_left -= len(part)
            yield part

    def _next_header(self) -> bytes | None:
        self._sparse = None
        if self._content_left:
            for _ in self._stored():
                pass
        if self._padding:
            self._blocks.take(self._padding)  # less at an end as docker's client writes it
            self._padding = 0
        header = self._blocks.take(BLOCK)
        if header == _ZERO:
            if self._blocks.take(BLOCK) not in (_ZERO, b""):
                raise BadLayer("the archive has data after its end")
            self.has_end = True
            return None
        if len(header) not in (0, BLOCK):
            raise BadLayer("the archive ends in the middle of a header")
        return header or None

    def _read_entry(self, header: bytes) -> Entry:
        pax: dict[bytes, bytes] = {}
        long_name = long_link = None
        while (kind := header[156:157]) in b"xgLK":
            # Each is followed by another header, so their number must have a bound as well.
            if self._entries_left == 0:
                raise BadLayer(f"the archive has more than {self._entries_max} headers")
            self._entries_left -= 1
            data = self._extended(header)
            if kind == b"x":
                pax |= parse_pax(data)
            elif kind == b"L":
                long_name = data.rstrip(b"\0")
            elif kind == b"K":
                long_link = data.rstrip(b"\0")
            following = self._next_header()
            if following is None:
                raise BadLayer("the archive ends behind an extended header")
            header = following
        entry, padding = parse_header(header, pax, long_name, long_link)
        self._content_left, self._padding = entry.size, padding
        return self._open_sparse(entry, pax) if pax and _is_sparse(pax) else entry

    def _open_sparse(self, entry: Entry, pax: Mapping[bytes, bytes]) -> Entry:
        """Return the file that *entry* stands for, and have content() fill its holes."""
        size = _pax_number(pax, b"GNU.sparse.realsize", b"0")
        path = split_path(pax[b"GNU.sparse.name"]) if b"GNU.sparse.name" in pax else entry.path
        try:
            runs = _runs_of(self._read_map(), size, self._content_left)
        except ValueError:
            raise BadLayer(f"{show(path)} has a wrong or too long map of its holes") from None
        self._holes_left -= size - self._content_left
        if self._holes_left < 0:
            raise BadLayer(
                f"the archive's files have more than {HOLE_BYTES_MAX >> 30} GiB of holes"
            )
        self._sparse = self._filled(runs)
        return replace(entry, path=path, size=size)

    def _read_map(self) -> list[int]:
        """Take the lines before the data: a count, then so many offsets, each with a length.

        Raises ValueError.
        """
        numbers: list[int] = []
        rest = b""
        for _ in range(min(self._content_left, EXTENDED_BYTES_MAX) // BLOCK):
            *lines, rest = (rest + b"".join(self._stored(self._content_left - BLOCK))).split(b"\n")
            numbers += map(int, lines)
            if not lines:
                break
            if len(numbers) == 1 + 2 * numbers[0]:
                return numbers[1:]
        raise ValueError

    def _filled(self, runs: list[tuple[int, int]]) -> Iterator[memoryview]:
        zeros = memoryview(bytes(_HOLE_PIECE_BYTES))
        for hole, length in runs:
            for left in range(hole, 0, -len(zeros)):
                yield zeros[:left]
            yield from self._stored(self._content_left - length)

    def _extended(self, header: bytes) -> bytes:
        _check_sum(header)
        size = _number(header[124:136], "size")
        if size > EXTENDED_BYTES_MAX:
            raise BadLayer(f"an extended header of {size} bytes; {EXTENDED_BYTES_MAX} are allowed")
        data = self._blocks.take(size)
        self._padding = -size % BLOCK
        if len(data) != size:
            raise BadLayer("the archive ends in the middle of an extended header")
        return data


def _is_sparse(pax: Mapping[bytes, bytes]) -> bool:
    return (pax.get(b"GNU.sparse.major"), pax.get(b"GNU.sparse.minor")) == (b"1", b"0")


def _runs_of(places: list[int], size: int, stored: int) -> list[tuple[int, int]]:
    """Return the length of each hole and of the data behind it. Raises ValueError."""
    runs, end = [], 0
    for offset, length in (*zip(places[::2], places[1::2], strict=True), (size, 0)):
        runs.append((offset - end, length))
        end = offset + length
    if min(map(min, runs)) < 0 or sum(places[1::2]) != stored:
        raise ValueError
    return runs


def parse_header(
    header: bytes, pax: Mapping[bytes, bytes], long_name: bytes | None, long_link: bytes | None
) -> tuple[Entry, int]:
    """Return the entry of a plain header under what its extended headers said, and the padding."""
    _check_sum(header)
    name, mode, uid, gid, size, mtime, _, flag, link, magic, *rest = _HEADER.unpack(header)
    *_, major, minor, prefix = rest
    kind = _KINDS.get(flag)
    has_holes = pax and any(key.startswith(b"GNU.sparse") for key in pax)
    if flag == b"S" or (has_holes and not _is_sparse(pax)):
        raise BadLayer(
            "the archive has sparse files of an old form; make it without --sparse, or with --posix"
        )
    if kind is None:
        raise BadLayer(f"the archive has an entry of the unknown type {flag!r}")
    raw = name.partition(b"\0")[0]
    # GNU's own format has other things where POSIX has the prefix.
    if magic[:6] == b"ustar\0" and (head := prefix.partition(b"\0")[0]):
        raw = head + b"/" + raw
    raw = pax.get(b"path", long_name if long_name is not None else raw)
    target = pax.get(b"linkpath", long_link if long_link is not None else link.partition(b"\0")[0])
    if kind is Kind.FILE and raw.endswith(b"/"):
        kind = Kind.DIRECTORY  # how archives from before 1988 say it
    length = _pax_number(pax, b"size", size) if kind is Kind.FILE else 0
    entry = Entry(
        split_path(raw),
        kind,
        length,
        _number(mode, "mode") & 0o7777,
        min(_pax_number(pax, b"uid", uid), ID_MAX),
        min(_pax_number(pax, b"gid", gid), ID_MAX),
        _mtime_ns(pax[b"mtime"]) if b"mtime" in pax else _number(mtime, "mtime") * 10**9,
        target,
        _xattrs(pax) if pax else {},
        flag == b"3" and not (major + minor).strip(b"0 \0"),
    )
    return entry, -length % BLOCK


def split_path(raw: bytes) -> Parts:
    """Return *raw* as components below the root, or raise BadLayer.

    A leading slash is taken off, as every tar does. ".." is refused and not resolved: no tool
    writes it in good faith.
    """
    if len(raw) > PATH_BYTES_MAX:
        raise BadLayer(f"{show((raw[:60],))}… is longer than a path can be ({PATH_BYTES_MAX})")
    if b"\0" in raw:
        raise BadLayer(f"{show((raw,))} has a NUL in its name")
    parts = tuple(part for part in raw.split(b"/") if part not in (b"", b"."))
    if b".." in parts:
        raise BadLayer(f"{show(parts)} has '..', which leads out of the archive")
    if len(parts[:-1]) > DEPTH_MAX:
        raise BadLayer(f"{show(parts[:3])}/… is deeper than {DEPTH_MAX} directories")
    if parts and max(map(len, parts)) > NAME_BYTES_MAX:
        raise BadLayer(f"{show(parts)[:60]}… has a name longer than {NAME_BYTES_MAX} bytes")
    return parts


def show(path: Parts) -> str:
    """Return *path* in printable characters."""
    text = b"/".join(path).decode(errors="backslashreplace")
    return "/" + "".join(c if c.isprintable() else repr(c)[1:-1] for c in text)


def parse_pax(data: bytes) -> dict[bytes, bytes]:
    """Return the records "length key=value\\n" of an extended header (POSIX pax, section 4.18)."""
    records: dict[bytes, bytes] = {}
    at = 0
    while at < len(data) and data[at] != 0:
        space = data.find(b" ", at, at + 21)
        digits = data[at:space]
        if space < 0 or not digits.isdigit():
            raise BadLayer("an extended header without the length of a record")
        end = at + int(digits)
        if end > len(data) or end <= space + 1 or data[end - 1 : end] != b"\n":
            raise BadLayer("an extended header with a record of a wrong length")
        key, equals, value = data[space + 1 : end - 1].partition(b"=")
        if not equals or not key:
            raise BadLayer("an extended header with a record without a key")
        records[key] = value
        at = end
    return records


def _check_sum(header: bytes) -> None:
    try:
        announced = _number(header[148:156], "checksum")
    except BadLayer:
        raise BadLayer(
            "no tar header where one is due: this is not a tar archive, or it is damaged"
        ) from None
    # The field itself counts as eight spaces.
    if sum(header) - sum(header[148:156]) + 8 * 0x20 == announced:
        return
    # Some old archivers added up signed bytes.
    blanked = header[:148] + b" " * 8 + header[156:]
    if sum(struct.unpack("512b", blanked)) != announced:
        raise BadLayer("a header's checksum is wrong: this is not a tar archive, or it is damaged")


def _number(raw: bytes, what: str) -> int:
    """Return a header's number: octal digits, or GNU's base-256 when the top bit is set."""
    if raw[0] & 0x80:
        if raw[0] & 0x40:
            if what == "mtime":
                return max(int.from_bytes(raw, "big", signed=True), -MTIME_MAX)
            raise BadLayer(f"a header with a negative {what}")
        value = int.from_bytes(raw, "big") & ~(0x80 << 8 * (len(raw) - 1))
    else:
        digits = raw.partition(b"\0")[0].strip(b" ")
        # int() alone would take signs, spaces and underscores as well.
        if digits.strip(b"01234567"):
            raise BadLayer(f"a header with {digits[:12]!r} as its {what}")
        value = int(digits, 8) if digits else 0
    if value >= 2**63:
        raise BadLayer(f"a header with a {what} of {value}")
    return min(value, MTIME_MAX) if what == "mtime" else value


def _pax_number(pax: Mapping[bytes, bytes], key: bytes, raw: bytes) -> int:
    text = pax.get(key)
    if text is None:
        return _number(raw, key.decode())
    if not text.isdigit() or len(text) > 19:
        raise BadLayer(f"an extended header with {text[:20]!r} as its {key.decode()}")
    return int(text)


def _mtime_ns(text: bytes) -> int:
    """Return pax's decimal seconds, such as b"-1.5", in nanoseconds."""
    sign = -1 if text.startswith(b"-") else 1
    seconds, _, fraction = text.removeprefix(b"-").partition(b".")
    if not seconds.isdigit() or (fraction and not fraction.isdigit()) or len(text) > 64:
        raise BadLayer(f"an extended header with {text[:20]!r} as its mtime")
    whole = min(int(seconds), MTIME_MAX)
    return sign * (whole * 10**9 + int(fraction[:9].ljust(9, b"0")))


def _xattrs(pax: Mapping[bytes, bytes]) -> dict[str, bytes]:
    return {
        key.removeprefix(XATTR_PREFIX).decode(errors="surrogateescape"): value
        for key, value in pax.items()
        if key.startswith(XATTR_PREFIX)
    }
