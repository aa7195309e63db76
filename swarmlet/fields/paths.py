"""Paths as users write them."""

from __future__ import annotations

from posixpath import normpath


def plain_path(path: str) -> str:
    """As normpath(), which keeps two slashes at the beginning though to Linux they are one."""
    plain = normpath(path)
    return plain[1:] if plain.startswith("//") else plain
