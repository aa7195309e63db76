"""What of the host a container was given: its directories, sockets and devices. Pure.

The table of a container's mounts names the file system of each and the directory in it that is
shown (proc_pid_mountinfo(5)). The host's table tells which path that is there, whether it came as a
bind, by a volume or otherwise.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Sequence

from swarmlet.runtime.mounttable import mounts_in
from swarmlet.runtime.spec import DeviceRule
from swarmlet.runtime.values import value

#: A container that has one of these, or a directory above it, reads secrets of the host.
WHOLE = (
    *("/boot", "/dev", "/etc", "/home", "/proc", "/root", "/run", "/sys"),
    *("/var/lib", "/var/run", "/var/spool/cron"),
)
#: A container that can write in one of these can make the host do anything.
PROGRAMS = ("/bin", "/boot", "/etc", "/lib", "/lib64", "/sbin", "/usr", "/var/spool/cron")
KERNEL = ("/proc", "/sys")
#: Only the host's root should read or write these.
PRIVATE = (
    *("/root", "/etc/shadow", "/etc/gshadow", "/etc/ssh", "/etc/ssl/private", "/etc/sudoers.d"),
    *("/run/containerd", "/run/crio", "/run/dbus", "/run/docker", "/run/swarmlet", "/run/systemd"),
    *("/var/lib/containerd", "/var/lib/containers", "/var/lib/docker", "/var/lib/kubelet"),
)
#: Sockets whose servers do for any caller what root can do.
SOCKETS = frozenset(
    {"docker.sock", "swarmlet.sock", "containerd.sock", "crio.sock", "podman.sock", "libvirt-sock"}
    | {"buildkitd.sock", "system_bus_socket"}
)
#: Files of the daemon's state that every container has.
TEXTS = ("/etc/hostname", "/etc/hosts", "/etc/resolv.conf")
#: Its own output, if it has an init. Nothing of a user's can be mounted there.
STREAMS = "/proc/1/fd"
MEMORY = {(1, 1): "/dev/mem", (1, 2): "/dev/kmem", (1, 4): "/dev/port"}
#: A number of no driver (devices.txt): a rule that allows it allows any device.
ANY = 4094


@value
class Mounted:
    """*path* of the host is to be seen at *target*; *sockets* are those of SOCKETS in it."""

    target: str
    path: str
    writable: bool
    sockets: tuple[str, ...] = ()


def mounted_of(mountinfo: str, of_host: str) -> list[Mounted]:
    """Return what of the host is mounted where *mountinfo* was read."""
    found = []
    theirs = mounts_in(of_host)
    for one in mounts_in(mountinfo):
        for whole in theirs:
            if one.device == whole.device and _is_in(one.root, whole.root):
                below = posixpath.relpath(one.root, whole.root)
                path = posixpath.normpath(posixpath.join(whole.target, below))
                found.append(Mounted(one.target, path, one.writable))
    return found


def _is_in(path: str, folder: str) -> bool:
    return path == folder or path.startswith(f"{folder.rstrip('/')}/")


def folders(mounted: Iterable[Mounted], state: str, known: Sequence[str]) -> list[str]:
    """Name the directories that give control of the host; *state* is the daemon's own.

    What is at the targets *known*, and below them, is the container's by its namespaces.
    """
    found: dict[str, str] = {}
    for one in mounted:
        if any(_is_in(one.target, place) for place in (*TEXTS, STREAMS, *known, *found)):
            continue
        if _is_in(one.path, f"{state}/volumes") and one.path != f"{state}/volumes":
            continue
        if _is_in(one.path, f"{state}/machines") and not one.writable:
            continue  # what every virtual machine boots
        covers = any(_is_in(place, one.path) for place in (*WHOLE, state))
        private = any(_is_in(one.path, place) for place in (*PRIVATE, state))
        changes = one.writable and any(_is_in(one.path, place) for place in (*PROGRAMS, *KERNEL))
        if covers or private or changes:
            access = "" if one.writable else " (read-only)"
            found[one.target] = f"{one.path} at {one.target}{access}"
    return list(found.values())


def sockets(mounted: Iterable[Mounted]) -> list[str]:
    """Name the sockets of the host's daemons that can be called."""
    given = [one.path for one in mounted if one.path.endswith(".sock")]
    return list(dict.fromkeys([*given, *(path for one in mounted for path in one.sockets)]))


def devices(rules: Sequence[DeviceRule], disks: Iterable[tuple[int, int, str]]) -> list[str]:
    """Name the devices that the rules let a container read or write, and that are the machine."""
    found = [
        f"any {word} device"
        for kind, word in (("b", "block"), ("c", "character"))
        if _is_let(rules, kind, ANY, ANY)
    ]
    found += [f"/dev/{name}" for major, minor, name in disks if _is_let(rules, "b", major, minor)]
    return found + [path for pair, path in MEMORY.items() if _is_let(rules, "c", *pair)]


def _is_let(rules: Sequence[DeviceRule], kind: str, major: int, minor: int) -> bool:
    """To read or to write; of the rules that fit an access the last decides."""
    let = {"r": False, "w": False}
    for rule in rules:
        if rule.type in ("a", kind) and rule.major in (None, major) and rule.minor in (None, minor):
            let |= {access: rule.allow for access in let if access in rule.access}
    return any(let.values())
