"""The execs of this daemon: what was created, what runs, how it ended. See execs.py."""

from __future__ import annotations

import secrets
import sys
from dataclasses import field, replace
from typing import TYPE_CHECKING

import trio

from swarmlet.engine.errors import NoSuch
from swarmlet.http.exchange import ApiError
from swarmlet.model import NodeId
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.runtime.sessions import Session
    from swarmlet.runtime.spec import Process
    from swarmlet.runtime.state import ExitStatus

#: Remembered at once, ended ones included; the oldest is forgotten for the next.
EXECS_MAX = 4096
#: So many are remembered for good, and further ones for so long after their creation or their end:
#: then the client starts one, or asks how it ended.
EXECS_KEPT, KEPT_SECONDS = 256, 60.0
#: Memory for the commands and environments of large execs that do not run; the oldest of them is
#: forgotten for the next. All smaller ones together cannot take more than that either.
IDLE_BYTES_MAX = 32 << 20
LARGE_BYTES = IDLE_BYTES_MAX // EXECS_MAX


@dataclass(slots=True)
class Exec:
    """One process of `docker exec`; changed by the calls that start and end it."""

    id: str
    container: str
    container_pid: int  # tells the run of the container that it was made for from later ones
    process: Process
    with_stdin: bool
    #: Whether stdout and stderr go to the client that starts it.
    outputs: tuple[bool, bool] = (True, True)
    keys: bytes = b""  # that detach, if its client has named any
    privileged: bool = False
    hangs_up: bool = False  # its processes get SIGHUP when its client has left
    user: str = ""  # if it names one, or its container another than the default
    session: Session | None = None
    pid: int = 0  # stays after its end, as with Docker
    is_starting: bool = False  # its process is being made
    exit: ExitStatus | None = None
    was_started: bool = False
    is_detached: bool = False
    changed_at: float = field(default_factory=trio.current_time)

    @property
    def runs(self) -> bool:
        return self.is_starting or self.session is not None


class ExecTable:
    """The execs of this daemon; of a restarted one nothing is left, as with Docker's."""

    def __init__(self) -> None:
        self._execs: dict[str, Exec] = {}
        self._elsewhere: dict[str, NodeId] = {}
        self._large: dict[str, int] = {}  # their bytes, by id

    def add(
        self,
        container: str,
        container_pid: int,
        process: Process,
        *,
        with_stdin: bool,
        outputs: tuple[bool, bool],
        keys: bytes = b"",
        privileged: bool = False,
    ) -> Exec:
        self._make_room()
        id_ = secrets.token_hex(32)
        exec_ = Exec(id_, container, container_pid, process, with_stdin, outputs, keys, privileged)
        self._execs[exec_.id] = exec_
        self._weigh(exec_)
        return exec_

    def _weigh(self, exec_: Exec) -> None:
        """Count it as the newest, and forget other large ones if it needs their room."""
        process = exec_.process
        texts = *process.args, *process.env, process.cwd, process.user.user, process.user.group
        size = sum(map(sys.getsizeof, texts)) + len(exec_.keys)
        self._large.pop(exec_.id, None)
        if size <= LARGE_BYTES:
            return
        room = IDLE_BYTES_MAX - size
        for id_ in [id_ for id_ in reversed(self._large) if not self._execs[id_].runs]:
            room -= self._large[id_]
            if room < 0:
                self._forget(id_)
        self._large[exec_.id] = size

    def _forget(self, id_: str) -> None:
        del self._execs[id_]
        self._large.pop(id_, None)

    def _make_room(self) -> None:
        """Raises ApiError: all of them run."""
        old = trio.current_time() - KEPT_SECONDS
        while len(self._execs) >= EXECS_KEPT:
            is_full = len(self._execs) >= EXECS_MAX
            idle = next((one for one in self._execs.values() if not one.runs), None)
            if idle is None and is_full:
                raise ApiError(503, f"{EXECS_MAX} execs run at once; end one of them first")
            if idle is None or (idle.changed_at > old and not is_full):
                return
            self._forget(idle.id)

    def note_end(self, exec_: Exec) -> None:
        """It is the last to be forgotten now, however long it ran."""
        exec_.changed_at = trio.current_time()
        exec_.process = replace(exec_.process, env=())  # may be large, and nothing shows it
        self._execs.pop(exec_.id, None)
        self._execs[exec_.id] = exec_
        self._weigh(exec_)

    def find(self, id_: str) -> Exec:
        exec_ = self._execs.get(id_)
        if exec_ is None:
            raise NoSuch("exec instance", id_)
        return exec_

    def of_container(self, container: str) -> list[str]:
        """Ids of the execs that run in *container*."""
        return [e.id for e in self._execs.values() if e.container == container and e.session]

    def remember(self, id_: str, node: NodeId) -> None:
        """The exec *id_* was made on *node*, by way of this one."""
        while len(self._elsewhere) >= EXECS_MAX:
            del self._elsewhere[next(iter(self._elsewhere))]
        self._elsewhere[id_] = node

    def node_of(self, id_: str) -> NodeId | None:
        return self._elsewhere.get(id_)
