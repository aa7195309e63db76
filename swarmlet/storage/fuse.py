"""Serves one file of fixed size through /dev/fuse, for a loop device to use. See fuse(4).

The kernel does not repeat a request that a killed server had read. So each request is read straight
into memory that outlives this process, and flushes that wait are noted there too. A successor
begins by doing them again. That is safe because only the newest request can be unfinished, and
because doing one twice in a row has the same effect as doing it once.
"""

from __future__ import annotations

import errno
import mmap
import os
import struct
from typing import Final, Protocol

from swarmlet.storage.control import REQUEST_MEMORY_BYTES, SECTOR_BYTES
from swarmlet.storage.protocol import PAYLOAD_BYTES_MAX, Data

#: Requests that the kernel may have under way, and flushes that may wait.
REQUESTS_MAX = 64

_FORGET, _GETATTR, _SETATTR, _OPEN, _READ, _WRITE, _STATFS, _RELEASE = 2, 3, 4, 14, 15, 16, 17, 18
_FSYNC, _INIT, _INTERRUPT, _DESTROY, _BATCH_FORGET, _FALLOCATE = 20, 26, 36, 38, 42, 43
#: FUSE_ASYNC_READ, FUSE_BIG_WRITES, FUSE_ASYNC_DIO and FUSE_MAX_PAGES.
_INIT_FLAGS = 1 | 1 << 5 | 1 << 15 | 1 << 22
#: FOPEN_DIRECT_IO and FOPEN_PARALLEL_DIRECT_WRITES.
_OPEN_FLAGS = 1 | 1 << 6
#: FALLOC_FL_PUNCH_HOLE and FALLOC_FL_ZERO_RANGE.
_MAKES_ZEROS = 2 | 16

#: The opcode and the id of fuse_in_header, then the offset and the size of a read or a write.
_REQUEST = struct.Struct("<4xIQ32xQI")
_FALLOCATE_IN = struct.Struct("<48xQQI")
_REPLY = struct.Struct("<IiQ")
_WRITE_REPLY = struct.Struct("<IiQI4x")
_WRITE_DATA_AT = 80

# The shared memory, which the next release must be able to read. It begins with words of 64 bits.
_IS_BROKEN: Final = 0
_WAS_SERVED: Final = 1
_SIZE: Final = 2
_FLUSHES: Final = 8  # the ids of the waiting ones, or 0
_REQUEST_AT = 8192 - _WRITE_DATA_AT  # so that the data of a write begins on a page


class Device(Protocol):
    """What the file holds: a Writer or a Snapshot."""

    @property
    def size(self) -> int: ...
    def read(self, offset: int, length: int) -> bytes:
        """Raises BlockingIOError if it is to be repeated when something has happened."""

    def write(self, offset: int, data: Data) -> None: ...
    def trim(self, offset: int, length: int) -> None: ...
    def flush(self) -> int: ...
    def is_flushed(self, position: int) -> bool: ...


