"""From the lines of a json-file log (jsonfile.py) back to what the container wrote. Pure.

To parse each line as JSON takes many times as long as to read it. But the entries of our writer
differ only in their texts, their streams and the digits of their times. A block of such is regular:
it is cut, checked and unescaped as a whole, by loops in C. Anything else is parsed line by line,
which also defines the result.
"""

from __future__ import annotations

import json
import re
from io import BytesIO
from itertools import compress, count, pairwise, repeat
from operator import itemgetter, ne
from typing import TypeAlias

#: A block that is not regular is tried again in parts of this size: most of them are.
PART_BYTES = 8192
#: So few bytes, as a follower gets them, are parsed sooner than they are checked.
ALONE_BYTES = 1024

#: Entries that were written at once: their stream, their time as in the file, with nanoseconds, and
#: their lines, each of which ends with b"\\n" unless it was cut or unended. Logs have millions of
#: lines, so none has an object of its own but its bytes. For who needs no times, what follows each
#: other on one stream may be one, with the time of the first.
Entries: TypeAlias = tuple[str, str, list[bytes]]

#: What stands before the text of each entry, and how its tail begins: all behind a whole line.
_BEFORE, _BEHIND = b'{"log":"', b'\\n","stream":"'
#: A tail, after its backslash.
_TAIL = re.compile(
    rb'n","stream":"std(?:out|err)",(?:"attrs":\{(?:"(?:[^"\\]|\\.)*+"[:,]?)*+\},)?'
    rb'"time":"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z"\}\n'
)
_TIME = slice(-len(b'2024-01-01T00:00:00.123456789Z"}\n'), -len(b'"}\n'))
#: By the first letter in which they differ.
_STREAMS = {ord("o"): "stdout", ord("e"): "stderr"}
_ONE_STREAM = re.compile(rb"o+|e+")
_ZEROS = bytes.maketrans(b"123456789", b"000000000")
#: Not strict: it takes the ends of lines inside a string, so that one string can hold a block.
_JSON = json.JSONDecoder(strict=False)


def parse_entries(text: bytes, *, timed: bool = True) -> list[Entries]:
    """Return the entries in *text*, whole lines of the file, without those that are torn.

    Lines that follow each other on one stream come together: if *timed*, only those of one time.
    """
    if len(text) > ALONE_BYTES and (found := _parse_regular(text, timed)):
        return found
    found, start = [], 0
    while start < len(text):
        end = text.find(b"\n", start + PART_BYTES) + 1 or len(text)
        part = text[start:end]
        found += (len(part) < len(text) and _parse_regular(part, timed)) or _parse_each(part)
        start = end
    return found


def _parse_regular(text: bytes, timed: bool) -> list[Entries]:
    """Return the entries in *text*; none unless it is regular."""
    first = text[: text.find(b"\n") + 1]
    behind = first.rfind(_BEHIND)
    if behind < 0 or not _TAIL.fullmatch(first, behind + 1) or parse_entry(first) is None:
        return []
    tail_bytes = len(first) - behind
    fronts, tails = _cut(text, first, tail_bytes)
    letter = tails[0].find(b'"std') + len(b'"std')
    # Where a tail differs from the one before, entries begin; no other needs a look.
    starts = [0, *compress(count(1), map(ne, tails, tails[1:], strict=False))]
    distinct = tails if len(starts) == len(tails) else [tails[start] for start in starts]
    joined = b"".join(distinct)
    if not _are_alike(distinct, joined):
        return []
    lines = _lines_of(fronts, len(text) - len(tails) * (len(_BEFORE) + tail_bytes - 1))
    if not lines:
        return []
    if not timed:
        letters = joined[letter :: len(tails[0])]
        starts = [starts[same.start()] for same in _ONE_STREAM.finditer(letters)]
    return [
        (_STREAMS[tails[start][letter]], tails[start][_TIME].decode(), lines[start:end])
        for start, end in pairwise([*starts, len(lines)])
    ]


def _cut(text: bytes, first: bytes, tail_bytes: int) -> tuple[list[bytes], list[bytes]]:
    """Return what the entries in *text* have before their tails, and those.

    Either each of the first has the end of its line, or none has.
    """
    if first.count(b"\\") == 1:
        # Likely only the ends of lines are escaped. To cut there takes half as long as slices do.
        halves = BytesIO(text.replace(b"\\", b"\n")).readlines()
        # replace() finds a byte by memchr(3), and count() does not.
        if len(halves) == 2 * (len(text) - len(text.replace(b"\n", b""))):
            return halves[::2], halves[1::2]
    rows = BytesIO(text).readlines()
    fronts = list(map(itemgetter(slice(-tail_bytes)), rows))
    return fronts, list(map(itemgetter(slice(-tail_bytes, None)), rows))


def _are_alike(tails: list[bytes], joined: bytes) -> bool:
    """Whether *tails*, which are *joined* too, differ only in digits and in their streams."""
    found, first = joined.translate(_ZEROS), tails[0].translate(_ZEROS)
    if found == first * len(tails):
        return True
    errors, output = b'"stream":"stderr"', b'"stream":"stdout"'
    return found.replace(errors, output) == first.replace(errors, output) * len(tails)


def _lines_of(fronts: list[bytes], size: int) -> list[bytes]:
    """Return the lines in *fronts*, which are *size* bytes escaped; none if one is not ours."""
    lines = list(map(bytes.removeprefix, fronts, repeat(_BEFORE)))
    are_ended = lines[0].endswith(b"\n")
    escaped = b"".join(lines) if are_ended else b"\n".join([*lines, b""])
    if len(escaped) != size:
        return []
    try:
        plain = _unescape(escaped)
    except ValueError:
        return []
    if plain is not escaped or not are_ended:
        lines = BytesIO(plain).readlines()
    return lines if len(lines) == len(fronts) else []


def _unescape(escaped: bytes) -> bytes:
    """Return what the inside of a JSON string stands for. Raises ValueError."""
    if not escaped.isascii():
        escaped.decode()  # a damaged file may have other bytes than UTF-8
    if b"\\" not in escaped and b'"' not in escaped:
        return escaped
    # Of programs that log in JSON: a backslash before each quote, and no other.
    plain = escaped.translate(None, b"\\")
    if len(escaped) - len(plain) == escaped.count(b'"') == escaped.count(b'\\"'):
        return plain
    text: str = _JSON.decode(f'"{escaped.decode()}"')
    return text.encode()


_NOT_AN_ENTRY = (ValueError, KeyError, TypeError, AttributeError, RecursionError)


def _parse_each(text: bytes) -> list[Entries]:
    try:
        # All at once, as one array, takes a third of the time.
        found = _JSON.decode((b"[%b]" % text.removesuffix(b"\n").replace(b"\n", b",")).decode())
        if len(found) == text.count(b"\n"):  # else a damaged line has passed for two, or for half
            return [_entry(one) for one in found]
    except _NOT_AN_ENTRY:
        pass
    return [line for raw in text.split(b"\n") if (line := parse_entry(raw)) is not None]


def parse_entry(raw: bytes) -> Entries | None:
    """Return the entry in one line of the file; None for a torn one."""
    try:
        return _entry(_JSON.decode(raw.decode()))
    except _NOT_AN_ENTRY:
        return None


def _entry(found: dict[str, str]) -> Entries:
    return found["stream"], found["time"], [found["log"].encode()]
