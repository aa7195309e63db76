"""The zygote's part of a birth: the clone, and what can only be done from outside the child.

Stdlib only. `bear` clones the zygote into the namespaces and the cgroup2 that the request names;
the child goes on in child.py. Around the clone it steps into namespaces that the child joins, makes
the file systems that show them, and gives a user namespace its ids and its view of the layers.
Nothing here may block: no path of a user is looked up but those of namespaces.
"""

from __future__ import annotations

import errno
import fcntl
import gc
import marshal
import os
import resource
import time

from swarmlet.runtime import channels, child, syscalls
from swarmlet.runtime.linux import EXIT_FAILED, Linux, rlimit_number
from swarmlet.runtime.ministdlib import suppress
from swarmlet.runtime.pids import start_ticks

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from typing import Any

    from swarmlet.runtime.channels import Channel

#: <linux/nsfs.h>
NS_GET_USERNS = 0xB701
#: Bytes of a plan that a child will read (secrets of 8 MiB, with room).
PLAN_BYTES_MAX = 16 << 20
#: plan.Clone of an exec: the namespaces are the container's, by its pidfd.
PLAIN_CLONE: dict[str, Any] = {
    "flags": 0,
    "joins": [],
    "new_time": False,
    "shm_of": "",
    "user": "",
    "uid_map": "",
    "trees": [],
    "views": [],
    "sysctls": {},
    "rlimits": [],
    "outside": False,
}
#: Seconds for a helper to clone a child in a user namespace that is there already.
HELPER_TIMEOUT = 5.0


class Newborn:
    """A process that `bear` has made, and the channel on which it speaks."""

    def __init__(self, pid: int, pidfd: int, channel: Channel) -> None:
        self.pid = pid
        self.pidfd = pidfd
        self.channel = channel
        self.start_ticks = start_ticks(pid)


