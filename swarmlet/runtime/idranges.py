"""Ranges of user and group ids for user namespaces: where they come from, which is free.

A range is a container's for its life and nothing on the disk depends on it (layers and volumes
are mapped, not shifted), so any will do: they are given in turn. The ids come from the line of
`swarmlet` in /etc/subuid and /etc/subgid (subuid(5)), or are those that no other software claims:
between what systemd-nspawn takes (up to 1879048191) and what does not fit in a signed number.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from itertools import chain
from pathlib import Path

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import syscalls
from swarmlet.runtime.cloning import owner_of
from swarmlet.runtime.host import Host
from swarmlet.runtime.mounttable import file_system_of, mounts_below, mounts_in, read_mountinfo
from swarmlet.runtime.specparts import IdMapping
from swarmlet.util.records import dataclass

OWNER = "swarmlet"
#: Ids of one container: those of the traditional 16 bits, `nobody` (65534) among them.
RANGE_SIZE = 65536
DEFAULT_BASE = 0x7000_0000
#: Up to 0x7FFDFFFF: below systemd's "foreign" ids.
DEFAULT_COUNT = 4094 * RANGE_SIZE

#: File system, first kernel that maps the owners of a mount of it and lets overlayfs write there.
MAPPED_SINCE = {
    "ext4": (5, 12),
    "xfs": (5, 12),
    "btrfs": (5, 15),
    "f2fs": (5, 18),
    "tmpfs": (6, 6),  # idmapped since 6.3, user xattrs since 6.6
}

#: The same of a mount in a container, which need not carry an overlay.
MOUNTS_MAPPED_SINCE = MAPPED_SINCE | {
    "vfat": (5, 12),
    "ntfs3": (5, 15),
    "erofs": (5, 19),
    "squashfs": (6, 2),
    "tmpfs": (6, 3),
    "ceph": (6, 7),
    "bcachefs": (6, 7),
}

_KERNELS_OWN = (
    "proc sysfs cgroup cgroup2 devpts mqueue debugfs tracefs securityfs binfmt_misc bpf pstore "
    "configfs efivarfs fusectl nsfs autofs rpc_pipefs selinuxfs"
)
#: The kernel's own file systems: in a user namespace they are shown unmapped.
KERNELS_OWN = frozenset(_KERNELS_OWN.split())

#: Directories of proc and sysfs that the kernel keeps empty, for a file system to be mounted on.
MOUNT_POINTS = (
    "/sys/fs/binfmt_misc",
    "/fs/nfsd",
    "/fs/bpf",
    "/fs/cgroup",
    "/fs/fuse/connections",
    "/fs/pstore",
    "/fs/selinux",
    "/fs/smackfs",
    "/fs/resctrl",
    "/kernel/config",
    "/kernel/debug",
    "/kernel/security",
    "/kernel/tracing",
    "/firmware/efi/efivars",
    "/hypervisor/s390",
)


@dataclass(frozen=True, slots=True)
class IdRanges:
    """*count* ids from *base* on, cut into ranges of *size*."""

    base: int = DEFAULT_BASE
    count: int = DEFAULT_COUNT
    size: int = RANGE_SIZE

    def free(self, used: Iterable[int], *, after: int = -1) -> IdMapping:
        """Return the next range after the one that begins at *after* in which none of *used* is."""
        taken = {(first - self.base) // self.size for first in used}
        ranges = self.count // self.size
        start = (after - self.base) // self.size + 1 if after >= self.base else 0
        for number in chain(range(start, ranges), range(min(start, ranges))):
            if number not in taken:
                host_id = self.base + number * self.size
                return IdMapping(container_id=0, host_id=host_id, size=self.size)
        raise SpecError(
            "namespaces.user",
            f"all {ranges} ranges of ids are in use: give "
            f"{OWNER} more in /etc/subuid and /etc/subgid, or use --userns host",
        )


def read_ranges(folder: Path = Path("/etc")) -> IdRanges:
    """Return the ids that *folder*/subuid and subgid give to swarmlet, or the default ones."""
    uids, gids = (_read(folder / name) for name in ("subuid", "subgid"))
    if uids is None or gids is None:
        return IdRanges()
    # One map for both: what both files give.
    first = max(uids[0], gids[0])
    count = min(uids[0] + uids[1], gids[0] + gids[1]) - first
    return IdRanges(first, count) if count >= RANGE_SIZE else IdRanges()


def _read(file: Path) -> tuple[int, int] | None:
    try:
        lines = file.read_text().splitlines()
    except OSError, UnicodeDecodeError:
        return None
    for line in lines:
        match line.split(":"):
            case [name, base, count] if name == OWNER and base.isdecimal() and count.isdecimal():
                return int(base), int(count)
    return None


def read_owner(network: str, folder: str) -> IdMapping | None:
    """Return the ids of the user namespace that owns the network namespace at *network*. Sync.

    None if that is the host's own. The kernel shows a map by the processes in a namespace, and
    there need be none: but a mount that is mapped shows what the owner of *folder* becomes.
    """
    fd = os.open(network, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        users = owner_of(fd)
    finally:
        os.close(fd)
    try:
        if os.fstat(users).st_ino == os.stat("/proc/self/ns/user").st_ino:
            return None
        flags = syscalls.OPEN_TREE_CLONE | syscalls.OPEN_TREE_CLOEXEC
        tree = syscalls.open_tree(folder, flags)
        try:
            syscalls.mount_setattr(tree, "", attr_set=syscalls.MOUNT_ATTR_IDMAP, userns_fd=users)
            mapped = os.fstat(tree)
        finally:
            os.close(tree)
    finally:
        os.close(users)
    # The directory is root's: its owner in the mapped mount is the namespace's root.
    return IdMapping(container_id=0, host_id=mapped.st_uid, size=RANGE_SIZE)


def refusal(host: Host, state_dir: str) -> str:
    """Return why user namespaces cannot be used with layers in *state_dir*; "" if they can."""
    if not host.user_namespaces:
        return "the kernel has no user namespaces with idmapped layers (5.19 or newer)"
    mountinfo = read_mountinfo()
    fstype = file_system_of(os.path.realpath(state_dir), mountinfo)
    if host.kernel < MAPPED_SINCE.get(fstype, (999, 0)):
        release = ".".join(map(str, host.kernel))
        return f"{state_dir} is on {fstype}, whose owners kernel {release} cannot map"
    for fstype in ("proc", "sysfs"):
        if not is_visible(fstype, mountinfo):
            return f"no {fstype} that is mounted here shows all of it (is this a container?)"
    return ""


def mount_refusal(host: Host, source: str, fstype: str = "", mountinfo: str = "") -> str:
    """Return why a user namespace cannot have *source* as its own; "" if it can. Sync.

    With what is mounted below it: the kernel maps all of a tree or nothing. Without *fstype* it is
    that of the mount where *source* lies, by the table *mountinfo* if the caller has read one.
    """
    found = {source: fstype}
    if not fstype:
        source = os.path.realpath(source)
        mountinfo = mountinfo or read_mountinfo()
        found = {source: file_system_of(source, mountinfo), **mounts_below(source, mountinfo)}
    # In /proc or /sys owners matter little. But the namespaces in /run leave all of it unmapped.
    passing = KERNELS_OWN if found[source] in KERNELS_OWN else ()
    for place, kind in found.items():
        if host.kernel < MOUNTS_MAPPED_SINCE.get(kind, (999, 0)) and kind not in passing:
            shown = place.encode(errors="replace").decode()  # a name need not be UTF-8
            return f"{shown} is on {kind}, whose owners this kernel cannot map"
    return ""


def is_visible(fstype: str, mountinfo: str) -> bool:
    """Whether a user namespace may mount *fstype* (proc, sysfs) again.

    The kernel lets it if one such mount, which can be written to, shows everything already, so
    that no other mount covers any of its files (mount_too_revealing in fs/namespace.c). Those on
    directories that are there to be mounted on do not count.
    """
    whole, covered = set(), set()
    for one in mounts_in(mountinfo):
        if one.fstype == fstype and one.root == "/" and one.writable:
            whole.add(one.number)
        if not one.target.endswith(MOUNT_POINTS):
            covered.add(one.parent)
    return not whole <= covered
