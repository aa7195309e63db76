"""Take swarmlet off this machine: its service, processes, network, mounts, cgroups and directories.

Needs no daemon that answers: what is ours is known by where it is (the daemon's entries of the
state and run directories, the cgroups of the containers there) or by its name (links whose alias
begins with the prefix, nft tables of that name, routing rules with our marks). So it also clears up
after a daemon that crashed. Twice is as good as once. Nothing that is not ours is touched.

The unit alone may say where the state and the cgroups are. So it goes last, and stays when anything
else does: a second run need not know where the first was cut off.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import signal
import socket
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import trio
from pyroute2 import IPRoute, NetlinkError

from overlay import dockeruser, tunnel
from overlay.naming import Naming, is_return_mark
from overlay.nftables import Nft, open_nft
from overlay.savedsettings import SavedSettings
from swarmlet.engine.networks.interfaces import giving_addresses, release
from swarmlet.engine.volumes.disks import disks_in, remove_all_disks
from swarmlet.files.trees import remove_all
from swarmlet.network.interfaces import is_own
from swarmlet.runtime import syscalls
from swarmlet.runtime.helperprocess import running_helpers
from swarmlet.runtime.mounttable import mounts_in, read_mountinfo
from swarmlet.runtime.state import read_state
from swarmlet.setup.install import (
    BOOTED,
    UNIT,
    InstallError,
    Places,
    places_in,
    settings_of,
    systemctl,
)
from swarmlet.setup.netmanagers import DROP_INS

#: Seconds that the daemon gets to end by itself, and a killed process to be gone.
STOP_SECONDS = 15.0
#: The same for one that stops its containers first (SECONDS_MAX in daemon/hostshutdown.py).
HALT_SECONDS = 400.0
#: Each process that is waited for takes a descriptor, of which a shell allows 1024.
ENDED_AT_ONCE = 512
#: Volumes that are named before they are removed, and files that are named because they stay.
NAMES_MAX = 10
#: What daemons of this and of earlier releases make in their directories. These may be a disk or
#: /run, with files of others beside ours.
STATE_ENTRIES = (
    *("lock", "node.json", "copy-of", "identity", "raft", "network", "wireguard", "detour"),
    *("agent.db", "agent.db-wal", "agent.db-shm", "agent.db-journal", "agent.db.damaged"),
    *("images", "volumes", "containers", "local", "build", "machines", "modules", "port-holders"),
    *("superseded-by", "replicated", "packages", "gitops", "adopted.json", "adopted.json.lock"),
    *("rehearsal", "enrollment"),
)
RUN_ENTRIES = (
    *("swarmlet.sock", "cri.sock", "zygote.sock", "zygote.lock", "zygote.log", "containers"),
    *("netns", "leeway", "sysctls", "sysctls.new", "mnt", "in-hand", "ends.json", "fatal-signal"),
    *("unready", "swarmlet.sock.resting", "reserved-ports", "reserved-ports.new", "log-tls"),
    *("registry-auth.json", "gateway-password", "helpers", "replicated", "trial", "users.sock"),
    *("fleet", "dashboard", "ingress", "swarmlet.issue"),
)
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
    stop_containers(places, report)
    stop_unit(report)
    running = stop_processes(places, report)
    left = remove_mounts(places, report)
    left += remove_network(places, report)
    left += remove_addresses(places, report)
    running += remove_cgroups(places, report)
    if running:  # it may still write there, and only the directories tell a second run its cgroups
        return running + left
    left += remove_folder(places.run_dir, RUN_ENTRIES, mounts_below(places), report)
    if purge:
        left += remove_folder(places.state_dir, STATE_ENTRIES, mounts_below(places), report)
    if not left:
        remove_drop_ins(report)
        remove_unit(report)
    return left


def inventory(places: Places, *, purge: bool) -> list[str]:
    """Return what uninstall() would remove, in words; nothing if nothing of ours is here."""
    found = [f"the service {UNIT.name}"] if UNIT.exists() else []
    if running := len(pids_in(groups_of(places))):
        found.append(f"all containers, in which {running} processes run")
    if entries_in(places.run_dir, RUN_ENTRIES):
        found.append(f"{places.run_dir}: sockets and networks")
    if purge and has_state(places):
        kept = "keys, log, images and the files of all containers"
        volumes = names_in(places.state_dir / "volumes", "[!.]*")
        what = f"{kept}, and the volumes {', '.join(volumes)}" if volumes else kept
        found.append(f"{places.state_dir}, for good: {what}")
    return found


def names_in(folder: Path, pattern: str = "*") -> list[str]:
    """The names in *folder*, sorted; of many the first."""
    names = sorted(path.name for path in folder.glob(pattern))
    more = len(names) - NAMES_MAX
    return [*names[:NAMES_MAX], f"{more} more"] if more > 0 else names


def has_state(places: Places) -> bool:
    return bool(entries_in(places.state_dir, STATE_ENTRIES))


def entries(folder: Path, names: Iterable[str]) -> list[Path]:
    """The paths of *names* in *folder*, and of the drafts that write_atomically makes of them."""
    return [folder / one for name in names for one in (name, f".{name}.new")]


def entries_in(folder: Path, names: Iterable[str]) -> list[Path]:
    """Those of entries() that are there."""
    return [path for path in entries(folder, names) if os.path.lexists(path)]


def all_entries(places: Places) -> tuple[str, ...]:
    """For is_within(). The kernel names mounts and open files without links, but not sockets."""
    folders = ((places.state_dir, STATE_ENTRIES), (places.run_dir, RUN_ENTRIES))
    return tuple(
        f"{path}/"
        for folder, names in folders
        for spelling in (folder, Path(os.path.realpath(folder)))
        for path in entries(spelling, names)
    )


def is_within(path: str, beginnings: tuple[str, ...]) -> bool:
    """Whether *path* is one of *beginnings*, which end in a slash, or below one."""
    return f"{path}/".startswith(beginnings)


def remove_folder(
    folder: Path, names: Sequence[str], mounts: list[str], report: Report
) -> list[str]:
    """Remove *names* from *folder*, and then the directory if that was all.

    An entry with a mount in it stays: those files are not ours.
    """
    if not folder.is_dir():
        return []
    for path in entries_in(folder.resolve(), names):
        if not any(is_within(mount, (f"{path}/",)) for mount in mounts):
            if path.is_symlink():
                report(f"kept {os.path.realpath(path)}, to which {path} was a link")
            with contextlib.suppress(OSError):  # what stays is named below
                remove_all(path)
    if left := entries_in(folder, names):
        return [str(path) for path in left]
    if others := names_in(folder):
        report(f"kept {folder}, for what is not swarmlet's: {', '.join(others)}")
        return []
    if not folder.stat().st_mode & stat.S_ISVTX:  # as /tmp, which is everybody's
        with contextlib.suppress(OSError):  # a disk is mounted on it, or it is a link
            folder.rmdir()
    report(f"{'emptied' if folder.exists() else 'removed'} {folder}")
    return []


def stop_unit(report: Report) -> None:
    """Stop the service, also for the next boot."""
    if BOOTED.is_dir() and UNIT.exists():
        systemctl("disable", "--now", UNIT.name)
        report(f"stopped and disabled {UNIT.name}")


def remove_drop_ins(report: Report) -> None:
    """Their programs need no reload: the interfaces that the files name are gone."""
    for one in DROP_INS:
        if one.is_written():
            one.path.unlink()
            report(f"removed {one.path}")


def remove_unit(report: Report) -> None:
    if UNIT.exists():
        UNIT.unlink()
        report(f"removed {UNIT}")
        if BOOTED.is_dir():
            systemctl("daemon-reload")


# Processes.


def stop_containers(places: Places, report: Report) -> None:
    """Have a daemon end them as when the host shuts down: their volumes and binds may stay."""
    daemons = daemons_of(places)
    if daemons and (pids_in(groups_of(places)) or disks_in(places.run_dir)):
        report("stopping the containers, each within its grace period")
        _end(daemons, signal.SIGPWR, HALT_SECONDS)


def stop_processes(places: Places, report: Report) -> list[str]:
    """End the daemon in order, then its containers, then the zygote, which saw them end."""
    daemons = daemons_of(places)
    if daemons:
        end(daemons, signal.SIGTERM)
        report("stopped the daemon")
    ours = groups_of(places)  # now that no container is added
    before: set[int] = set()
    while contained := pids_in(ours):
        if contained <= before:  # killed and not gone: it hangs in the kernel
            break
        before = contained
        thaw(ours)  # on cgroup v1 a frozen process does not even die
        end(contained, signal.SIGKILL)
        report(f"killed {len(contained)} processes in containers")
    if disks := disks_in(places.run_dir):  # while the storage process can still flush them
        trio.run(remove_all_disks, places.run_dir)
        report(f"unmounted {len(disks)} replicated volumes")
    if helpers := running_helpers(places.run_dir):
        end(helpers, signal.SIGTERM)
        report(f"stopped {len(helpers)} helper processes")
    rest = holders(places)
    if rest:
        end(rest, signal.SIGKILL)
        report("stopped the zygote")
    rest = sorted({*holders(places), *pids_in(ours)})
    return [f"process {pid} {' '.join(words_of(pid))}" for pid in rest]


def daemons_of(places: Places) -> list[int]:
    helpers = running_helpers(places.run_dir)
    return [pid for pid in holders(places) if not is_zygote(pid) and pid not in helpers]


def holders(places: Places) -> list[int]:
    """The daemon and the zygote: programs of ours with one of our entries open.

    A shell or an editor of the user's that has a file of ours open is not ours.
    """
    ours = all_entries(places)
    sockets = sockets_within(ours)
    found = []
    for pid in programs():
        with contextlib.suppress(OSError):
            if any(is_within(name, ours) or name in sockets for name in open_files(pid)):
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
        is_daemon = "daemon" in command[:4] or "swarmlet.daemon" in command[:4]
        if is_daemon and (theirs := places_in(settings_of(command))) != places:
            raise InstallError(
                "the daemon that runs here has other directories: add\n"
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
        return Path(f"/proc/{pid}/comm").read_text(errors="replace").rstrip("\n")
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
            yield os.readlink(f"{folder}/{name}").removesuffix(" (deleted)")


def sockets_within(entries: tuple[str, ...]) -> set[str]:
    """What /proc/PID/fd calls the Unix sockets that are bound within these entries."""
    found = set()
    for line in os.fsdecode(Path("/proc/net/unix").read_bytes()).splitlines()[1:]:
        fields = line.split(maxsplit=7)  # proc_net(5): the seventh is the inode, then the path
        if len(fields) == 8 and is_within(fields[7], entries):
            found.add(f"socket:[{fields[6]}]")
    return found


def end(targets: Iterable[int], number: signal.Signals) -> None:
    """Signal processes and wait until they are gone; those that do not go are killed."""
    pids = list(targets)
    for start in range(0, len(pids), ENDED_AT_ONCE):
        _end(pids[start : start + ENDED_AT_ONCE], number, STOP_SECONDS)


def _end(targets: Iterable[int], number: signal.Signals, seconds: float) -> None:
    # By descriptor: a pid may come back as somebody else's.
    descriptors = []
    for pid in targets:
        with contextlib.suppress(ProcessLookupError):
            descriptors.append(syscalls.pidfd_open(pid))
    try:
        rest = signal_and_wait(descriptors, number, seconds)
        if rest and number != signal.SIGKILL:
            signal_and_wait(rest, signal.SIGKILL)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)


def signal_and_wait(
    descriptors: list[int], number: signal.Signals, within: float = STOP_SECONDS
) -> list[int]:
    """Return those that were not gone *within* so many seconds."""
    waiting = select.poll()
    for descriptor in descriptors:
        with contextlib.suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(descriptor, number)
        waiting.register(descriptor, select.POLLIN)
    rest = set(descriptors)
    deadline = time.monotonic() + within
    while rest and (seconds := deadline - time.monotonic()) > 0:
        for descriptor, _ in waiting.poll(seconds * 1000):
            waiting.unregister(descriptor)
            rest.discard(descriptor)
    return sorted(rest)


# Control groups: directories below some mounts, on version 1, version 2 and the mixture alike.


def groups_of(places: Places) -> list[str]:
    """The names of the cgroups that are ours, with all below them.

    A parent that the user chose, for the daemon or for one container, may have processes of others:
    there only the groups of our containers count.
    """
    parent = places.cgroup_parent.strip("/")
    found = {parent} if parent == Places().cgroup_parent else set()
    for folder in (places.state_dir, places.run_dir):
        for container in folder.glob("containers/*"):
            state = read_state(str(places.state_dir / "containers" / container.name))
            chosen = state.spec.cgroup_parent if state else ""
            found.add(f"{chosen or parent}/{container.name}".lstrip("/"))
    return sorted(found)


def hierarchies() -> Iterator[Path]:
    for one in mounts_in(read_mountinfo()):
        if one.fstype in ("cgroup", "cgroup2"):
            yield Path(one.target)


def groups(names: Sequence[str]) -> Iterator[Path]:
    """Every cgroup below and including *names* in every hierarchy, children before parents."""
    for root in hierarchies():
        for name in names:
            assert name, "the root is not ours"
            for folder, _, _ in os.walk(root / name, topdown=False):
                yield Path(folder)


def pids_in(names: Sequence[str]) -> set[int]:
    found: set[int] = set()
    for folder in groups(names):
        with contextlib.suppress(OSError):
            found |= {int(pid) for pid in (folder / "cgroup.procs").read_text().split()}
    return found - {0, os.getpid()}  # 0: in no namespace that we can see


def thaw(names: Sequence[str]) -> None:
    for folder in groups(names):
        for file, value in (("freezer.state", "THAWED"), ("cgroup.freeze", "0")):
            if (folder / file).exists():
                with contextlib.suppress(OSError):
                    (folder / file).write_text(value)


def remove_cgroups(places: Places, report: Report) -> list[str]:
    """Remove our groups, and the daemon's parent of them if nothing else is in it."""
    parent, ours = places.cgroup_parent.strip("/"), groups_of(places)
    parents = [root / parent for root in hierarchies() if parent and (root / parent).is_dir()]
    # A group stays busy until its last zombie is reaped.
    deadline = time.monotonic() + STOP_SECONDS
    while True:
        left = []
        for folder in groups(ours):
            try:
                folder.rmdir()
            except FileNotFoundError:
                pass
            except OSError as error:
                left.append(f"cgroup {folder}: {os.strerror(error.errno or 0)}")
        if not left or time.monotonic() > deadline:
            break
        time.sleep(0.05)  # noqa: TID251 (a command of the user's, not the daemon)
    if parents and not left:
        for folder in parents:
            with contextlib.suppress(OSError):
                folder.rmdir()
        if any(folder.exists() for folder in parents):
            report(f"kept the cgroup {parent}, for what is not swarmlet's")
        else:
            report(f"removed the cgroup {parent}")
    return left


