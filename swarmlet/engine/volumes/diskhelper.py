"""The program that works on the file system of a replicated volume, for disks.py.

Any of these calls waits for as long as the storage process does. A thread of the daemon that waited
so would keep the next daemon from starting, which alone could bring the storage process back.

Stdlib only. Its arguments are an operation, the volume's directory and the operation's own
arguments. A failure is a line on standard error and an exit code. One operation runs for a volume
at a time, even if the daemon that started it has died, and each may be repeated.
"""

from __future__ import annotations

import errno
import fcntl
import os
import select
import signal
import struct
import sys
from contextlib import suppress

from swarmlet.runtime import syscalls

#: The directory of the file system that containers see. Beside it is lost+found.
DATA = "data"
#: The file also says how many errors the file system had counted when it was mounted.
LOCK = "lock"
#: The exit code for a file system that e2fsck does not repair without being asked.
DAMAGED = 4
#: Bits of the exit code in e2fsck(8): 1 and 2 say that it has repaired something.
FSCK_REPAIRED, FSCK_UNCORRECTED, FSCK_OPERATIONAL = 3, 4, 8
#: Named one by one, so that every node's kernel and e2fsprogs can use what any other has made.
FEATURES = (
    "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,"
    "large_file,huge_file,dir_nlink,extra_isize,metadata_csum"
)
#: A new volume reads as zeros. To zero its inode tables would only make an idle volume write.
MOUNT_OPTIONS = "errors=remount-ro,noinit_itable"
#: The share of the host's dirty pages that one volume may have, in per cent. Writing them back
#: takes memory, so with more the OOM killer strikes on a small host.
DIRTY_RATIO = 5
#: Seconds for which a volume stays frozen at most.
FROZEN_SECONDS = 30.0
LOOP_TRIES_MAX = 100
BLOCK_BYTES = 4096
MNT_DETACH = 2

# <linux/loop.h>, <linux/fs.h> and <linux/ext4.h>
LOOP_SET_CAPACITY, LOOP_CONFIGURE, LOOP_CTL_GET_FREE = 0x4C07, 0x4C0A, 0x4C82
LO_FLAGS_AUTOCLEAR, LO_FLAGS_DIRECT_IO = 4, 16
LOOP_CONFIG = struct.Struct("=II52xI240x")  # the descriptor, the block size, and the flags
FIFREEZE, FITHAW, FITRIM = 0xC0045877, 0xC0045878, 0xC0185879
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_DEFAULT = 0x8004587D, 0
EXT4_MAGIC, EXT4_MAGIC_AT = b"\x53\xef", 1024 + 56
EXT4_BLOCKS_AT, EXT4_BLOCKS_HIGH_AT = 1024 + 4, 1024 + 0x150
EXT4_ERRORS_AT = 1024 + 0x194


class Damaged(Exception):
    """With what e2fsck has said."""


def mount(file: str, place: str, mode: str) -> None:
    """Mount the file system in *file* at *place*.

    In the *mode* "new" it is created if need be, and in "suspect" it is checked even if clean.
    """
    if not os.path.ismount(place):
        device, loop = _attach_loop(file)
        try:
            # mke2fs writes the superblock last, so one that was cut off has left none.
            if mode == "new" and os.pread(loop, 2, EXT4_MAGIC_AT) != EXT4_MAGIC:
                _format(device)
            elif mode != "snapshot":
                _check(device, loop, is_forced=mode == "suspect")
            os.makedirs(place, exist_ok=True)
            with open(f"{os.path.dirname(place)}/{LOCK}", "w") as note:
                note.write(str(int.from_bytes(os.pread(loop, 4, EXT4_ERRORS_AT), "little")))
            syscalls.mount(device, place, "ext4", 0, MOUNT_OPTIONS)
        finally:
            os.close(loop)
    if mode == "new":
        with suppress(FileExistsError):
            os.mkdir(f"{place}/{DATA}", 0o755)
        _sync(place)
    os.stat(f"{place}/{DATA}")


