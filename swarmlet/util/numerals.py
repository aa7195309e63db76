"""Whole numbers, durations and ids in text that people and programs send."""

lazy import re
lazy from decimal import Decimal

#: As many as the largest number of 64 bits has.
DIGITS_MAX = 20
#: The digits of an id that stand for it, as with Docker: in lists, and as a container's name.
SHORT_ID = 12
#: Go's units of durations, in nanoseconds.
DURATION_UNITS = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
}
#: A number with more digits is a mistake, and Python refuses to print it.
_PART = r"([0-9]{1,19}(?:\.[0-9]*)?|\.[0-9]+)(ns|us|µs|ms|s|m|h)"


def is_number(text: str) -> bool:
    """Whether *text* is a whole number without a sign, which `int` then takes.

    `str.isdigit` does not promise that: `int` refuses "²", and more than 4,300 digits.
    """
    return text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX


def parse_duration(text: str) -> int:
    """`1h30m`, `1.5s`, `200ms` to nanoseconds. Raises ValueError."""
    if text == "0":
        return 0

    if not re.fullmatch(f"[+]?(?:{_PART})+", text):
        raise ValueError(f"{text[:40]!r} is not a duration; write for example 30s, 1m30s or 500ms")
    parts = re.findall(_PART, text)
    return sum(int(Decimal(number) * DURATION_UNITS[unit]) for number, unit in parts)
