"""Sizes, ages and booleans as Docker reads and writes them: `64m`, `2 hours ago`, `true`. Pure."""

from __future__ import annotations

lazy import re
lazy from decimal import Decimal

_SIZE = r"([0-9]{1,19}(?:\.[0-9]{0,19})?|\.[0-9]{1,19})\s*([kmgtp]?)(?:i?b)?"
_UNITS = {unit: 1024**power for power, unit in enumerate(("", "k", "m", "g", "t", "p"))}
#: More than any machine has, and than records hold.
BYTES_MAX = (1 << 63) - 1


def parse_size(text: str) -> int:
    """Return the bytes; all units are powers of 1024, as Docker's. Raises ValueError."""
    match = re.fullmatch(_SIZE, text.strip(), re.IGNORECASE)
    size = int(Decimal(match[1]) * _UNITS[match[2].lower()]) if match else -1
    if not 0 <= size <= BYTES_MAX:
        raise ValueError(f"{text[:40]!r} is not a size; write for example 64m or 1.5g")
    return size


# How long ago, in Docker's words. Pure: the client says them, and for `ps` the daemon.


def human_size(size: float) -> str:
    """`1.41MB`: powers of 1000 and three digits, as Docker shows sizes of images."""
    for unit in ("B", "kB", "MB", "GB", "TB"):
        if size < 1000 or unit == "TB":
            break
        size /= 1000
    return f"{size:.3g}{unit}"


def human_age(seconds: float) -> str:
    """`About a minute`."""
    seconds = max(0.0, seconds)
    minutes, hours = int(seconds // 60), round(seconds / 3600)
    if seconds < 1:
        return "Less than a second"
    if seconds < 60:
        return _count(int(seconds), "second")
    if minutes < 60:
        return "About a minute" if minutes == 1 else _count(minutes, "minute")
    if hours < 48:
        return "About an hour" if hours <= 1 else _count(hours, "hour")
    days = hours // 24
    if days < 14:
        return _count(days, "day")
    if days < 60:
        return _count(days // 7, "week")
    return _count(days // 30, "month") if days < 730 else _count(days // 365, "year")


def _count(number: int, word: str) -> str:
    return f"{number} {word}{'' if number == 1 else 's'}"


# The words for yes and no in options, as Go's strconv.ParseBool has them.


YES = ("1", "t", "T", "TRUE", "true", "True")
NO = ("0", "f", "F", "FALSE", "false", "False")
