"""Receives a client's directory as a tar, over FileSync.DiffCopy (fsutil's protocol).

Trio. The client tells all files first; then it is asked for their content, small ones many at a
time, so that a directory of thousands does not take a round trip for each.
"""

from __future__ import annotations

import io
import os
import posixpath
import re
import tarfile
from collections.abc import (
    AsyncGenerator,
    Awaitable,
    Callable,
    Container,
    Iterable,
    Mapping,
    Sequence,
)
from typing import Any, NamedTuple

from swarmlet.build.buildkit.protocol import session
from swarmlet.build.errors import BuildError
from swarmlet.files.tarheaders import encode_head
from swarmlet.grpc.connection import Call, Connection
from swarmlet.images.extract import keeps_xattr
from swarmlet.images.tarstream import XATTR_PREFIX
from swarmlet.runtime.subpath import LINKS_MAX

DIFF_COPY = "/moby.filesync.v1.FileSync/DiffCopy"
STAT, REQUEST, DATA, FIN, ERROR = range(5)
#: Go's os.FileMode: what is not a plain file, and its permissions.
IS_FOLDER, IS_LINK, KINDS, PERMISSIONS = 1 << 31, 1 << 27, 0x8F280000, 0o777
IS_DEVICE = 1 << 26
SPECIAL_BITS = ((1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000))
#: Files that are asked for before their turn, and bytes of one that may wait for it.
AHEAD_MAX, SMALL_BYTES = 64, 32 * 1024
#: The size of files that are read into memory: a Dockerfile and its .dockerignore.
TEXT_BYTES_MAX = 8 << 20
#: A tar says a file's size first. So much of a file is waited for, to say the size that it has now.
HELD_BYTES = 1 << 20
#: The client takes each path as a pattern. Escapes differ between systems, and "?" matches on all.
NOT_LITERAL = re.compile(r"[][\\*^]|^[!\s]|\s$")


class _File(NamedTuple):
    """What the client says of a file, in less memory than its message takes."""

    path: str
    mode: int
    size: int
    mtime_ns: int
    linkname: str
    xattrs: tuple[tuple[bytes, bytes], ...]


async def send_folder(
    client: Connection,
    name: str,
    *,
    only: Sequence[str] = (),
    besides: Sequence[str] = (),
    choose: Callable[[bytes], Awaitable[Container[int]]] | None = None,
    doubt: Callable[[Container[int]], Awaitable[None]] | None = None,
) -> AsyncGenerator[bytes]:
    """Yield the tar of the directory that the client calls *name*.

    *only* are the paths that are wanted, *besides* patterns of those that are not. *choose* gets
    the list of all files, as contexts.py has it, and says which of them shall come; the first piece
    follows then. *doubt* is told which of them came with another size than the list has.
    """
    for pattern in besides:
        if (shown := os.fsencode(pattern).decode(errors="replace")) != pattern:
            raise BuildError(f".dockerignore: {shown} is not UTF-8; save the file as UTF-8")
    metadata = [("dir-name", name)]
    metadata += [("followpaths", NOT_LITERAL.sub("?", path)) for path in only]
    metadata += [("exclude-patterns", pattern) for pattern in besides]
    async with client.call(DIFF_COPY, metadata) as call:
        files = await _list(call)
        wanted: Container[int] = range(len(files))
        if choose is not None:
            wanted = await choose(_describe(files))
            yield b""
        contents = _Contents(call, files, wanted)
        for number, file in enumerate(files):
            if contents.has(number):
                async for piece in contents.read(number):
                    yield piece
            elif number in wanted:
                yield _head(file)
        if doubt is not None and (paths := contents.changed):
            await doubt({n for n, file in enumerate(files) if paths & {file.path, file.linkname}})
        yield bytes(2 * tarfile.BLOCKSIZE)
        await call.send(session["Packet"](type=FIN).SerializeToString(), is_last=True)
        while await call.receive() is not None:
            pass  # it says that it is done as well


async def read_files(client: Connection, name: str, paths: Sequence[str]) -> dict[str, bytes]:
    """Return those of *paths* that are in the client's directory *name*."""
    data = io.BytesIO()
    async for piece in send_folder(client, name, only=paths):
        data.write(piece)
        if data.tell() > TEXT_BYTES_MAX:
            raise BuildError(f"{paths[0]} is longer than {TEXT_BYTES_MAX >> 20} MiB")
    data.seek(0)
    found = {}
    with tarfile.open(fileobj=data) as tar:
        entries = {f"/{entry.name}": entry for entry in tar}
        for path in paths:
            entry = entries.get(_follow(entries, path))
            if file := tar.extractfile(entry) if entry and entry.isfile() else None:
                found[path] = file.read()
    return found


def _follow(entries: Mapping[str, tarfile.TarInfo], path: str) -> str:
    """Return where *path* leads. The client sends links with what they lead to in its directory."""
    here, parts, links = "/", path.split("/"), 0
    while parts:
        inner = posixpath.normpath(posixpath.join(here, parts.pop(0)))
        entry = entries.get(inner)
        if entry is None or not entry.linkname or links == LINKS_MAX:
            here = inner
            continue
        if entry.islnk() or entry.linkname.startswith("/"):
            here = "/"
        parts, links = [*entry.linkname.split("/"), *parts], links + 1
    return here


