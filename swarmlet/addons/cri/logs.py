"""The logs of containers at the paths that a kubelet names, in the form that it reads.

    2026-10-06T00:17:09.669794202Z stdout F a whole line
    2026-10-06T00:17:09.669794203Z stderr P the beginning of one

The daemon keeps a log of its own, which these are copied from; so nothing is lost while this
program is restarted: it goes on behind the last line that it wrote.
"""

from __future__ import annotations

import glob
import logging
import os
import re
from contextlib import suppress
from functools import partial
from io import FileIO
from typing import Any

import trio

from swarmlet.addons.cri.convert import CONTAINER, is_whole, log_path, state_of
from swarmlet.addons.cri.messages import Running
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError
from swarmlet.docker.multiplexing import STDERR, FrameReader, LogPlace
from swarmlet.docker.wellknown import KIND
from swarmlet.http.upstream import Broken
from swarmlet.util.backoff import Backoff

logger = logging.getLogger(__name__)

#: As with containerd: not for every user of the host.
FILE_MODE = 0o640
#: Of the file's end that is read for the time of its last line, at first and at most.
TAIL_BYTES, TAIL_BYTES_MAX = 64 * 1024, 4 << 20
#: Seconds in which the rest of a log is written when its container is removed.
REST_SECONDS = 10.0
#: From one try to read a log to the next, at first and at most. It may end before its container.
RETRY_FIRST, RETRY_LAST = 0.01, 1.0
#: A terminal's log comes without frames. A line ends with a newline, or where the time of its next
#: piece begins: the daemon cuts long ones after 16 KiB, or up to three bytes before.
TERMINAL_LINE = re.compile(rb"\S+ (?:.{16381,}?(?=\d{4}-\d\d-\d\dT[\d:]{8}\.\d{9}Z )|.*\n)")


class Logs:
    """Copies each log in a task of its own, in *nursery*."""

    def __init__(self, daemon: Daemon, nursery: trio.Nursery) -> None:
        self._daemon = daemon
        self._nursery = nursery
        self._copies: dict[str, _Copy] = {}
        self._unstarted: dict[str, str] = {}  # when this program began: paths by container

    async def go_on(self) -> None:
        """Go on with all logs after a restart. Raises ClientError."""
        filters = {"label": [f"{KIND}={CONTAINER}"]}
        for row in await self._daemon.ask("GET", "/containers/json", all=True, filters=filters):
            if not is_whole(row["Labels"]):
                continue
            path = log_path(row["Labels"])
            if row["State"] == "created":
                self._unstarted[row["Id"]] = path
            # One that has ended meanwhile has last lines, unless the kubelet has removed its log.
            elif state_of(row["State"]) == Running.RUNNING or await _is_file(path):
                self.follow(row["Id"], path)

    def catch_up(self, container: str) -> None:
        """It has started, perhaps by a call from before the restart that was still under way."""
        self.follow(container, self._unstarted.get(container, ""))

    def follow(self, container: str, path: str) -> None:
        self._unstarted.pop(container, None)
        if path and container not in self._copies:
            self._copies[container] = copy = _Copy(path)
            with suppress(OSError):  # its task tries again
                copy.open()  # a kubelet looks for it as soon as the container has started
            self._nursery.start_soon(self._copy, container, copy)

    def reopen(self, container: str) -> None:
        """The file was moved away: go on in a new one."""
        if copy := self._copies.get(container):
            copy.open()

    async def finish(self, container: str, seconds: float = REST_SECONDS) -> None:
        """Return when the log of a container that has ended is copied, or is stuck."""
        if (copy := self._copies.get(container)) and not copy.is_stuck:
            with trio.move_on_after(seconds):
                await copy.ended.wait()

    async def _copy(self, container: str, copy: _Copy) -> None:
        try:
            backoff = Backoff(RETRY_FIRST, RETRY_LAST)
            while not await self._copy_once(container, copy):
                await backoff.sleep()
        finally:
            copy.close()
            copy.ended.set()
            self._copies.pop(container, None)

    async def _copy_once(self, container: str, copy: _Copy) -> bool:
        """Return whether the container has ended, and all is written."""
        options: dict[str, Any] = {
            "stdout": True,
            "stderr": True,
            "timestamps": True,
            "follow": True,
        }
        reader = FrameReader()
        path = f"/containers/{container}/logs"
        try:
            found = await self._daemon.ask("GET", f"/containers/{container}/json")
            terminal = found["Config"]["Tty"]
            copy.flush()
            copy.place.resume()
            since = copy.place.time or None
            async with self._daemon.stream("GET", path, since=since, **options) as upstream:
                rest = b""
                while piece := await upstream.receive():
                    if terminal:
                        lines, rest = _split(rest + piece)
                        copy.write([(1, line) for line in lines])
                    else:
                        copy.write(reader.feed(piece))
                if rest:
                    copy.write([(1, rest)])
            found = await self._daemon.ask("GET", f"/containers/{container}/json")
            return not found["State"]["Running"]
        except ClientError as exc:
            if getattr(exc, "status", 0) == 404:
                return True
            logger.warning("log waits container=%s reason=%s", container[:12], exc)
        except Broken as exc:
            logger.warning("log waits container=%s reason=%s", container[:12], exc)
        except OSError as exc:
            if not copy.is_stuck:
                logger.error("log waits path=%s reason=%s", copy.path, exc)
            copy.is_stuck = True
        return False


