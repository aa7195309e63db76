"""The thread of one volume: it connects the pure core to the disk, the kernel and the peers.

All of a volume's state belongs to this thread, so the data path takes no lock. Other threads hand
it work with call(), and read its last *status*.

When the disk fails, the thread closes the copy and all connections, and later starts again as after
a crash. If the disk was only full, the served file waits for that. Otherwise it fails for good.
"""

from __future__ import annotations

import os
import select
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from swarmlet.files.durable import is_disk_full
from swarmlet.storage import protocol
from swarmlet.storage.control import CopyStatus, Peer, Serve, State, Volume
from swarmlet.storage.disk import CopyOnDisk, LostWrites, PlainFile, Reservations, free_bytes
from swarmlet.storage.fuse import FuseFile
from swarmlet.storage.member import Member
from swarmlet.storage.peers import Connection, Tls, connect
from swarmlet.storage.protocol import TICK_SECONDS, Data
from swarmlet.storage.snapshot import Snapshot
from swarmlet.storage.writer import Settings
from swarmlet.util.records import dataclass

#: No more writes are taken from the kernel while a connection has so much to send.
BACKLOG_BYTES = 2 << 20
#: After a full disk, the copy is opened again once this much is free.
ROOM_BYTES_MIN = 16 << 20
#: How long to wait before that is checked, and before a faulty disk is tried again.
FULL_TICKS, FAULT_TICKS = 4, 40
#: How often the allocated size is looked up. Each change makes a Status.
ALLOCATED_TICKS = 8


@dataclass(frozen=True, slots=True)
class Assignment:
    volume: Volume
    tls: Tls
    peers: dict[str, Peer]
    settings: Settings


