"""Docker's framing of stdout and stderr in one stream, and the log lines that are sent in it.

A frame is [stream, 0, 0, 0, length (4 bytes, big endian)] and its data.

Pure. Used where a container has no terminal: logs, attach, exec (API: stream format of attach).
"""

from __future__ import annotations

import struct
import sys
from itertools import compress
lazy from urllib.parse import parse_qsl

from swarmlet.util.numerals import SHORT_ID

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

STDOUT, STDERR = 1, 2
STREAMS = {"stdout": STDOUT, "stderr": STDERR}
HEADER = struct.Struct(">B3xI")
#: A line of a log is below 16 KiB and its details below 1 KiB; more is not a log of ours.
FRAME_BYTES_MAX = 1 << 20

MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
RAW = "application/vnd.docker.raw-stream"
#: The API version since which MULTIPLEXED is announced.
MULTIPLEXED_SINCE = (1, 42)


class BadFrame(Exception):
    """Bytes that are not frames."""


#: Heads of shorter frames are kept: most lines of a log are such, and it has millions.
KEPT_BYTES = 512


class _Heads(dict[int, bytes]):
    """What stands before the data of one *stream*, by its length."""

    def __init__(self, stream: int) -> None:
        super().__init__()
        self._stream = stream

    def __missing__(self, length: int) -> bytes:
        head = HEADER.pack(self._stream, length)
        if length < KEPT_BYTES:
            self[length] = head
        return head


_HEADS = {stream: _Heads(stream) for stream in (STDOUT, STDERR)}


def encode_frames(stream: int, lines: list[bytes], before: bytes = b"") -> bytes:
    """Return a frame of STDOUT or STDERR for each of *lines*, with *before* in front of it."""
    heads: dict[int, bytes] = _HEADS[stream]
    if len(lines) == 1:
        return heads[len(before) + len(lines[0])] + before + lines[0]
    sizes = list(map(len, lines))
    if before:
        heads = {size: heads[len(before) + size] + before for size in set(sizes)}
    pieces = lines * 2
    pieces[::2] = map(heads.__getitem__, sizes)
    pieces[1::2] = lines
    return b"".join(pieces)


def encode_frame(stream: int, data: bytes) -> bytes:
    return HEADER.pack(stream, len(data)) + data


def split_frames(text: bytes) -> Iterator[bytes]:
    """Yield each of the whole frames in *text*, with its head."""
    end, size, unpack, head = 0, len(text), HEADER.unpack_from, HEADER.size
    while (start := end) < size:
        end += head + unpack(text, start)[1]
        yield text[start:end]


