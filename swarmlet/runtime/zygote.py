"""The zygote: one process a host, makes the containers, is their parent, outlives daemons.

Single-threaded, so that it may fork; stdlib only and few of its modules, so that it stays small.
It is started by the supervisor (`main`), detaches, takes the lock in its run directory (a second
one finds it held and leaves) and listens. It knows no specs: a request carries a plan as a
descriptor, which only the child reads, so no secret ever lies in the zygote's memory.

One request a SEQPACKET message, JSON, with descriptors beside it; the answer bears the same `seq`:

| op | fields; descriptors | answer |
| --- | --- | --- |
| hello | | version, pid |
| network | uid_map, gid_map | a new network namespace, owned by a new user namespace |
| list | | items, in parts: `more` is true but for the last |
| create | id, start, clone (plan.Clone), cgroup, the streams; plan, trees | facts, or failed |
| start | id | facts when execve succeeded, or failed |
| exec | id, exec, cgroup; plan, stdin, stdout, stderr | facts, or failed; a terminal's master |
| create, exec | the same, and call: the child becomes another runtime (children.py) | the same |
| signal | id, exec, signal | |
| attach | id | a pipe for each output; then the master of a terminal, or the input |
| attach | the same, and log: its path | the same, and log_bytes; last the newest file of the log |
| hold | id | the master of a terminal, or the end of an input that is open |
| close_stdin | id | |
| drain | id, exec; its outputs | reads them, for nobody, until the process has ended |
| adopt | id, pid, start_ticks, started_at, and the streams, or exec; what was held | facts |
| forget | id, exec | |
| keep | name; descriptors, of sockets | keeps them in the place of those that it had by the name |
| kept | | items: the names, in parts |
| take | name | duplicates of the descriptors |
| listen | path, aside; a listener | keeps it; renames it to `aside` when this client has gone |
| listener | | a duplicate of it, if there is one |
| stop | | none: the zygote ends, its containers go on |

"The streams" are stdin (whether it has one), stdout, stderr (paths of FIFOs), terminal, log (its
driver and the parameters of JsonFileLog or JournalLog, or null) and directory, where the zygote
notes the start and the exit.

`{"event": "exited", …facts}` goes to every connection when a process has ended and its output has
been taken. A failed request is answered by `{"seq": n, "failed": {step, errno, text, path}}`.

Killed, it leaves its containers running: their output goes to FIFOs that they hold themselves. The
next zygote adopts them by pid and start time. Only inputs and terminals that no daemon holds are
closed.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import gc
import json
import os
import select
import signal
import socket
import sys
import time

from swarmlet.runtime import syscalls
from swarmlet.runtime.channels import REPORT_BYTES_MAX, recv_fd
from swarmlet.runtime.child import GO, MASTER, READY
from swarmlet.runtime.children import (
    CREATED,
    CREATING,
    EXITED,
    RUNNING,
    Call,
    Container,
    Reply,
)
from swarmlet.runtime.cloning import PLAIN_CLONE, bear, make_namespace
from swarmlet.runtime.exits import Exits
from swarmlet.runtime.logs.compression import Compressions
from swarmlet.runtime.logs.pump import Poller
from swarmlet.runtime.pids import start_ticks
from swarmlet.runtime.server import CONNECTIONS_MAX, Clients, Kept
from swarmlet.runtime.zygoteprotocol import PYTHON, SOCKET, VERSION

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

LOCK, LOG = "zygote.lock", "zygote.log"
LIST_ITEMS_MAX = 100
#: Seconds between two looks at an adopted process that its parent has not reaped yet.
ADOPTED_RETRY = 0.02
ADOPTED_RETRIES_MAX = 50
#: Seconds at a time for the last output of a process. Few logs need more for a full pipe.
LAST_OUTPUT_SECONDS = 0.012
#: Seconds after a fault of the loop itself, which may come again at once.
FAULT_PAUSE = 0.1


class Zygote:
    def __init__(self, listener: socket.socket) -> None:
        self.poller = Poller()
        self.containers: dict[tuple[str, str], Container] = {}
        self.by_pid: dict[int, Container] = {}
        self.stopping = False
        self._kept = Kept(self.poller)
        self._compressions = Compressions()
        self._exits = Exits(self.poller)
        self._retries: dict[tuple[str, str], int] = {}
        # Dead, with output that is not in the log yet: how and when they ended.
        self._ending: list[tuple[Container, int | None, float]] = []
        self._clients = Clients(listener, self.poller, lambda name: getattr(self, f"_do_{name}"))
        self._clients.hung_up = self._kept.hung_up
        self._wake, self._waker = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        # Wakes the loop: a handler in Python would run at any line of it.
        signal.set_wakeup_fd(self._waker, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        self.poller.watch(self._wake, select.EPOLLIN, lambda _: self._reap())

    def run(self) -> None:
        """Serve until told to stop."""
        while not self.stopping:
            if not self.poller.contain(self._turn):
                time.sleep(FAULT_PAUSE)  # noqa: TID251 (this is the zygote, not the daemon)
        while self._reap_one():
            pass  # the next zygote could not learn how they ended
        while self._ending:
            self._end_next()
        for container in self.containers.values():
            for pump in container.pumps.values():
                # An unfinished line is logged now: the next zygote does not have it.
                self.poller.contain(pump.finish)

    def _turn(self) -> None:
        self.poller.turn(self._timeout())
        if self._retries:
            self._look_at_adopted()
        if self._ending:
            self._end_next()
        self.poller.drop_stalled()

    def _timeout(self) -> float | None:
        if self._ending:
            return 0
        if self._retries:
            return ADOPTED_RETRY
        return 1.0 if self.poller.blocked else None

    # Requests.

    def _find(self, request: dict[str, Any]) -> Container:
        container = self.containers.get((request["id"], request.get("exec", "")))
        if container is None:
            raise OSError(errno.ESRCH, f"the zygote knows no container {request['id']}")
        return container

    def _do_hello(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        self._clients.answer(reply, {"version": VERSION, "python": PYTHON, "pid": os.getpid()})

    def _do_list(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        self._answer_items([container.facts() for container in self.containers.values()], reply)

    def _answer_items(self, items: list[Any], reply: Reply) -> None:
        for start in range(0, max(len(items), 1), LIST_ITEMS_MAX):
            part = items[start : start + LIST_ITEMS_MAX]
            more = start + LIST_ITEMS_MAX < len(items)
            self._clients.answer(reply, {"items": part, "more": more})

    def _do_network(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        network = make_namespace("net", request["uid_map"], request["gid_map"])
        try:
            self._clients.answer(reply, {}, [network])
        finally:
            os.close(network)

    def _do_create(self, request: dict[str, Any], fds: list[int], reply: Reply) -> None:
        container = Container(request["id"])
        if container.key in self.containers:
            raise OSError(errno.EEXIST, f"the zygote has a container {container.id} already")
        given: list[int] = []
        try:
            container.open_streams(self.poller, request, self._compressions.start)
            if request["stdin"]:
                given.append(container.make_input())
            container.goes_on = request["start"]
            container.call = Call(request["call"]) if "call" in request else None
            child = bear(request["clone"], request["cgroup"], fds[0], trees=fds[1:], streams=given)
            container.take_child(child)
        except BaseException:
            container.close(self.poller)
            raise
        finally:
            for fd in given:
                os.close(fd)
        self._born(container, reply)
        if container.goes_on and container.call is None:
            # Noted now, while the child is busy: it will not wait before its command.
            container.note_life(time.time())

    def _do_exec(self, request: dict[str, Any], fds: list[int], reply: Reply) -> None:
        host = self.containers.get((request["id"], ""))
        called = "call" in request
        if not called and (host is None or host.status != RUNNING):
            raise OSError(errno.ESRCH, "the container is not running")
        container = Container(request["id"], request["exec"])
        if container.key in self.containers:
            raise OSError(errno.EEXIST, f"there is an exec {container.exec_id} already")
        container.call = Call(request["call"]) if called else None
        plan_fd, *streams = fds
        try:
            child = bear(
                request.get("clone", PLAIN_CLONE),
                request["cgroup"],
                plan_fd,
                trees=[],
                streams=streams,
                target_pidfd=-1 if called or host is None else host.pidfd,
            )
            container.take_child(child)
        except BaseException:
            container.close(self.poller)
            raise
        container.goes_on = not called
        self._born(container, reply)

    def _born(self, container: Container, reply: Reply) -> None:
        container.reply = reply
        self.containers[container.key] = container
        self.by_pid[container.pid] = container
        assert container.channel is not None
        self.poller.watch(
            container.channel.fileno(), select.EPOLLIN, lambda _: self._hear(container)
        )

    def _do_start(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        container = self._find(request)
        if container.status != CREATED or container.channel is None:
            raise OSError(errno.EINVAL, f"the container is {container.status}, not created")
        container.reply = reply
        container.channel.send(GO)

    def _do_signal(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        container = self._find(request)
        if container.status == EXITED:
            raise OSError(errno.ESRCH, "the process has exited")
        syscalls.pidfd_send_signal(container.pidfd, request["signal"])
        self._clients.answer(reply, {})

    def _do_attach(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        container = self._find(request)
        log = request.get("log")
        opened: list[int] = []
        try:
            if container.status == EXITED:
                raise OSError(errno.ESRCH, "the container has exited")
            for pump in container.pumps.values():
                reader, writer = os.pipe2(os.O_CLOEXEC)
                opened.append(reader)
                pump.attach(writer, may_pause=container.status == CREATED, after_log=bool(log))
            has_terminal = container.master >= 0
            opened.append(os.dup(container.master) if has_terminal else container.open_input())
            answer: dict[str, Any] = {"terminal": has_terminal}
            if log:
                with contextlib.suppress(FileNotFoundError):  # its driver keeps none
                    opened.append(os.open(log, os.O_RDONLY | os.O_CLOEXEC))
                    answer["log_bytes"] = os.fstat(opened[-1]).st_size
            self._clients.answer(reply, answer, opened)
        finally:
            for fd in opened:
                os.close(fd)

    def _do_hold(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        container = self._find(request)
        self._clients.answer(
            reply, {}, [fd for fd in (container.master, container.stdin) if fd >= 0]
        )

    def _do_close_stdin(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        container = self._find(request)
        if container.stdin >= 0:
            os.close(container.stdin)
            container.stdin = -1
        self._clients.answer(reply, {})

    def _do_drain(self, request: dict[str, Any], fds: list[int], reply: Reply) -> None:
        container = self._find(request)
        for stream, fd in zip(("stdout", "stderr"), fds, strict=False):
            container.discard(self.poller, stream, fd)
        self._clients.answer(reply, {})

    def _do_adopt(self, request: dict[str, Any], fds: list[int], reply: Reply) -> None:
        container = Container(request["id"], request.get("exec", ""))
        if container.key in self.containers:
            self._clients.answer(reply, self.containers[container.key].facts())
            return
        container.adopted = True
        container.status = RUNNING
        container.pid = request["pid"]
        container.start_ticks = request["start_ticks"]
        container.started_at = request["started_at"]
        container.pidfd = syscalls.pidfd_open(container.pid)
        self._exits.watch(container.pid)
        try:
            if start_ticks(container.pid) != container.start_ticks:
                raise OSError(errno.ESRCH, "the pid belongs to another process now")
            if not container.exec_id:  # whose streams the daemon has
                container.open_streams(self.poller, request, self._compressions.start)
            if fds and request["terminal"]:
                container.take_terminal(self.poller, os.dup(fds[0]))
            elif fds:
                container.stdin = os.dup(fds[0])
        except BaseException:
            self._exits.forget(container.pid)
            container.close(self.poller)
            raise
        self.containers[container.key] = container
        self.poller.watch(container.pidfd, select.EPOLLIN, lambda _: self._adopted_died(container))
        self._clients.answer(reply, container.facts())

    def _do_forget(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        container = self.containers.pop((request["id"], request.get("exec", "")), None)
        if container is not None:
            container.forgotten = True
            self._exits.forget(container.pid)
            self._clients.fail(container.reply, errno.ECANCELED, "the container was removed")
            container.kill()
            container.close(self.poller)
            self._compressions.give_up(container.folder)
        self._clients.answer(reply, {})

    def _do_keep(self, request: dict[str, Any], fds: list[int], reply: Reply) -> None:
        self._kept.keep(request["name"], fds)
        self._clients.answer(reply, {})

    def _do_kept(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        self._answer_items(list(self._kept.named), reply)

    def _do_take(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        self._clients.answer(reply, {}, self._kept.named.get(request["name"], []))

    def _do_listen(self, request: dict[str, Any], fds: list[int], reply: Reply) -> None:
        self._kept.keep_listener(fds[0], request["path"], request["aside"], reply.connection)
        self._clients.answer(reply, {})

    def _do_listener(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        listener = self._kept.listener
        self._clients.answer(reply, {}, [listener.fileno()] if listener else [])

    def _do_stop(self, request: dict[str, Any], _: list[int], reply: Reply) -> None:
        self.stopping = True

    # What children say and how they end.

    def _hear(self, container: Container) -> None:
        """Read the child's messages; if that fails, kill the child and tell the waiting client."""
        if not self.poller.contain(self._listen, container):
            text = "its first process could not be followed; the zygote's log has the details"
            self._clients.fail(container.reply, 0, text)
            container.reply = None
            self._close_channel(container)
            container.kill()

    def _listen(self, container: Container) -> None:
        """Read the child's channel until it is empty."""
        while container.channel is not None:
            master = -1
            try:
                data, master = recv_fd(container.channel, REPORT_BYTES_MAX)
            except BlockingIOError:
                return
            except OSError:
                data = b""
            if data == MASTER and master >= 0:
                if container.exec_id:
                    container.master = master
                else:
                    container.take_terminal(self.poller, master)
            elif data == READY:
                container.status = CREATED
                self._clients.answer(container.reply, container.facts())
                container.reply = None
            elif data:
                self._clients.answer(container.reply, {"failed": json.loads(data)})
                container.reply = None
                self._close_channel(container)
            else:
                self._silent(container)

    def _silent(self, container: Container) -> None:
        """The channel is closed without a word: execve succeeded, or the child is dead."""
        self._close_channel(container)
        launching = container.goes_on or container.status == CREATED
        if not launching or container.reply is None:
            return  # it died before its launch: _end reports it
        # Also a command that has run and ended in the meantime was started.
        container.start(time.time())
        master = [container.master] if container.exec_id and container.master >= 0 else []
        self._clients.answer(container.reply, container.facts(), master)
        container.reply = None
        if master:
            os.close(container.master)
            container.master = -1

    def _close_channel(self, container: Container) -> None:
        if container.channel is not None:
            self.poller.forget(container.channel.fileno())
            container.channel.close()
            container.channel = None

    def _reap(self) -> None:
        with contextlib.suppress(BlockingIOError):
            os.read(self._wake, 4096)
        if not self.poller.contain(self._reap_next):
            self._reap_next()  # the signal is used up, and no other may come

    def _reap_next(self) -> None:
        # The last output of one takes LAST_OUTPUT_SECONDS: requests are answered before the next.
        if self._reap_one():
            os.write(self._waker, b"\0")

    def _reap_one(self) -> bool:
        """Reap children up to the first that is a container or an exec; False if there is none."""
        while True:
            try:
                pid, wait_status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if pid == 0:
                return False
            container = self.by_pid.pop(pid, None)
            if container is None:
                self.poller.contain(self._reaped_other, pid, wait_status)
            elif not container.forgotten:
                self._end_surely(container, wait_status)
                return True

    def _reaped_other(self, pid: int, wait_status: int) -> None:
        for other in self.containers.values():
            if other.call is not None:
                other.call.early[pid] = wait_status
        self._compressions.finish(pid, wait_status)

    def _end_surely(self, container: Container, wait_status: int | None) -> None:
        """An exit is reported only once: where a part fails, a second call does the rest."""
        if not self.poller.contain(self._end, container, wait_status):
            self.poller.contain(self._end, container, wait_status)

    def _end(self, container: Container, wait_status: int | None) -> None:
        self._hear(container)  # what it said before it died
        if container.channel is not None:
            # Its end is still open elsewhere, as in a helper of cloning.py that has not ended yet.
            self.poller.contain(self._silent, container)
        if container.call is not None and self._returned(container, container.call, wait_status):
            return
        if container.status == CREATING and container.reply is not None:
            number = os.WTERMSIG(wait_status) if wait_status is not None else 0
            self._clients.fail(container.reply, 0, f"the child was killed by signal {number}")
            container.reply = None
        self._end_after_output(container, wait_status, time.time())

    def _end_next(self) -> None:
        if not (ending := self._ending.pop(0))[0].forgotten:
            self._end_after_output(*ending)

    def _end_after_output(self, container: Container, wait_status: int | None, at: float) -> None:
        # The exit is reported even if one of these fails.
        try:
            if not container.take_last(LAST_OUTPUT_SECONDS):
                self._ending.append((container, wait_status, at))
                return
        except Exception:
            self.poller.report()
        self.poller.contain(container.finish, wait_status, at)
        self._clients.tell({"event": "exited", **container.facts()})
        if container.exec_id:
            del self.containers[container.key]
            container.close(self.poller)

    def _returned(self, container: Container, call: Call, wait_status: int | None) -> bool:
        """Another runtime has ended. Return whether *container* goes on as what it has made."""
        reply, container.reply = container.reply, None
        made, master = 0, -1
        told = container
        try:
            pid = call.made_by(wait_status)
            if pid:
                container.go_on_as(pid, ended=pid in call.early)
                made = pid
            host = self.containers.get((container.id, ""))
            if call.then == "started" and host is not None:
                host.start(time.time())
                told = host
            master = call.master()
            if master >= 0 and not container.exec_id:
                container.take_terminal(self.poller, master)
                master = -1
            self._clients.answer(reply, told.facts(), [master] if master >= 0 else [])
        except Exception as failure:
            if not isinstance(failure, OSError | ValueError):
                self.poller.report()
            self._clients.fail(reply, 0, getattr(failure, "strerror", None) or str(failure))
        if master >= 0:
            os.close(master)
        container.call = None
        call.close()
        if not made:
            return False
        if made in call.early:
            self._end(container, call.early[made])
        else:
            self.by_pid[made] = container
        return True

    def _adopted_died(self, container: Container) -> None:
        self.poller.forget(container.pidfd)
        self._retries[container.key] = ADOPTED_RETRIES_MAX
        self._look_at_adopted()

    def _look_at_adopted(self) -> None:
        for key in list(self._retries):
            container = self.containers.get(key)
            if container is None:
                del self._retries[key]
                continue
            wait_status = self._exits.take(container.pid, container.pidfd)
            self._retries[key] -= 1
            if wait_status is not None or self._retries[key] <= 0:
                del self._retries[key]
                self._end_surely(container, wait_status)


