"""Forwards an SSH agent to a build step through a socket: `RUN --mount=type=ssh`."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from swarmlet.util.waiting import leaf_of

AGENT = "agent"


@asynccontextmanager
async def open_agent(
    folder: Path, serve: Callable[[trio.SocketStream], Awaitable[None]]
) -> AsyncIterator[str]:
    """Within the block there is a socket in *folder*, and *serve* gets each who connects to it."""

    async def accept() -> None:
        while True:
            peer, _ = await listener.accept()
            nursery.start_soon(serve, trio.SocketStream(peer))

    with trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM) as listener:
        place = os.open(folder, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            # unix(7): an address has 108 bytes, a directory may have more.
            await listener.bind(f"/proc/self/fd/{place}/{AGENT}")
        finally:
            os.close(place)
        listener.listen()
        os.chmod(folder / AGENT, 0o666)  # for any user of the command; the directory is root's
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(accept)
                yield str(folder / AGENT)
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise leaf_of(group) from None  # a step that fails is known by its error


async def forward(path: str, peer: trio.SocketStream) -> None:
    """Carry what one program and the agent at *path* of this host say to each other."""

    async def carry(source: trio.SocketStream, target: trio.SocketStream) -> None:
        async for data in source:
            await target.send_all(data)
        await target.send_eof()

    try:
        async with peer, await trio.open_unix_socket(path) as agent, trio.open_nursery() as nursery:
            nursery.start_soon(carry, peer, agent)
            await carry(agent, peer)
    except* OSError, trio.BrokenResourceError:
        pass  # this program finds its agent gone; the build goes on
