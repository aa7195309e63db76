"""Facts about this host: its disk, its emulators, and whether it has just booted."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

from swarmlet.images.extract import FREE_BYTES_MIN
from swarmlet.runtime.pids import seconds_since, start_ticks
from swarmlet.util.hostmemory import memory_bytes

#: From the init's start. systemd waits 90 s for a device or the network, and as long for a mount.
BOOT_SECONDS = 180.0


def boot_seconds_left() -> float:
    with suppress(OSError):
        return max(0.0, BOOT_SECONDS - seconds_since(start_ticks(1)))
    return 0.0


def is_booting() -> bool:
    return boot_seconds_left() > 0


def booted_at() -> float:
    """Return when this host booted, in Unix time. It moves with the clock when that is set."""
    with suppress(OSError):
        ticks = start_ticks(1)
        return time.time() - seconds_since(ticks)
    return time.time() - seconds_since(0)


# Whether the disk of the state directory still takes what is written.
#
# Without room no image is unpacked, no container made and no log written. An SD card that fails is
# often made read-only by the kernel, with the same end.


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


#: A disk or the memory is low when less than this share of it is free, and less than these bytes.
LOW_SHARE, LOW_DISK_BYTES, LOW_MEMORY_BYTES = 0.1, 5 << 30, 512 << 20


def is_low(free: int, size: int, enough: int, *, was_low: bool) -> bool:
    """It stays low until clearly more is free, so that a node near the limit does not flap."""
    return free < min(LOW_SHARE * size, enough) * (ROOM_TIMES if was_low else 1)


def disk_space(folder: str) -> tuple[int, int]:
    """Return the free bytes and the size of the disk of *folder*; zeros if it cannot be read."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return 0, 0
    return disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize


def low_resources(folder: str, before: tuple[bool, bool]) -> tuple[bool, bool]:
    """Whether the disk of *folder* is low, and whether the memory is. *before*: the last look's."""
    try:
        memory = memory_bytes("MemAvailable"), memory_bytes()
    except OSError:  # no file descriptor is left
        return before
    return (
        is_low(*disk_space(folder), LOW_DISK_BYTES, was_low=before[0]),
        is_low(*memory, LOW_MEMORY_BYTES, was_low=before[1]),
    )


def advice_for(fault: str) -> str:
    """What a person can do about it."""
    if fault == "read-only":
        return "the kernel may have made it so after an error: see `dmesg`"
    if fault == SIZELESS:
        return "choose a --state-dir on a disk, or on a tmpfs with a size"
    return "`swarmlet system df` says what takes the space, `system prune` removes what is unused"


# Whether containers can run programs for another processor on this host. Sync.


#: Where the kernel has what runs programs for other processors, and what qemu calls those.
EMULATORS = Path("/proc/sys/fs/binfmt_misc")
FILE_SYSTEMS = Path("/proc/filesystems")
QEMU = {"amd64": "x86_64", "386": "i386", "arm64": "aarch64", "loong64": "loongarch64"}
#: Those that nodes have, and so images in a swarm.
OF_NODES = ("amd64", "arm64")


def is_emulated(architecture: str) -> bool:
    """It has to be an emulator that the kernel keeps open (flag F): containers do not see the
    host's files."""
    try:
        # With systemd a look into the directory would load the kernel's module.
        if "binfmt_misc" not in FILE_SYSTEMS.read_text():
            return False
        name = QEMU.get(architecture, architecture)
        said = (EMULATORS / f"qemu-{name}").read_text().splitlines()
    except OSError:
        return False
    return "enabled" in said and any(
        line.startswith("flags:") and "F" in line.removeprefix("flags:") for line in said
    )


def emulated() -> tuple[str, ...]:
    """Return the architectures of other nodes whose images run here, too."""
    return tuple(filter(is_emulated, OF_NODES))
