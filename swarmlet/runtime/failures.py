"""What went wrong with a container, and what to do about it."""

from __future__ import annotations

import errno
import os
import posixpath

from swarmlet.runtime.steps import (
    AllowDevices,
    AskMachine,
    AttachTree,
    BecomeInit,
    BecomeUser,
    CloneTree,
    EnsureDirectory,
    Execute,
    HoldTree,
    JoinCgroup,
    LimitFolders,
    LoadModule,
    MakeCgroup,
    MountOverlay,
    ResolveUser,
    RunMachine,
    RunModule,
    SetLimit,
    SetOomScore,
    SetRlimit,
    SetSysctl,
    Step,
    WriteDocument,
    WriteSecret,
    wire_name,
)

QUOTA_ADVICE = "mount it with prjquota (xfs, or ext4 with the feature project), or give no size"
#: The kernel refuses an id that the user namespace does not map.
UNMAPPED = (
    "the container's user namespace has no such user or group (ids end at 65535 by default): "
    "use a lower id, or --userns host"
)
#: errno: why a subpath cannot be mounted, and what to do.
OF_SUBPATH = {
    errno.ENOENT: ("it does not exist", "make it first, or mount the volume without a subpath"),
    errno.ELOOP: (
        "a link leads out",
        "those in a subpath must be relative and stay in the volume",
    ),
}
#: A mount point or the working directory is missing, and cannot be made.
IN_READ_ONLY = "if it is within a read-only mount, make it in that mount's source first"
#: step (None is any), errno: what to do. The first that fits is said.
ADVICE: tuple[tuple[type[Step] | None, int, str], ...] = (
    (CloneTree, errno.ENOENT, "make the source of the mount on this host, or use a volume"),
    (
        HoldTree,
        errno.ENOENT,
        "make the source of the mount on this host, or use a volume; pull the image again if it "
        "is a layer",
    ),
    (AttachTree, errno.ENOTDIR, "mount a directory on a directory, and a file on a file"),
    (AttachTree, errno.EROFS, IN_READ_ONLY),
    (EnsureDirectory, errno.EROFS, IN_READ_ONLY),
    (MountOverlay, errno.ENOENT, "a layer of the image is missing on this host: pull it again"),
    (
        MountOverlay,
        errno.EINVAL,
        "the state directory's file system cannot hold an overlay: use ext4 or xfs",
    ),
    (
        SetRlimit,
        errno.EPERM,
        "ask for less, or give the daemon CAP_SYS_RESOURCE and a higher limit",
    ),
    (LimitFolders, errno.EOPNOTSUPP, QUOTA_ADVICE),
    (BecomeInit, errno.EAGAIN, "an init is a process, too: raise the container's --pids-limit"),
    (BecomeUser, errno.EINVAL, UNMAPPED),
    (WriteSecret, errno.EINVAL, UNMAPPED),
    (
        SetSysctl,
        errno.EACCES,
        "a container with a user namespace cannot set those of a namespace that it joins, nor "
        "some others: use --userns host",
    ),
    (SetOomScore, errno.EACCES, "only a daemon with CAP_SYS_RESOURCE may lower it"),
    (SetLimit, errno.EINVAL, "the kernel does not take this value: see the path and the limit"),
    (
        SetLimit,
        errno.ENOENT,
        "this kernel has no such limit; /sys/kernel/mm/hugepages lists the sizes of huge pages",
    ),
    (SetLimit, errno.EBUSY, "the container uses more than the new limit already"),
    (MakeCgroup, errno.EROFS, "the cgroup file system is read-only: run the daemon on the host"),
    (
        MakeCgroup,
        errno.EBUSY,
        "the parent group holds processes: give the daemon a group of its own",
    ),
    (JoinCgroup, errno.ENOSPC, "the cpuset of the parent group is empty"),
    (AllowDevices, errno.EPERM, "device rules need CAP_SYS_ADMIN or CAP_BPF"),
    (None, errno.ENOSPC, "free space on the disk of the state directory, or of the mount in use"),
    (
        None,
        errno.EROFS,
        "it is mounted so, or the kernel made it so after an error of the disk: see `dmesg`",
    ),
    (None, errno.EIO, "the disk has failed: see `dmesg`"),
    (None, errno.EMFILE, "raise the open files limit of the daemon (LimitNOFILE)"),
    (None, errno.EAGAIN, "raise the number of tasks of the daemon (TasksMax, ulimit -u)"),
)
#: Steps whose failure text is made for users and stands alone.
SPEAKS_FOR_ITSELF = (
    AskMachine,
    Execute,
    LoadModule,
    ResolveUser,
    RunMachine,
    RunModule,
    WriteDocument,
)
#: Control files of sets -> what is in them, and where the kernel lists what there is.
SETS = {
    "cpuset.cpus": ("CPU", "/sys/devices/system/cpu/online"),
    "cpuset.mems": ("memory node", "/sys/devices/system/node/online"),
}
#: cpuset(7): one that the machine lacks, or that the parent group may not use.
NOT_IN_SET = (errno.EINVAL, errno.ERANGE, errno.EACCES, errno.ENOSPC)


