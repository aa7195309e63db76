"""Certificates with one byte changed: at every place, so that no finding depends on luck."""

from __future__ import annotations

from collections.abc import Iterator

#: Zero, the tags of a bit string and of two-byte text, and the sign of a number.
VALUES = (0x00, 0x03, 0x1E, 0x80)


def each_damaged(der: bytes) -> Iterator[bytes]:
    for at, was in enumerate(der):
        for value in (*VALUES, was ^ 1, was ^ 8):
            yield der[:at] + bytes([value]) + der[at + 1 :]
