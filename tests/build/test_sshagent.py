"""The way from a command to an SSH agent of the host."""

from __future__ import annotations

import tempfile
from functools import partial
from pathlib import Path

import pytest
import trio

from swarmlet.build.sshagent import forward, open_agent


async def test_command_is_answered_while_the_agent_is_there() -> None:
    async def sign(peer: trio.SocketStream) -> None:
        async with peer:
            await peer.send_all((await peer.receive_some()).upper())

    with tempfile.TemporaryDirectory() as user, tempfile.TemporaryDirectory() as step:
        async with open_agent(Path(step), partial(forward, f"{user}/agent")) as path:
            async with open_agent(Path(user), sign), await trio.open_unix_socket(path) as agent:
                await agent.send_all(b"this")
                assert b"".join([piece async for piece in agent]) == b"THIS"
            async with await trio.open_unix_socket(path) as agent:
                assert await agent.receive_some() == b""


async def test_the_failure_of_a_step_comes_through_as_it_is(tmp_path: Path) -> None:
    with pytest.raises(LookupError, match="exit code 7"):
        async with open_agent(tmp_path, partial(forward, "none")):
            raise LookupError("exit code 7")
