"""Reading what a container has written to the system's journal (journald.py), by journalctl.

Its files are systemd's own business, and its library would map them into the daemon. What is there
is read in pages, each by a process that has ended before its lines are handed on: `service logs`
has the first lines of hundreds of containers at once. Only a follower keeps a process.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from datetime import UTC, datetime, timedelta
from typing import Any

import trio

from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.logs.journald import PRIORITIES
from swarmlet.runtime.logs.reader import READ_BYTES, sortable_time

PROGRAM, EVERY_LINE = "journalctl", "--lines=all"
#: Of journalctl's output for a page, at least: most of it is the entries' cursors.
PAGE_BYTES_MIN = 64 * 1024
#: Processes at a time that read a page, and that follow. Each takes some megabytes.
READERS_MAX, FOLLOWERS_MAX = 4, 64
#: Seconds for a page.
TIMEOUT = 60.0
#: The journal is behind a container that has just ended. It is asked again after so many seconds,
#: until nothing is new or it was asked so often.
SETTLING_SECONDS, SETTLING_LOOKS = 0.25, 8

_EPOCH = datetime.fromtimestamp(0, UTC)
_readers, _followers = trio.Semaphore(READERS_MAX), trio.Semaphore(FOLLOWERS_MAX)


async def read_journal(
    container_id: str,
    *,
    follow: bool = False,
    tail: int | None = None,
    since: datetime | None = None,
    until: datetime | None = None,
    stdout: bool = True,
    stderr: bool = True,
    piece_bytes: int = READ_BYTES,
    ended: Callable[[], bool] = lambda: True,
    ended_at: float = 0.0,
    **_: object,
) -> AsyncGenerator[list[Entries]]:
    """As logs.read_pieces(). Raises OSError."""
    wanted = {name for name, on in (("stdout", stdout), ("stderr", stderr)) if on}
    first, last = since and sortable_time(since), until and sortable_time(until)
    reader = _Reader(container_id, max(piece_bytes, PAGE_BYTES_MIN))
    # With both, versions of journalctl differ in which lines they count.
    if tail is not None:
        reader.start = f"--lines={max(tail, 1)}"
    elif since is not None:
        reader.start = f"--since=@{max(0, int(since.timestamp()))}"
    if tail == 0:
        await reader.page()
    follow = follow and not ended()
    is_behind = follow or 0 <= time.time() - ended_at < SETTLING_SECONDS * SETTLING_LOOKS
    async with aclosing(reader.pieces(ended if follow else None, settle=is_behind)) as pieces:
        async for piece in pieces:
            in_time = [one for one in piece if not last or one[1] <= last]
            if found := [one for one in in_time if one[0] in wanted and one[1] >= (first or "")]:
                yield found
            if len(in_time) < len(piece):
                return


def entry_of(fields: dict[str, Any]) -> Entries:
    """Of what `journalctl --output=json` prints. Pure."""
    message = fields.get("MESSAGE") or ""
    text = message.encode() if isinstance(message, str) else bytes(message)  # not UTF-8
    stream = "stderr" if fields.get("PRIORITY") == str(PRIORITIES["stderr"]) else "stdout"
    at = _EPOCH + timedelta(microseconds=int(fields["__REALTIME_TIMESTAMP"]))
    end = b"" if "CONTAINER_PARTIAL_MESSAGE" in fields else b"\n"
    return stream, sortable_time(at), [text + end]


class _Reader:
    """*start* is the option that says where to go on."""

    def __init__(self, container_id: str, page_bytes: int) -> None:
        self.start = EVERY_LINE
        self._page_bytes = page_bytes
        # Any user of the host can send entries with that id.
        self._matches = f"CONTAINER_ID_FULL={container_id}", f"_UID={os.geteuid()}"

    async def pieces(
        self, ended: Callable[[], bool] | None, *, settle: bool
    ) -> AsyncGenerator[list[Entries]]:
        """Yield what is there; then what comes until *ended*, if that is given.

        To *settle* is to look again for what the journal had not taken in yet.
        """
        async for piece in self._until_now():
            yield piece
        if ended is not None:
            async with aclosing(self._follow(ended)) as coming:
                async for piece in coming:
                    yield piece
        for _ in range(SETTLING_LOOKS if settle else 0):
            await trio.sleep(SETTLING_SECONDS)
            before = self.start
            async for piece in self._until_now():
                yield piece
            if self.start == before:
                return

    async def _until_now(self) -> AsyncIterator[list[Entries]]:
        """It ends, however fast the container writes. No process runs while it yields."""
        now = sortable_time(datetime.now(UTC))
        while True:
            piece, has_more = await self.page()
            is_last = not (has_more and piece and piece[-1][1] <= now)
            yield piece  # its reader may empty it
            if is_last:
                return

    async def page(self) -> tuple[list[Entries], bool]:
        """Return the next entries, and whether there may be more."""
        text = b""
        async with _readers, self._run() as process:
            assert process.stdout is not None
            with trio.move_on_after(TIMEOUT):
                async for data in process.stdout:
                    text += data
                    if len(text) >= self._page_bytes and b"\n" in text:
                        return self._take(text)[0], True
                if await process.wait() == 0:
                    if self.start.startswith("--lines"):
                        self.start = EVERY_LINE  # if there was none, all that come are new
                    return self._take(text)[0], False
        raise OSError(f"{PROGRAM} could not read the journal; the daemon's log may say why")

    async def _follow(self, ended: Callable[[], bool]) -> AsyncGenerator[list[Entries]]:
        if not _followers.value:
            raise OSError(f"{FOLLOWERS_MAX} logs in the journal are being followed already")
        rest = b""
        async with _followers, self._run("--follow", EVERY_LINE) as process:
            assert process.stdout is not None
            while not ended():
                with trio.move_on_after(SETTLING_SECONDS):
                    if not (data := await process.stdout.receive_some(self._page_bytes)):
                        raise OSError(f"{PROGRAM} has stopped following the journal")
                    rest += data
                piece, rest = self._take(rest)
                yield piece

    def _take(self, text: bytes) -> tuple[list[Entries], bytes]:
        """Return the entries of its whole lines, and the rest. The next are those after them."""
        *lines, rest = text.split(b"\n")
        found = [json.loads(line) for line in lines]
        if found:
            self.start = f"--after-cursor={found[-1]['__CURSOR']}"
        return list(map(entry_of, found)), rest

    @asynccontextmanager
    async def _run(self, *options: str) -> AsyncIterator[trio.Process]:
        form = "--output=json", "--output-fields=MESSAGE,PRIORITY,CONTAINER_PARTIAL_MESSAGE"
        process = await trio.lowlevel.open_process(
            [PROGRAM, "--quiet", "--all", *form, self.start, *options, *self._matches],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            env={"PATH": os.environ.get("PATH", os.defpath), "LANG": "C.UTF-8"},
        )
        assert process.stdout is not None
        try:
            yield process
        finally:
            process.kill()
            with trio.move_on_after(TIMEOUT) as scope:
                scope.shield = True
                await process.stdout.aclose()
                await process.wait()
