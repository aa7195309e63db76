"""The rules for deployments that nobody watches: followed stacks and fleets. Pure."""

from __future__ import annotations

import errno
from collections.abc import Collection, Mapping
from dataclasses import replace

from swarmlet.stack.compose.translate import Stack

#: Shorter values of variables are not hidden in messages: they would match everywhere.
HIDDEN_FROM = 4
#: How the files begin that git stores in place of the real ones, and what to do about them.
STAND_INS = {
    b"version https://git-lfs.github.com/spec/v1\n": (
        "it is a pointer of Git LFS, and not the file; keep it in git itself, or in an image"
    ),
    b"\0GITCRYPT\0": (
        "it is encrypted by git-crypt; give its content as a variable or an external secret"
    ),
}


def check_content(data: bytes) -> bytes:
    """Return *data*. Raises OSError if it only stands for the content of a file."""
    for start, reason in STAND_INS.items():
        if data.startswith((start, start.replace(b"\n", b"\r\n"))):
            raise OSError(errno.EINVAL, reason)
    return data


def unset_faults(stack: Stack, running: Collection[str] | None) -> list[str]:
    """*running* has the variables that the running revision left unset; None if that is unknown.

    A revision of 1.0.0 has not recorded them, and its stack must be able to take its next commit.
    """
    allowed = stack.unset if running is None else running
    return [text for name, text in stack.unset.items() if name not in allowed]


def hide_values(text: str, variables: Mapping[str, str]) -> str:
    """Viewers read the messages, but may not see the *variables*."""
    for value in sorted(variables.values(), key=len, reverse=True):
        text = text.replace(value, "***") if len(value) >= HIDDEN_FROM else text
    return text


def without_values(stack: Stack, variables: Mapping[str, str], folder: str) -> Stack:
    """Take the values of *variables* out of the messages, and *folder* out of their paths."""

    def clean(text: str) -> str:
        return hide_values(text.replace(folder, "") if folder != "//" else text, variables)

    unset = {name: clean(text) for name, text in stack.unset.items()}
    return replace(stack, warnings=list(map(clean, stack.warnings)), unset=unset)
