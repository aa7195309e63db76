"""The kernel's table of mounts: proc_pid_mountinfo(5).

Pure but for read_mountinfo(). It loads no library: `swarmlet-oci` reads the table at each call.
"""

from __future__ import annotations

import sys

#: What the kernel writes in octal; the backslash last, since it may stand before digits.
ESCAPES = (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\"))


class Line:
    """One mount: the directory *root* of a file system is to be seen at *target*."""

    __slots__ = (
        *("number", "parent", "device", "root", "target", "writable", "propagation"),
        *("fstype", "fs_options"),
    )

    def __init__(self, text: str) -> None:
        # At spaces alone: a name may have any other white space, and a source may be empty.
        left, _, right = text.partition(" - ")
        self.number, self.parent, self.device, root, target, options, *tags = left.split(" ")
        self.root, self.target = _unescaped(root), _unescaped(target)
        self.writable = "ro" not in options.split(",")
        self.propagation = tags  # such as `shared:1`
        self.fstype, _, self.fs_options = right.split(" ", 2)

    def is_shared(self, *, or_slave: bool = False) -> bool:
        """Whether what is mounted below it can reach other mount namespaces.

        *or_slave*: or comes from another one.
        """
        kinds = ("shared:", "master:") if or_slave else "shared:"
        return any(tag.startswith(kinds) for tag in self.propagation)


def _unescaped(text: str) -> str:
    if "\\" in text:
        for escape, meant in ESCAPES:
            text = text.replace(escape, meant)
    return text


def read_mountinfo(process: int | str = "self") -> str:
    """Return the table that *process* sees, with its paths as `os` has them. Raises OSError."""
    with open(f"/proc/{process}/mountinfo", "rb") as file:
        return file.read().decode(sys.getfilesystemencoding(), "surrogateescape")


def mounts_in(mountinfo: str) -> list[Line]:
    """Return the mounts of a table, the oldest first."""
    return [Line(text) for text in mountinfo.split("\n") if text]


def mounts_around(path: str, mountinfo: str) -> list[Line]:
    """As mounts_in(), but of namespaces only those that may be at or below *path*; for "" none.

    A host has one for each container, which every start would else take apart.
    """
    for escape, meant in reversed(ESCAPES):
        path = path.replace(meant, escape)
    mark = f" {path.rstrip('/')}" if path else "\n"
    lines = filter(None, mountinfo.split("\n"))
    return [Line(text) for text in lines if " - nsfs " not in text or mark in text]


def mounts_below(path: str, mountinfo: str) -> dict[str, str]:
    """Return the type of each file system that is mounted below *path*, by its place."""
    below = f"{path.rstrip('/')}/"
    mounts = mounts_around(path, mountinfo)
    return {one.target: one.fstype for one in mounts if one.target.startswith(below)}


def file_system_of(path: str, mountinfo: str) -> str:
    """Return the type of the file system that *path* is on; "" if there is none."""
    mount = mount_of(path, mounts_around(path, mountinfo))
    return mount.fstype if mount else ""


def is_shared(path: str, mountinfo: str, *, or_slave: bool = False) -> bool:
    """Whether the mount that *path* is on is shared, *or_slave* of one that is."""
    mount = mount_of(path, mounts_around(path, mountinfo))
    return mount is not None and mount.is_shared(or_slave=or_slave)


def mount_of(path: str, mounts: list[Line]) -> Line | None:
    """The deepest mount above *path*, and of those the newest."""
    above = [one for one in mounts if f"{path}/".startswith(f"{one.target.rstrip('/')}/")]
    return max(reversed(above), key=lambda one: len(one.target), default=None)