def listen(run_dir: str) -> socket.socket | None:
    """Take the run directory and listen in it; None when another zygote has it already."""
    lock = os.open(f"{run_dir}/{LOCK}", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        return None
    # The lock lives as long as the descriptor, which is never closed.
    os.ftruncate(lock, 0)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_CLOEXEC)
    folder = os.open(run_dir, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    # unix(7): an address has 108 bytes, a run directory may have more.
    address = f"/proc/self/fd/{folder}/{SOCKET}"
    with contextlib.suppress(FileNotFoundError):
        os.unlink(address)
    os.umask(0o077)
    listener.bind(address)
    os.close(folder)
    listener.listen(CONNECTIONS_MAX)
    return listener


def handle_signals() -> None:
    """Let children have every signal's default action, by what the zygote does with its own.

    CLONE_CLEAR_SIGHAND gives it to those that are handled, not to those that are ignored, and
    ignoring survives execve: Python ignores two, and our parent perhaps others.
    """
    syscalls.reset_signals()
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, lambda *_: None)


def main(run_dir: str) -> int:
    """Become the zygote of *run_dir*; the process that was started ends when it listens."""
    os.umask(0o077)
    syscalls.close_range(3, 0xFFFFFFFF, 0)  # our own program, by which we were executed
    listener = listen(run_dir)
    if listener is None:
        return 0
    if os.fork():  # noqa: TID251 (single-threaded: this is the zygote, not the daemon)
        os._exit(0)
    os.setsid()
    os.chdir("/")
    null = os.open("/dev/null", os.O_RDWR)
    log = os.open(f"{run_dir}/{LOG}", os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND, 0o600)
    for fd, target in ((null, 0), (log, 1), (log, 2)):
        os.dup2(fd, target)
    os.close(null)
    os.close(log)
    syscalls.set_process_title("swarmlet-zygote")
    # Orphans of containers that share the host's PID namespace come to us.
    syscalls.prctl(syscalls.PR_SET_CHILD_SUBREAPER, 1)
    # CVE-2016-9962, CVE-2019-5736: until it executes something of its own, no process of a
    # container may look into a child that enters it, nor reopen our interpreter through it.
    syscalls.prctl(syscalls.PR_SET_DUMPABLE, 0)
    handle_signals()
    zygote = Zygote(listener)
    # What is there now stays: no collection of a child or of ours looks at it again.
    gc.collect()
    gc.freeze()
    zygote.run()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
