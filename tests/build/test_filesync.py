"""A client's folder on its way to a build: odd files, and files that change meanwhile."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Container, Sequence
from typing import Any

import pytest

from swarmlet.build.buildkit.filesync import DATA, IS_LINK, REQUEST, STAT, send_folder
from swarmlet.build.buildkit.protocol import session
from swarmlet.build.errors import BuildError
from swarmlet.grpc.connection import Call
from tests.grpc.test_connection import client_of

Members = list[tuple[tarfile.TarInfo, bytes]]


@pytest.fixture(autouse=True)
def large_beyond_ten_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmlet.build.buildkit.filesync.HELD_BYTES", 10)


async def fetch(stats: Sequence[dict[str, Any]], content: bytes = b"", **more: Any) -> Members:
    """What comes of a client that lists *stats*, and then sends *content* for each file."""

    async def serve(call: Call) -> None:
        async def send(**packet: Any) -> None:
            await call.send(session["Packet"](**packet).SerializeToString())

        for stat in (*stats, None):
            await send(type=STAT, stat=stat)
        while (asked := session["Packet"].FromString(await call.receive())).type == REQUEST:
            for at in range(0, len(content), 4):
                await send(type=DATA, ID=asked.ID, data=content[at : at + 4])
            await send(type=DATA, ID=asked.ID)

    async with client_of(serve) as client:
        data = b"".join([piece async for piece in send_folder(client, "context", **more)])
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        return [(entry, data[entry.offset_data :][: entry.size]) for entry in tar]


@pytest.mark.parametrize(
    ("listed", "sent", "kept"), [(3, 9, 9), (9, 3, 3), (1 << 20, 1, 1), (21, 40, 21), (21, 21, 21)]
)
async def test_a_file_has_only_bytes_that_were_sent(listed: int, sent: int, kept: int) -> None:
    doubted: list[Container[int]] = []

    async def doubt(numbers: Container[int]) -> None:
        doubted.append(numbers)

    file = {"path": b"a", "size": listed}
    stats: list[Any] = [file, {**file, "path": b"b", "linkname": b"a"}, {"path": b"c"}]
    found = await fetch(stats, bytes(range(sent)), doubt=doubt)
    assert [data for _, data in found] == [bytes(range(kept)), b"", b""]
    assert doubted == ([] if listed == sent else [{0, 1}])


async def test_a_large_file_that_shrinks_is_named() -> None:
    with pytest.raises(ExceptionGroup) as failed:
        await fetch([{"path": b"log", "size": 40}], bytes(20))
    assert failed.group_contains(BuildError, match="'log' became shorter")


async def test_a_file_that_the_client_cannot_read_is_named() -> None:
    with pytest.raises(ExceptionGroup) as failed:
        await fetch([{"path": b"key", "size": 5}], b"")
    assert failed.group_contains(BuildError, match="sent nothing of 'key'")


async def test_names_need_not_be_utf_8() -> None:
    ((entry, _),) = await fetch([{"path": b"\xe9", "mode": IS_LINK, "linkname": b"\xff"}])
    assert (entry.name, entry.linkname) == ("\udce9", "\udcff")


async def test_a_pattern_that_is_not_utf_8_is_named() -> None:
    with pytest.raises(ExceptionGroup) as failed:
        await fetch([], besides=["é", "caf\udce9"])
    assert failed.group_contains(BuildError, match="dockerignore: caf. is not UTF-8")


async def test_capabilities_come_with_a_file_and_count_as_a_change() -> None:
    listings = set()

    async def choose(listing: bytes) -> Container[int]:
        listings.add(listing)
        return {0}

    for value in ("\0", "\1"):
        keys = (b"security.capability", b"security.selinux")
        xattrs = [{"key": key, "value": value.encode()} for key in keys]
        ((entry, _),) = await fetch([{"path": b"a", "xattrs": xattrs}], choose=choose)
        assert entry.pax_headers == {"SCHILY.xattr.security.capability": value}
    assert len(listings) == 2
