"""Works on the tar of a volume as it streams by: lists it, takes a part of it, patches it. Pure.

Restic deduplicates in chunks of about 1 MiB, so one changed byte in a small file stores a whole
chunk again. A tar with many members is therefore saved with an index, which has a digest of each.
While little has changed since, a run stores only a patch: the members that the index lacks, and
the ranges of the saved tar that lie between them. A patch always refers to a whole tar.
"""

from __future__ import annotations

import hashlib
import io
import re
import struct
import tarfile
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

BLOCK = tarfile.BLOCKSIZE
END = bytes(2 * BLOCK)
PIECE_BYTES = 1 << 18
DIGEST_BYTES = 16
#: Only a tar with so many members gets an index. One of the largest takes 30 MB of memory.
MEMBERS_MIN, MEMBERS_MAX = 100, 200_000
#: Each run stores the whole patch again, so beyond this a new tar is cheaper in the long run.
PATCH_BYTES_MAX = 4 << 20
#: A step of a patch: members of the tar to skip, members to take, and bytes that follow the step.
_STEP = struct.Struct("<3Q")
_PAX_SIZE = re.compile(rb"(\d+) (size=)?")


class BadArchive(ValueError):
    """Its text is for the operator."""


class Member(NamedTuple):
    head: bytes  # with its extended header
    body: Iterator[bytes]  # with its padding; valid until the next member is asked for

    def describe(self) -> tarfile.TarInfo:
        with tarfile.open(fileobj=io.BytesIO(self.head), mode="r:", encoding="utf-8") as archive:
            found = archive.next()
        assert found is not None
        return found


def members(pieces: Iterable[bytes]) -> Iterator[Member]:
    """Raises BadArchive if the tar lacks its end, and what *pieces* raises, also at its end."""
    source, rest = iter(pieces), memoryview(b"")

    def take(size: int) -> Iterator[bytes]:
        nonlocal rest
        while size:
            while not rest:
                if (piece := next(source, None)) is None:
                    raise BadArchive("the archive is cut off")
                rest = memoryview(piece)
            part, rest = rest[:size], rest[size:]
            size -= len(part)
            yield bytes(part)

    while any(head := b"".join(take(BLOCK))):
        size = _size_in(head)
        if head[156:157] == tarfile.XHDTYPE:
            records = b"".join(take(size + -size % BLOCK))
            head += records + (last := b"".join(take(BLOCK)))
            size = _extended_size(records[:size]) or _size_in(last)
        yield Member(head, body := take(size + -size % BLOCK))
        for _ in body:
            pass
    for _ in source:
        pass


def _size_in(head: bytes) -> int:
    try:
        return int(head[124:135], 8)
    except ValueError:
        raise BadArchive("the archive has a broken header") from None


def _extended_size(records: bytes) -> int:
    """The size of a file of 8 GiB or more is in a pax record: `LENGTH size=BYTES`."""
    at = 0
    while (found := _PAX_SIZE.match(records, at)) and int(found[1]):
        at += int(found[1])
        if found[2]:
            return int(records[found.end() : at])
    return 0


def _joined(parts: Iterable[bytes]) -> Generator[bytes]:
    """Join small parts, each of which would cost a system call."""
    buffer = bytearray()
    for part in parts:
        buffer += part
        if len(buffer) >= PIECE_BYTES:
            yield bytes(buffer)
            buffer.clear()
    if buffer:
        yield bytes(buffer)


# Patches.


def _places(index: bytes) -> dict[bytes, int]:
    starts = range(0, len(index), DIGEST_BYTES)
    return {index[at : at + DIGEST_BYTES]: number for number, at in enumerate(starts)}


