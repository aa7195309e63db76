"""A build's files on their way to a client."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path
from typing import Any

import pytest

from swarmlet.build.buildkit.exports import Target, export_folder
from swarmlet.build.buildkit.protocol import session
from swarmlet.engine.files.archives import Send
from swarmlet.grpc.connection import Call, Code, Status
from tests.grpc.test_connection import client_of


async def test_a_client_that_refuses_a_folder_is_known_by_its_status(tmp_path: Path) -> None:
    async def refuse(call: Call) -> None:
        raise Status(Code.UNKNOWN, "no space left on device")

    async def write(send: Send) -> None:
        await send(bytes(tarfile.RECORDSIZE))

    async with client_of(refuse) as client:
        with pytest.raises(Status, match="no space left"):
            await export_folder(Target(client, 0), write, tmp_path)


async def told(folder: Path, members: dict[str, dict[str, Any]]) -> list[Any]:
    """What a client is told of a tar, whose *members* are given by their attributes."""
    data, stats = io.BytesIO(), []
    with tarfile.open(fileobj=data, mode="w") as tar:
        for name, attributes in members.items():
            entry = tarfile.TarInfo(name)
            for key, value in attributes.items():
                setattr(entry, key, value)
            tar.addfile(entry, io.BytesIO(bytes(entry.size)))

    async def listen(call: Call) -> None:
        while (packet := session["Packet"].FromString(await call.receive())).HasField("stat"):
            stats.append(packet.stat)

    async with client_of(listen) as client:
        await export_folder(Target(client, 0), lambda send: send(data.getvalue()), folder)
    return stats


async def test_platforms_come_in_the_order_that_the_client_wants(tmp_path: Path) -> None:
    names = ["linux_amd64/a", "linux_amd64/a/b", "linux_amd64/a.b", "linux_arm64/a"]
    stats = await told(tmp_path, {name: {} for name in reversed(names)})
    assert [one.path.decode() for one in stats] == names


async def test_names_are_bytes_and_a_link_comes_after_its_file(tmp_path: Path) -> None:
    link = {"type": tarfile.LNKTYPE, "linkname": "é"}
    stats = await told(tmp_path, {"é": {"size": 3}, "\udcb5": link})
    found = [(one.path, one.size, one.linkname) for one in stats]
    assert found == [(b"\xb5", 3, b""), ("é".encode(), 0, b"\xb5")]


async def test_a_file_has_its_attributes_and_the_nearest_time(tmp_path: Path) -> None:
    file = {"mtime": 10**10, "pax_headers": {"SCHILY.xattr.user.a": "\udcff"}}
    (stat,) = await told(tmp_path, {"a": file})
    assert [(one.key, one.value) for one in stat.xattrs] == [(b"user.a", b"\xff")]
    assert stat.modTime > 9e18