# Mounts.


def mounts_below(places: Places) -> list[str]:
    """Mount points within our entries, the newest first.

    Not the two directories themselves: a disk that the user mounted there is the user's. Nor what
    lies covered under such a disk, where no path leads.
    """
    ours, mounts = all_entries(places), mounts_in(read_mountinfo())
    covers = {(one.parent, one.target) for one in mounts if not is_within(one.target, ours)}
    covered: set[str] = set()
    for one in mounts:
        # A mount on the root covers nothing for a process that is in the old one.
        above = ((one.parent, str(folder)) for folder in Path(one.target).parents[:-1])
        if one.parent in covered or not covers.isdisjoint(above):
            covered.add(one.number)
    reached = (one.target for one in reversed(mounts) if one.number not in covered)
    return [target for target in reached if is_within(target, ours)]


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
            if is_return_mark(table):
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
    remove_tunnel_sockets(places.prefix)
    left += remove_tables(places.prefix, report)
    if SavedSettings(places.run_dir, Naming(places.prefix)).restore():
        report("gave the host its own network settings back")
    return left


def remove_tunnel_sockets(prefix: str) -> None:
    """A wireguard-go ends when its socket goes. The directory stays if another one uses it."""
    for path in tunnel.SOCKETS.glob(f"{prefix}-*.sock"):
        path.unlink(missing_ok=True)
    with contextlib.suppress(OSError):
        tunnel.SOCKETS.rmdir()


