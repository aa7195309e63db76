"""Reads the headers Range and Content-Range of requests for blobs (RFC 9110, section 14). Pure."""

from __future__ import annotations

import re

from swarmlet.images.hosted import OutOfOrder

_RANGE = re.compile(r"bytes=[ \t]*([0-9]{0,100})-([0-9]{0,100})", re.IGNORECASE)
#: The distribution spec has bare numbers, and some clients write HTTP's form.
_CONTENT_RANGE = re.compile(r"(?:bytes[ =])?([0-9]{1,18})-(-1|[0-9]{0,18})(?:/(?:[0-9]+|\*))?")


def wanted_range(header: str, size: int) -> range | None:
    """Return which of *size* bytes a Range *header* asks for; an empty range if none are there.

    None means the whole blob with status 200, which a server may answer to any Range. We do so for
    several ranges, and for other units than bytes.
    """
    found = _RANGE.fullmatch(header)
    if found is None or not any(found.groups()):
        return None
    first, last = found.groups()
    if first:
        return range(int(first), min(int(last) + 1, size) if last else size)
    return range(max(size - int(last), 0), size) if size else None


def chunk_start(content_range: str, content_length: str) -> int | None:
    """Return where a chunk of an upload says that it begins. Raises OutOfOrder."""
    if not content_range:
        return None
    found = _CONTENT_RANGE.fullmatch(content_range)
    if found is None:
        raise OutOfOrder(f"Content-Range {content_range[:60]!r} is not FIRST-LAST")
    first = int(found[1])
    if found[2] and content_length.isdecimal():
        length = int(content_length)
        # An empty chunk has no last byte to name, and clients differ in what they write there.
        if length and length != int(found[2]) + 1 - first:
            raise OutOfOrder(f"Content-Range {content_range} is not that of {length} bytes")
    return first
