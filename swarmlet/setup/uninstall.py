"""Take swarmlet off this machine: its service, processes, network, mounts, cgroups and folders.

Needs no daemon that answers and no state that can be read: what is ours is known by where it is
(below the state and run folders, in the cgroup) or by its name (links whose alias begins with the
prefix, nft tables of that name, routing rules with our marks). So it also clears up after a daemon
that crashed. Twice is as good as once. Nothing that is not ours is touched.

The unit alone may say where the state and the cgroups are. So it goes last, and stays when anything
else does: a second run need not know where the first was cut off.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import select
import shutil
import signal
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from pyroute2 import IPRoute, NetlinkError

from overlay import passage
from overlay.naming import MARK_BASE, MARK_MASK
from overlay.nftables import Nft, open_nft
from overlay.savedsettings import SavedSettings
from swarmlet.files.trees import remove_tree
from swarmlet.runtime import syscalls
from swarmlet.setup.install import (
    BOOTED,
    UNIT,
    InstallError,
    Places,
    places_in,
    settings_of,
    systemctl,
)

#: Seconds that the daemon gets to end by itself, and a killed process to be gone.
STOP_SECONDS = 15.0
#: Volumes that are named before they are removed.
NAMES_MAX = 10
MNT_DETACH, UMOUNT_NOFOLLOW = 2, 8  # <sys/mount.h>

_libc = ctypes.CDLL(None, use_errno=True)

Report = Callable[[str], None]


def uninstall(places: Places, *, purge: bool, report: Report) -> list[str]:
    """Remove everything, with *purge* the state too; return what could not be removed, in words.

    Raises:
        InstallError: no root, a daemon that is meant by other places, or systemd would not stop the
            service.
    """
    check(places)
    stop_unit(report)
    left = stop_processes(places, report)
    left += remove_mounts(places, report)
    left += remove_network(places, report)
    left += remove_cgroups(places.cgroup_parent, report)
    for folder in (places.run_dir, *([places.state_dir] if purge else ())):
        left += remove_folder(folder, mounts_below(places), report)
    if not left:
        remove_unit(report)
    return left


def inventory(places: Places, *, purge: bool) -> list[str]:
    """Return what uninstall() would remove, in words; nothing if nothing of ours is here."""
    found = [f"the service {UNIT.name}"] if UNIT.exists() else []
    if running := len(pids_in(places.cgroup_parent)):
        found.append(f"all containers, in which {running} processes run")
    if places.run_dir.exists():
        found.append(f"{places.run_dir}: sockets and networks")
    if purge and places.state_dir.exists():
        kept = "keys, log, images and the files of all containers"
        volumes = names_in(places.state_dir / "volumes")
        what = f"{kept}, and the volumes {', '.join(volumes)}" if volumes else kept
        found.append(f"{places.state_dir}, for good: {what}")
    return found


def names_in(folder: Path) -> list[str]:
    """The folders in *folder*, sorted; of many the first."""
    names = sorted(path.name for path in folder.iterdir()) if folder.is_dir() else []
    more = len(names) - NAMES_MAX
    return [*names[:NAMES_MAX], f"{more} more"] if more > 0 else names


def remove_folder(folder: Path, mounts: list[str], report: Report) -> list[str]:
    """Remove a folder with its contents; not one with a mount in it, whose files are not ours."""
    if not folder.exists():
        return []
    if not any(mount.startswith(beginnings(folder)) for mount in mounts):
        try:
            shutil.rmtree(folder, ignore_errors=True)
        except RecursionError:  # a container has made a tree of a thousand levels
            for part in folder.iterdir():
                with contextlib.suppress(OSError):
                    remove_tree(part)
            shutil.rmtree(folder, ignore_errors=True)
    # A folder on which a disk is mounted is emptied, and stays.
    if folder.exists() and any(folder.iterdir()):
        return [f"folder {folder}"]
    report(f"removed {folder}")
    return []


def beginnings(*folders: Path) -> tuple[str, ...]:
    """How paths below *folders* begin. The kernel names mounts and open files without links."""
    return tuple(f"{path}/" for folder in folders for path in (folder, os.path.realpath(folder)))


def stop_unit(report: Report) -> None:
    """Stop the service, also for the next boot."""
    if BOOTED.is_dir() and UNIT.exists():
        systemctl("disable", "--now", UNIT.name)
        report(f"stopped and disabled {UNIT.name}")


def remove_unit(report: Report) -> None:
    if UNIT.exists():
        UNIT.unlink()
        report(f"removed {UNIT}")
        if BOOTED.is_dir():
            systemctl("daemon-reload")


# Processes.


def stop_processes(places: Places, report: Report) -> list[str]:
    """End the daemon in order, then its containers, then the zygote, which saw them end."""
    daemons = [pid for pid in holders(places) if not is_zygote(pid)]
    if daemons:
        end(daemons, signal.SIGTERM)
        report("stopped the daemon")
    before: set[int] = set()
    while contained := pids_in(places.cgroup_parent):
        if contained <= before:  # killed and not gone: it hangs in the kernel
            break
        before = contained
        thaw(places.cgroup_parent)  # on cgroup v1 a frozen process does not even die
        end(contained, signal.SIGKILL)
        report(f"killed {len(contained)} processes in containers")
    rest = holders(places)
    if rest:
        end(rest, signal.SIGKILL)
        report("stopped the zygote")
    rest = sorted({*holders(places), *pids_in(places.cgroup_parent)})
    return [f"process {pid} {' '.join(words_of(pid))}" for pid in rest]


def holders(places: Places) -> list[int]:
    """The daemon and the zygote: programs of ours with something open below our folders.

    A shell or an editor of the user's that has a file of ours open is not ours.
    """
    below = beginnings(places.state_dir, places.run_dir)
    sockets = sockets_below(below)
    found = []
    for pid in programs():
        with contextlib.suppress(OSError):
            if any(name.startswith(below) or name in sockets for name in open_files(pid)):
                found.append(pid)
    return found


def check(places: Places) -> None:
    """Raises InstallError: no root, or the daemon that runs here has its things elsewhere.

    It would lose its network, whose names are every daemon's, and its state would stay.
    """
    if os.geteuid() != 0:
        raise InstallError("root is needed to remove the service and its containers: use sudo")
    for pid in programs():
        command = words_of(pid)
        if "daemon" in command[:4] and (theirs := places_in(settings_of(command))) != places:
            raise InstallError(
                "the daemon that runs here has other folders: add\n"
                f"  --state-dir {theirs.state_dir} --run-dir {theirs.run_dir} "
                f"--cgroup-parent {theirs.cgroup_parent}"
            )


def programs() -> Iterator[int]:
    """The processes of this machine that run swarmlet, but for this one."""
    here = os.stat("/proc/self/ns/pid").st_ino
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            # A daemon in a container or a lab sees the same paths, and is another machine's.
            is_here = os.stat(f"/proc/{pid}/ns/pid").st_ino == here
            if is_here and pid != os.getpid() and is_ours(pid):
                yield pid


def is_ours(pid: int) -> bool:
    """By its name, or as `python3 …/swarmlet daemon`."""
    names = [name_of(pid), *(os.path.basename(word) for word in words_of(pid)[:3])]
    return any(name.startswith("swarmlet") for name in names)


def is_zygote(pid: int) -> bool:
    return name_of(pid) == "swarmlet-zygote"


def name_of(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text().rstrip("\n")
    except OSError:
        return ""


def words_of(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().decode(errors="replace").split("\0")[:-1]
    except OSError:
        return []


def open_files(pid: int) -> Iterator[str]:
    folder = f"/proc/{pid}/fd"
    for name in os.listdir(folder):
        with contextlib.suppress(OSError):
            yield os.readlink(f"{folder}/{name}")


def sockets_below(below: tuple[str, ...]) -> set[str]:
    """What /proc/PID/fd calls the Unix sockets that are bound below these folders."""
    found = set()
    for line in Path("/proc/net/unix").read_text().splitlines()[1:]:
        fields = line.split(maxsplit=7)  # proc_net(5): the seventh is the inode, then the path
        if len(fields) == 8 and fields[7].startswith(below):
            found.add(f"socket:[{fields[6]}]")
    return found


def end(targets: Iterable[int], number: signal.Signals) -> None:
    """Signal processes and wait until they are gone; those that do not go are killed."""
    # By descriptor: a pid may come back as somebody else's.
    descriptors = []
    for pid in targets:
        with contextlib.suppress(ProcessLookupError):
            descriptors.append(syscalls.pidfd_open(pid))
    try:
        rest = signal_and_wait(descriptors, number)
        if rest and number != signal.SIGKILL:
            signal_and_wait(rest, signal.SIGKILL)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def signal_and_wait(descriptors: list[int], number: signal.Signals) -> list[int]:
    """Return those that were not gone after STOP_SECONDS."""
    waiting = select.poll()
    for descriptor in descriptors:
        with contextlib.suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(descriptor, number)
        waiting.register(descriptor, select.POLLIN)
    rest = set(descriptors)
    deadline = time.monotonic() + STOP_SECONDS
    while rest and (seconds := deadline - time.monotonic()) > 0:
        for descriptor, _ in waiting.poll(seconds * 1000):
            waiting.unregister(descriptor)
            rest.discard(descriptor)
    return sorted(rest)


# Control groups: folders below some mounts, on version 1, version 2 and the mixture alike.


def groups(parent: str) -> Iterator[Path]:
    """Every cgroup below and including *parent* in every hierarchy, children before parents."""
    assert parent.strip("/"), "the root is not ours"
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        before, _, after = line.partition(" - ")
        if after.split(" ")[0] in ("cgroup", "cgroup2"):
            root = Path(unescaped(before.split(" ")[4]))
            for folder, _, _ in os.walk(root / parent.strip("/"), topdown=False):
                yield Path(folder)


def pids_in(parent: str) -> set[int]:
    found: set[int] = set()
    for folder in groups(parent):
        with contextlib.suppress(OSError):
            found |= {int(pid) for pid in (folder / "cgroup.procs").read_text().split()}
    return found - {0, os.getpid()}  # 0: in no namespace that we can see


def thaw(parent: str) -> None:
    for folder in groups(parent):
        for file, value in (("freezer.state", "THAWED"), ("cgroup.freeze", "0")):
            if (folder / file).exists():
                with contextlib.suppress(OSError):
                    (folder / file).write_text(value)


def remove_cgroups(parent: str, report: Report) -> list[str]:
    """Remove *parent* and all below it. A group stays busy until its last zombie is reaped."""
    removed = False
    deadline = time.monotonic() + STOP_SECONDS
    while True:
        left = []
        for folder in groups(parent):
            try:
                folder.rmdir()
                removed = True
            except FileNotFoundError:
                pass
            except OSError as error:
                left.append(f"cgroup {folder}: {os.strerror(error.errno or 0)}")
        if not left or time.monotonic() > deadline:
            break
        time.sleep(0.05)  # noqa: TID251 (a command of the user's, not the daemon)
    if removed:
        report(f"removed the cgroup {parent}")
    return left


# Mounts.


def unescaped(text: str) -> str:
    """proc_pid_mountinfo(5): space, tab, newline and backslash are written in octal."""
    return re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), text)


def mounts_below(places: Places) -> list[str]:
    """Mount points within our folders, the newest first.

    Not the folders themselves: a disk that the user mounted there is the user's.
    """
    found, below = [], beginnings(places.state_dir, places.run_dir)
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        point = unescaped(line.split(" ")[4])
        if point.startswith(below):
            found.append(point)
    return found[::-1]


def remove_mounts(places: Places, report: Report) -> list[str]:
    removed = 0
    for point in mounts_below(places):
        if _libc.umount2(os.fsencode(point), MNT_DETACH | UMOUNT_NOFOLLOW) == 0:
            removed += 1
    if removed:
        report(f"unmounted {removed} mounts")
    return [f"mount {point}" for point in mounts_below(places)]


# The network of the host's own namespace. What is in other namespaces goes with them.


def remove_network(places: Places, report: Report) -> list[str]:
    with IPRoute() as kernel:
        rules = rules_of_ours(kernel)
        for rule in rules:
            with contextlib.suppress(NetlinkError):  # what stays is named below
                kernel.rule("del", table=table_of(rule), priority=rule.get("priority"))
        for table in {table_of(route) for route in kernel.get_routes(family=socket.AF_INET)}:
            if is_our_table(table):
                with contextlib.suppress(NetlinkError):
                    kernel.flush_routes(family=socket.AF_INET, table=table)
        for index, name in links_of_ours(kernel, places.prefix).items():
            # It may go with its peer, or with the namespace of a container that was just killed.
            with contextlib.suppress(NetlinkError):
                kernel.link("del", index=index)
                report(f"removed the link {name}")
        if rules:
            report(f"removed {len(rules)} routing rules")
        left = [f"link {name}" for name in links_of_ours(kernel, places.prefix).values()]
        if rules := rules_of_ours(kernel):
            left.append(f"{len(rules)} routing rules")
    if SavedSettings(places.run_dir).restore():
        report("gave the host its own network settings back")
    return left + remove_tables(places.prefix, report)


def links_of_ours(kernel: IPRoute, prefix: str) -> dict[int, str]:
    """Their names by their indexes."""
    return {
        link["index"]: link.get("ifname")
        for link in kernel.get_links()
        if link.get("ifalias", "").startswith(f"{prefix}:")
    }


def rules_of_ours(kernel: IPRoute) -> list[Any]:
    rules = kernel.get_rules(family=socket.AF_INET)
    return [rule for rule in rules if is_our_table(table_of(rule))]


def table_of(message: Any) -> int:
    """Of a rule or a route. The field in its head has room for the first 255 tables only."""
    return int(message.get_attr("FRA_TABLE") or message.get_attr("RTA_TABLE") or 0)


def is_our_table(table: int) -> bool:
    return table & MARK_MASK == MARK_BASE


def remove_tables(prefix: str, report: Report) -> list[str]:
    """Delete the nft tables of our name, of whatever family."""
    try:
        run = open_nft()
    except OSError as error:
        return [f"nft table {prefix}, if there is one: {error}"]
    for family in families_of(run, prefix):
        run(f"delete table {family} {prefix}\n")
        report(f"removed the nft table {family} {prefix}")
    if passage.close_to(run, f"{prefix}-*"):
        report(f"removed our rules from Docker's chain {passage.CHAIN}")
    return [f"nft table {family} {prefix}" for family in families_of(run, prefix)]


def families_of(run: Nft, table: str) -> list[str]:
    listed = (line.split() for line in run("list tables\n").splitlines())
    return [family for _, family, name in listed if name == table]