async def _is_file(path: str) -> bool:
    """Never raises, as Path.is_file() may."""
    return await trio.to_thread.run_sync(os.path.isfile, path)


def _split(data: bytes) -> tuple[list[bytes], bytes]:
    """Return the lines of a terminal's log, and the beginning of the next one."""
    lines, at = [], 0
    while line := TERMINAL_LINE.match(data, at):
        lines.append(line[0])
        at = line.end()
    return lines, data[at:]


class _Copy:
    """The file of one container. Opened again when it was moved away."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.ended = trio.Event()
        self.place = LogPlace()
        self.is_stuck = False
        self._file: FileIO | None = None
        #: Lines that `place` has passed, and that the disk has not taken.
        self._unwritten = b""

    def open(self) -> None:
        """Go on in the file that is at the path now. Raises OSError, and keeps the old one then."""
        if self._file is None:
            _cut_half_line(self.path)
            self.place = _place_in(self.path)
        os.makedirs(os.path.dirname(self.path), exist_ok=True)
        file = FileIO(self.path, "a", opener=partial(os.open, mode=FILE_MODE))
        self.close()
        self._file = file

    def close(self) -> None:
        if self._file is not None:
            self._file.close()

    def flush(self) -> None:
        """Write all that waits, or none of it. Raises OSError."""
        if self._file is None:
            self.open()
        assert self._file is not None
        size, rest = self._file.seek(0, os.SEEK_END), self._unwritten
        try:
            while rest:
                rest = rest[self._file.write(rest) :]
        except OSError:
            self._file.truncate(size)  # half a line would spoil the next one
            raise
        self._unwritten, self.is_stuck = b"", False

    def write(self, lines: list[tuple[int, bytes]]) -> None:
        written = []
        for stream, line in lines:
            moment, _, text = line.partition(b" ")
            if self.place.is_new(moment.decode("ascii", "replace")):
                name = b"stderr" if stream == STDERR else b"stdout"
                tag = b"F" if text.endswith(b"\n") else b"P"
                written.append(b"%b %b %b %b\n" % (moment, name, tag, text.rstrip(b"\n")))
        if written:
            self._unwritten += b"".join(written)
            self.flush()


def _cut_half_line(path: str) -> None:
    """A power cut may leave one, or zeros, which would spoil the next line."""
    with suppress(FileNotFoundError), open(path, "rb") as file:
        end = size = file.seek(0, os.SEEK_END)
        whole = 0
        while end and not whole:
            start = file.seek(max(0, end - TAIL_BYTES))
            whole = file.read(end - start).rfind(b"\n") + 1
            end = start + whole
        if end < size:
            os.truncate(path, end)


def _place_in(path: str) -> LogPlace:
    """Return how far the log at *path* has come, with the file that was last rotated away."""
    # A kubelet adds the time to its name, and compresses the ones before.
    names = glob.glob(f"{glob.escape(path)}.*")
    rotated = sorted(name for name in names if not name.endswith((".gz", ".tmp")))
    place = LogPlace()
    for name in (*rotated[-1:], path):
        with suppress(FileNotFoundError):
            for moment in _last_times(name):
                place.is_new(moment.decode("ascii", "replace"))
    return place


def _last_times(path: str) -> list[bytes]:
    """Return the times of the last lines: at least of all that have the time of the very last."""
    with open(path, "rb") as file:
        size, tail = file.seek(0, os.SEEK_END), TAIL_BYTES
        while True:
            file.seek(max(0, size - tail))
            if size > tail:
                file.readline()  # the rest of a line, which does not begin with its time
            times = [line.partition(b" ")[0] for line in file.read().split(b"\n")[:-1]]
            if tail >= min(size, TAIL_BYTES_MAX) or len(set(times)) > 1:
                return times
            tail *= 2
