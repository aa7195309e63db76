"""Which of two versions of swarmlet is older. Pure."""

from __future__ import annotations

import math
import re

#: As a build names them: 1.0.1, or 1.0.1.dev202701082120+g50bcdcd before that release.
_VERSION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9}){0,5})(?:\.dev([0-9]{1,20}))?")


def is_older(version: str, other: str) -> bool:
    """Of two builds that differ only after the plus sign, neither is older."""
    return _order(version) < _order(other)


def _order(version: str) -> tuple[tuple[int, ...], float]:
    if (found := _VERSION.match(version)) is None:
        return (), 0
    return tuple(map(int, found[1].split("."))), int(found[2]) if found[2] else math.inf
