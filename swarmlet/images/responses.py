"""Reads the error messages and the numeric headers of a registry's responses."""

from __future__ import annotations

import re
from email.utils import parsedate_to_datetime

from swarmlet.images.document import read_document
from swarmlet.images.errors import BadManifest, RegistryError
from swarmlet.images.http import Response
from swarmlet.util.texts import printable

#: Characters of a registry's own words that are passed on.
WORDS_MAX = 300
#: Bytes of a token's or an error's document.
ANSWER_BYTES_MAX = 64 * 1024
#: Digits of a number in a header: more than any size has.
DIGITS_MAX = 18
#: How nginx says what it misses, such as a client's certificate.
BAD_REQUEST = re.compile(rb"<title>400 ([^<]+)</title>")


async def read_refusal(response: Response) -> tuple[str, str]:
    """Return the registry's code ("DENIED") and its sentence, each "" if it does not say it."""
    data = b""
    try:
        data = await response.read(ANSWER_BYTES_MAX)
        errors = read_document(data, what="the answer")["errors"]
        said = next(((e["code"].text(""), e["message"].text("")) for e in errors.items()), ("", ""))
    except RegistryError, BadManifest:
        title = BAD_REQUEST.search(data)
        said = "", title[1].decode(errors="replace") if title else ""
    code, message = (printable(text[:WORDS_MAX]).strip() for text in said)
    return code, message


async def words_of(response: Response) -> str:
    """Return ", " and what the registry itself says about a refusal; "" if it says nothing."""
    code, message = await read_refusal(response)
    return f", {message or code}" if message or code else ""


def seconds_until(retry_after: str, now: float) -> float | None:
    """Return how long `Retry-After`, a number or a date, asks to wait; None if it does not say."""
    if (seconds := read_count(retry_after.strip())) is not None:
        return float(seconds)
    try:
        return max(parsedate_to_datetime(retry_after).timestamp() - now, 0.0)
    except ValueError, OverflowError, TypeError:
        return None


def read_count(text: str) -> int | None:
    """The number in a header of a registry; None if it holds no valid one."""
    return int(text) if text.isdecimal() and len(text) <= DIGITS_MAX else None
