"""Long texts that many objects repeat: kept once in memory, or cut short."""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

_FREES_INTERNED = sys.version_info[:2] != (3, 12)


def shared(text: str, *, at_start: bool = False) -> str:
    """Return the one copy of *text* that all callers get.

    Python 3.12 never frees such a copy. There it is made only of what is read *at_start*, which
    does not grow while the process runs.
    """
    return sys.intern(text) if _FREES_INTERNED or at_start else text


def shared_texts(texts: Iterable[str], *, at_start: bool = False) -> tuple[str, ...]:
    return tuple(shared(text, at_start=at_start) for text in texts)


def shared_labels(labels: Mapping[str, str], *, at_start: bool = False) -> dict[str, str]:
    return {
        shared(key, at_start=at_start): shared(text, at_start=at_start)
        for key, text in labels.items()
    }


def shortened(text: str, most: int, whole: bool = False) -> str:
    """Return *text* in at most *most* characters, or *whole*; one that is cut ends with …"""
    return text if whole or len(text) <= most else f"{text[: most - 1]}…"
