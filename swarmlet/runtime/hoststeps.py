"""Performs the steps of a container's life that happen on the host: files and control groups.

Sync: call it in one worker thread. Preparing is idempotent where the kernel is; removing tolerates
what is gone already, so a removal that was cut off is simply done again.
"""

from __future__ import annotations

import _thread
import errno
import os
import select
import stat
import time
lazy from typing import assert_never

from swarmlet.files.trees import remove_tree
from swarmlet.runtime import cgroupfiles, syscalls
from swarmlet.runtime.failures import RuntimeFailure, of_step
from swarmlet.runtime.ministdlib import suppress
from swarmlet.runtime.steps import (
    AllowDevices,
    HoldTree,
    HostStep,
    KillCgroup,
    LimitFolders,
    MakeCgroup,
    MakeDirectory,
    MakeFifo,
    MakeHostNode,
    PruneCgroups,
    RemoveCgroup,
    RemoveFile,
    RemoveTree,
    SetLimit,
    WriteText,
)
from swarmlet.runtime.subpath import part_of
lazy from swarmlet.runtime import quota  # few layers have a limit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence


#: Seconds that killed processes get to leave their group.
EMPTY_TIMEOUT = 10.0
#: Another container's removal may take an empty parent away between two mkdirs.
MKDIR_ATTEMPTS_MAX = 5
#: Loaded device programs that are kept: nearly all containers have the same one, and the kernel
#: takes half a millisecond to verify it.
PROGRAMS_MAX = 16
_programs: dict[bytes, int] = {}
_programs_lock = _thread.allocate_lock()  # threading takes a millisecond to load


class StepFailure(Exception):
    """A step on the host failed; its cause is the OSError."""

    def __init__(self, step: HostStep, failure: OSError) -> None:
        super().__init__(step, failure)
        self.step = step
        self.failure = failure

    def explained(self, container_id: str) -> RuntimeFailure:
        """Return it with what to do about it."""
        failure = self.failure
        path = failure.filename if isinstance(failure.filename, str) else ""
        text = failure.strerror or str(failure)
        return of_step(container_id, self.step, failure.errno or 0, text, path)


def execute(steps: Sequence[HostStep]) -> list[int]:
    """Do *steps* in order; raise StepFailure at the first that the kernel refuses.

    Return a descriptor for each HoldTree, which the caller closes.
    """
    trees: list[int] = []
    for step in steps:
        try:
            _execute(step, trees)
        except OSError as failure:
            for fd in trees:
                os.close(fd)
            raise StepFailure(step, failure) from failure
    return trees


def _execute(step: HostStep, trees: list[int]) -> None:
    match step:
        case MakeDirectory(path, mode):
            make_directory(path, mode)
        case LimitFolders(paths, size_bytes):
            quota.limit(paths, size_bytes)
        case MakeFifo(path, mode, uid, gid):
            os.mkfifo(path, mode)
            if uid or gid:
                os.chown(path, uid, gid)
            if mode & 0o077:  # the umask may have cleared some of these bits
                os.chmod(path, mode)
        case MakeHostNode():
            _make_node(step)
        case HoldTree():
            trees.append(_hold_tree(step))
        case WriteText(path, text):
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o644)
            with open(fd, "w") as file:
                os.fchmod(fd, 0o644)
                file.write(text)
        case MakeCgroup():
            _make_cgroup(step)
        case SetLimit():
            cgroupfiles.set_limit(step)
        case AllowDevices(cgroup, program):
            _allow_devices(cgroup, program)
        case KillCgroup(path):
            _kill_cgroup(path)
        case RemoveCgroup(path):
            _remove_cgroup(path)
        case PruneCgroups(root, name):
            prune_cgroups(root, name)
        case RemoveFile(path):
            with suppress(FileNotFoundError):
                os.unlink(path)
        case RemoveTree(path):
            remove_tree(path)
        case _:
            assert_never(step)


def _make_node(step: MakeHostNode) -> None:
    os.mknod(step.path, step.mode, os.makedev(step.major, step.minor))
    os.chown(step.path, step.uid, step.gid)
    os.chmod(step.path, stat.S_IMODE(step.mode))


def _hold_tree(step: HoldTree) -> int:
    flags = syscalls.OPEN_TREE_CLONE | syscalls.OPEN_TREE_CLOEXEC
    flags |= syscalls.AT_RECURSIVE if step.recursive else 0
    with part_of(step.source, step.subpath) as path:
        fd = syscalls.open_tree(path, flags)
    try:
        syscalls.mount_setattr(
            fd,
            "",
            attr_set=step.attributes,
            attr_clear=step.cleared,
            propagation=step.propagation,
            recursive=step.recursive,
        )
        if step.top_attributes or step.top_cleared:
            syscalls.mount_setattr(
                fd, "", attr_set=step.top_attributes, attr_clear=step.top_cleared
            )
    except BaseException:
        os.close(fd)
        raise
    return fd


