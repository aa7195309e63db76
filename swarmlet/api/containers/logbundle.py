"""The logs of many tasks on one stream, from their node to the manager: the words, and the node.

A stream for each would cost a handshake, and buffers that nobody can make smaller. Here the manager
numbers the logs that it asks for, and says of each how much it has taken. The node sends no more of
a log while WINDOW_BYTES of it are not taken, so a manager can always read on, and a log that waits
in its merge holds up no other. The manager's side is api/cluster/nodelogs.py.
"""

from __future__ import annotations

import struct
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from enum import IntEnum
from itertools import count
from typing import TypeAlias

import trio

from swarmlet.api.containers.logoptions import LogOptions, parse_log_options
from swarmlet.api.http.call import ENDED
from swarmlet.api.http.router import as_api_error
from swarmlet.http.exchange import ApiError, Query, Request
from swarmlet.util.waiting import Notifier

#: Kind, number of the log, and the length of what follows.
HEAD = struct.Struct(">BII")
MESSAGE_BYTES_MAX = 128 * 1024
RECEIVE_BYTES = 64 * 1024
#: Of one log. The message that passes it is sent whole.
WINDOW_BYTES = 4096
#: Open at once on one stream: more than the sources of a call.
LOGS_MAX = 2048
BEAT_SECONDS = 1.0
#: Logs that begin in one round of the loop, each with a thread.
OPENED_AT_ONCE = 8

#: Yields the log of a task in the frames of write_runs().
ReadTask: TypeAlias = Callable[[str, LogOptions], AsyncGenerator[bytes]]


class Kind(IntEnum):
    """Of a message. One that is not known is passed over."""

    # From the manager.
    OPEN = 1  # the id of a task, "?", and the query
    TAKEN = 2  # how many bytes, big endian
    CLOSE = 3
    # From the node.
    DATA = 4
    END = 5  # nothing at the log's proper end, else why not
    ABSENT = 6  # an end, too: there is no container of the task
    BEAT = 7  # to a manager that has a time limit: the node is at work


def end_by(exc: Exception, request: Request) -> tuple[Kind, str]:
    """How a log ends whose reading raised *exc*, and why: never "", which is its proper end."""
    error = as_api_error(exc, request)
    return Kind.ABSENT if error.status == 404 else Kind.END, str(error) or type(exc).__name__


class Bundle:
    """One end of the stream. To send never waits: the windows bound what is not sent yet."""

    def __init__(self) -> None:
        self._unsent: list[bytes] = []
        self._more = Notifier()
        self._rest = bytearray()

    def send(self, kind: Kind, number: int = 0, data: bytes = b"") -> None:
        if not self._unsent:
            self._more.ring()
        self._unsent += HEAD.pack(kind, number, len(data)), data

    async def write_to(self, stream: trio.abc.SendStream) -> None:
        """Write what is sent until the stream breaks, which its reader notices as well."""
        with suppress(*ENDED):
            while True:
                if not self._unsent:
                    await self._more.wait()
                data, self._unsent = b"".join(self._unsent), []
                await stream.send_all(data)
                del data

    def feed(self, data: bytes | bytearray) -> list[tuple[int, int, bytes]]:
        """Return the messages that *data* completes. Raises ValueError."""
        rest, start, messages = self._rest, 0, []
        rest += data
        while len(rest) - start >= HEAD.size:
            kind, number, length = HEAD.unpack_from(rest, start)
            if length > MESSAGE_BYTES_MAX:
                raise ValueError(f"a message of {length} bytes")
            end = start + HEAD.size + length
            if end > len(rest):
                break
            messages.append((kind, number, bytes(rest[start + HEAD.size : end])))
            start = end
        del rest[:start]
        return messages


class _Sending:
    """One log on its way."""

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.untaken = 0
        self.asleep = trio.lowlevel.ParkingLot()


class BundledLogs:
    """The node's side of one stream."""

    def __init__(self, request: Request, read: ReadTask) -> None:
        self._request = request
        self._has_beats = request.query.flag("beats")
        self._read = read
        self._bundle = Bundle()
        self._open: dict[int, _Sending] = {}

    async def serve(self, stream: trio.abc.Stream) -> None:
        """Return when the manager has closed *stream*. Raises ApiError."""
        opened = count(1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._bundle.write_to, stream)
            if self._has_beats:
                nursery.start_soon(self._beat)
            while data := await stream.receive_some(RECEIVE_BYTES):
                try:
                    messages = self._bundle.feed(data)
                except ValueError as exc:
                    raise ApiError(400, str(exc)) from None
                for kind, number, said in messages:
                    sending = self._open.get(number)
                    if sending is None:
                        if kind == Kind.OPEN:
                            self._start(nursery, number, said)
                            if next(opened) % OPENED_AT_ONCE == 0:
                                await trio.lowlevel.checkpoint()
                    elif kind == Kind.TAKEN:
                        sending.untaken -= int.from_bytes(said, "big")
                        sending.asleep.unpark()
                    elif kind == Kind.CLOSE:
                        sending.scope.cancel()
            nursery.cancel_scope.cancel()

    async def _beat(self) -> None:
        while True:
            await trio.sleep(BEAT_SECONDS)
            self._bundle.send(Kind.BEAT)

    def _start(self, nursery: trio.Nursery, number: int, asked: bytes) -> None:
        if len(self._open) >= LOGS_MAX:
            self._bundle.send(Kind.END, number, b"it reads %d logs already" % LOGS_MAX)
            return
        self._open[number] = _Sending()
        nursery.start_soon(self._answer, number, asked.decode(errors="replace"))

    async def _answer(self, number: int, asked: str) -> None:
        """Send one log and its end. What goes wrong with it is said, and harms no other."""
        id_, _, query = asked.partition("?")
        try:
            with self._open[number].scope:
                await self._send(number, self._read(id_, parse_log_options(Query(query))))
                self._bundle.send(Kind.END, number)
        except Exception as exc:
            kind, why = end_by(exc, self._request)
            self._bundle.send(kind, number, why.encode(errors="replace")[:MESSAGE_BYTES_MAX])
        finally:
            del self._open[number]

    async def _send(self, number: int, log: AsyncGenerator[bytes]) -> None:
        sending = self._open[number]
        async with aclosing(log):
            async for text in log:
                while text:
                    data, text = text[:MESSAGE_BYTES_MAX], text[MESSAGE_BYTES_MAX:]
                    self._bundle.send(Kind.DATA, number, data)
                    sending.untaken += len(data)
                    del data  # hundreds wait here
                    while sending.untaken >= WINDOW_BYTES:
                        await sending.asleep.park()