async def _receive(call: Call) -> Any:
    data = await call.receive()
    if data is None:
        raise BuildError("the client ended the transfer of the context too early")
    packet = session["Packet"].FromString(data)
    if packet.type == ERROR:
        reason = packet.data.decode(errors="replace")
        raise BuildError(f"the client cannot send the context: {reason}")
    return packet


async def _list(call: Call) -> list[_File]:
    files = []
    while (packet := await _receive(call)).HasField("stat"):
        files.append(_read_stat(packet.stat))
    return files


def _read_stat(stat: Any) -> _File:
    path, link = os.fsdecode(stat.path), os.fsdecode(stat.linkname)
    # Not a directory's: it stays from build to build, and would keep those that it has lost.
    xattrs = () if stat.mode & KINDS else stat.xattrs
    kept = sorted((one.key, one.value) for one in xattrs if keeps_xattr(os.fsdecode(one.key)))
    return _File(path, stat.mode, stat.size, stat.modTime, link, tuple(kept))


def _describe(files: Iterable[_File]) -> bytes:
    """Return the files with what tells whether one has changed."""
    listing = bytearray()
    for file in files:
        kind = "40" if file.mode & IS_FOLDER else "100"
        how = f"{kind} {file.size} {file.mode:o} {file.mtime_ns} {file.linkname}{file.xattrs or ''}"
        listing += os.fsencode(f"{file.path}\0{how}\0")
    return bytes(listing)


class _Contents:
    """The content of files, in their order, whatever order it comes in."""

    def __init__(self, call: Call, files: Sequence[_File], wanted: Container[int]) -> None:
        self._call = call
        self._files = files
        self._wanted = wanted
        self._early: dict[int, bytearray] = {}  # asked for, and what came of it
        self._whole: set[int] = set()
        self.changed: set[str] = set()  # paths of those that came with another size

    def has(self, number: int) -> bool:
        file = self._files[number]
        return number in self._wanted and file.size > 0 and not (file.mode & KINDS or file.linkname)

    async def read(self, number: int) -> AsyncGenerator[bytes]:
        """Yield the file as a member of a tar. Raises BuildError.

        Of one that is gone, or that it may not read, the client sends nothing and tells no failure.
        Only the size in its list shows that. A large file that grows ends where it did.
        """
        if number not in self._early:
            await self._ask(number)
        file, held = self._files[number], self._early[number]
        while number not in self._whole and len(held) <= HELD_BYTES:
            await self._take()
        if not held:
            raise BuildError(
                f"the client sent nothing of {file.path!r}, which has {file.size} bytes: make it"
                " readable or name it in .dockerignore; if it has just changed, build again"
            )
        size, came = len(held) if number in self._whole else file.size, 0
        yield _head(file._replace(size=size))
        while True:
            if held and came < size:
                yield bytes(held[: size - came])
            came += len(held)
            held.clear()
            if number in self._whole:
                break
            await self._take()
        if came < size:
            raise BuildError(
                f"{file.path!r} became shorter while the context was sent: build again"
            )
        if came != file.size:
            self.changed.add(file.path)
        yield bytes(-size % tarfile.BLOCKSIZE)
        del self._early[number]
        self._whole.discard(number)

    async def _ask(self, number: int) -> None:
        """Ask for the file, and if it is small for those after it that are as well."""
        for one in range(number, min(number + AHEAD_MAX, len(self._files))):
            if not self.has(one):
                continue
            if one != number and self._files[one].size > SMALL_BYTES:
                break
            self._early[one] = bytearray()
            packet = session["Packet"](type=REQUEST, ID=one)
            await self._call.send(packet.SerializeToString())
            if self._files[number].size > SMALL_BYTES:
                break

    async def _take(self) -> None:
        packet = await _receive(self._call)
        if packet.type != DATA or packet.ID not in self._early:
            return
        if packet.data:
            self._early[packet.ID] += packet.data
        else:
            self._whole.add(packet.ID)


def _head(file: _File) -> bytes:
    entry = tarfile.TarInfo(file.path)
    entry.mode = file.mode & PERMISSIONS
    entry.mode |= sum(bit for go, bit in SPECIAL_BITS if file.mode & go)
    entry.mtime = file.mtime_ns // 1_000_000_000
    if file.mode & IS_FOLDER:
        entry.type = tarfile.DIRTYPE
    elif file.mode & IS_LINK:
        entry.type, entry.linkname = tarfile.SYMTYPE, file.linkname
    elif file.mode & KINDS:
        entry.type = tarfile.CHRTYPE if file.mode & IS_DEVICE else tarfile.FIFOTYPE
    elif file.linkname:
        entry.type, entry.linkname = tarfile.LNKTYPE, file.linkname
    else:
        entry.size = file.size
        entry.pax_headers = {
            os.fsdecode(XATTR_PREFIX + key): os.fsdecode(value) for key, value in file.xattrs
        }
    return encode_head(entry)
