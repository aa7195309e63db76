"""`--output` of buildx: the files of an image to the client, as a folder or as a tar. Trio."""

from __future__ import annotations

import tarfile
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import IO, Any

import trio

from swarmlet.agent.standalone.archives import Send, go_mode
from swarmlet.build.kit.files import DATA, FIN, REQUEST, STAT
from swarmlet.build.kit.protocol import session
from swarmlet.grpc.connection import Call, Connection

DIFF_COPY = "/moby.filesync.v1.FileSend/DiffCopy"
PIECE_BYTES = 32 * 1024
READ_BYTES = 1 << 20
#: What a tar has of a file's kind, and the kernel's.
KINDS = {tarfile.DIRTYPE: 0o040000, tarfile.SYMTYPE: 0o120000, tarfile.FIFOTYPE: 0o010000}


async def export_tar(client: Connection, write: Callable[[Send], Awaitable[None]]) -> None:
    """Have *write* send a tar to where the client wants it."""
    async with _file_of(client) as send:
        await write(send)


async def export_archive(client: Connection, archive: AsyncGenerator[bytes, None]) -> None:
    async with _file_of(client) as send, aclosing(archive):
        async for piece in archive:
            await send(piece)


@asynccontextmanager
async def _file_of(client: Connection) -> AsyncIterator[Send]:
    """Within the block pieces can be sent to the file that the client has asked for."""
    async with client.call(DIFF_COPY) as call:

        async def send(piece: bytes) -> None:
            for at in range(0, len(piece), PIECE_BYTES):
                message = session["BytesMessage"](data=piece[at : at + PIECE_BYTES])
                await call.send(message.SerializeToString())

        yield send
        await call.send(b"", is_last=True)
        await call.receive()


async def export_folder(
    client: Connection, write: Callable[[Send], Awaitable[None]], folder: Path
) -> None:
    """Give the files of the tar that *write* sends to the client one by one, as it asks for them
    (fsutil's protocol). Meanwhile the tar is in *folder*."""
    with tempfile.TemporaryFile(dir=folder) as file:

        async def keep(piece: bytes) -> None:
            await trio.to_thread.run_sync(file.write, piece)

        await write(keep)
        file.seek(0)
        entries = await trio.to_thread.run_sync(_list, file)
        async with client.call(DIFF_COPY) as call, trio.open_nursery() as nursery:
            nursery.start_soon(_tell, call, entries)
            while (data := await call.receive()) is not None:
                packet = session["Packet"].FromString(data)
                if packet.type == REQUEST and len(entries) > packet.ID:
                    await _give(call, file, packet.ID, entries[packet.ID])
                elif packet.type == FIN:
                    await call.send(session["Packet"](type=FIN).SerializeToString(), is_last=True)


def _list(file: IO[bytes]) -> list[tarfile.TarInfo]:
    with tarfile.open(fileobj=file) as tar:
        return tar.getmembers()


async def _tell(call: Call, entries: Sequence[tarfile.TarInfo]) -> None:
    for entry in entries:
        found: Any = session["Stat"](
            path=entry.name.rstrip("/"),
            mode=go_mode(KINDS.get(entry.type, 0o100000) | entry.mode),
            uid=entry.uid,
            gid=entry.gid,
            size=entry.size,
            modTime=int(entry.mtime) * 1_000_000_000,
            linkname=entry.linkname,
        )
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
