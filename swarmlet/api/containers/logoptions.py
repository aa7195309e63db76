"""The query of a call for logs, and how a line of a log is written for it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from io import BytesIO
from itertools import groupby
from operator import itemgetter
from urllib.parse import urlencode

from swarmlet.api.calls.exchange import ApiError, Query
from swarmlet.docker.multiplexing import STDOUT, STREAMS, encode_frames
from swarmlet.quickclass import dataclass

#: Just before the year 10000, where datetime ends. Milliseconds taken for seconds are later.
LAST_MOMENT = 253_402_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class LogOptions:
    follow: bool = False
    stdout: bool = True
    stderr: bool = True
    since: float = 0.0
    until: float = 0.0
    tail: int | None = None  # None: all
    timestamps: bool = False
    details: bool = False
    container: str | None = None  # of a task's, by name; "" all, None: the client knows of one

    @property
    def since_time(self) -> datetime | None:
        return datetime.fromtimestamp(self.since, UTC) if self.since else None

    @property
    def until_time(self) -> datetime | None:
        return datetime.fromtimestamp(self.until, UTC) if self.until else None


def parse_log_options(query: Query) -> LogOptions:
    """Raises ApiError."""
    tail = query.text("tail", "all")
    stdout, stderr = query.flag("stdout"), query.flag("stderr")
    if not (stdout or stderr):
        raise ApiError(400, "Bad parameters: you must choose at least one stream")
    since, until = (min(max(query.moment(name), 0), LAST_MOMENT) for name in ("since", "until"))
    return LogOptions(
        follow=query.flag("follow"),
        stdout=stdout,
        stderr=stderr,
        since=since,
        until=until,
        tail=_parse_tail(tail),
        timestamps=query.flag("timestamps"),
        details=query.flag("details"),
        container=query.text("container") if query.has("container") else None,
    )


def _parse_tail(text: str) -> int | None:
    if not (text.isascii() and text.isdigit() and len(text) <= 9):
        return None  # as Docker takes what is not a number
    return int(text)


def write_query(options: LogOptions) -> str:
    """The query that asks another node for the same lines, each with its time."""
    values = {
        "follow": int(options.follow),
        "stdout": int(options.stdout),
        "stderr": int(options.stderr),
        "since": f"{options.since:.6f}" if options.since else "",
        "until": f"{options.until:.6f}" if options.until else "",
        "tail": "all" if options.tail is None else str(options.tail),
        "timestamps": 1,
        "details": int(options.details),
        "runs": 1,  # older nodes do not know it, and send a frame for each line
        "container": options.container or "",
    }
    return urlencode({name: value for name, value in values.items() if value != ""})


def write_head(options: LogOptions, time_text: str, details: Mapping[str, str]) -> bytes:
    """What stands before a line's text."""
    head = f"{time_text} ".encode() if options.timestamps else b""
    return head + write_details(details) if options.details else head


def write_details(details: Mapping[str, str]) -> bytes:
    return _write_pairs(tuple(details.items()))


@lru_cache(maxsize=1024)
def _write_pairs(pairs: tuple[tuple[str, str], ...]) -> bytes:
    return (",".join(urlencode([pair]) for pair in sorted(pairs)) + " ").encode()


def write_entries(
    options: LogOptions,
    entries: Iterable[tuple[str, str, list[bytes]]],
    details: Mapping[str, str],
    *,
    terminal: bool,
    mark: bytes = b"",
) -> bytes:
    """What one container wrote as the client reads it: the stream, time and lines of each write.

    *mark* stands before the text of each line.
    """
    pieces: list[bytes] = []
    has_head = options.timestamps or options.details or mark
    for stream, written in groupby(entries, itemgetter(0)):
        together: list[bytes] = []
        for _, time_text, lines in written:
            if has_head:
                head = write_head(options, time_text, details) + mark
                lines = [head + line for line in lines]
            together += lines
        if not terminal:
            together = [encode_frames(STREAMS.get(stream, STDOUT), together)]
        pieces += together
    return b"".join(pieces)


def write_runs(
    options: LogOptions, entries: Iterable[tuple[str, str, list[bytes]]], details: Mapping[str, str]
) -> bytes:
    """As write_entries(), for the leader: lines that were written at once share frame and head."""
    said = write_details(details) if options.details else b""
    frames = []
    for stream, time_text, lines in entries:
        head, text = b"%b %b" % (time_text.encode(), said), b"".join(lines)
        is_whole = text.count(b"\n") == len(lines)  # else read_run() would not find the same ones
        texts = [head + text] if is_whole else [head + line for line in lines]
        frames.append(encode_frames(STREAMS.get(stream, STDOUT), texts))
    return b"".join(frames)


def read_run(options: LogOptions, frame: bytes) -> tuple[str, bytes, list[bytes]]:
    """Return time, details and lines of a frame of write_runs(), or of an older node's one line."""
    time_text, _, text = frame.partition(b" ")
    details, _, text = text.partition(b" ") if options.details else (b"", b"", text)
    return time_text.decode("ascii", "replace"), details, BytesIO(text).readlines() or [b""]
