"""Changes the limits of a running container: all of them, or none."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from threading import Thread

from swarmlet.runtime import cgroupfiles, hoststeps
from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.cgroupfiles import move_processes
from swarmlet.runtime.cgroups import Driver
from swarmlet.runtime.host import Host
from swarmlet.runtime.mounts import other_names
from swarmlet.runtime.plan import controllers
from swarmlet.runtime.spec import Resources
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.steps import SetLimit

# Groups of cgroup v1 that a running container joins when it gets its first limit of their kind.
#
# At its start it joined those of the limits that it had then, and sees them in /sys/fs/cgroup.


FOLDER = "/sys/fs/cgroup"
READ_ONLY = (
    linux.MOUNT_ATTR_RDONLY
    | linux.MOUNT_ATTR_NOSUID
    | linux.MOUNT_ATTR_NODEV
    | linux.MOUNT_ATTR_NOEXEC
)


def join(host: Host, pid: int, source: str, targets: Sequence[str]) -> None:
    """Move all of the cgroup2 *source* into *targets*, and show them to its first process, *pid*.

    Sync. A container that cannot be shown a group has its limits all the same. Raises OSError.
    """
    move_processes(source, targets)
    names = {
        hierarchy.name: path
        for path in targets
        for hierarchy in host.hierarchies
        if path.startswith(f"{hierarchy.path}/")
    }
    if names:
        # A thread that has entered other mounts can do nothing else any more.
        thread = Thread(target=_show, args=(pid, names), name="cgroups")
        thread.start()
        thread.join()


def _show(pid: int, names: dict[str, str]) -> None:
    with suppress(OSError):
        own = os.stat("/proc/thread-self/ns/mnt")
        mounts = os.open(f"/proc/{pid}/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        trees = {}
        try:
            if os.path.samestat(own, os.fstat(mounts)):
                return
            for name, path in names.items():
                trees[name] = linux.open_tree(path, linux.OPEN_TREE_CLONE | linux.OPEN_TREE_CLOEXEC)
                linux.mount_setattr(trees[name], "", attr_set=READ_ONLY)
            linux.unshare(linux.CLONE_FS)
            linux.setns(mounts, linux.CLONE_NEWNS)
            for name, tree in trees.items():
                os.mkdir(f"{FOLDER}/{name}", 0o755)
                linux.move_mount(tree, f"{FOLDER}/{name}")
                for other in other_names(name):
                    os.symlink(name, f"{FOLDER}/{other}")
        finally:
            for fd in (mounts, *trees.values()):
                os.close(fd)


def change_limits(driver: Driver, state: ContainerState, new: Resources) -> None:
    """Set the limits *new*. Raises RuntimeFailure."""
    old = state.spec.resources
    groups = driver.groups(state.id, new)
    joined = set(filter(os.path.isdir, driver.joins(state.id, old, more=controllers(state.spec))))
    joins = [path for path in driver.joins(state.id, new) if path not in joined]
    writes = [*driver.resets(state.id, old, new), *driver.limits(state.id, new)]
    try:
        hoststeps.execute(groups)
        join(driver.host, state.pid, driver.unified(state.id), joins)
        cgroupfiles.apply_limits(writes)
    except hoststeps.StepFailure as failed:
        raise failed.explained(state.id) from failed.failure
    except OSError as failure:
        path = str(failure.filename or "")
        step = next((write for write in writes if write.path == path), SetLimit(path, ""))
        raise hoststeps.StepFailure(step, failure).explained(state.id) from failure
