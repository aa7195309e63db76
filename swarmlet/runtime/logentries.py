"""From the lines of a json-file log (logfile.py) back to what the container wrote. Pure."""

from __future__ import annotations

import json
from typing import TypeAlias

from swarmlet.runtime.logfile import LINE_END

#: Entries of fewer bytes are no run: to look for its end would cost more than to parse each.
RUN_BYTES_MIN = 8192
#: The same where times count: there each entry that is not in a run is merged and written alone.
TIMED_RUN_BYTES_MIN = 1024

#: Entries that were written at once: their stream, their time as in the file, with nanoseconds, and
#: their lines, each of which ends with b"\\n" unless it was cut or unended. Logs have millions of
#: lines, so none has an object of its own but its bytes. For who needs no times, what follows each
#: other on one stream may be one, with the time of the first.
Entries: TypeAlias = tuple[str, str, list[bytes]]


#: What stands in each of our entries before its text, and behind it.
_BEFORE, _BEHIND = b'{"log":"', b'","stream":"'
#: Steps to the end of a run: the last is shorter than any entry.
_STEPS = [1 << power for power in range(15, 5, -1)]


def parse_entries(text: bytes, *, timed: bool = True) -> list[Entries]:
    """Return the entries in *text*, whole lines of the file, without those that are torn.

    What a container wrote at once is a run of entries that are alike but for their texts, and is
    parsed as one; what it wrote line by line only if the times do not matter.
    """
    found: list[Entries] = []
    start, least = 0, TIMED_RUN_BYTES_MIN if timed else RUN_BYTES_MIN
    while start < len(text):
        end, behind = _end_of_run(text, start)
        run = _parse_run(text[start:end], behind) if end - start > least else None
        if run is not None:
            found.append(run)
        else:
            end = text.find(b"\n", start + RUN_BYTES_MIN) + 1 or len(text)
            piece = text[start:end]
            found += (not timed and _parse_stream(piece)) or _parse_each(piece)
        start = end
    return found


#: What stands between two texts: a stream and a time, which have one length, and constant words.
_ENDED, _BETWEEN = b'\\n","stream":"', b'"}\n' + _BEFORE
_MIDDLES = {_ENDED + stream + b'","time":"' for stream in (b"stdout", b"stderr")}
_TIME_BYTES = len("2024-01-01T00:00:00.123456789Z")
_MIDDLE_BYTES = len(min(_MIDDLES))


def _parse_stream(text: bytes) -> list[Entries]:
    """Return the entries in *text* as one; none if they differ in more than their times."""
    # No text has a quote that is not escaped, so this is between two entries and nowhere else.
    parts = text[len(_BEFORE) : -len(_BETWEEN) + len(_BEFORE)].split(_BETWEEN)
    behind = -_TIME_BYTES - _MIDDLE_BYTES
    middles = {part[behind:-_TIME_BYTES] for part in parts}
    middle = middles.pop()
    is_ours = text.startswith(_BEFORE) and text.count(b"\n") == len(parts)
    if middles or middle not in _MIDDLES or not is_ours:
        return []
    stream = middle[len(_ENDED) :][:6].decode()
    time = parts[0][-_TIME_BYTES:].decode()
    try:
        return [(stream, time, _plain([part[:behind] for part in parts], text))]
    except ValueError:
        return []  # not ours


def _end_of_run(text: bytes, start: int) -> tuple[int, bytes]:
    """Return where the run of entries ends that begins at *start*, and what follows their texts.

    It is the same in the whole run, whose end a binary search finds.
    """
    end = text.find(b"\n", start) + 1 or len(text)
    behind = text[text.find(_BEHIND, start, end) : end]
    if not text.endswith(behind, start, text.find(b"\n", end) + 1):
        return end, behind  # it was written alone, as most are
    for step in _STEPS:
        further = text.find(b"\n", end + step) + 1
        if text.endswith(behind, start, further):
            end = further
    return end, behind


def _parse_run(text: bytes, behind: bytes) -> Entries | None:
    """Return the entries in *text*, which have *behind* after their texts; None if one has not."""
    ended = b"\\n" + behind
    lines = text[len(_BEFORE) : -len(ended)].split(ended + _BEFORE)
    if text.count(b"\n") != len(lines) or not text.startswith(_BEFORE) or not text.endswith(ended):
        return None
    try:
        found = json.loads(_BEFORE + behind)
        return found["stream"], found["time"], _plain(lines, text)
    except (ValueError, KeyError, TypeError, AttributeError):
        return None  # not ours


def _plain(lines: list[bytes], text: bytes) -> list[bytes]:
    """Return *lines* as they were written. They are from *text*, without their escaped ends."""
    if text.count(b"\\") > len(lines):  # more than the ends of lines is escaped
        marked = LINE_END.join(lines)
        plain = marked.replace(b'\\"', b'"')
        if b"\\" in plain:  # not only quotes
            plain = json.loads(b'"%b"' % marked, strict=False).encode(errors="surrogatepass")
        lines = plain.split(LINE_END)
    return [line + b"\n" for line in lines]


def _parse_each(text: bytes) -> list[Entries]:
    try:
        # All at once, as one array, takes a third of the time.
        return [_entry(found) for found in json.loads(b"[%b]" % text[:-1].replace(b"\n", b","))]
    except (ValueError, KeyError, TypeError, AttributeError):
        return [line for raw in text.split(b"\n") if (line := parse_entry(raw)) is not None]


def parse_entry(raw: bytes) -> Entries | None:
    """Return the entry in one line of the file; None for a torn one."""
    try:
        return _entry(json.loads(raw))
    except (ValueError, KeyError, TypeError, AttributeError):
        return None


def _entry(found: dict[str, str]) -> Entries:
    return found["stream"], found["time"], [found["log"].encode()]
