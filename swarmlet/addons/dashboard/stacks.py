"""POST /ui/api/stack: runs deploy.py for an uploaded Compose file, and streams what it prints.

A file can take seconds and hundreds of megabytes to expand, so each gets a process of its own.
"""

from __future__ import annotations

import math
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress

import trio

from swarmlet.http.exchange import ApiError, Request, Send, Streamed, as_json

UPLOAD_BYTES_MAX = 4 << 20
#: Of what one process prints, which waits in memory for a slow browser.
OUTPUT_BYTES_MAX = 4 << 20
PROCESSES_MAX = 2
#: For a site that runs 1.0.0, the process waits for the services.
SECONDS_MAX = 900.0


class Stacks:
    """The processes run in *nursery*, so that closing a page leaves no stack half deployed."""

    def __init__(self, socket_path: str, nursery: trio.Nursery) -> None:
        self._socket_path, self._nursery = socket_path, nursery
        self._running = 0

    async def respond(self, request: Request, token: str) -> Streamed:
        """Raises ApiError."""
        upload = await request.body.read(UPLOAD_BYTES_MAX)
        if self._running >= PROCESSES_MAX:
            raise ApiError(429, "other stacks are being deployed; try again when one has ended")
        sender, receiver = trio.open_memory_channel[bytes](math.inf)
        self._running += 1
        self._nursery.start_soon(self._run, f"{token}\n".encode() + upload, sender)

        async def produce(send: Send) -> None:
            async for piece in receiver:
                await send(piece)

        return Streamed(200, produce, (("Content-Type", "application/x-ndjson"),), receiver.aclose)

    async def _run(self, given: bytes, sender: trio.MemorySendChannel[bytes]) -> None:
        def tell(data: bytes) -> None:
            with suppress(trio.BrokenResourceError):  # the page was closed
                sender.send_nowait(data)

        with sender:
            try:
                error = await self._follow(given, tell)
            except OSError as exc:
                error = f"the deployment cannot be started: {exc}"
            finally:
                self._running -= 1
            if error:
                tell(b"\n" + as_json({"Error": error}) + b"\n")

    async def _follow(self, given: bytes, tell: Callable[[bytes], None]) -> str:
        """Return why the process has ended without a last word of its own; else ""."""
        command = [sys.executable, "-Pm", "swarmlet.addons.dashboard.deploy", self._socket_path]
        pipe = subprocess.PIPE
        process = await trio.lowlevel.open_process(command, stdin=pipe, stdout=pipe)
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            with trio.move_on_after(SECONDS_MAX):
                with suppress(trio.BrokenResourceError):
                    await process.stdin.send_all(given)
                await process.stdin.aclose()
                size = 0
                async for piece in process.stdout:
                    if (size := size + len(piece)) > OUTPUT_BYTES_MAX:
                        return "the plan is too long to show; use `swarmlet stack deploy`"
                    tell(bytes(piece))
                return _explain(await process.wait())
            return f"the deployment was ended after {SECONDS_MAX / 60:g} minutes; deploy again"
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.stdin.aclose()
                await process.stdout.aclose()
                await process.wait()


def _explain(code: int) -> str:
    if code < 0:
        return "the files need too much time or memory; use `swarmlet stack deploy`"
    if code > 0:
        return "the deployment has failed unexpectedly; the daemon's log has the details"
    return ""