def remove_addresses(places: Places, report: Report) -> list[str]:
    """Take the gateways of networks off the bridges that are the host's own."""
    left = []
    for network in giving_addresses(places.state_dir):
        release(network)
        if is_own(network.gateway):
            left.append(f"address {network.gateway}, which the network {network.name} had")
        else:
            report(f"removed the address {network.gateway} from {network.host_bridge}")
    return left


def links_of_ours(kernel: IPRoute, prefix: str) -> dict[int, str]:
    """Their names by their indexes."""
    return {
        link["index"]: link.get("ifname")
        for link in kernel.get_links()
        if link.get("ifalias", "").startswith(f"{prefix}:")
    }


def rules_of_ours(kernel: IPRoute) -> list[Any]:
    rules = kernel.get_rules(family=socket.AF_INET)
    return [rule for rule in rules if is_return_mark(table_of(rule))]


def table_of(message: Any) -> int:
    """Of a rule or a route. The field in its head has room for the first 255 tables only."""
    return int(message.get_attr("FRA_TABLE") or message.get_attr("RTA_TABLE") or 0)


def remove_tables(prefix: str, report: Report) -> list[str]:
    """Delete the nft tables of our name, of whatever family."""
    try:
        run = open_nft()
    except OSError as error:
        return [f"nft table {prefix}, if there is one: {error}"]
    for family in families_of(run, prefix):
        run(f"delete table {family} {prefix}\n")
        report(f"removed the nft table {family} {prefix}")
    if dockeruser.close_to(run, f"{prefix}-*"):
        report(f"removed our rules from Docker's chain {dockeruser.CHAIN}")
    return [f"nft table {family} {prefix}" for family in families_of(run, prefix)]


def families_of(run: Nft, table: str) -> list[str]:
    listed = (line.split() for line in run("list tables\n").splitlines())
    return [family for _, family, name in listed if name == table]
