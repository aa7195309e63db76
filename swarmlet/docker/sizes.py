"""`64m`, `1.5GiB`, `4096`: how people write a number of bytes. Pure."""

from __future__ import annotations

_SIZE = r"([0-9]{1,19}(?:\.[0-9]{0,19})?|\.[0-9]{1,19})\s*([kmgtp]?)(?:i?b)?"
_UNITS = {unit: 1024**power for power, unit in enumerate(("", "k", "m", "g", "t", "p"))}
#: More than any machine has, and than records hold.
BYTES_MAX = (1 << 63) - 1


def parse_size(text: str) -> int:
    """Return the bytes; all units are powers of 1024, as Docker's. Raises ValueError."""
    # Few command lines have a size: what reads it is not loaded for the others.
    import re
    from decimal import Decimal

    match = re.fullmatch(_SIZE, text.strip(), re.IGNORECASE)
    size = int(Decimal(match[1]) * _UNITS[match[2].lower()]) if match else -1
    if not 0 <= size <= BYTES_MAX:
        raise ValueError(f"{text[:40]!r} is not a size; write for example 64m or 1.5g")
    return size