def _attach_loop(file: str) -> tuple[str, int]:
    """Return a loop device over *file*, and a descriptor of it. Its last close detaches it."""
    os.stat(file)  # else Linux 6.1 takes its size for zero
    backing = os.open(file, os.O_RDWR | os.O_DIRECT)
    control = os.open("/dev/loop-control", os.O_RDWR)
    config = LOOP_CONFIG.pack(backing, BLOCK_BYTES, LO_FLAGS_AUTOCLEAR | LO_FLAGS_DIRECT_IO)
    for _ in range(LOOP_TRIES_MAX):
        device = f"/dev/loop{fcntl.ioctl(control, LOOP_CTL_GET_FREE)}"
        loop = os.open(device, os.O_RDWR)
        try:
            fcntl.ioctl(loop, LOOP_CONFIGURE, config)
        except OSError as failure:
            os.close(loop)
            if failure.errno != errno.EBUSY:  # another program was quicker
                raise
        else:
            _limit_dirty_pages(os.fstat(loop).st_rdev, DIRTY_RATIO)
            return device, loop
    raise OSError(errno.EBUSY, "no loop device is free")


def _limit_dirty_pages(device: int, ratio: int) -> None:
    with suppress(OSError), open(f"/sys/class/bdi/{_numbers(device)}/max_ratio", "w") as file:
        file.write(str(ratio))


def _numbers(device: int) -> str:
    return f"{os.major(device)}:{os.minor(device)}"


def _format(device: str) -> None:
    geometry = ["-b", str(BLOCK_BYTES), "-I", "256", "-i", "16384", "-m", "0"]
    lazily = ["-E", "lazy_itable_init=1,lazy_journal_init=1"]
    _require("mke2fs", "-qF", "-t", "ext4", "-O", FEATURES, *geometry, *lazily, device)


def _check(device: str, loop: int, *, is_forced: bool) -> None:
    """Replay the journal, and repair what is safe to repair."""
    code, said = _run("e2fsck", "-pf" if is_forced else "-p", device)
    if 0 <= code <= FSCK_REPAIRED:
        return
    os.fsync(loop)  # raises if the fault is the device's
    # Without any superblock it exits as it does without memory, but advises `e2fsck -b`.
    has_no_superblock = code == FSCK_OPERATIONAL and "e2fsck -b" in said
    if code & ~FSCK_REPAIRED == FSCK_UNCORRECTED or has_no_superblock:
        raise Damaged(said)
    how = f"was killed by signal {-code}" if code < 0 else f"could not run (exit code {code})"
    raise OSError(0, f"e2fsck {how}: {said}".removesuffix(": "))


def _sync(place: str) -> None:
    fd = os.open(place, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def bind(place: str, target: str) -> None:
    """Show the data of the file system at *place* in the directory *target*."""
    with suppress(FileExistsError):
        os.mkdir(target)
    if not os.path.ismount(target):
        syscalls.mount(f"{place}/{DATA}", target, "", syscalls.MS_BIND, "")


def flush(place: str) -> None:
    """Write everything to all copies, and let nothing more be written.

    An unmount would not do: a container that binds a directory above *place* keeps it mounted.
    """
    if not os.path.ismount(place):
        return
    try:
        syscalls.mount("", place, "", syscalls.MS_REMOUNT | syscalls.MS_RDONLY, "")
    except OSError as failure:
        if failure.errno != errno.EBUSY:  # a process of the host has a file open for writing
            raise
        root = os.open(place, os.O_RDONLY | os.O_DIRECTORY)
        fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_DEFAULT))
    os.fsync(os.open(_device_of(place), os.O_RDONLY))


def unmount(*places: str) -> None:
    for place in places:
        with suppress(OSError):  # a file system that was shut down answers nothing
            if os.path.ismount(place):
                _limit_dirty_pages(os.stat(place).st_dev, 100)
        unbind(place)