class Worker:
    def __init__(self, volume: str, reservations: Reservations, notify: Callable[[], None]) -> None:
        """*notify* is called from the new thread when *status* or *has_ended* changes."""
        self.status = CopyStatus(volume=volume, state=State.WAITING)
        self.has_ended = False
        #: It rises whenever the thread has finished a step, and so is not held up by its disk.
        self.steps = 0
        self.device = 0  # the number of the device that has the copy
        self._id, self._reservations, self._notify = volume, reservations, notify
        self._lock = threading.Lock()  # for the inbox and has_ended
        self._inbox: deque[Callable[[], None]] = deque()
        self._wakeup = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        self._is_stopping = False
        self._assignment: Assignment | None = None
        self._disk: CopyOnDisk | None = None
        self._member: Member | None = None
        self._error, self._is_full, self._retry_at = "", False, 0
        self._ticks = self._allocated = 0
        self._connections: dict[str, Connection] = {}
        self._dialling: dict[str, object] = {}  # a token for the attempt that is still wanted
        self._file: FuseFile | None = None
        self._file_epoch = 0
        self._snapshot_file: FuseFile | None = None
        self._snapshot: tuple[Snapshot, PlainFile] | None = None
        self.thread = threading.Thread(target=self._run, name=volume, daemon=True)

    def call(self, work: Callable[[], None]) -> bool:
        """Have the volume's thread do *work*. Return False if that thread has ended."""
        with self._lock:
            if not self.has_ended:
                self._inbox.append(work)
                os.eventfd_write(self._wakeup, 1)
            return not self.has_ended

    # What other threads ask for through call().

    def assign(self, assignment: Assignment | None) -> None:
        self._assignment = assignment
        if assignment is None:
            self._close_copy()
            self._error, self._is_full = "", False
        elif self._member:
            self._member.update(assignment.volume.record, assignment.settings)
        elif not self._error:
            self._open_copy(assignment)

    def serve(self, request: Serve, file: FuseFile) -> None:
        old = self._snapshot_file if request.is_snapshot else self._file
        if old and old.identity == file.identity:
            file.close()
            return
        if old:
            old.fail()
            old.close()
        if not request.is_snapshot:
            self._file, self._file_epoch = file, request.epoch
            return
        self._end_snapshot()
        self._snapshot_file = file
        member, disk = self._member, self._disk
        writer = member.writer if member and member.record.epoch == request.epoch else None
        if disk and writer and not file.was_served:
            with suppress(OSError):
                side = disk.side_file()
                try:
                    self._snapshot = Snapshot(disk.copy, side, writer.read), side
                finally:
                    if not self._snapshot:
                        side.close()

    def accept(self, connection: Connection, epoch: int, size: int) -> None:
        member, node, is_admitted = self._member, connection.node, False
        try:
            is_admitted = member is not None and member.admit(node, epoch)
        finally:
            if not is_admitted:
                seen = member.copy.header.epoch if member else 0
                connection.send(protocol.REFUSED, seen, bool(self._error))
                connection.close()
        if member and is_admitted:
            member.disconnected(node)
            self._connections[node] = connection
            member.begin(node, epoch, size)

    def stop(self) -> None:
        self._is_stopping = True

    # The core's network.

    def dial(self, node: str, epoch: int, size: int) -> None:
        assert self._assignment
        peer, tls = self._assignment.peers.get(node), self._assignment.tls
        self._dialling[node] = token = object()

        def attempt() -> None:
            connection = None
            if peer:
                with suppress(OSError):
                    connection = connect(peer, tls)
            if not self.call(partial(finish, connection)) and connection:
                connection.close()

        def finish(connection: Connection | None) -> None:
            if self._dialling.get(node) is not token or not self._member:
                if connection:
                    connection.close()
            elif connection:
                self._connections[node] = connection
                connection.send(protocol.HELLO, epoch, size, self._id.encode())
            else:
                self._member.disconnected(node)

        with suppress(RuntimeError):  # no thread to be had: the writer's timeout tries again
            threading.Thread(target=attempt, daemon=True).start()

    def send(self, node: str, kind: int, a: int = 0, b: int = 0, payload: Data = b"") -> None:
        self._connections[node].send(kind, a, b, payload)

    def close(self, node: str) -> None:
        self._dialling.pop(node, None)
        if connection := self._connections.pop(node, None):
            connection.close()

    # The copy.

    def _open_copy(self, assignment: Assignment) -> None:
        record, me = assignment.volume.record, assignment.tls.identity.node
        directory = Path(assignment.volume.directory)
        self.device = next(one for one in directory.parents if one.exists()).stat().st_dev
        self._disk = disk = CopyOnDisk(self._id, directory, self._reservations)
        if self._is_full and record.writer != me and record.size > disk.copy.size:
            disk.copy.reserve(record.size)  # or it would fail again as soon as the writer calls
        self._member = Member(me, record, assignment.settings, disk.copy, self, _new_branch)
        self._error, self._is_full = "", False
        self._allocated = disk.allocated()

    def _close_copy(self) -> None:
        for node in {*self._connections, *self._dialling}:
            self.close(node)
        self._end_snapshot()
        if self._file:
            self._file.pause()
        if self._disk:
            self._disk.close()
        self._disk = self._member = None

    def _end_snapshot(self) -> None:
        if self._snapshot:
            self._snapshot[0].end()
            self._snapshot[1].close()
            self._snapshot = None
        if self._snapshot_file:
            self._snapshot_file.fail()

    def _disk_failed(self, failure: OSError) -> None:
        self._is_full = is_disk_full(failure) and not isinstance(failure, LostWrites)
        error = failure.strerror or str(failure)
        if not self._error:
            print(f"volume {self._id}: {error}", file=sys.stderr, flush=True)
        self._error = error
        self._retry_at = self._ticks + (FULL_TICKS if self._is_full else FAULT_TICKS)
        if self._disk and not self._is_full:
            with suppress(OSError):
                self._disk.copy.store(tracked=())  # so that it is compared in full
        self._close_copy()

    def _retry(self, assignment: Assignment) -> None:
        directory = Path(assignment.volume.directory)
        if self._is_full and directory.exists() and free_bytes(directory) < ROOM_BYTES_MIN:
            self._retry_at = self._ticks + FULL_TICKS
        else:
            self._open_copy(assignment)

    # The loop.

    def _run(self) -> None:
        next_tick = time.monotonic() + TICK_SECONDS
        while not self._is_stopping:
            self.steps += 1
            try:
                while self._inbox:
                    self._inbox.popleft()()
                if (now := time.monotonic()) >= next_tick:
                    next_tick = now + TICK_SECONDS
                    self._tick()
                self._reconcile()
                if not self._is_stopping and not self._end_if_unused():
                    self._carry_data(next_tick)
            except OSError as exc:
                self._disk_failed(exc)

    def _tick(self) -> None:
        self._ticks += 1
        if self._member:
            self._member.tick(time.time())
        elif self._assignment and self._ticks >= self._retry_at:
            self._retry(self._assignment)
        if self._disk and self._ticks % ALLOCATED_TICKS == 0:
            self._allocated = self._disk.allocated()
        for connection in self._connections.values():
            connection.push()

    def _reconcile(self) -> None:
        """Bring connections, served files and the status in line with what has happened."""
        member, assignment = self._member, self._assignment
        for node, connection in list(self._connections.items()):
            if member and connection.is_broken:
                member.disconnected(node)
        writer = member.writer if member else None
        if self._file and self._file.is_unmounted:
            self._file.close()
            self._file = None
        if file := self._file:
            is_current = assignment and assignment.volume.record.epoch <= self._file_epoch
            if writer and member and member.record.epoch == self._file_epoch:
                file.resume(writer)
                file.answer_waiting()
            elif not (self._is_full and is_current) or file.is_broken:
                file.fail()
        if file := self._snapshot_file:
            if self._snapshot and self._snapshot[0].is_valid and not file.is_unmounted:
                file.resume(self._snapshot[0])
                file.answer_waiting()
            else:
                self._end_snapshot()
            if file.is_unmounted:
                file.close()
                self._snapshot_file = None
        if (status := self._status()) != self.status:
            self.status = status
            self._notify()

    def _status(self) -> CopyStatus:
        member = self._member
        writer = member.writer if member else None
        return CopyStatus(
            volume=self._id,
            state=member.state if member else State.FAILED if self._error else State.FENCED,
            epoch=member.copy.header.epoch if member else self.status.epoch,
            size=member.copy.size if member else self.status.size,
            allocated=self._allocated,
            error=writer.growth_error if writer else self._error,
            proposal=writer.proposal() if writer else None,
            is_served=self._file is not None,
            is_broken=self._file is not None and self._file.is_broken,
            has_snapshot=self._snapshot is not None,
            catching_up=writer.catching_up() if writer else (),
            scrubbed_at=member.copy.header.scrubbed_at if member and writer else 0.0,
            repaired_blocks=member.copy.header.repaired if member else 0,
            damaged_blocks=len(member.copy.damaged) if member else 0,
            is_inconsistent=member is not None and member.copy.header.is_inconsistent,
        )

    def _end_if_unused(self) -> bool:
        if self._assignment or self._file or self._snapshot_file:
            return False
        with self._lock:
            if not self._inbox:
                self.has_ended = self._is_stopping = True
                os.close(self._wakeup)
        self._notify()
        return True

    def _carry_data(self, until: float) -> None:
        """The hot path. It returns when something happens that _reconcile() must look at."""
        member, file, snapshot_file = self._member, self._file, self._snapshot_file
        writer = member.writer if member else None
        connections = {it.fd: it for it in self._connections.values()}
        is_steady = self.status.state in (State.WRITER, State.REPLICA)
        poll = select.poll()
        poll.register(self._wakeup, select.POLLIN)
        was_usual = False
        while (left := until - time.monotonic()) > 0:
            is_usual = (file is None or file.is_ready) and snapshot_file is None
            for connection in connections.values():
                if connection.is_broken:
                    return
                if connection.backlog:
                    is_usual = False
            if not (is_usual and was_usual):
                self._register(poll)
            was_usual = is_usual
            for fd, events in poll.poll(left * 1000):
                if file and fd == file.fd:
                    if events & select.POLLERR:
                        file.is_unmounted = True
                        return
                    file.serve()
                elif member and (ready := connections.get(fd)):
                    if events & select.POLLOUT:
                        ready.push()
                    for kind, a, b, payload in ready.receive():
                        member.receive(ready.node, kind, a, b, payload)
                    if ready.is_broken or member.writer is not writer:
                        return
                    if file:
                        file.answer_waiting()
                    if snapshot_file and not snapshot_file.is_ready:
                        return
                    if not is_steady:
                        until = 0
                elif snapshot_file and fd == snapshot_file.fd:
                    if events & select.POLLERR:
                        snapshot_file.is_unmounted = True
                        return
                    if not self._serve_snapshot(snapshot_file):
                        return
                else:
                    os.eventfd_read(self._wakeup)
                    return

    def _register(self, poll: select.poll) -> None:
        is_congested = False
        for it in self._connections.values():
            poll.register(it.fd, select.POLLIN | (select.POLLOUT if it.backlog else 0))
            is_congested |= it.backlog > BACKLOG_BYTES
        if file := self._file:
            poll.register(file.fd, select.POLLIN if file.is_ready and not is_congested else 0)
        if file := self._snapshot_file:
            poll.register(file.fd, select.POLLIN if file.is_ready else 0)

    def _serve_snapshot(self, file: FuseFile) -> bool:
        """Return whether all is as before."""
        if self._snapshot and not self._snapshot[0].is_valid:
            return False
        try:
            file.serve()
        except OSError:
            self._end_snapshot()
            return False
        return not file.is_unmounted


def _new_branch() -> int:
    return int.from_bytes(os.urandom(7)) + 1