class RuntimeFailure(Exception):
    """An operation on a container failed. `str()` says what, why and what to do.

    *step* names the step of the plan, or is empty when no step was under way.
    """

    def __init__(
        self,
        container_id: str,
        text: str,
        step: str = "",
        errno: int = 0,
        path: str = "",
        advice: str = "",
    ) -> None:
        super().__init__(container_id, text, step, errno, path, advice)
        self.container_id = container_id
        self.text = text
        self.step = step
        self.errno = errno
        self.path = path
        self.advice = advice

    def __str__(self) -> str:
        return f"{self.text}; {self.advice}" if self.advice else self.text


class NoSuchContainer(RuntimeFailure):
    """The supervisor knows no container of that id."""


class NoLog(RuntimeFailure):
    """The container's log driver keeps nothing that can be read here."""


class ZygoteLost(RuntimeFailure):
    """The zygote died during the operation, or none can be started."""


def explained(failure: OSError) -> str:
    """Return what a file's failure is, and what to do about it where that is known."""
    fits = (a for kind, number, a in ADVICE if number == failure.errno and kind is None)
    advice = next(fits, "")
    if not advice:
        return f"{type(failure).__name__}: {failure}"
    return f"{failure.filename or 'the disk'}: {failure.strerror}; {advice}"


def of_step(container_id: str, step: Step, code: int, text: str, path: str) -> RuntimeFailure:
    """Return the failure of *step* with what to do about it."""
    # In a machine the command is executed by other hands.
    kind_of = Execute if isinstance(step, AskMachine | RunMachine) and code else type(step)
    name = wire_name(kind_of)
    if isinstance(step, SetLimit) and code in NOT_IN_SET:
        kind, listed = SETS.get(posixpath.basename(step.path), ("", ""))
        if kind:
            text = f"this host has no {kind} {step.value} for containers"
            return RuntimeFailure(container_id, text, name, code, path, f"see {listed}")
    if isinstance(step, CloneTree | HoldTree) and step.subpath and code in OF_SUBPATH:
        why, advice = OF_SUBPATH[code]
        text = f"cannot access path {step.subpath} in {step.source}: {why}"
        return RuntimeFailure(container_id, text, name, code, path, advice)
    fits = (a for kind, number, a in ADVICE if number == code and kind in (None, type(step)))
    advice = next(fits, "")
    is_said = isinstance(step, AttachTree) and code == errno.ENOTDIR
    if not is_said and not isinstance(step, SPEAKS_FOR_ITSELF):
        subject = f" {path}" if path and path not in text else ""
        text = f"{name.replace('_', ' ')}{subject}: {text or os.strerror(code)}"
    return RuntimeFailure(container_id, text, name, code, path, advice)


class UsageError(ValueError):
    """The command line of `swarmlet-oci` is invalid; the text says why."""
