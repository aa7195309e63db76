"""Runs the storage process while it is needed, and keeps it told what to do."""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

import trio

from swarmlet.engine.volumes.replicated import FOLDER
from swarmlet.runtime.helperprocess import HelperProcess, Program
from swarmlet.storage.control import PACKET_BYTES_MAX, CopyStatus, Desired, Request, Serve, Status
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.waiting import Notifier, leaf_of, wait_any

logger = logging.getLogger(__name__)

SOCKET = "storage.sock"
#: Seconds between two tries to connect, doubled from the first to the second. I/O waits meanwhile.
CONNECT_MIN, CONNECT_MAX = 0.02, 1.0
#: Seconds without a process that answers, after which its copies count as failed.
SILENT_SECONDS = 30.0
SO_SNDBUFFORCE = 32


def storage_process(run_dir: Path) -> HelperProcess:
    arguments = (str(run_dir / FOLDER / SOCKET),)
    return HelperProcess(
        run_dir, Program("storage", "swarmlet.storage", arguments, oom_score_adj=-1000)
    )


class StorageClient:
    """*changed* is called when the process has said something new, or has come or gone."""

    def __init__(self, run_dir: Path, changed: Callable[[], None]) -> None:
        self._process = storage_process(run_dir)
        self._folder = run_dir / FOLDER
        self._changed = changed
        self._news = Notifier()
        self._desired: Desired | None = None
        self._is_told = False
        self._files: dict[Serve, Sequence[int]] = {}
        self._unsent: set[Serve] = set()
        self._silent_since = trio.current_time()
        #: What the process has said last; None while none is connected.
        self.status: Status | None = None
        self.copies: dict[str, CopyStatus] = {}
        #: No process runs, so no copy is open.
        self.is_stopped = False

    @property
    def error(self) -> str:
        if self.status is not None:
            return self.status.error
        is_late = trio.current_time() > self._silent_since + SILENT_SECONDS
        return "the storage process does not start" if is_late and self._desired else ""

    def want(self, desired: Desired | None) -> None:
        """None stops the process. Until the first call it is left as it is."""
        if desired != self._desired or not self._is_told:
            self._desired, self._is_told = desired, True
            self.is_stopped = self.is_stopped and desired is None
            self._news.ring()

    def serve(self, request: Serve, descriptors: Sequence[int]) -> None:
        """Have every process serve a file, until `forget`. The caller keeps *descriptors* open."""
        self._files[request] = descriptors
        self._unsent.add(request)
        self._news.ring()

    def forget(self, request: Serve) -> None:
        self._files.pop(request, None)
        self._unsent.discard(request)

    async def run(self) -> None:
        """A cancellation leaves the process running."""
        while not self._is_told:
            await self._news.wait()
        while True:
            if self._desired is None:
                await self._stop()
                while self._desired is None:
                    await self._news.wait()
            self._folder.mkdir(mode=0o700, exist_ok=True)
            self._silent_since = trio.current_time()
            await wait_any([self._process.run, self._stay_connected, self._wait_until_unwanted])

    async def _stop(self) -> None:
        await self._process.stop()
        self.is_stopped = self._desired is None
        self._changed()

    def remove_directory(self) -> None:
        """Leave nothing in the run directory once the process and the last mount have gone."""
        if self.is_stopped:
            with suppress(OSError):
                (self._folder / SOCKET).unlink(missing_ok=True)
                self._folder.rmdir()

    async def _wait_until_unwanted(self) -> None:
        while self._desired is not None:
            await self._news.wait()

    async def _stay_connected(self) -> None:
        pause = CONNECT_MIN
        while True:
            try:
                with self._connect() as sock:
                    pause = CONNECT_MIN
                    await wait_any([lambda: self._send(sock), lambda: self._receive(sock)])
            except* (OSError, BadMessage) as failures:
                logger.debug("no connection to the storage process reason=%s", leaf_of(failures))
            finally:
                if self.status is not None:
                    self._silent_since = trio.current_time()
                    self._take(None)
            await trio.sleep(pause)
            if trio.current_time() > self._silent_since + CONNECT_MAX:
                pause = min(2 * pause, CONNECT_MAX)

    def _connect(self) -> socket.socket:
        folder = os.open(self._folder, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        try:
            with suppress(PermissionError):
                sock.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, PACKET_BYTES_MAX)
            # unix(7): an address has 108 bytes, a run directory may have more.
            sock.connect(f"/proc/self/fd/{folder}/{SOCKET}")
        except OSError:
            sock.close()
            raise
        finally:
            os.close(folder)
        return sock

    async def _send(self, sock: socket.socket) -> None:
        # A snapshot is of one instant, which a second process cannot have.
        self._unsent = {request for request in self._files if not request.is_snapshot}
        sent = None
        while True:
            try:
                if self._desired is not None and self._desired != sent:
                    sock.send(pack(Request(self._desired)))
                    sent = self._desired
                elif self._unsent:
                    request = next(iter(self._unsent))
                    socket.send_fds(sock, [pack(Request(request))], self._files[request])
                    self._unsent.remove(request)
                else:
                    await self._news.wait()
            except BlockingIOError:
                await trio.lowlevel.wait_writable(sock)

    async def _receive(self, sock: socket.socket) -> None:
        while True:
            await trio.lowlevel.wait_readable(sock)
            if not (packet := sock.recv(PACKET_BYTES_MAX)):
                return
            self._take(unpack_untrusted(Status, packet))

    def _take(self, status: Status | None) -> None:
        if status != self.status:
            self.status = status
            self.copies = {copy.volume: copy for copy in status.copies} if status else {}
            self._changed()