def unbind(*places: str) -> None:
    for place in places:
        try:
            while True:
                syscalls.umount(place, MNT_DETACH)
        except OSError as failure:
            if failure.errno not in (errno.EINVAL, errno.ENOENT):
                raise
        with suppress(OSError):
            os.rmdir(place)


def grow(file: str, place: str) -> None:
    """Let the mounted file system fill its *file*."""
    size, device = os.stat(file).st_size, _device_of(place)
    loop = os.open(device, os.O_RDONLY)
    if os.lseek(loop, 0, os.SEEK_END) < size:
        fcntl.ioctl(loop, LOOP_SET_CAPACITY)
    if _blocks_on(loop) >= size // BLOCK_BYTES:
        return
    code, said = _run("resize2fs", device)
    if "Permission denied to resize" in said:
        raise OSError(0, "the daemon lacks the capability CAP_SYS_RESOURCE, which resize2fs needs")
    if code:
        raise OSError(0, f"resize2fs failed: {said or f'exit code {code}'}")


def measure(place: str) -> None:
    """Print the size of the mounted file system, with all that it needs for itself."""
    print(_blocks_on(os.open(_device_of(place), os.O_RDONLY)) * BLOCK_BYTES)


def _blocks_on(loop: int) -> int:
    low, high = (os.pread(loop, 4, at) for at in (EXT4_BLOCKS_AT, EXT4_BLOCKS_HIGH_AT))
    return int.from_bytes(low + high, "little")


def trim(place: str) -> None:
    """Give the free space of the file system back to the disks of all copies."""
    root = os.open(place, os.O_RDONLY | os.O_DIRECTORY)
    fcntl.ioctl(root, FITRIM, struct.pack("QQQ", 0, 2**64 - 1, 0))


def freeze(place: str) -> None:
    """Keep the file system frozen from a line on standard output until standard input ends."""
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    root = os.open(place, os.O_RDONLY | os.O_DIRECTORY)
    fcntl.ioctl(root, FIFREEZE)
    try:
        os.write(1, b"frozen\n")
        if not select.select([0], [], [], FROZEN_SECONDS)[0]:
            raise OSError(errno.ETIMEDOUT, "the snapshot was not taken in time")
    finally:
        fcntl.ioctl(root, FITHAW)


def _device_of(place: str) -> str:
    name = os.path.basename(os.readlink(f"/sys/dev/block/{_numbers(os.stat(place).st_dev)}"))
    return f"/dev/{name}"


def _require(*command: str) -> None:
    code, said = _run(*command)
    if code:
        raise OSError(0, f"{command[0]} failed: {said}")


def _run(*command: str) -> tuple[int, str]:
    reader, writer = os.pipe()
    actions = [(os.POSIX_SPAWN_DUP2, writer, 1), (os.POSIX_SPAWN_DUP2, writer, 2)]
    pid = os.posix_spawnp(command[0], command, os.environ, file_actions=actions)
    os.close(writer)
    with open(reader, errors="replace") as output:
        said = " ".join(output.read().split())[-400:]
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), said


OPERATIONS = {
    one.__name__: one for one in (mount, bind, flush, unmount, unbind, grow, measure, trim, freeze)
}


def main(operation: str, folder: str, *arguments: str) -> int:
    os.umask(0o022)
    try:
        lock = os.open(f"{folder}/{LOCK}", os.O_RDWR | os.O_CREAT, 0o600)
        os.set_inheritable(lock, True)  # mke2fs or e2fsck may outlive this process
        fcntl.flock(lock, fcntl.LOCK_EX)
        OPERATIONS[operation](*arguments)
    except Damaged as damage:
        print(damage, file=sys.stderr)
        return DAMAGED
    except OSError as failure:
        print(failure if failure.errno else failure.strerror, file=sys.stderr)
        return 1
    return 0