class FuseFile:
    """An OSError of the device passes through, and leaves its request for resume()."""

    def __init__(self, fd: int, memory_fd: int) -> None:
        """Takes over *fd*. Raises OSError or ValueError."""
        os.set_blocking(fd, False)
        self.fd = fd
        self.identity = os.fstat(memory_fd).st_ino
        # With its pages present, the kernel finishes copying a request even if we are killed.
        flags = mmap.MAP_SHARED | mmap.MAP_POPULATE
        memory = memoryview(mmap.mmap(memory_fd, REQUEST_MEMORY_BYTES, flags, trackfd=False))
        for at in range(0, len(memory), mmap.PAGESIZE):
            memory[at] = memory[at]
        self._words = memory[:4096].cast("Q")
        self._request = memory[_REQUEST_AT:]
        self.was_served = bool(self._words[_WAS_SERVED])
        self._words[_WAS_SERVED] = 1
        self.is_unmounted = False
        self._device: Device | None = None
        self._waiting: dict[int, int] = {}  # the position of a flush, by the word that has its id
        self._is_read_waiting = False  # it holds the memory, so no other request is read

    def close(self) -> None:
        os.close(self.fd)

    @property
    def is_broken(self) -> bool:
        return bool(self._words[_IS_BROKEN])

    @property
    def is_ready(self) -> bool:
        """Whether serve() may be called."""
        if not self._device:
            return self.is_broken
        return len(self._waiting) < REQUESTS_MAX and not self._is_read_waiting

    def pause(self) -> None:
        """Let requests wait until resume() or fail()."""
        self._device = None

    def resume(self, device: Device) -> None:
        """Serve from *device*, beginning with what was left unfinished."""
        if self.is_broken:
            self.fail()
        elif device is not self._device:
            self._device = device
            self._words[_SIZE] = device.size
            self._waiting = {word: device.flush() for word in self._flush_words()}
            self._handle()
            self.answer_waiting()

    def fail(self) -> None:
        """Answer all I/O with EIO from now on. The file system above holds outdated data."""
        self._words[_IS_BROKEN] = 1
        self._device, self._waiting = None, {}
        for word in self._flush_words():
            self._reply(self._words[word], error=errno.EIO)
            self._words[word] = 0
        self._handle()

    def _flush_words(self) -> list[int]:
        return [word for word in range(_FLUSHES, _FLUSHES + REQUESTS_MAX) if self._words[word]]

    def answer_waiting(self) -> None:
        if self._is_read_waiting and self._device:
            self._handle()
        if self._waiting and (device := self._device):
            for word, position in list(self._waiting.items()):
                if device.is_flushed(position):
                    self._reply(self._words[word])
                    self._words[word] = 0
                    del self._waiting[word]

    def serve(self) -> None:
        """Read and handle one request, if there is one."""
        try:
            os.readinto(self.fd, self._request)
        except BlockingIOError, FileNotFoundError:
            return
        except OSError:
            self.is_unmounted = True
            return
        self._handle()

    def _handle(self) -> None:
        request, device, self._is_read_waiting = self._request, self._device, False
        opcode, unique, offset, length = _REQUEST.unpack_from(request)
        if opcode not in (_WRITE, _FSYNC, _READ, _FALLOCATE):
            self._handle_other(opcode, unique)
        elif device is None:
            self._reply(unique, error=errno.EIO)
        elif opcode == _WRITE:
            if 0 < length <= device.size - offset:
                device.write(offset, request[_WRITE_DATA_AT : _WRITE_DATA_AT + length])
                self._send(_WRITE_REPLY.pack(_WRITE_REPLY.size, 0, unique, length))
            else:
                self._reply(unique, error=errno.ENOSPC)
        elif opcode == _FSYNC:
            self._flush(device, unique)
        elif opcode == _READ:
            try:
                data = device.read(offset, max(0, min(length, device.size - offset)))
            except BlockingIOError:
                self._is_read_waiting = True
                return
            except OSError:
                self._reply(unique, error=errno.EIO)  # one bad sector, as on any disk
            else:
                self._reply(unique, data)
        else:
            offset, length, mode = _FALLOCATE_IN.unpack_from(request)
            if mode & _MAKES_ZEROS and (length := min(length, device.size - offset)) > 0:
                device.trim(offset, length)
            self._reply(unique, error=0 if mode & _MAKES_ZEROS else errno.EOPNOTSUPP)
        request[4] = 0  # the opcode: this request is finished

    def _flush(self, device: Device, unique: int) -> None:
        if self._waiting and any(self._words[word] == unique for word in self._waiting):
            return  # the previous process was killed just after it had noted this one
        position = device.flush()
        if device.is_flushed(position):
            self._reply(unique)
            return
        word = _FLUSHES
        while word in self._waiting:
            word += 1
        self._words[word], self._waiting[word] = unique, position

    def _handle_other(self, opcode: int, unique: int) -> None:
        if opcode in (_GETATTR, _SETATTR):  # valid for no time, so that stat(2) shows growth
            if self._device:
                self._words[_SIZE] = self._device.size
            size = self._words[_SIZE]
            attributes = (1, size, size // 512, 0o100600, 1, SECTOR_BYTES)
            self._reply(unique, struct.pack("<16x3Q36x2I12xI4x", *attributes))
        elif opcode == _INIT:
            limits = (REQUESTS_MAX, REQUESTS_MAX, PAYLOAD_BYTES_MAX, 1)
            pages = PAYLOAD_BYTES_MAX // mmap.PAGESIZE
            self._reply(unique, struct.pack("<4I2H2IH34x", 7, 31, 0, _INIT_FLAGS, *limits, pages))
        elif opcode == _OPEN:
            self._reply(unique, struct.pack("<8xI4x", _OPEN_FLAGS))
        elif opcode == _STATFS:  # the loop device takes the granularity of discards from it
            self._reply(unique, struct.pack("<40x3I28x", SECTOR_BYTES, 255, SECTOR_BYTES))
        elif opcode in (_RELEASE, _DESTROY):
            self._reply(unique)
        elif opcode not in (0, _FORGET, _INTERRUPT, _BATCH_FORGET):
            self._reply(unique, error=errno.ENOSYS)

    def _reply(self, unique: int, data: bytes = b"", error: int = 0) -> None:
        self._send(_REPLY.pack(_REPLY.size + len(data), -error, unique), data)

    def _send(self, *parts: bytes) -> None:
        try:
            os.writev(self.fd, parts)
        except OSError:
            return  # the previous process had answered already, or the file is unmounted