class Indexer:
    """Passes a tar on, and makes its index. It counts the bytes that an *earlier* index lacks."""

    def __init__(self, earlier: bytes) -> None:
        self._earlier = _places(earlier)
        self._digests = bytearray()
        self.changed = 0

    @property
    def index(self) -> bytes:
        """Empty if the tar has too few or too many members for one."""
        is_useful = MEMBERS_MIN <= len(self._digests) // DIGEST_BYTES <= MEMBERS_MAX
        return bytes(self._digests) if is_useful else b""

    def passing(self, pieces: Iterable[bytes]) -> Generator[bytes]:
        return _joined(self._parts(pieces))

    def _parts(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        for head, body in members(pieces):
            content, size = hashlib.sha256(head), len(head)
            yield head
            for part in body:
                content.update(part)
                size += len(part)
                yield part
            digest = content.digest()[:DIGEST_BYTES]
            if len(self._digests) <= MEMBERS_MAX * DIGEST_BYTES:
                self._digests += digest
            if self._earlier and digest not in self._earlier:
                self.changed += size
        yield END


def make_patch(index: bytes, pieces: Iterable[bytes]) -> bytes | None:
    """Return what makes this tar of the one with *index*: b"" if they are equal, None if much."""
    places, patch, new = _places(index), bytearray(), bytearray()
    reached = skip = count = 0
    for head, body in members(pieces):
        room = PATCH_BYTES_MAX - len(patch) - len(new)
        content, member = hashlib.sha256(head), bytearray(head)
        for part in body:
            content.update(part)
            if len(member) <= room:
                member += part
        place = places.get(content.digest()[:DIGEST_BYTES], -1)
        if place < reached:
            if len(member) > room:
                return None
            new += member
            continue
        if new or place > reached:
            patch += _STEP.pack(skip, count, len(new)) + new
            skip, count = place - reached, 0
            new.clear()
        count, reached = count + 1, place + 1
    if not (patch or new) and count * DIGEST_BYTES == len(index):
        return b""
    return bytes(patch + _STEP.pack(skip, count, len(new)) + new)


def patched(pieces: Iterable[bytes], patch: bytes) -> Generator[bytes]:
    """Yield the tar that *patch* makes of *pieces*. Raises BadArchive."""

    def parts() -> Iterator[bytes]:
        saved, at = members(pieces), 0
        while at < len(patch):
            skip, count, size = _STEP.unpack_from(patch, at)
            for head, body in islice(saved, skip, skip + count):
                count -= 1
                yield head
                yield from body
            if count:
                raise BadArchive("the patch is not of this archive")
            at += _STEP.size + size
            yield patch[at - size : at]
        for _ in saved:  # so that a failure to read it is seen
            pass
        yield END

    return _joined(parts())


# Parts of a tar.


def _is_within(name: str, path: str) -> bool:
    return not path or f"{name}/".startswith(f"{path}/")


def listing(pieces: Iterable[bytes], path: str) -> Iterator[tarfile.TarInfo]:
    """Yield what the directory *path* has, or the file *path*. Raises BadArchive if neither is."""
    is_found = not path
    for one in map(Member.describe, members(pieces)):
        if _is_within(one.name, path):
            is_found = True
            is_child = one.name != "." and one.name.rpartition("/")[0] == path
            if is_child or (one.name == path and not one.isdir()):
                yield one
        elif is_found:
            return  # a directory's members follow one another
    if not is_found:
        raise BadArchive(f"there is no {path} in it")


def part_of(pieces: Iterable[bytes], path: str) -> Generator[bytes]:
    """Yield a tar of *path*, with what is in it and its parents. Raises BadArchive."""

    def parts() -> Iterator[bytes]:
        is_found = False
        for member in members(pieces):
            one = member.describe()
            if _is_within(one.name, path):
                is_found = True
                if one.islnk() and not _is_within(one.linkname, path):
                    raise BadArchive(f"{one.name} is a hard link: restore {one.linkname} instead")
            elif is_found:
                break
            elif not (one.name == "." or (one.isdir() and _is_within(path, one.name))):
                continue
            yield member.head
            yield from member.body
        if not is_found:
            raise BadArchive(f"there is no {path} in it")
        yield END

    return _joined(parts())