def bear(
    clone: dict[str, Any],
    cgroup: str,
    plan_fd: int,
    *,
    trees: list[int],
    streams: list[int],
    target_pidfd: int = -1,
    kind: Callable[..., child.Child] = child.Child,
    kept: tuple[int, ...] = (),
) -> Newborn:
    """Clone the zygote; the child runs the plan in *plan_fd* and never returns.

    *clone* is plan.Clone as a JSON value, *trees* are the detached mounts that it names. With a
    *target_pidfd* the child is born in the PID namespace of that process. It is of a *kind* and
    inherits the descriptors *kept* as well.
    """
    cgroup_fd = os.open(cgroup, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    ours, theirs = channels.pair()
    views: dict[str, int] = {}
    users = pidfd = -1
    try:
        if clone["user"]:
            users = _open_users(clone)
        elif clone["outside"]:
            users = make_namespace("user", clone["uid_map"], clone["gid_map"])
        if users >= 0:
            map_trees(clone["trees"], trees, users)
        if clone["shm_of"]:
            with BornIn([("mount", clone["shm_of"])]):
                flags = syscalls.OPEN_TREE_CLONE | syscalls.OPEN_TREE_CLOEXEC
                views["shm"] = syscalls.open_tree("/dev/shm", flags)
        with BornIn(clone["joins"], target_pidfd, new_time=clone["new_time"]):
            write_sysctls(clone["sysctls"])
            for slot, fstype, attributes in clone["views"]:
                views[slot] = syscalls.make_file_system(fstype, attributes)
            if users >= 0 and not clone["outside"]:
                pid, pidfd = _clone_within(users, clone["flags"], cgroup_fd)
            else:
                pid, pidfd = syscalls.clone3(clone["flags"], cgroup_fd)
            if pid == 0:
                slots = [slot for slot, _ in clone["trees"]]
                named = views | dict(zip(slots, trees, strict=True))
                if clone["outside"]:
                    named["users"] = users
                _be_born(kind, kept, theirs, plan_fd, streams, named, target_pidfd)
        for name, hard in clone["rlimits"]:
            raise_limit(pid, rlimit_number(name), hard)
        if clone["uid_map"] and not clone["outside"]:
            users = _give_ids(pid, clone["uid_map"], clone["gid_map"])
            map_trees(clone["trees"], trees, users)
            ours.send(child.MAPPED)
    except OSError:
        # A child that was made already reads EOF from its channel, and exits.
        ours.close()
        if pidfd >= 0:
            os.close(pidfd)
        raise
    finally:
        os.close(cgroup_fd)
        theirs.close()
        for fd in (*views.values(), *([users] if users >= 0 else [])):
            os.close(fd)
    return Newborn(pid, pidfd, ours)


#: name of a namespace in a spec: its clone flag, its name in /proc/PID/ns.
NAMESPACES = {
    "pid": (syscalls.CLONE_NEWPID, "pid"),
    "network": (syscalls.CLONE_NEWNET, "net"),
    "ipc": (syscalls.CLONE_NEWIPC, "ipc"),
    "uts": (syscalls.CLONE_NEWUTS, "uts"),
    "cgroup": (syscalls.CLONE_NEWCGROUP, "cgroup"),
    "time": (syscalls.CLONE_NEWTIME, "time"),
    "mount": (syscalls.CLONE_NEWNS, "mnt"),
}


class BornIn:
    """Have what is cloned meanwhile born in the namespaces *joins*, (name, path) each.

    With *new_time* its clocks since boot begin now.

    The zygote has the rights over any, a child in a user namespace only over its own. It steps
    over and back; setns(2) changes the PID namespace of children to come only, so the zygote is
    the parent of a process in a namespace that it is not in itself.
    """

    def __init__(
        self, joins: list[tuple[str, str]], pidfd: int = -1, *, new_time: bool = False
    ) -> None:
        self._joins = joins
        self._new_time = new_time
        self._pidfd = pidfd
        self._own: list[tuple[int, int]] = []

    def __enter__(self) -> None:
        try:
            if self._pidfd >= 0:
                self._step("pid", os.dup(self._pidfd))
            for name, path in self._joins:
                self._step(name, _open_namespace(name, path))
            if self._new_time:
                self._keep("time")
                clocks = (("monotonic", time.CLOCK_MONOTONIC), ("boottime", time.CLOCK_BOOTTIME))
                unshare_time([(name, -int(time.clock_gettime(c)), 0) for name, c in clocks])
        except BaseException:
            self.__exit__()
            raise

    def _step(self, name: str, fd: int) -> None:
        try:
            syscalls.setns(fd, self._keep(name))
        finally:
            os.close(fd)

    def _keep(self, name: str) -> int:
        """Remember where to step back to; return the namespace's flag."""
        flag, kind = NAMESPACES[name]
        self._own.append((flag, os.open(f"/proc/self/ns/{kind}", os.O_RDONLY | os.O_CLOEXEC)))
        return flag

    def __exit__(self, *_: object) -> None:
        try:
            for flag, own in self._own:
                syscalls.setns(own, flag)
                os.close(own)
        except OSError:
            # A zygote in a container's namespace is worse than none: the next one adopts all.
            os._exit(EXIT_FAILED)


def unshare_time(offsets: Iterable[tuple[str, int, int]]) -> None:
    """Have children born where clocks differ by (clock, seconds, nanoseconds) each."""
    syscalls.unshare(syscalls.CLONE_NEWTIME)
    with open("/proc/self/timens_offsets", "w") as file:
        for clock, seconds, nanoseconds in offsets:
            file.write(f"{clock} {seconds} {nanoseconds}\n")


def _open_users(clone: dict[str, Any]) -> int:
    if clone["user"] != "network":
        return _open_namespace("user", clone["user"])
    network = _open_namespace("network", dict(clone["joins"])["network"])
    try:
        return owner_of(network)
    finally:
        os.close(network)


def owner_of(namespace: int) -> int:
    """Return a descriptor of the user namespace that owns *namespace* (ioctl_ns(2))."""
    return fcntl.ioctl(namespace, NS_GET_USERNS)


def make_namespace(kind: str, uid_map: str, gid_map: str) -> int:
    """Return a descriptor of a new user namespace, or ("net") of a network that one owns."""
    ours, theirs = channels.pair()
    try:
        pid, pidfd = syscalls.clone3(syscalls.CLONE_NEWUSER)
        if pid == 0:
            ours.close()
            _hold_namespaces(theirs)
        os.close(pidfd)
        theirs.close()
        os.close(_give_ids(pid, uid_map, gid_map))
        if kind == "net":
            # Only now: the files in /proc/net belong to whoever is root when it is made.
            ours.send(child.MAPPED)
            if code := int(ours.recv(16) or errno.ESRCH):
                raise OSError(code, f"no network namespace: {os.strerror(code)}")
        return os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY | os.O_CLOEXEC)
    finally:
        ours.close()
        theirs.close()


def _hold_namespaces(channel: channels.Channel) -> None:
    """Make a network if that is asked for, and end when the zygote has opened the namespace."""
    try:
        while channel.recv(16):
            try:
                syscalls.unshare(syscalls.CLONE_NEWNET)
            except OSError as failure:
                channel.send(str(failure.errno).encode())
            else:
                channel.send(b"0")
    finally:
        os._exit(0)


def _open_namespace(name: str, path: str) -> int:
    try:
        # Not to block if the path given for a namespace is a FIFO.
        return os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    except FileNotFoundError as failure:
        text = f"the {name} namespace {path} is gone; connect the container to it again"
        raise OSError(failure.errno, text, path) from None


