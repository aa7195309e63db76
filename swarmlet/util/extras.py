"""Tells how to add an extra, which depends on how swarmlet was installed."""

from __future__ import annotations

import os
import sys


def how_to_add(extra: str) -> str:
    if os.path.exists(f"{sys.prefix}/MANIFEST.json"):  # a package of ours, which has no pip
        return f"a package from `scripts/package --extra {extra}`"
    return f"`{sys.executable} -m pip install 'swarmlet[{extra}]'`"
