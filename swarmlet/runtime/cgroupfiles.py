"""Reads and writes the control files of cgroups."""

from __future__ import annotations

import errno
import os

from swarmlet.runtime.ministdlib import suppress
from swarmlet.runtime.steps import JoinCgroup

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from swarmlet.runtime.steps import SetLimit


#: Bytes of a control file in one read; longer ones (cgroup.procs) take more.
CONTROL_READ_BYTES = 16 * 1024
REALTIME = "cpu.rt_runtime_us"
IO_UNLIMITED = "rbps=max wbps=max riops=max wiops=max"


def write_control(path: str, value: str) -> None:
    """Write *value* to a control file; an OSError names the path."""
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        os.write(fd, value.encode() or b"\n")
    except OSError as failure:
        failure.filename = path
        raise
    finally:
        os.close(fd)


def set_limit(limit: SetLimit) -> None:
    """Write it. Of real-time threads' time a group gets none that those above it have not."""
    group, name = os.path.split(limit.path)
    if name == REALTIME:
        _make_room(group, int(limit.value))
    write_control(limit.path, limit.value)


def _make_room(group: str, wanted_us: int) -> None:
    above = os.path.dirname(group)
    if not os.path.exists(f"{os.path.dirname(above)}/cgroup.procs"):
        return  # the root, which has all that there is
    with os.scandir(above) as entries:
        others = [entry.path for entry in entries if entry.is_dir() and entry.path != group]
    total = wanted_us + sum(read_number(f"{other}/{REALTIME}") or 0 for other in others)
    if total > (read_number(f"{above}/{REALTIME}") or 0):
        _make_room(above, total)
        write_control(f"{above}/{REALTIME}", str(total))


def read_control(path: str) -> str:
    """Return the text of a control file."""
    # Not Path.read_text: statistics read a dozen of these for each container.
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        text = b""
        while chunk := os.read(fd, CONTROL_READ_BYTES):
            text += chunk
    finally:
        os.close(fd)
    return text.decode()


def read_if_there(path: str) -> str:
    """Return the text of a control file, "" when the group does not have it."""
    try:
        return read_control(path)
    except OSError:
        return ""


def read_all(group: str, name: str) -> list[str]:
    """Return the words of the control file *name* of *group* and of all groups below it.

    An init such as systemd moves the processes of its container into groups of its own.
    """
    try:
        is_leaf = os.stat(group).st_nlink == 2  # most are, and a walk lists dozens of files
    except OSError:
        return []
    folders = [group] if is_leaf else [folder for folder, _, _ in os.walk(group)]
    return [word for folder in folders for word in read_if_there(f"{folder}/{name}").split()]


def read_number(path: str) -> int | None:
    text = read_if_there(path).strip()
    return int(text) if text.isdecimal() else None


def read_flat(path: str, *, missing_ok: bool = False) -> dict[str, int]:
    """Read a flat-keyed file: lines of a name and a number."""
    try:
        text = read_control(path)
    except FileNotFoundError:
        if missing_ok:
            return {}
        raise
    pairs = (line.split() for line in text.splitlines())
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2 and pair[1].isdecimal()}


def apply_limits(writes: Sequence[SetLimit]) -> None:
    """Write limits of a running group: all of them, or none. Sync."""
    before = {write.path: read_if_there(write.path) for write in writes}
    try:
        _set_all(writes)
    except OSError:
        # Twice: one may be refused until another is undone, as memory and swap.
        for write in [*reversed(writes)] * 2:
            if read_if_there(write.path) != before[write.path]:
                with suppress(OSError):
                    write_control(write.path, _undoing(write, before[write.path]))
        raise


def _undoing(write: SetLimit, before: str) -> str:
    """Return what takes *write* back, from the text that its file had *before*."""
    name, lines = os.path.basename(write.path), before.strip().split("\n")
    device = write.value.partition(" ")[0]
    if ":" in device:  # these files have a line for each device that has a limit
        none = IO_UNLIMITED if name == "io.max" else "default" if "weight" in name else "0"
        return next((line for line in lines if line.startswith(f"{device} ")), f"{device} {none}")
    if name.startswith("cpuset.") and not lines[0]:
        # It had those of its parent. The set of a group with processes cannot be emptied.
        parent = os.path.dirname(os.path.dirname(write.path))
        return read_control(f"{parent}/{name}.effective").strip()
    return lines[0].removeprefix("oom_kill_disable ")


def _set_all(writes: Sequence[SetLimit]) -> None:
    """Write them in an order that the kernel takes.

    v1 wants memory+swap >= memory at every moment, so which of the two comes first depends on
    whether they grow: a write that is refused is put off until the others are done, once.
    """
    put_off: list[SetLimit] = []
    for write in writes:
        try:
            set_limit(write)
        except OSError as failure:
            if failure.errno != errno.EINVAL:
                raise
            put_off.append(write)
    for write in reversed(put_off):
        set_limit(write)
    if put_off:
        for write in writes:
            set_limit(write)


def without_missing_groups[S](birth: Sequence[S]) -> list[S]:
    """*birth* of a further process, in a container that began with fewer groups."""
    return [step for step in birth if not isinstance(step, JoinCgroup) or os.path.isdir(step.path)]


def move_processes(source: str, targets: Sequence[str]) -> None:
    """Move every process of the cgroup2 *source* into the v1 groups *targets*. Sync.

    A fork during the move may put a child in the old group, so it goes round until nothing is
    left outside; the bound is against a fork bomb.
    """
    for target in targets:
        for _ in range(100):
            here = set(read_all(source, "cgroup.procs"))
            outside = here - set(read_all(target, "cgroup.procs"))
            if not outside:
                break
            for pid in outside:
                with suppress(ProcessLookupError):
                    write_control(f"{target}/cgroup.procs", pid)
