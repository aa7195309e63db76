"""`--output` of buildx: an image or its files to the client, as a directory or as a tar. Trio."""

from __future__ import annotations

import json
import os
import tarfile
import tempfile
from base64 import b64encode
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from pathlib import Path
from typing import IO, Any

import trio

from swarmlet.build.buildkit.filesync import DATA, FIN, REQUEST, STAT
from swarmlet.build.buildkit.protocol import session
from swarmlet.build.buildkit.sessions import Client
from swarmlet.engine.files.archives import Send, go_mode
from swarmlet.grpc.connection import Call, Connection
from swarmlet.images.manifest import describe
from swarmlet.images.reference import Digest
from swarmlet.images.store import ImageStore
from swarmlet.images.tarstream import XATTR_PREFIX
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import leaf_of

DIFF_COPY = "/moby.filesync.v1.FileSend/DiffCopy"
PIECE_BYTES = 32 * 1024
READ_BYTES = 1 << 20
#: Times are nanoseconds in 64 bits: from 1677 to 2262.
SECONDS_MAX = 2**63 // 1_000_000_000
#: What a tar has of a file's kind, and the kernel's.
KINDS = {tarfile.DIRTYPE: 0o040000, tarfile.SYMTYPE: 0o120000, tarfile.FIFOTYPE: 0o010000}


@dataclass(frozen=True, slots=True)
class Target:
    """One of a client's outputs."""

    client: Connection
    number: int

    def call(self) -> AbstractAsyncContextManager[Call]:
        return self.client.call(DIFF_COPY, [("buildkit-attachable-exporter-id", str(self.number))])


async def export_layout(client: Client, images: ImageStore, digest: Digest) -> dict[str, str]:
    """Put the blobs of an image into the client's folder; it writes the index from our answer."""
    image, store = images.find(digest), client.open_store("export")
    for blob in image.content:
        if not await store.has(blob.digest):
            async with images.open_blob(blob.digest) as stream:
                await store.put(blob, stream.chunks)
    described = json.dumps(describe(image.target)).encode()
    return {"containerimage.descriptor": b64encode(described).decode()}


async def export_tar(target: Target, write: Callable[[Send], Awaitable[None]]) -> None:
    """Have *write* send a tar to where the client wants it."""
    async with _file_of(target) as send:
        await write(send)


async def export_archive(target: Target, archive: AsyncGenerator[bytes]) -> None:
    async with _file_of(target) as send, aclosing(archive):
        async for piece in archive:
            await send(piece)


@asynccontextmanager
async def _file_of(target: Target) -> AsyncIterator[Send]:
    """Within the block pieces can be sent to the file that the client has asked for."""
    async with target.call() as call:

        async def send(piece: bytes) -> None:
            for at in range(0, len(piece), PIECE_BYTES):
                message = session["BytesMessage"](data=piece[at : at + PIECE_BYTES])
                await call.send(message.SerializeToString())

        yield send
        await call.send(b"", is_last=True)
        await call.receive()


async def export_folder(
    target: Target, write: Callable[[Send], Awaitable[None]], folder: Path
) -> None:
    """Give the files of the tar that *write* sends to the client one by one, as it asks for them
    (fsutil's protocol). Meanwhile the tar is in *folder*."""
    with tempfile.TemporaryFile(dir=folder) as file:

        async def keep(piece: bytes) -> None:
            await trio.to_thread.run_sync(file.write, piece)

        await write(keep)
        file.seek(0)
        entries = await trio.to_thread.run_sync(_list, file)
        try:
            await _offer(target, file, entries)
        except ExceptionGroup as group:
            raise leaf_of(group) from None  # a client that refuses is known by its Status


async def _offer(target: Target, file: IO[bytes], entries: Sequence[tarfile.TarInfo]) -> None:
    async with target.call() as call, trio.open_nursery() as nursery:
        nursery.start_soon(_tell, call, entries)
        while (data := await call.receive()) is not None:
            packet = session["Packet"].FromString(data)
            if packet.type == REQUEST and len(entries) > packet.ID:
                await _give(call, file, packet.ID, entries[packet.ID])
            elif packet.type == FIN:
                await call.send(session["Packet"](type=FIN).SerializeToString(), is_last=True)


def _list(file: IO[bytes]) -> list[tarfile.TarInfo]:
    """The client refuses any order but that of the names' bytes, and a link before its file."""
    with tarfile.open(fileobj=file) as tar:
        entries = tar.getmembers()
    linked = {entry.linkname for entry in entries if entry.islnk()}
    files = {entry.name: entry for entry in entries if entry.name in linked}
    links = [(entry, files[entry.linkname]) for entry in entries if entry.islnk()]
    for link, target in links:
        if _order(link) < _order(target):
            link.name, target.name = target.name, link.name
    for link, target in links:
        link.linkname = target.name
    return sorted(entries, key=_order)


def _order(entry: tarfile.TarInfo) -> bytes:
    return os.fsencode(entry.name).replace(b"/", b"\0")


async def _tell(call: Call, entries: Sequence[tarfile.TarInfo]) -> None:
    for entry in entries:
        found: Any = session["Stat"](
            path=os.fsencode(entry.name.rstrip("/")),
            mode=go_mode(KINDS.get(entry.type, 0o100000) | entry.mode),
            uid=entry.uid,
            gid=entry.gid,
            size=entry.size,
            modTime=min(max(int(entry.mtime), -SECONDS_MAX), SECONDS_MAX) * 1_000_000_000,
            linkname=os.fsencode(entry.linkname),
        )
        for name, value in entry.pax_headers.items():
            if (key := os.fsencode(name)).startswith(XATTR_PREFIX):
                found.xattrs.add(key=key.removeprefix(XATTR_PREFIX), value=os.fsencode(value))
        await call.send(session["Packet"](type=STAT, stat=found).SerializeToString())
    await call.send(session["Packet"](type=STAT).SerializeToString())


async def _give(call: Call, file: IO[bytes], number: int, entry: tarfile.TarInfo) -> None:
    left, at = entry.size, entry.offset_data

    def read() -> bytes:
        file.seek(at)
        return file.read(min(left, READ_BYTES))

    while left and (data := await trio.to_thread.run_sync(read)):
        for start in range(0, len(data), PIECE_BYTES):
            piece = session["Packet"](type=DATA, ID=number, data=data[start : start + PIECE_BYTES])
            await call.send(piece.SerializeToString())
        left, at = left - len(data), at + len(data)
    await call.send(session["Packet"](type=DATA, ID=number).SerializeToString())
