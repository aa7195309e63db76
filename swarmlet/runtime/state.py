"""What is known of a container, and the file that a daemon leaves for the next one.

`ContainerState` is the frozen picture that the supervisor shows. `state.json` in the container's
state directory is written before each transition of the daemon's; a new one replaces the old one as
a whole, and half a first one counts as none. The zygote notes in life.json that the command was
started, in exit.json how it ended. None is fsynced, against the rule for other files: what they
describe ends with the machine's power, and a file that a power cut emptied only says that its
container is to be removed. The contents of secret files are never in them.

A release reads what earlier and later ones left, or it would take their containers for remains: no
field is renamed or loses its default, and one that is not known is passed over.
"""

from __future__ import annotations

import contextlib
import enum
import json
import os
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from swarmlet.fields.errors import SpecError
from swarmlet.fields.records import decode, encode
from swarmlet.runtime.pids import seconds_since
from swarmlet.runtime.rootfs import STATE_FILE
from swarmlet.runtime.spec import ContainerSpec, Mount
from swarmlet.runtime.values import changed
from swarmlet.runtime.zygoteprotocol import EXIT_FILE, LIFE_FILE
from swarmlet.util.records import dataclass

VERSION = 1


class Status(enum.Enum):
    CREATING = "creating"
    CREATED = "created"
    RUNNING = "running"
    PAUSED = "paused"
    EXITED = "exited"
    REMOVING = "removing"

    @property
    def alive(self) -> bool:
        """Whether there is a process."""
        return self in (Status.CREATED, Status.RUNNING, Status.PAUSED)

    @property
    def running(self) -> bool:
        return self in (Status.RUNNING, Status.PAUSED)


@dataclass(frozen=True, slots=True)
class ExitStatus:
    """How a process ended.

    *code* is what docker shows: the exit code, 128 + *signal* when a signal killed it, 255 when
    its status is unknown (*lost*: the host rebooted, or the zygote was killed together with it).
    It is *unseen* as well in the second case.
    """

    code: int
    signal: int | None = None
    oom_killed: bool = False
    finished_at: float = 0.0
    lost: bool = False
    unseen: bool = False

    @classmethod
    def of(cls, wait_status: int | None, finished_at: float, *, oom_killed: bool) -> ExitStatus:
        """Read a wait status of wait(2); None is a lost one."""
        if wait_status is None:
            return cls(255, None, oom_killed, finished_at, lost=True)
        code = os.waitstatus_to_exitcode(wait_status)
        if code < 0:
            return cls(128 - code, -code, oom_killed, finished_at)
        return cls(code, None, oom_killed, finished_at)


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptFiles:
    """The own layer of a container that was cleared away, and the *mounts* that it had."""

    size: int
    inodes: int
    mounts: tuple[Mount, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerState:
    """One container as it is now. *spec* has no contents of secret files."""

    id: str
    spec: ContainerSpec
    status: Status
    created_at: float
    pid: int = 0
    start_ticks: int = 0
    started_at: float = 0.0
    exit: ExitStatus | None = None
    boot_id: str = ""
    oom_kills: int = 0  # of any of its processes; not stored, since its control group has it
    pauses: int = 0  # under this daemon: by it others see a pause that is over again
    is_reduced: bool = False  # cleared away but for its log and its *files*
    files: KeptFiles | None = None

    def changed(self, **changes: Any) -> ContainerState:
        """Return the state with *changes*. A process that has ended stays so: an operation that was
        under way when it ended, such as a pause, comes too late to say how it is."""
        state = replace(self, **changes)
        if state.exit is not None and state.status.alive:
            return replace(state, status=Status.EXITED)
        if state.status is Status.PAUSED and self.status is not Status.PAUSED:
            return replace(state, pauses=self.pauses + 1)
        return state

    def reduction(self, files: KeptFiles | None) -> dict[str, Any]:
        """Return the changes that clear it away. Files that were given up do not come back."""
        # Its volumes and its range of ids are free for other containers.
        spec = changed(self.spec, mounts=(), uid_mappings=(), gid_mappings=(), runtime="")
        is_too_late = self.is_reduced and self.files is None
        return {"spec": spec, "is_reduced": True, "files": None if is_too_late else files}

    @property
    def seconds_up(self) -> float:
        """Since its process was made. Not by *started_at*: a machine without a clock that runs on
        a battery learns the time when its containers run already."""
        return seconds_since(self.start_ticks)


def write_state(folder: str, state: ContainerState) -> None:
    """Leave *state* in *folder*, which exists."""
    value: dict[str, Any] = {
        "swarmlet-container": VERSION,
        "id": state.id,
        "status": state.status.value,
        "created_at": state.created_at,
        "pid": state.pid,
        "start_ticks": state.start_ticks,
        "started_at": state.started_at,
        "boot_id": state.boot_id,
        "spec": state.spec.to_json(),
    }
    if state.exit is not None:
        value["exit"] = asdict(state.exit)
    if state.is_reduced:
        value["files"] = state.files and encode(state.files)
    path = f"{folder}/{STATE_FILE}"
    flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
    fresh = path
    try:
        # Half a file counts as none, which is true of a new container: it is not made yet.
        fd = os.open(path, flags | os.O_EXCL, 0o600)
    except FileExistsError:
        fresh = f"{path}.new"
        fd = os.open(fresh, flags | os.O_TRUNC, 0o600)
    with open(fd, "wb") as file:  # buffered: a raw write may take only a part, and not raise
        file.write(json.dumps(value).encode())
    if fresh != path:
        os.replace(fresh, path)


def read_state(folder: str) -> ContainerState | None:
    """Return what was left in *folder*, None when there is nothing whole."""
    try:
        value = json.loads(Path(folder, STATE_FILE).read_bytes())
        if value["swarmlet-container"] != VERSION:
            return None
        if value["status"] == Status.CREATING.value:
            value |= _read_life(folder)
        files = value.get("files")
        return ContainerState(
            id=value["id"],
            spec=ContainerSpec.from_json(value["spec"], strict=False),
            status=Status(value["status"]),
            created_at=value["created_at"],
            pid=value["pid"],
            start_ticks=value["start_ticks"],
            started_at=value["started_at"],
            exit=decode(ExitStatus, value["exit"], strict=False) if "exit" in value else None,
            boot_id=value["boot_id"],
            is_reduced="files" in value,
            files=decode(KeptFiles, files, strict=False) if files else None,
        )
    except OSError, ValueError, KeyError, TypeError, SpecError:
        return None


def _read_life(folder: str) -> dict[str, Any]:
    """Return what the zygote left in *folder* when the command was started, if it was."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        value = json.loads(Path(folder, LIFE_FILE).read_bytes())
        return {
            "status": Status.RUNNING.value,
            "pid": int(value["pid"]),
            "start_ticks": int(value["start_ticks"]),
            "started_at": float(value["started_at"]),
        }
    return {}


def read_exit(folder: str) -> tuple[int | None, float] | None:
    """Return (wait status, time) that a zygote left in *folder*, if any."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        value = json.loads(Path(folder, EXIT_FILE).read_bytes())
        return value["wait_status"], float(value["at"])
    return None
