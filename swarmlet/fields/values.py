"""Paths and users as people write them, and limits that several packages share."""

from __future__ import annotations

from posixpath import normpath


def plain_path(path: str) -> str:
    """As normpath(), which keeps two slashes at the beginning though to Linux they are one."""
    plain = normpath(path)
    return plain[1:] if plain.startswith("//") else plain


# Users as Docker's flags and documents name them.


def split_user(text: str) -> tuple[str, str]:
    """Return both parts of `USER[:GROUP]`; either may be empty, and further ones are ignored."""
    user, group, *_ = f"{text}:".split(":")
    return user, group


# Limits that packages share which may not import each other.


#: Layers under a container, and so of an image that is made here. overlayfs takes 500
#: (OVL_MAX_STACK), but this is where Docker stops and images stay below.
ROOT_LAYERS_MAX = 128
