"""The query of a call for logs, and how a line of a log is written for it. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from io import BytesIO
from urllib.parse import urlencode

from swarmlet.docker.multiplexing import STDERR, STDOUT, STREAMS, encode_frame, encode_frames
from swarmlet.http.exchange import ApiError, Query
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.logs.reader import READ_BYTES
from swarmlet.util.records import dataclass

#: Just before the year 10000, where datetime ends. Milliseconds taken for seconds are later.
LAST_MOMENT = 253_402_000_000
#: Smaller pieces of a log would cost more time than their lines do.
PIECE_BYTES_MIN = 4096
GREP_CHARACTERS_MAX = 1000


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
    joined: bool = False  # lines may share a frame; Docker's libraries take a frame for a line
    container: str | None = None  # of a task's, by name; "" all, None: the client knows of one
    piece_bytes: int = READ_BYTES  # of the file at once: the manager holds a piece of each task
    #: Only a task's lines with this text. Unless it is None, *tail* counts the lines found.
    grep: str | None = None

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
    since, until = (_parse_moment(query, name) for name in ("since", "until"))
    grep = query.text("grep")
    if len(grep) > GREP_CHARACTERS_MAX or "\n" in grep:
        raise ApiError(400, f"grep: give one line of at most {GREP_CHARACTERS_MAX} characters")
    return LogOptions(
        follow=query.flag("follow"),
        stdout=stdout,
        stderr=stderr,
        since=since,
        until=until,
        tail=_parse_count(tail),
        timestamps=query.flag("timestamps"),
        details=query.flag("details"),
        # Details make lines longer than they are in the file, and a frame could be too large.
        joined=query.flag("joined") and not query.flag("details"),
        container=query.text("container") if query.has("container") else None,
        piece_bytes=max(_parse_count(query.text("piece")) or READ_BYTES, PIECE_BYTES_MIN),
        grep=grep if query.has("grep") else None,
    )


def _parse_moment(query: Query, name: str) -> float:
    """Cut to the microsecond: rounded up, the time of a line would be later than that line."""
    moment = query.moment(name)
    if cut := re.fullmatch(r"(\d+\.\d{6})\d+", query.text(name)):
        moment = float(cut[1])
    return min(max(moment, 0), LAST_MOMENT)


def _parse_count(text: str) -> int | None:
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
        "container": options.container or "",
        "piece": options.piece_bytes,
    }
    given = {name: value for name, value in values.items() if value != ""}
    return urlencode(given if options.grep is None else {**given, "grep": options.grep})


def write_details(details: Mapping[str, str]) -> bytes:
    return _write_pairs(tuple(details.items()))


@lru_cache(maxsize=2048)
def _write_pairs(pairs: tuple[tuple[str, str], ...]) -> bytes:
    return (",".join(urlencode([pair]) for pair in sorted(pairs)) + " ").encode()


def write_entries(
    options: LogOptions, entries: Iterable[Entries], details: Mapping[str, str], *, terminal: bool
) -> bytes:
    """What one container wrote as the client reads it."""
    return b"".join(map(make_writer(options, details, terminal=terminal), entries))


def make_writer(
    options: LogOptions, details: Mapping[str, str], *, terminal: bool, mark: bytes = b""
) -> Callable[[Entries], bytes]:
    """As write_entries(), for one after the other. *mark* stands before the text of each line."""
    said = (write_details(details) if options.details else b"") + mark
    after_time, is_timed = b" " + said, options.timestamps

    def write(entries: Entries) -> bytes:
        stream, time_text, lines = entries
        before = time_text.encode() + after_time if is_timed else said
        if terminal:
            return before + before.join(lines)
        if options.joined:
            return encode_frame(STREAMS.get(stream, STDOUT), before + before.join(lines))
        return encode_frames(STREAMS.get(stream, STDOUT), lines, before)

    return write


def write_runs(
    options: LogOptions, entries: Iterable[Entries], details: Mapping[str, str]
) -> bytes:
    """As write_entries(), for a manager: lines that were written at once share frame and head."""
    after_time = b" " + write_details(details) if options.details else b" "
    frames = []
    for stream, time_text, lines in entries:
        # Else read_runs() would not find the same lines.
        if len(lines) > 1 and (text := b"".join(lines)).count(b"\n") == len(lines):
            lines = [text]
        before = time_text.encode() + after_time
        frames.append(encode_frames(STREAMS.get(stream, STDOUT), lines, before))
    return b"".join(frames)


def read_runs(
    options: LogOptions, frames: Iterable[tuple[int, bytes]]
) -> tuple[bytes, list[Entries]]:
    """Return details and entries of *frames* of write_runs()."""
    details, entries, has_details = b"", [], options.details
    for stream, frame in frames:
        time_text, _, text = frame.partition(b" ")
        if has_details:
            details, _, text = text.partition(b" ")
        lines = BytesIO(text).readlines() or [b""]
        name = "stderr" if stream == STDERR else "stdout"
        entries.append((name, time_text.decode("ascii", "replace"), lines))
    return details, entries
