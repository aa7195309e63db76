"""A part of a directory that may belong to others, whose links must lead nowhere else.

Stdlib only: the processes that become containers have it.
"""

from __future__ import annotations

import errno
import os
import stat

from swarmlet.runtime.ministdlib import contextmanager

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

#: Links on one path; the kernel follows no more either (path_resolution(7)).
LINKS_MAX = 40


@contextmanager
def part_of(folder: str, subpath: str, *, links_max: int = LINKS_MAX) -> Iterator[str]:
    """Yield a path of what is at *subpath* in *folder*, for as long as the block lasts.

    Raises OSError, ELOOP if a link is absolute, leads out of *folder*, or is one too many.
    """
    if not subpath:
        yield folder
        return
    way = [os.open(folder, os.O_PATH | os.O_CLOEXEC)]
    try:
        try:
            _walk(way, subpath, links_max)
        except OSError as exc:
            raise OSError(exc.errno, exc.strerror, f"{folder}/{subpath}") from None
        yield f"/proc/self/fd/{way[-1]}"
    finally:
        for fd in way:
            os.close(fd)


def _walk(way: list[int], subpath: str, links_left: int) -> None:
    """Add a descriptor to *way* for each step down to *subpath*.

    The kernel is never asked to follow a link or "..": others may change the directory meanwhile.
    """
    refused = OSError(errno.ELOOP, os.strerror(errno.ELOOP))
    names = subpath.split("/")
    while names:
        name = names.pop(0)
        if name == "..":
            if len(way) == 1:
                raise refused
            os.close(way.pop())
        elif name not in ("", "."):
            way.append(os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=way[-1]))
            if stat.S_ISLNK(os.fstat(way[-1]).st_mode):
                target = os.readlink("", dir_fd=way[-1])
                if target.startswith("/") or not links_left:
                    raise refused
                os.close(way.pop())
                links_left -= 1
                names[:0] = target.split("/")


def make_part(folder: str, subpath: str) -> None:
    """Make the directories of *subpath* that are missing, as open to others as what they are in.

    Raises OSError, as part_of() does.
    """
    names = subpath.strip("/").split("/")
    for depth, name in enumerate(names):
        if name in ("", ".", ".."):
            raise OSError(errno.EINVAL, "is not a part of the volume", f"{folder}/{subpath}")
        with part_of(folder, "/".join(names[:depth])) as above:
            own = os.stat(above)
            try:
                os.mkdir(f"{above}/{name}")
            except FileExistsError:
                continue
            with part_of(above, name, links_max=0) as made:
                os.chown(made, own.st_uid, own.st_gid)
                os.chmod(made, stat.S_IMODE(own.st_mode))
