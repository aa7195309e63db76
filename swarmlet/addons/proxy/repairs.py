"""Rewrites heads that the strict parser refuses, but that browsers and servers accept. Pure.

The parser then reads the repaired head as any other, so it still decides where a body ends.
"""

from __future__ import annotations

import re

#: These match the start of a head that may be worth a repair.
is_odd_request = re.compile(
    rb"[\r\n]*+[-A-Z]++ (?:[^\n]*[\x80-\xff]|(?s:.*?)(?<!\r)\n)",
).match
is_answer = re.compile(rb"[\r\n]*+HTTP/1\.[01] ").match
#: Finds the empty line behind a head that begins with none.
find_end = re.compile(rb"\n\r?\n").search

_is_interim = re.compile(rb"[\r\n]*+HTTP/1\.[01] 1(?!01)").match
_LINE_END = re.compile(rb"\r?\n")
_FRAMING = re.compile(rb"\n(?:content-length|transfer-encoding)", re.IGNORECASE)


def ascii_target(target: bytes) -> bytes:
    """Encode the bytes beyond ASCII as a browser does. curl sends a query as it was typed."""
    return re.sub(rb"[\x80-\xff]", lambda found: b"%%%02X" % found[0][0], target)


def repair_request(head: bytes) -> bytes:
    """Repair a target beyond ASCII, and lines that end in a bare LF (RFC 9112, 2.2).

    If only some lines end so, a proxy in front may have seen other lines than we do. Such a request
    must have no body, and is the last of its connection.
    """
    first, *lines = _LINE_END.split(head)
    if 0 < head.count(b"\r\n") < len(lines):
        if _FRAMING.search(head):
            return head
        lines.insert(0, b"Connection: close")
    return b"\r\n".join((ascii_target(first), *lines))


def repair_answer(start: bytes) -> bytes:
    """Repair blanks before a colon, folded lines and a repeated length (RFC 9112, 5 and 6.3).

    Interim answers are dropped. Return b"" if the head of the final one has not ended yet.
    """
    start, at = start.lstrip(b"\r\n"), 0
    while (end := find_end(start, at)) and _is_interim(start, at):
        at = end.end()
    if end is None:
        return b""
    head = start[at : end.end()]
    first, *lines = _LINE_END.split(re.sub(rb"\r?\n[ \t]+", b" ", head.strip(b"\r\n")))
    kept, lengths = [first], set()
    for line in lines:
        name, colon, value = line.partition(b":")
        if (name := name.rstrip(b" \t")).lower() == b"content-length":
            lengths |= {one.strip(b" \t") for one in value.split(b",")}
        else:
            kept.append(name + colon + value)
    kept += (b"Content-Length: " + one for one in lengths)  # the parser refuses a second one
    return b"\r\n".join((*kept, b"", start[end.end() :]))
