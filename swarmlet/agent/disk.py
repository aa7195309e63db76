"""Whether the disk of the state folder still takes what is written.

Without room no image is unpacked, no container made and no log written. An SD card that fails is
often made read-only by the kernel, with the same end.
"""

from __future__ import annotations

import os

from swarmlet.images.placing import FREE_BYTES_MIN

#: A full disk counts as full until it has so many times the least room: else reports would come
#: again and again.
ROOM_TIMES = 1.5
#: It tells of no room, so no image is taken, however much is removed.
SIZELESS = "a file system without a size"


def disk_fault(folder: str, before: str = "") -> str:
    """`full`, `out of inodes`, `read-only`, SIZELESS, or "". *before*: the last look's."""
    try:
        disk = os.statvfs(folder)
    except OSError as exc:
        return f"unreadable: {exc.strerror}"
    if disk.f_flag & os.ST_RDONLY:
        return "read-only"
    if not disk.f_blocks:
        return SIZELESS
    # No image is taken then, and soon nothing else.
    least = FREE_BYTES_MIN * (ROOM_TIMES if before == "full" else 1)
    if disk.f_bavail * disk.f_frsize < least:
        return "full"
    # Some file systems have as many as there is room for, and say 0 of 0.
    return "out of inodes" if disk.f_files and not disk.f_favail else ""


def advice_for(fault: str) -> str:
    """What a person can do about it."""
    if fault == "read-only":
        return "the kernel may have made it so after an error: see `dmesg`"
    if fault == SIZELESS:
        return "choose a --state-dir on a disk, or on a tmpfs with a size"
    return "`swarmlet system df` says what takes the room, `system prune` removes what is unused"
