"""A command in a container, with its streams and its exit code."""

from __future__ import annotations

import os
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.api.asyncclient import Daemon
from swarmlet.api.client import ClientError
from swarmlet.api.http.exchange import RawStream
from swarmlet.docker.multiplexing import STDOUT, FrameReader
from swarmlet.util.records import dataclass

#: Seconds between two looks at a command that is to be killed, and has no process yet.
LOOK_AGAIN = 0.02

Take = Callable[[int, bytes], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class Command:
    container: str
    words: tuple[str, ...]
    terminal: bool = False
    stdin: bool = False


async def run_command(
    daemon: Daemon,
    command: Command,
    take: Take,
    feed: Callable[[RawStream, str], Awaitable[None]] | None = None,
) -> int:
    """Run *command*, whose output *take* gets, and return its exit code.

    *feed* gets the stream for its input, and its id, which the size of a terminal is set by. If it
    is cancelled, or *take* fails, the command is killed. Raises ClientError.
    """
    document = {
        "Cmd": list(command.words),
        "Tty": command.terminal,
        "AttachStdin": command.stdin,
        "AttachStdout": True,
        "AttachStderr": not command.terminal,
    }
    made = await daemon.ask("POST", f"/containers/{command.container}/exec", document)
    path = f"/exec/{made['Id']}"
    stream = None
    try:
        stream = await daemon.upgrade(f"{path}/start", {"Tty": command.terminal})
        async with trio.open_nursery() as nursery:
            if feed is not None:
                nursery.start_soon(feed, stream, made["Id"])
            await read_output(stream, take, terminal=command.terminal)
            nursery.cancel_scope.cancel()
        found = await daemon.ask("GET", f"{path}/json")
        if found["ExitCode"] is None:  # a probe must not pass by that
            raise ClientError("the connection to the daemon ended before the command did")
    except BaseException:
        with trio.CancelScope(shield=True), trio.move_on_after(5), suppress(ClientError):
            found = await daemon.ask("GET", f"{path}/json")
            while found["Running"] and not found["Pid"]:
                await trio.sleep(LOOK_AGAIN)
                found = await daemon.ask("GET", f"{path}/json")
            if found["Running"]:
                kill(found["Pid"], command.container)
        raise
    finally:
        if stream is not None:
            await trio.aclose_forcefully(stream)
    return int(found["ExitCode"])


def kill(pid: int, container: str) -> None:
    """Kill the process group that *pid* leads, if that is a process of *container*.

    Outside of the daemon's PID namespace the number names another process.
    """
    with suppress(FileNotFoundError, ProcessLookupError):
        if pid > 1 and container in Path(f"/proc/{pid}/cgroup").read_text():
            os.killpg(pid, signal.SIGKILL)


async def read_output(stream: RawStream, take: Take, *, terminal: bool) -> None:
    """Give *take* what comes, until the end."""
    reader = FrameReader()
    while data := await stream.receive_some():
        if terminal:
            await take(STDOUT, data)
            continue
        for kind, piece in reader.feed(data):
            await take(kind, piece)