class FrameReader:
    """Cuts frames out of a stream of bytes, however it comes in pieces."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._needed = HEADER.size  # for the next frame, as far as is known

    def feed(self, data: bytes | memoryview) -> list[tuple[int, bytes]]:
        """Return the frames that are complete now. Raises BadFrame."""
        self._buffer += data
        if len(self._buffer) < self._needed:
            return []
        # A log has millions: the loop has nothing but local names, and copies each frame once.
        text, unpack, head = bytes(self._buffer), HEADER.unpack_from, HEADER.size
        frames, size, start, end = [], len(text), 0, head
        while end <= size:
            stream, length = unpack(text, start)
            if stream > STDERR or length > FRAME_BYTES_MAX:
                raise BadFrame(f"stream {stream}, {length} bytes")
            end += length
            if end > size:
                break
            frames.append((stream, text[start + head : end]))
            start, end = end, end + head
        del self._buffer[:start]
        self._needed = end - start
        return frames


def content_type(version: tuple[int, int], *, terminal: bool) -> str:
    """What an answer of log lines is called in that version of the API."""
    newest = version == (0, 0)
    return RAW if terminal or not (newest or version >= MULTIPLEXED_SINCE) else MULTIPLEXED


class LogPlace:
    """How far a client has read a log, to go on there with another request.

    Times alone do not tell: lines that were written together share one.
    """

    def __init__(self, tail: int | None = None) -> None:
        """*tail*: the first request is for the last so many lines."""
        self.time = ""  # of the newest line
        self._tail = tail  # until lines of a second time come
        self._seen = 0  # lines of that time
        self._resumed_at = ""
        self._to_skip = 0  # lines of that time; in merged logs they may come behind newer ones
        self._is_resuming = False

    def end(self) -> None:
        """The answer was whole: what it did not have of `time`, its tail has left out."""
        if self._tail is not None:
            self._tail = self._seen

    def resume(self) -> None:
        """What comes now begins with the lines of `time`, or before."""
        self._is_resuming, self._resumed_at = True, self.time
        # A tail that is all of one time has left out an unknown number of that time before it.
        self._to_skip = sys.maxsize if self._seen == self._tail else self._seen

    def is_new(self, time_text: str) -> bool:
        """Take the next line; return whether it was not read before."""
        return not self.known(time_text, 1)

    def are_new(self, times: list[str], counts: Iterable[int]) -> bool:
        """Take so many lines of each of *times*, if none can have been read before; else none."""
        if self._is_resuming or (self._to_skip and self._resumed_at in times):
            return False
        newest = max(times, default="")
        if newest > self.time:
            if self._tail is not None and (self.time or min(times) < newest):
                self._tail = None
            self.time, self._seen = newest, 0
        if newest == self.time:
            self._seen += sum(compress(counts, map(newest.__eq__, times)))
        return True

    def known(self, time_text: str, count: int) -> int:
        """Take the next *count* lines, which have one time; return how many were read before."""
        if self._is_resuming and time_text < self.time:
            return count
        known = min(self._to_skip, count) if time_text == self._resumed_at else 0
        self._to_skip -= known
        self._is_resuming &= known == count
        if time_text > self.time:
            if self.time:
                self._tail = None
            self.time, self._seen = time_text, 0
        if time_text == self.time:
            self._seen += count - known
        return known


# Lines of logs as the API sends them.


#: Of the details that name service, task and node of a line.
PREFIX = "com.docker.swarm."
#: In the details of a line: the sidecar that wrote it.
CONTAINER = "swarmlet.container"
#: The manager's warnings among the lines of a task, each with a place for its node.
WAITING, NOT_WHOLE = "warning: waiting for the log on {}", "warning: the log on {} is not whole"
#: And its warning about a service with more tasks than it reads at once.
LEFT_OUT = "warning: only the newest {} of {} tasks are shown"
#: More than a time of the log changes as a float.
ROUNDING_SECONDS = 1e-5
#: Of the query's `places`: more than a thousand, and well within the head of a request.
PLACES_CHARACTERS_MAX = 40_000


def read_frames(pieces: Iterable[bytes]) -> Iterator[list[tuple[int, bytes]]]:
    """Yield stream and text of the lines that each of the pieces of an answer completes."""
    return map(FrameReader().feed, pieces)


def split_details(line: bytes, *, timestamps: bool) -> tuple[str, dict[str, str], bytes]:
    """Split a line with details into its time, the details and the text."""
    time_text = b""
    if timestamps:
        time_text, _, line = line.partition(b" ")
    details, _, text = line.partition(b" ")
    return time_text.decode("ascii", "replace"), read_details(details), text


def read_details(text: bytes) -> dict[str, str]:
    return dict(parse_qsl(text.decode(errors="replace"), keep_blank_values=True, separator=","))


def read_unframed(pieces: Iterable[bytes]) -> Iterator[list[tuple[int, bytes]]]:
    """As read_frames(), for the log of a terminal: one stream, and only newlines between lines."""
    rest = b""
    for piece in pieces:
        *lines, rest = (rest + piece).split(b"\n")
        yield [(STDOUT, line + b"\n") for line in lines]
    if rest:
        yield [(STDOUT, rest)]


def source_name(task: str, sidecar: str) -> str:
    """What `places` calls the log of one container of a task."""
    return task[:SHORT_ID] + sidecar


def write_places(seconds: Mapping[str, int]) -> str:
    """Name the second from which each log goes on, the latest first, as many as there is room for.

    A follower that asks again says so; for all other logs the query's `since` holds.
    """
    places, room = [], PLACES_CHARACTERS_MAX
    for name in sorted(seconds, key=seconds.__getitem__, reverse=True):
        place = f"{name}.{seconds[name]}"
        if (room := room - len(place) - 1) < 0:
            break
        places.append(place)
    return "~".join(places)


def read_places(text: str) -> dict[str, int]:
    """The reverse of write_places(). Raises ValueError."""
    places = (place.rpartition(".") for place in text.split("~") if place)
    return {name: int(second) for name, _, second in places}
