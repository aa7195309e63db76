"""A build's files on their way to a client."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from swarmlet.agent.standalone.archives import Send
from swarmlet.build.kit.exports import Target, export_folder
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
