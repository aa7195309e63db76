"""Users of a container or an image by name: what its own /etc/passwd says. Sync."""

from __future__ import annotations

import os
from contextlib import suppress

from swarmlet.agent.standalone.errors import Invalid
from swarmlet.agent.standalone.rootfs import open_in
from swarmlet.fields.users import split_user
from swarmlet.runtime.accounts import GROUP, PASSWD, entries_of
from swarmlet.util.numerals import is_number

#: Of an /etc/passwd: it may be anything.
USERS_BYTES_MAX = 1 << 20


def find_user(root: int, text: str) -> tuple[int, int]:
    """User and group that *text*, `name[:group]` or numbers, means in the container."""
    user, group = split_user(text)
    uid, gid = _find_id(root, PASSWD, user)
    return uid, _find_id(root, GROUP, group)[0] if group else gid


def _find_id(root: int, path: str, name: str) -> tuple[int, int]:
    """The id of *name*, and its line's fourth field, which is the group of a user."""
    with suppress(OSError):
        file = open_in(root, path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        with os.fdopen(file, encoding="utf-8", errors="replace") as lines:
            for parts in entries_of(path, lines.read(USERS_BYTES_MAX)):
                if name in (parts[0], parts[2]) and is_number(parts[2]):
                    return int(parts[2]), int(parts[3]) if is_number(parts[3]) else 0
    if is_number(name):
        return int(name), 0
    raise Invalid(f"the container's {path} has no {name!r}")
