"""Filters of system calls that were made before.

An engine gives nearly every container the same profile, and to make a filter of it takes a quarter
of a call's life. So the last ones are kept below `--root`, a file each: what it was made from as a
line of JSON, then the program. A reader that finds another line makes its own.
"""

from __future__ import annotations

import os

from swarmlet import VERSION
from swarmlet.runtime.ministdlib import suppress
from swarmlet.util.plainjson import dumps
lazy from swarmlet.runtime.seccomp import compile_profile
lazy from swarmlet.runtime.seccompprofile import read_profile

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable

    from swarmlet.runtime.host import Host

#: No container's id begins so.
PREFIX = ".filter-"
KEPT_MAX = 16


def filter_of(root: str, profile: str, host: Host, capabilities: Iterable[str]) -> bytes:
    """Return the program for *profile*, JSON in Docker's format; *root* is where others are kept.

    Raises SpecError for an invalid profile.
    """
    held = sorted(capabilities)
    made_from = dumps([VERSION, host.machine, host.kernel, held, profile]).encode()
    # A name like any other: what counts is the line in the file.
    path = f"{root}/{PREFIX}{int.from_bytes(made_from, 'little') % (2**61 - 1):x}"
    with suppress(OSError), open(path, "rb") as file:
        found, _, program = file.read().partition(b"\n")
        if found == made_from:
            return program
    # It and libseccomp take a third of the time that a call lives.
    program = compile_profile(read_profile(profile, "linux.seccomp"), host, frozenset(held))
    with suppress(OSError):  # the next call makes it again
        _keep(root, path, made_from + b"\n" + program)
    return program


def _keep(root: str, path: str, content: bytes) -> None:
    kept = [entry.path for entry in os.scandir(root) if entry.name.startswith(PREFIX)]
    for old in kept if len(kept) >= KEPT_MAX else ():
        with suppress(FileNotFoundError):
            os.unlink(old)
    fresh = f"{path}.{os.getpid()}"
    fd = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with open(fd, "wb") as file:
        file.write(content)
    os.replace(fresh, path)
