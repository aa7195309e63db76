"""Users as Docker's flags and documents name them."""

from __future__ import annotations


def split_user(text: str) -> tuple[str, str]:
    """Return both parts of `USER[:GROUP]`; either may be empty, and further ones are ignored."""
    user, group, *_ = f"{text}:".split(":")
    return user, group
