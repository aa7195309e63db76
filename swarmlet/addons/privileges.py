"""Gives up root, so that a fault in code that faces the network does not give the host away."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Collection
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from swarmlet.runtime.syscalls import (
    MNT_DETACH,
    MS_BIND,
    MS_NOSUID,
    MS_REC,
    MS_SLAVE,
    PR_SET_NO_NEW_PRIVS,
    mount,
    prctl,
    umount,
)
lazy from swarmlet.runtime.mounttable import mounts_in, read_mountinfo

#: What Python needs besides its own directories.
SYSTEM = tuple(map(Path, ("/dev", "/etc", "/lib", "/proc", "/usr")))


def drop(uid: int) -> None:
    """Become the user and the group *uid* for good. Raises OSError."""
    os.chdir("/")
    prctl(PR_SET_NO_NEW_PRIVS, 1)
    os.setgroups([])
    os.setresgid(uid, uid, uid)
    os.setresuid(uid, uid, uid)


def keep_reachable(*others: Path) -> None:
    """Let that user load Python and swarmlet, and reach the *others*. Call it before any thread.

    pyenv, uv and pipx install them below /root, which only root may enter. Then this process gets a
    mount namespace in which such a directory has nothing but what is needed. Raises OSError.
    """
    own = Path(__file__).parents[2]
    needed = {Path(sys.prefix), Path(sys.base_prefix), own, *others}
    needed |= {path.resolve() for path in needed}
    closed = {path: above for path in needed if (above := _first_closed(path))}
    if not closed:
        return
    os.umask(0o022)
    os.unshare(os.CLONE_NEWNS)
    mount("", "/", "", MS_REC | MS_SLAVE, "")
    _detach_all_but({*needed, *SYSTEM})
    opened = {path: os.open(path, os.O_PATH) for path in sorted(closed)}
    for above in set(closed.values()):
        mount("tmpfs", str(above), "tmpfs", MS_NOSUID, "mode=755,size=64k")
    for path, fd in opened.items():
        path.mkdir(0o755, parents=True, exist_ok=True)
        mount(f"/proc/self/fd/{fd}", str(path), "", MS_BIND, "")
        os.close(fd)


def load_if_closed(modules: Collection[str]) -> None:
    """Import *modules* now if only root can read one, as after `umask 077; pip install`."""
    files = (spec.origin for spec in map(find_spec, modules) if spec and spec.origin)
    if not all(Path(file).stat().st_mode & stat.S_IROTH for file in files):
        for module in modules:
            import_module(module)


def _first_closed(path: Path) -> Path | None:
    parents = reversed(path.parents)
    return next((one for one in parents if not one.stat().st_mode & stat.S_IXOTH), None)


def _detach_all_but(needed: Collection[Path]) -> None:
    """A copy of a volume's mount in this namespace could keep its device busy."""
    for line in mounts_in(read_mountinfo()):
        if not any(path.is_relative_to(line.target) for path in needed):
            with suppress(OSError):  # it has gone with the mount above it
                umount(line.target, MNT_DETACH)
