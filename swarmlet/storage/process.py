"""The storage process: the control socket, the port for peers, and a Worker for each volume."""

from __future__ import annotations

import ctypes
import os
import resource
import select
import signal
import socket
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from swarmlet.files import malloc
from swarmlet.storage.control import (
    PACKET_BYTES_MAX,
    CopyStatus,
    Desired,
    Request,
    Serve,
    State,
    Status,
    Stop,
)
from swarmlet.storage.disk import Reservations
from swarmlet.storage.fuse import FuseFile
from swarmlet.storage.peers import Connection, Tls, listen
from swarmlet.storage.watchdog import Watchdog, completed_writes
from swarmlet.storage.worker import Assignment, Worker
from swarmlet.storage.writer import Settings
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted

#: Callers that may be shaking hands at once. One more displaces the oldest.
HANDSHAKES_MAX = 64
#: How long a stop waits for threads that a disk holds up.
STOP_SECONDS = 5.0
#: How often the threads are looked at, and a port that is taken is tried again.
LOOK_SECONDS = 1.0

_PR_SET_IO_FLUSHER = 57
_M_ARENA_MAX = -8


class Process:
    def __init__(self, path: Path) -> None:
        self._control = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        path.unlink(missing_ok=True)
        self._control.bind(str(path))
        self._control.listen()
        self._daemon: socket.socket | None = None
        self._sent: Status | None = None
        self._wakeup = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._is_stopping = False
        self._desired: Desired | None = None
        self._tls: Tls | None = None
        self._listener: socket.socket | None = None
        self._listen_error = self._request_error = ""
        self._handshakes: dict[socket.socket, None] = {}  # the oldest first
        self._workers: dict[str, Worker] = {}
        self._watchdogs: dict[Worker, Watchdog] = {}
        self._look_at = 0.0
        self._reservations = Reservations()

    def stop(self) -> None:
        self._is_stopping = True
        self._notify()

    def _notify(self) -> None:
        os.eventfd_write(self._wakeup, 1)

    def run(self) -> None:
        while not self._is_stopping:
            self._listen()
            self._watch()
            poll = select.poll()
            is_reported = self._report()
            for source in (self._wakeup, self._control, self._listener):
                if source is not None:
                    poll.register(source, select.POLLIN)
            if self._daemon:
                poll.register(self._daemon, select.POLLIN | (0 if is_reported else select.POLLOUT))
            ready = dict(poll.poll(LOOK_SECONDS * 1000))
            if self._wakeup in ready:
                os.eventfd_read(self._wakeup)
            if self._listener and self._listener.fileno() in ready:
                self._accept_peer(self._listener)
            if self._daemon and ready.get(self._daemon.fileno(), 0) & ~select.POLLOUT:
                self._read_request(self._daemon)
            elif self._control.fileno() in ready:
                self._accept_daemon()
        for worker in self._workers.values():
            worker.call(worker.stop)
        deadline = time.monotonic() + STOP_SECONDS
        for worker in self._workers.values():
            worker.thread.join(max(0, deadline - time.monotonic()))

    # Disks that hang.

    def _watch(self) -> None:
        # Looks are counted and not seconds, so that a host which was suspended blames no disk.
        if (now := time.monotonic()) < self._look_at or not self._desired:
            return
        self._look_at, patience = now + LOOK_SECONDS, self._desired.hang_time / LOOK_SECONDS
        self._watchdogs = {
            it: self._watchdogs.get(it) or Watchdog() for it in self._workers.values()
        }
        for worker, watchdog in self._watchdogs.items():
            watchdog.look(worker.steps, partial(completed_writes, worker.device), patience)

    def _is_hung(self, worker: Worker) -> bool:
        watchdog = self._watchdogs.get(worker)
        return watchdog is not None and watchdog.is_hung

    def _status_of(self, worker: Worker) -> CopyStatus:
        if not self._is_hung(worker):
            return worker.status
        error = "the disk does not answer"
        return replace(worker.status, state=State.FAILED, error=error, proposal=None)

    # The daemon.

    def _accept_daemon(self) -> None:
        self._drop_daemon()
        with suppress(OSError):
            self._daemon, _ = self._control.accept()
            self._daemon.setblocking(False)
            self._daemon.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, PACKET_BYTES_MAX)

    def _drop_daemon(self) -> None:
        if self._daemon:
            self._daemon.close()
        self._daemon = self._sent = None

    def _report(self) -> bool:
        """Send the status if it has changed. Return False if the socket has no room for it."""
        self._workers = {name: it for name, it in self._workers.items() if not it.has_ended}
        copies = tuple(map(self._status_of, self._workers.values()))
        status = Status(copies=copies, error=self._request_error or self._listen_error)
        if self._daemon and self._desired and status != self._sent:
            try:
                self._daemon.send(pack(status))
                self._sent = status
            except BlockingIOError:
                return False
            except OSError:
                self._drop_daemon()
        return True

    def _read_request(self, daemon: socket.socket) -> None:
        try:
            packet, fds, _, _ = socket.recv_fds(daemon, PACKET_BYTES_MAX, 2)
        except OSError:
            packet, fds = b"", []
        if not packet:
            self._drop_daemon()
            return
        self._sent, self._request_error = None, ""
        try:
            match unpack_untrusted(Request, packet).body:
                case Desired() as desired:
                    self._apply(desired)
                case Serve() as request if len(fds) == 2 and self._desired:
                    file = FuseFile(fds[0], fds[1])
                    del fds[0]
                    self._call(request.volume, partial(Worker.serve, request=request, file=file))
                case Serve():
                    raise BadMessage("Serve needs two descriptors, and must follow Desired")
                case Stop():
                    self.stop()
        except (OSError, ValueError) as exc:
            self._request_error = f"the storage process refused a request: {exc}"
        finally:
            for fd in fds:
                os.close(fd)

    def _apply(self, desired: Desired) -> None:
        if not self._tls or self._tls.identity != desired.identity:
            self._tls = Tls(desired.identity)
        old, self._desired = self._desired, desired
        if self._listener and old and (old.host, old.port) != (desired.host, desired.port):
            self._listener.close()
            self._listener = None
        peers = {peer.node: peer for peer in desired.peers}
        settings = Settings(
            catch_up_rate=desired.catch_up_rate,
            scrub_interval=desired.scrub_interval,
            quiet_time=desired.quiet_time,
            down=frozenset(peer.node for peer in desired.peers if peer.is_down),
        )
        wanted = {
            it.record.id: Assignment(it, self._tls, peers, settings) for it in desired.volumes
        }
        for volume in {*wanted, *self._workers}:
            self._call(volume, partial(Worker.assign, assignment=wanted.get(volume)))

    def _call(self, volume: str, method: Callable[[Worker], None]) -> None:
        worker = self._workers.get(volume)
        if not (worker and worker.call(partial(method, worker))):
            worker = self._workers[volume] = Worker(volume, self._reservations, self._notify)
            worker.call(partial(method, worker))
            worker.thread.start()

    # Peers.

    def _listen(self) -> None:
        if self._desired and not self._listener:
            try:
                self._listener = listen(self._desired.host, self._desired.port)
                self._listen_error = ""
            except OSError as exc:
                self._listen_error = f"cannot listen on port {self._desired.port}: {exc.strerror}"

    def _accept_peer(self, listener: socket.socket) -> None:
        try:
            sock, _ = listener.accept()
        except OSError:
            return
        for oldest in list(self._handshakes)[: -HANDSHAKES_MAX + 1]:
            with suppress(OSError):
                oldest.shutdown(socket.SHUT_RDWR)
        self._handshakes[sock] = None
        try:
            threading.Thread(target=self._greet, args=(sock,), daemon=True).start()
        except RuntimeError:
            del self._handshakes[sock]
            sock.close()

    def _greet(self, sock: socket.socket) -> None:
        """In a thread of its own: pass the caller on to its volume, if the record names it."""
        assert self._tls
        is_passed_on = False
        with suppress(OSError):
            connection = Connection(sock, self._tls, is_server=True)
            volume, epoch, size = connection.read_hello()
            assert self._desired
            records = (it.record for it in self._desired.volumes if it.record.id == volume)
            worker = self._workers.get(volume)
            is_named = any(connection.node in record.nodes for record in records)
            if worker and is_named and not self._is_hung(worker):
                is_passed_on = worker.call(partial(worker.accept, connection, epoch, size))
        del self._handshakes[sock]
        if not is_passed_on:
            sock.close()


def _prepare_for_memory_pressure() -> None:
    """The kernel frees memory by writing through this process, so it must never wait for that.

    Both settings need CAP_SYS_RESOURCE, which a container may lack. Threads inherit the first.
    """
    ctypes.CDLL(None).prctl(_PR_SET_IO_FLUSHER, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("-1000")


def _crash(failure: threading.ExceptHookArgs) -> None:
    """A volume without its thread would hang. A new process picks up where this one ends."""
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main(path: Path) -> None:
    os.umask(0o077)
    _prepare_for_memory_pressure()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)  # a volume takes about eight
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    # Buffers of up to a megabyte come and go all the time, and must not be mapped each time.
    malloc.set_option(_M_ARENA_MAX, 1)
    malloc.set_option(malloc.M_MMAP_THRESHOLD, malloc.MOVING_BYTES)
    malloc.set_option(malloc.M_TRIM_THRESHOLD, malloc.MOVING_BYTES)
    threading.excepthook = _crash
    process = Process(path)
    signal.signal(signal.SIGTERM, lambda *_: process.stop())
    process.run()