def write_sysctls(sysctls: dict[str, str]) -> None:
    for name, value in sysctls.items():
        path = f"/proc/sys/{name.replace('.', '/')}"
        try:
            with open(os.open(path, os.O_WRONLY | os.O_CLOEXEC), "wb", buffering=0) as file:
                file.write(value.encode())
        except OSError as failure:
            raise OSError(failure.errno, f"set sysctl {path}: {failure.strerror}", path) from None


def map_trees(named: list[tuple[str, str]], trees: list[int], users: int) -> None:
    """Show the owners of each detached tree as the user namespace *users* counts them."""
    for (slot, mapped), fd in zip(named, trees, strict=True):
        if mapped == "no":
            continue
        try:
            syscalls.mount_setattr(
                fd, "", attr_set=syscalls.MOUNT_ATTR_IDMAP, recursive=True, userns_fd=users
            )
        except OSError as failure:
            # EINVAL: a file system that has no such thing; EPERM: it is mapped already.
            if failure.errno not in (errno.EINVAL, errno.EPERM):
                raise
            if mapped == "must":
                text = "the file system cannot map owners; use --userns host"
                raise OSError(failure.errno, text, slot) from None


def raise_limit(pid: int, limit: int, hard: int) -> None:
    """Let *pid* have *hard* later on: in a user namespace it has no right to more than it has."""
    soft, least = resource.prlimit(pid, limit)
    if least != -1 and (hard < 0 or hard > least):
        # If it is refused, the child's own step fails, and names the limit.
        with suppress(PermissionError, ValueError):
            resource.prlimit(pid, limit, (soft, hard))


def _give_ids(pid: int, uid_map: str, gid_map: str) -> int:
    """Write the maps of the new user namespace of *pid* and return its descriptor."""
    for kind, text in (("uid_map", uid_map), ("gid_map", gid_map)):
        path = f"/proc/{pid}/{kind}"
        fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.write(fd, text.encode())
        except OSError as failure:
            failure.filename = f"{kind} {text.strip()}"
            raise
        finally:
            os.close(fd)
    return os.open(f"/proc/{pid}/ns/user", os.O_RDONLY | os.O_CLOEXEC)


def _clone_within(users: int, flags: int, cgroup_fd: int) -> tuple[int, int]:
    """Clone a child in the user namespace *users*, which owns the child's other namespaces.

    A process cannot leave a user namespace again, so a helper enters it and clones a sibling.
    """
    ours, theirs = channels.pair()
    helper, helper_pidfd = syscalls.clone3(0, cgroup_fd)
    if helper == 0:
        try:
            syscalls.setns(users, syscalls.CLONE_NEWUSER)
            pid, pidfd = syscalls.clone3(flags | syscalls.CLONE_PARENT)
            if pid == 0:
                return 0, -1
            channels.send_fds(theirs, [b"0"], [pidfd])
        except OSError as failure:
            theirs.send(str(failure.errno).encode())
        os._exit(0)
    theirs.close()
    os.close(helper_pidfd)
    ours.settimeout(HELPER_TIMEOUT)
    try:
        code, pidfd = channels.recv_fd(ours, 16)
    finally:
        ours.close()
    if pidfd < 0:
        number = int(code or errno.ECHILD)
        raise OSError(number, f"entering the user namespace: {os.strerror(number)}")
    return pid_of(pidfd), pidfd


def pid_of(pidfd: int) -> int:
    """Return the pid behind *pidfd*, as this process counts."""
    with open(f"/proc/self/fdinfo/{pidfd}", "rb") as file:
        for line in file:
            if line.startswith(b"Pid:"):
                return int(line[4:])
    raise OSError(errno.ESRCH, "the process is gone")


def _be_born(
    kind: Callable[..., child.Child],
    kept: tuple[int, ...],
    theirs: Channel,
    plan_fd: int,
    streams: list[int],
    trees: dict[str, int],
    pidfd: int,
) -> None:
    try:
        # A collection would touch, and so copy, every page that is shared with the zygote.
        gc.disable()
        close_all_but([theirs.fileno(), plan_fd, pidfd, *streams, *trees.values(), *kept])
        size = min(os.fstat(plan_fd).st_size, PLAN_BYTES_MAX)
        plan = marshal.loads(os.pread(plan_fd, size, 0))
        os.close(plan_fd)
        process = kind(Linux(), theirs, streams=streams, trees=trees, pidfd=pidfd)
        child.run(process, plan)
    finally:
        os._exit(EXIT_FAILED)


def close_all_but(kept: list[int]) -> None:
    """Close every descriptor above 2 that is not in *kept*: a child sees nothing of the others."""
    first = 3
    for fd in sorted(fd for fd in kept if fd >= first):
        if fd > first:
            syscalls.close_range(first, fd - 1, 0)
        first = fd + 1
    syscalls.close_range(first, 0xFFFFFFFF, 0)
