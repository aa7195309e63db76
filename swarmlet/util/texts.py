"""Texts from elsewhere: kept once in memory, cut short, or made safe for a terminal."""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


def shared_texts(texts: Iterable[str]) -> tuple[str, ...]:
    """Return of each the one copy that all callers get."""
    return tuple(map(sys.intern, texts))


def shared_labels(labels: Mapping[str, str]) -> dict[str, str]:
    return {sys.intern(key): sys.intern(text) for key, text in labels.items()}


def shortened(text: str, most: int, whole: bool = False) -> str:
    """Return *text* in at most *most* characters, or *whole*; one that is cut ends with …"""
    return text if whole or len(text) <= most else f"{text[: most - 1]}…"


def printable(text: str) -> str:
    """Return *text* with a space for each line break, escape code or other control character."""
    return text if text.isprintable() else "".join(c if c.isprintable() else " " for c in text)
