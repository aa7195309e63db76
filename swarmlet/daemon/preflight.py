"""Checks the host's namespaces, file systems and state directory before the daemon starts."""

from __future__ import annotations

import errno
import logging
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from overlay import modules
from swarmlet.engine.volumes.mounts import advice_for_disk, missing_disk, wait_during_boot
from swarmlet.files.bootid import boot_id
from swarmlet.runtime import syscalls
from swarmlet.runtime.host import HostError, permitted_capabilities
from swarmlet.runtime.pids import is_same_process
from swarmlet.runtime.state import read_state

logger = logging.getLogger(__name__)

CAP_MKNOD = 27  # linux/capability.h
#: Namespaces of the host's init, each with the unit settings that give a service its own.
NAMESPACES = {
    "mnt": (syscalls.CLONE_NEWNS, "such as ProtectHome, ProtectSystem, PrivateTmp"),
    "net": (syscalls.CLONE_NEWNET, "PrivateNetwork"),
    "ipc": (syscalls.CLONE_NEWIPC, "PrivateIPC"),
    "uts": (syscalls.CLONE_NEWUTS, "ProtectHostname"),
}


def leave_private_namespaces() -> None:
    """Go where the host's init is, if systemd put this service into namespaces of its own.

    Containers may be given any part of the host, so the daemon cannot be kept from it. And it gets
    new namespaces with every start, in which the containers' parent, who outlives it, would not see
    what it mounts. One thread only: setns(2).
    """
    if "INVOCATION_ID" not in os.environ:  # systemd.exec(5)
        return
    for name, (flag, settings) in NAMESPACES.items():
        theirs, ours = Path("/proc/1/ns", name), Path("/proc/self/ns", name)
        try:
            is_private = theirs.readlink() != ours.readlink()
            with theirs.open("rb") as namespace:  # also to learn whether we may, as containers need
                syscalls.setns(namespace.fileno(), flag)
        except OSError as exc:
            raise _hardened("RestrictNamespaces, PrivateUsers", str(exc)) from None
        if is_private:
            logger.warning("left a namespace of the unit kind=%s: no effect has %s", name, settings)
    if not permitted_capabilities() >> CAP_MKNOD & 1:
        raise _hardened("PrivateDevices, CapabilityBoundingSet", "no device can be made")


def _hardened(settings: str, reason: str) -> HostError:
    return HostError(
        f"its unit forbids what containers are made of ({reason}): take {settings} out of it with "
        "`systemctl edit swarmlet`, and start it again"
    )


def check_file_systems() -> None:
    """Raise HostError if no image could be mounted here."""
    if not syscalls.has_file_system("overlay"):
        why = modules.reason() or "take one with CONFIG_OVERLAY_FS, as Debian's has it"
        raise HostError(f"the kernel has no overlayfs, which images are mounted with: {why}")


def wait_for_state_disks(state_dir: Path, lock: Path) -> None:
    """Raise OSError rather than begin an empty state below a disk that is yet to be mounted.

    If a daemon has left its *lock* in the directory as it is, the table of disks may be out of
    date.
    """
    paths = [str(state_dir)]
    if missing_disk(paths, below=True):
        trio.run(partial(wait_during_boot, paths, below=True))
    if place := missing_disk(paths, below=True):
        text = advice_for_disk(place)
        if not lock.exists():
            raise OSError(errno.ENOMEDIUM, text)
        logger.warning("state may be missing reason=%s", text)


# Notice a state directory that was copied in a way that loses data, while the original may be
# there.
#
# Sync. Each daemon writes into its lock file which directory it runs in, and gives the file an
# extended attribute. A copy takes that note along.


#: Of the same class as the attributes by which overlayfs hides what a layer has removed.
ATTRIBUTE = "trusted.swarmlet"


def check_copy(lock: Path, layers: Path) -> str:
    """Return a warning if the directory of *lock* is such a copy. *layers*: its unpacked images."""
    folder = lock.parent
    with suppress(OSError):  # a full or damaged disk must not keep the daemon from starting
        found = folder.stat()
        here = f"{found.st_dev}:{found.st_ino}"
        has_attribute = ATTRIBUTE in os.listxattr(lock)
        match lock.read_text(errors="replace").split():
            case [boot, place, _] if boot == boot_id() and place != here and _any_runs(folder):
                return (
                    f"{folder} was copied while containers ran, and they still write to the "
                    "original: run `systemctl disable swarmlet`, reboot, and copy it again"
                )
            case [_, _, "marked"] if not has_attribute and any(layers.glob("*")):
                return (
                    f"{folder} was copied without extended attributes, so files that images and "
                    "containers had removed would be back: copy it again with `cp -a` or `rsync "
                    f"-aHAX`; if the original is gone, remove {layers} and create the containers "
                    "again"
                )
        is_marked = has_attribute or _mark(lock)
        lock.write_text(f"{boot_id()} {here} {'marked' if is_marked else 'plain'}\n")
    return ""


def _mark(lock: Path) -> bool:
    try:
        with lock.open("rb") as file:
            os.setxattr(file.fileno(), ATTRIBUTE, b"y")
            os.fsync(file.fileno())  # or a power cut might leave the note without it
    except OSError:
        return False
    return True


def _any_runs(folder: Path) -> bool:
    for place in folder.glob("containers/*"):
        state = read_state(str(place))
        with suppress(OSError):
            if state and state.status.alive and is_same_process(state.pid, state.start_ticks):
                return True
    return False
