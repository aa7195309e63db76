"""Waiting for changes in folders, with one instance of inotify(7) for all who wait. Trio.

A stock kernel gives root 128 instances, for systemd and the containers, too. There is no task of
its own: one of those who wait reads for all, and hands that on when it leaves.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import trio

from swarmlet.runtime import syscalls

#: How often a folder is looked at when the kernel has no instance or no watch left.
POLL_SECONDS = 0.25
#: Watch, mask, cookie, and the length of the name that follows.
_EVENT = struct.Struct("iIII")
#: In the place of a watch: events were lost.
_OVERFLOW = -1
_MASK = (
    syscalls.IN_MODIFY
    | syscalls.IN_CREATE
    | syscalls.IN_MOVED_FROM
    | syscalls.IN_MOVED_TO
    | syscalls.IN_DELETE_SELF
)


class Watch:
    """One task's eye on a folder."""

    def __init__(self, shared: _Instance, folder: str) -> None:
        self._shared = shared
        self.folder = folder
        self.number: int | None = None  # the kernel's, while that watches
        self.has_changed = False
        self.asleep = trio.lowlevel.ParkingLot()

    async def wait(self) -> None:
        """Return when the folder may have changed since the last return, or since the beginning."""
        shared = self._shared
        try:
            await trio.lowlevel.checkpoint()
            while not self.has_changed:
                if self.number is None:
                    await trio.sleep(POLL_SECONDS)
                    break
                await (shared.sleep(self) if shared.is_read else shared.read())
        finally:
            shared.hand_on()
        self.has_changed = False
        shared.add(self)


class _Instance:
    def __init__(self) -> None:
        self.users = 0
        self.is_read = False
        self._fd = -1
        self._watches: dict[int, set[Watch]] = {}
        self._sleepers: dict[Watch, None] = {}

    def add(self, watch: Watch) -> None:
        """Have the kernel watch, if it can."""
        if watch.number is None:
            with suppress(OSError):
                self._fd = self._fd if self._fd >= 0 else syscalls.inotify()
                watch.number = syscalls.add_watch(self._fd, watch.folder, _MASK)
                self._watches.setdefault(watch.number, set()).add(watch)

    def remove(self, watch: Watch) -> None:
        number, watch.number = watch.number, None
        if number is not None:
            self._watches[number].remove(watch)
            if not self._watches[number]:
                del self._watches[number]
                syscalls.remove_watch(self._fd, number)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    async def sleep(self, watch: Watch) -> None:
        self._sleepers[watch] = None
        try:
            await watch.asleep.park()
        finally:
            del self._sleepers[watch]

    def hand_on(self) -> None:
        if not self.is_read and self._sleepers:
            next(iter(self._sleepers)).asleep.unpark()

    async def read(self) -> None:
        self.is_read = True
        try:
            await trio.lowlevel.wait_readable(self._fd)
        finally:
            self.is_read = False
        with suppress(BlockingIOError):
            numbers = set(_numbers(os.read(self._fd, 64 * 1024)))
            for number in list(self._watches) if _OVERFLOW in numbers else numbers:
                for watch in list(self._watches.get(number, ())):
                    if watch.has_changed:  # its reader is slow: further news would only cost time
                        self.remove(watch)
                    watch.has_changed = True
                    watch.asleep.unpark()


def _numbers(events: bytes) -> Iterator[int]:
    offset = 0
    while offset < len(events):
        number, _, _, length = _EVENT.unpack_from(events, offset)
        offset += _EVENT.size + length
        yield number


_INSTANCE: trio.lowlevel.RunVar[_Instance] = trio.lowlevel.RunVar("inotify")


@contextmanager
def watching(folder: str) -> Iterator[Watch]:
    """Give what waits for files of *folder* to be written, made or moved, or for its removal."""
    shared = _INSTANCE.get(_Instance())
    _INSTANCE.set(shared)
    watch = Watch(shared, folder)
    shared.users += 1
    try:
        shared.add(watch)
        yield watch
    finally:
        shared.remove(watch)
        shared.users -= 1
        if not shared.users:
            shared.close()
