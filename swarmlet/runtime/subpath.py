"""A part of a folder that may belong to others, whose links must lead nowhere else.

Stdlib only: the processes that become containers have it.
"""

from __future__ import annotations

import errno
import os
import stat

from swarmlet.runtime.light import contextmanager

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator


@contextmanager
def part_of(folder: str, subpath: str) -> Iterator[str]:
    """Yield a path of what is at *subpath* in *folder*, for as long as the block lasts.

    Raises OSError, ELOOP if a link is in the way.
    """
    if not subpath:
        yield folder
        return
    fd = _open_below(folder, subpath)
    try:
        yield f"/proc/self/fd/{fd}"
    finally:
        os.close(fd)


def _open_below(folder: str, subpath: str) -> int:
    found = os.open(folder, os.O_PATH | os.O_CLOEXEC)
    for name in subpath.split("/"):
        above = found
        try:
            found = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=above)
        except OSError as exc:
            raise OSError(exc.errno, exc.strerror, f"{folder}/{subpath}") from None
        finally:
            os.close(above)
        if stat.S_ISLNK(os.fstat(found).st_mode):
            os.close(found)
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), f"{folder}/{subpath}")
    return found


def make_part(folder: str, subpath: str) -> None:
    """Make the folders of *subpath* that are missing, as open to others as what they are in.

    Raises OSError, ELOOP if a link is in the way.
    """
    above = os.open(folder, os.O_PATH | os.O_CLOEXEC)
    try:
        for name in subpath.strip("/").split("/"):
            if name in ("", ".", ".."):
                raise OSError(errno.EINVAL, "is not a part of the volume", f"{folder}/{subpath}")
            own = os.fstat(above)
            try:
                os.mkdir(name, dir_fd=above)
                is_new = True
            except FileExistsError:
                is_new = False
            found = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=above)
            os.close(above)
            above = found
            if stat.S_ISLNK(os.fstat(found).st_mode):
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), f"{folder}/{subpath}")
            if is_new:
                path = f"/proc/self/fd/{found}"
                os.chown(path, own.st_uid, own.st_gid)
                os.chmod(path, stat.S_IMODE(own.st_mode))
    finally:
        os.close(above)