def make_directory(path: str, mode: int = 0o700) -> None:
    """Make *path* and its missing parents; an existing directory is left as it is."""
    try:
        os.mkdir(path, mode)
    except FileExistsError:
        return
    except FileNotFoundError:
        make_directory(os.path.dirname(os.path.abspath(path)), 0o711)
        make_directory(path, mode)
        return
    if mode & 0o077:  # the umask may have cleared some of these bits
        os.chmod(path, mode)


def _make_cgroup(step: MakeCgroup) -> None:
    if not (step.controllers or step.inherit):
        # Nearly always its parents are there.
        with suppress(FileNotFoundError, FileExistsError):
            os.mkdir(f"{step.root}/{step.name}")
            return
    for attempt in range(MKDIR_ATTEMPTS_MAX):
        try:
            folder = step.root
            for name in step.name.split("/"):
                if step.controllers:
                    _enable(folder, step.controllers)
                parent, folder = folder, f"{folder}/{name}"
                with suppress(FileExistsError):
                    os.mkdir(folder)
                for file in step.inherit:
                    if not cgroupfiles.read_control(f"{folder}/{file}").strip():
                        inherited = cgroupfiles.read_control(f"{parent}/{file}")
                        cgroupfiles.write_control(f"{folder}/{file}", inherited)
            return
        except OSError as exc:
            # A parent was pruned meanwhile; ENODEV if one of its files was open already.
            if exc.errno not in (errno.ENOENT, errno.ENODEV) or attempt == MKDIR_ATTEMPTS_MAX - 1:
                raise


def _enable(folder: str, controllers: tuple[str, ...]) -> None:
    file = f"{folder}/cgroup.subtree_control"
    missing = set(controllers) - set(cgroupfiles.read_control(file).split())
    if missing:
        cgroupfiles.write_control(file, " ".join(f"+{name}" for name in sorted(missing)))


def _allow_devices(cgroup: str, program: bytes) -> None:
    cgroup_fd = os.open(cgroup, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with _programs_lock:
            if program not in _programs:
                if len(_programs) >= PROGRAMS_MAX:
                    os.close(_programs.pop(next(iter(_programs))))
                _programs[program] = syscalls.bpf_load_device_program(program)
            syscalls.bpf_attach_device_program(_programs[program], cgroup_fd)
    finally:
        os.close(cgroup_fd)


def _kill_cgroup(path: str) -> None:
    try:
        events = os.open(f"{path}/cgroup.events", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return
    try:
        if not _populated(events):
            return
        with open(f"{path}/cgroup.kill", "w") as file:
            file.write("1")
        # A frozen group is killed as well, but a process that joined it later would stay frozen.
        with open(f"{path}/cgroup.freeze", "w") as file:
            file.write("0")
        _wait_empty(path, events)
    finally:
        os.close(events)


def _wait_empty(path: str, events: int) -> None:
    poll = select.poll()
    poll.register(events, select.POLLPRI)
    deadline = time.monotonic() + EMPTY_TIMEOUT
    while _populated(events):
        left = deadline - time.monotonic()
        if left <= 0:
            text = "processes of the container do not die (uninterruptible in the kernel?)"
            raise OSError(errno.EBUSY, text, path)
        poll.poll(left * 1000)


def _populated(events: int) -> bool:
    return b"populated 1" in os.pread(events, 256, 0)


def _remove_cgroup(path: str) -> None:
    """Remove the group and those that the container made below it, deepest first."""
    deadline = time.monotonic() + EMPTY_TIMEOUT
    left = [path]
    while left:
        try:
            os.rmdir(left[-1])
        except FileNotFoundError:
            pass
        except OSError as failure:
            # It has groups of its own, or v1 shows the last process a moment longer than cgroup2.
            if failure.errno != errno.EBUSY or time.monotonic() > deadline:
                raise
            below = [entry.path for entry in os.scandir(left[-1]) if entry.is_dir()]
            left += below
            if not below:
                time.sleep(0.001)  # noqa: TID251 (a worker thread)
            continue
        left.pop()


def prune_cgroups(root: str, name: str) -> None:
    """Remove the empty groups of the path *name* below *root*, as far up as they are empty."""
    while name:
        try:
            os.rmdir(f"{root}/{name}")
        except OSError:
            return
        name = name.rpartition("/")[0]
