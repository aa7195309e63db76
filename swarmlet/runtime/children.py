"""The zygote's record of each child and each adopted process.

Stdlib only. `Container` is the record; the functions read what the kernel tells of a process.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import select
import signal
import time

from swarmlet.runtime import syscalls
from swarmlet.runtime.channels import STREAM, Channel, recv_fd
from swarmlet.runtime.logs.journald import JournalLog
from swarmlet.runtime.logs.jsonfile import JsonFileLog
from swarmlet.runtime.logs.pump import READ_BYTES, Poller, Pump
from swarmlet.runtime.logs.remote import RemoteLog
from swarmlet.runtime.pids import start_ticks
from swarmlet.runtime.terminals import keep_open
from swarmlet.runtime.zygoteprotocol import EXIT_FILE, LIFE_FILE

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from swarmlet.runtime.cloning import Newborn

CREATING, CREATED, RUNNING, EXITED = "creating", "created", "running", "exited"


class Container:
    """One process of a container: its init, or an exec when *exec_id* is not empty."""

    def __init__(self, container_id: str, exec_id: str = "") -> None:
        self.id = container_id
        self.exec_id = exec_id
        self.status = CREATING
        self.pid = 0
        self.pidfd = -1
        self.start_ticks = 0
        self.started_at = 0.0
        self.adopted = False
        self.goes_on = False  # it launches right after its birth
        self.is_noted = False  # that it runs
        self.call: Call | None = None  # while it is another runtime, at work for us
        self.channel: Channel | None = None
        self.master = -1
        self.console = -1  # the terminal's other end, until the exit
        self.stdin = -1
        self.log: JsonFileLog | JournalLog | RemoteLog | None = None
        self.chunk_bytes = READ_BYTES  # of output that its log is given at once
        self.pumps: dict[str, Pump] = {}
        self.folder = ""  # where starts and exits are noted; "" for nowhere
        self.wait_status: int | None = None
        self.exited_at = 0.0
        self.forgotten = False
        self.reply: Reply | None = None  # to the caller that waits for "created" or "running"

    @property
    def key(self) -> tuple[str, str]:
        return self.id, self.exec_id

    def facts(self) -> dict[str, Any]:
        """Return what the daemon wants to know, as a JSON value."""
        return {
            "id": self.id,
            "exec": self.exec_id,
            "status": self.status,
            "pid": self.pid,
            "start_ticks": self.start_ticks,
            "started_at": self.started_at,
            "wait_status": self.wait_status,
            "exited_at": self.exited_at,
        }

    def open_streams(
        self,
        poller: Poller,
        request: dict[str, Any],
        compress: Callable[[JsonFileLog], None] | None = None,
    ) -> None:
        """Open the log and the container's FIFOs; both ends of each, so that none sees EOF."""
        self.folder = request["folder"]
        if request["log"]:
            parameters = dict(request["log"])
            if parameters.pop("driver") == "journald":
                self.log = JournalLog(**parameters, poller=poller, container=self.id)
            else:
                compressed, server = parameters.pop("compress"), parameters.pop("server", None)
                file = JsonFileLog(**parameters, compress=compress if compressed else None)
                self.log = file  # first, so that `close` finds it
                self.chunk_bytes = file.chunk_bytes
                try:
                    if server:
                        self.log = RemoteLog(file, **server, poller=poller, container=self.id)
                except OSError as failure:  # the files for TLS, say
                    if not self.adopted:
                        raise
                    poller.tell(f"container {self.id} runs on without its log's server: {failure}")
        if not request["terminal"]:
            for stream in ("stdout", "stderr"):
                fd = os.open(request[stream], os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
                self.pumps[stream] = Pump(poller, fd, stream, self.log, self.chunk_bytes)

    def make_input(self) -> int:
        """Make the pipe of its standard input, hold it open, and return the container's end.

        Not a FIFO: a program that opens /dev/stdin after the last writer has left would hang.
        """
        reader, writer = os.pipe2(os.O_CLOEXEC)
        try:
            os.fchmod(reader, 0o666)  # for any user of the container; it has no name outside
            self.stdin = _open_again(writer, os.O_RDWR)
        except OSError:
            os.close(reader)
            raise
        finally:
            os.close(writer)
        return reader

    def open_input(self) -> int:
        """Return a descriptor to write to its input; to nowhere if it has none, or no longer."""
        if self.stdin < 0:
            return os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        return _open_again(self.stdin, os.O_WRONLY)

    def take_child(self, child: Newborn) -> None:
        self.pid, self.pidfd, self.start_ticks = child.pid, child.pidfd, child.start_ticks
        self.channel = child.channel
        self.channel.setblocking(False)

    def go_on_as(self, pid: int, *, ended: bool) -> None:
        """Be the process *pid* from here on, which another runtime has made."""
        if self.pidfd >= 0:
            os.close(self.pidfd)
            self.pidfd = -1
        if not ended:
            self.pidfd, self.start_ticks = syscalls.pidfd_open(pid), start_ticks(pid)
        self.pid = pid
        if self.exec_id:
            self.start(time.time())
        else:
            self.status = CREATED

    def take_terminal(self, poller: Poller, master: int) -> None:
        self.master, self.console = master, keep_open(master)
        self.pumps["stdout"] = Pump(poller, os.dup(master), "stdout", self.log, self.chunk_bytes)

    def discard(self, poller: Poller, stream: str, fd: int) -> None:
        """Read an exec's output *fd* for nobody."""
        if stream in self.pumps:
            return
        if self.console < 0 and self.status != EXITED and os.isatty(fd):
            self.console = keep_open(fd)
        self.pumps[stream] = Pump(poller, os.dup(fd), stream, None)

    def start(self, at: float) -> None:
        """Note that the command runs."""
        self.status, self.started_at = RUNNING, at
        if not self.is_noted:
            self.note_life(at)

    def note_life(self, at: float) -> None:
        """Note on the disk that the command runs, for the next daemon if zygote and daemon die."""
        self.is_noted = True
        if self.folder:
            life = {"pid": self.pid, "start_ticks": self.start_ticks, "started_at": at}
            leave(f"{self.folder}/{LIFE_FILE}", life)

    def take_last(self, seconds: float) -> bool:
        """Log for *seconds* what its process has left in the pipes. Return whether that is all."""
        until = time.thread_time() + seconds
        for pump in self.pumps.values():
            while pump.take_last():
                if time.thread_time() > until:
                    return False
        return True

    def finish(self, wait_status: int | None, at: float) -> None:
        """Note the exit, take the last output, leave the exit on disk for a later daemon."""
        self.status, self.wait_status, self.exited_at = EXITED, wait_status, at
        if self.console >= 0:
            os.close(self.console)
            self.console = -1
        for pump in self.pumps.values():
            pump.finish()
        if isinstance(self.log, RemoteLog):
            self.log.finish()
        if self.folder:
            leave(f"{self.folder}/{EXIT_FILE}", {"wait_status": wait_status, "at": at})

    def kill(self) -> None:
        """End its process; with an exec's all that it has begun, which is in the group it leads."""
        if self.status == EXITED or is_dead(self.pidfd):
            return
        with contextlib.suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(self.pidfd, signal.SIGKILL)
            if self.exec_id:
                os.killpg(self.pid, signal.SIGKILL)

    def close(self, poller: Poller) -> None:
        """Let go of every descriptor."""
        if self.call is not None:
            self.call.close()
            self.call = None
        for pump in self.pumps.values():
            pump.close()
        self.pumps.clear()
        if self.channel is not None:
            poller.forget(self.channel.fileno())
            self.channel.close()
            self.channel = None
        for fd in (self.pidfd, self.master, self.console, self.stdin):
            if fd >= 0:
                poller.forget(fd)
                os.close(fd)
        self.pidfd = self.master = self.console = self.stdin = -1
        if self.log is not None:
            self.log.close()
            self.log = None


class Reply:
    """A request that is not answered yet: to whom, and with which number."""

    def __init__(self, connection: int, sequence: int) -> None:
        self.connection = connection
        self.sequence = sequence


def _open_again(pipe: int, mode: int) -> int:
    return os.open(f"/proc/self/fd/{pipe}", mode | os.O_NONBLOCK | os.O_CLOEXEC)


def is_dead(pidfd: int) -> bool:
    """Whether the process of *pidfd* has ended (pidfd_open(2): it is then readable)."""
    poll = select.poll()
    poll.register(pidfd, select.POLLIN)
    return bool(poll.poll(0))


def leave(path: str, value: dict[str, Any]) -> None:
    """Write *value* where the next daemon finds it; a disk that refuses is borne.

    In one write, to a file that was not there: a reader takes an empty one for missing.
    """
    try:
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            os.write(fd, json.dumps(value).encode())
        finally:
            os.close(fd)
    except OSError:
        pass


# Calls of another runtime, as the zygote sees them. Stdlib only.
#
# A child of the zygote becomes the runtime, which makes a process, notes its pid in a file and
# ends. That process is then the zygote's own child: prctl(2), PR_SET_CHILD_SUBREAPER. So a
# `Container` with a `Call` has the runtime's pid first, and the other one from `go_on_as` on.


#: What the daemon replaces by the runtime's own words.
RUNTIME_FAILED = "the runtime has failed"


class Call:
    """What is to follow when the runtime has ended well (external/calls.py, Call)."""

    def __init__(self, request: dict[str, Any]) -> None:
        self.then: str = request["then"]
        self.pid_file: str = request["pid_file"]
        #: processes that ended before the runtime did, and were reaped: pid, wait status
        self.early: dict[int, int] = {}
        self._path: str = request["console"]
        self._console = listen(self._path) if self._path else None

    def made_by(self, wait_status: int | None) -> int:
        """Return the pid of what the runtime, which ended with *wait_status*, has made; 0: nothing.

        Raises OSError if it has failed.
        """
        if wait_status:
            raise OSError(errno.ECHILD, RUNTIME_FAILED)
        if self.then != "made":
            return 0
        try:
            with open(self.pid_file, "rb") as file:
                pid = int(file.read(32))
        except OSError, ValueError:
            text = "the runtime has ended well and made no process: is it an OCI runtime?"
            raise OSError(errno.ESRCH, text) from None
        os.unlink(self.pid_file)
        return pid

    def master(self) -> int:
        """Return the master of the terminal that the runtime has sent; -1 if none was wanted."""
        if self._console is None:
            return -1
        try:
            with self._console.accept() as connection:
                connection.setblocking(False)
                _, master = recv_fd(connection, 4096)
        except BlockingIOError:
            master = -1
        if master < 0:
            raise OSError(errno.EPROTO, "the runtime has sent no terminal")
        return master

    def close(self) -> None:
        if self._console is not None:
            self._console.close()
            with contextlib.suppress(OSError):
                os.unlink(self._path)


def listen(path: str) -> Channel:
    """Return a listening socket at *path*, which may be longer than an address (unix(7))."""
    folder, name = os.path.split(path)
    listener = Channel(STREAM)
    held = os.open(folder, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        listener.bind(f"/proc/self/fd/{held}/{name}")
        listener.listen(1)
        listener.setblocking(False)
    except BaseException:
        listener.close()
        raise
    finally:
        os.close(held)
    return listener
