"""Connections for modules of WASI 0.1 that accept them (`sock_accept`).

The engine's library has no sockets for such modules. So the functions for them are made here, and
those for all descriptors are parted: the listening socket, number 3 as programs expect it, and what
it has accepted are ours, all others the engine's. As the engine finds the memory to work on by
the module that calls it, that part is a module, too (`SPLIT`). It needs the memory of the program,
which needs its functions: they are called by a table (`TABLE`) that is filled in the end.
"""

from __future__ import annotations

import errno
import select
import socket
import struct
import time
from functools import partial
from typing import NamedTuple

import wasmtime

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, TypeAlias

    Call: TypeAlias = Callable[..., int | None]

WASI = "wasi_snapshot_preview1"
#: The listening socket, and the first number of those that it accepts: the engine counts from 4 on.
LISTENER, FIRST = 3, 1 << 20
CONNECTIONS_MAX = 1000
#: The functions for all descriptors that a program uses for sockets, with the number of arguments.
SHARED = {
    "fd_read": 4,
    "fd_write": 4,
    "fd_close": 1,
    "fd_fdstat_get": 2,
    "fd_fdstat_set_flags": 2,
    "fd_filestat_get": 2,
    "fd_prestat_get": 2,
}
#: Numbers of WASI 0.1 (witx/typenames.witx): errors,
SUCCESS, BAD_DESCRIPTOR, FAULT, INPUT_OUTPUT, TOO_MANY = 0, 8, 21, 29, 33
ERRORS = {
    errno.EAGAIN: 6,
    errno.ECONNABORTED: 13,
    errno.ECONNRESET: 15,
    errno.EINTR: 27,
    errno.EINVAL: 28,
    errno.ENOTCONN: 53,
    errno.EPIPE: 64,
}
#: kinds of files and of what is opened before the start, flags, events, and clocks.
SOCKET_STREAM, OTHER_THAN_FOLDER, NONBLOCK = 6, 1, 4
CLOCK, READ, WRITE, HANGUP, ABSOLUTE = 0, 1, 2, 1, 1
REALTIME = 0
SUBSCRIPTION_BYTES = 48
_EVENT = struct.Struct("<QHB5xQH6x")


def _signature(count: int) -> str:
    return f"(param{' i32' * count}) (result i32)"


def _arguments(count: int) -> str:
    return " ".join(f"(local.get {place})" for place in range(count))


TABLE = (
    f"""(module (table (export "table") {len(SHARED)} funcref)
"""
    + "\n".join(
        f'(func (export "{name}") {_signature(count)} (call_indirect {_signature(count)}'
        f" {_arguments(count)} (i32.const {place})))"
        for place, (name, count) in enumerate(SHARED.items())
    )
    + ")"
)

SPLIT = (
    f"""(module
(import "program" "memory" (memory 0)) (export "memory" (memory 0))
(import "table" "table" (table {len(SHARED)} funcref))
"""
    + "\n".join(
        f'(import "engine" "{name}" (func $engine_{name} {_signature(count)}))'
        f'(import "ours" "{name}" (func $our_{name} {_signature(count)}))'
        for name, count in SHARED.items()
    )
    + "".join(
        f"""
(func ${name} {_signature(count)}
  (if (result i32)
    (i32.or (i32.eq (local.get 0) (i32.const {LISTENER}))
      (i32.ge_u (local.get 0) (i32.const {FIRST})))
    (then (call $our_{name} {_arguments(count)}))
    (else (call $engine_{name} {_arguments(count)}))))"""
        for name, count in SHARED.items()
    )
    + f"\n(elem (i32.const 0) {' '.join(f'${name}' for name in SHARED)}))"
)


class Subscription(NamedTuple):
    """What a program waits for: a moment of the kernel's clock, or a descriptor of the kernel's."""

    word: int  # by which the program knows it
    kind: int
    number: int | None = None
    mask: int = 0
    due: int | None = None


class Sockets:
    """The descriptors of one program that are not the engine's."""

    def __init__(
        self, engine: wasmtime.Engine, store: wasmtime.Store, listener: socket.socket
    ) -> None:
        self._engine, self._store = engine, store
        self._began = time.monotonic_ns()  # the engine's clock begins with the store
        self._sockets = {LISTENER: listener}
        self._next = FIRST
        self._listener_is_known = False
        self._memory: Any = None

    def instantiate(self, linker: wasmtime.Linker, module: wasmtime.Module) -> wasmtime.Instance:
        """Return *module* with these functions. Raises WasmtimeError."""
        store, number = self._store, wasmtime.ValType.i32()
        linker.allow_shadowing = True
        own: dict[str, tuple[Call, int]] = {
            "sock_accept": (self._accept, 3),
            "sock_recv": (self._receive, 6),
            "sock_send": (self._send, 5),
            "sock_shutdown": (self._shut_down, 2),
            "poll_oneoff": (self._poll, 4),
        }
        for name, (call, count) in own.items():
            kind = wasmtime.FuncType([number] * count, [number])
            linker.define_func(WASI, name, kind, partial(self._answer, call))
        table = wasmtime.Instance(store, self._compile(TABLE), [])
        parts = wasmtime.Linker(self._engine)
        parts.define_instance(store, "table", table)
        for name, count in SHARED.items():
            kind = wasmtime.FuncType([number] * count, [number])
            parts.define_func("ours", name, kind, partial(self._answer, getattr(self, f"_{name}")))
            parts.define(store, "engine", name, linker.get(store, WASI, name))
            linker.define(store, WASI, name, table.exports(store)[name])
        program = linker.instantiate(store, module)
        self._memory = program.exports(store).get("memory")
        if not isinstance(self._memory, wasmtime.Memory):
            raise wasmtime.WasmtimeError("it does not export its memory")
        parts.define(store, "program", "memory", self._memory)
        parts.instantiate(store, self._compile(SPLIT))
        return program

    def _compile(self, text: str) -> wasmtime.Module:
        return wasmtime.Module(self._engine, text)

    def _answer(self, call: Call, *numbers: int) -> int:
        """Run one function of WASI: its numbers have no signs, and it answers with an error's."""
        words = [number & 0xFFFFFFFF for number in numbers]
        view = memoryview(self._memory.get_buffer_ptr(self._store)).cast("B")
        try:
            return call(view, *words) or SUCCESS
        except KeyError:
            return BAD_DESCRIPTOR
        except struct.error, IndexError:
            return FAULT
        except OSError as exc:
            return ERRORS.get(exc.errno or 0, INPUT_OUTPUT)

    # For sockets alone.

    def _accept(self, view: memoryview, fd: int, flags: int, result: int) -> int | None:
        if len(self._sockets) > CONNECTIONS_MAX:
            return TOO_MANY
        stream, _ = self._sockets[fd].accept()
        stream.setblocking(not flags & NONBLOCK)
        self._sockets[self._next] = stream
        struct.pack_into("<I", view, result, self._next)
        self._next += 1
        return None

    def _receive(
        self, view: memoryview, fd: int, parts: int, count: int, flags: int, size: int, out: int
    ) -> None:
        # Its flags are the kernel's of two others: peek, and wait for all.
        kernels = (socket.MSG_PEEK if flags & 1 else 0) | (socket.MSG_WAITALL if flags & 2 else 0)
        got = self._sockets[fd].recvmsg_into(_buffers(view, parts, count), 0, kernels)[0]
        struct.pack_into("<I", view, size, got)
        struct.pack_into("<H", view, out, 0)

    def _send(
        self, view: memoryview, fd: int, parts: int, count: int, flags: int, size: int
    ) -> None:
        sent = self._sockets[fd].sendmsg(_buffers(view, parts, count), (), socket.MSG_NOSIGNAL)
        struct.pack_into("<I", view, size, sent)

    def _shut_down(self, view: memoryview, fd: int, how: int) -> None:
        ways = {1: socket.SHUT_RD, 2: socket.SHUT_WR, 3: socket.SHUT_RDWR}
        if how not in ways:
            raise OSError(errno.EINVAL, "")
        self._sockets[fd].shutdown(ways[how])

    # For all descriptors.

    def _fd_read(self, view: memoryview, fd: int, parts: int, count: int, size: int) -> None:
        got = self._sockets[fd].recvmsg_into(_buffers(view, parts, count))[0]
        struct.pack_into("<I", view, size, got)

    def _fd_write(self, view: memoryview, fd: int, parts: int, count: int, size: int) -> None:
        self._send(view, fd, parts, count, 0, size)

    def _fd_close(self, view: memoryview, fd: int) -> None:
        self._sockets.pop(fd).close()

    def _fd_fdstat_get(self, view: memoryview, fd: int, result: int) -> None:
        """A program that asks for the listening socket's flags finds one that never waits.

        Go leaves a descriptor as it is, and with one that waits all of the program would. Small
        programs in C only accept, and have to wait.
        """
        if fd == LISTENER and not self._listener_is_known:
            self._listener_is_known = True
            self._sockets[fd].setblocking(False)
        flags = 0 if self._sockets[fd].getblocking() else NONBLOCK
        everything = (1 << 64) - 1
        struct.pack_into("<BxH4xQQ", view, result, SOCKET_STREAM, flags, everything, everything)

    def _fd_fdstat_set_flags(self, view: memoryview, fd: int, flags: int) -> None:
        self._listener_is_known |= fd == LISTENER
        self._sockets[fd].setblocking(not flags & NONBLOCK)

    def _fd_filestat_get(self, view: memoryview, fd: int, result: int) -> None:
        self._sockets[fd].fileno()
        struct.pack_into("<QQB7xQQQQQ", view, result, 0, fd, SOCKET_STREAM, 1, 0, 0, 0, 0)

    def _fd_prestat_get(self, view: memoryview, fd: int, result: int) -> int | None:
        """Programs look for directories from 3 on, until there is no such descriptor."""
        if fd != LISTENER:
            return BAD_DESCRIPTOR
        struct.pack_into("<BxxxI", view, result, OTHER_THAN_FOLDER, 0)
        return None

    # Waiting.

    def _poll(self, view: memoryview, wanted: int, events: int, count: int, found: int) -> None:
        """Wait for the first of several things."""
        now = time.monotonic_ns()
        places = range(wanted, wanted + count * SUBSCRIPTION_BYTES, SUBSCRIPTION_BYTES)
        asked = [self._read_subscription(view, place, now) for place in places]
        masks: dict[int, int] = {}
        for one in asked:
            if one.number is not None:
                masks[one.number] = masks.get(one.number, 0) | one.mask
        poll = select.poll()
        for number, mask in masks.items():
            poll.register(number, mask)
        due = min((one.due for one in asked if one.due is not None), default=None)
        happened = dict(poll.poll(None if due is None else max(0, due - now) / 1e6))
        now, told = time.monotonic_ns(), 0
        for one in asked:
            mask = happened.get(one.number, 0) if one.number is not None else 0
            if mask & (one.mask | select.POLLHUP | select.POLLERR) or (one.due or now + 1) <= now:
                hung_up = HANGUP if mask & select.POLLHUP else 0
                event = one.word, SUCCESS, one.kind, 1 if mask else 0, hung_up
                _EVENT.pack_into(view, events + told * _EVENT.size, *event)
                told += 1
        struct.pack_into("<I", view, found, told)

    def _read_subscription(self, view: memoryview, place: int, now: int) -> Subscription:
        """Read a `subscription`. Raises KeyError for a descriptor that is not there."""
        word, kind = struct.unpack_from("<QB", view, place)
        number, due = struct.unpack_from("<I4xQ", view, place + 16)
        if kind == CLOCK:
            (flags,) = struct.unpack_from("<H", view, place + 40)
            began = now if not flags & ABSOLUTE else self._began
            if flags & ABSOLUTE and number == REALTIME:
                began = now - time.time_ns()
            return Subscription(word, kind, due=began + due)
        mask = select.POLLIN if kind == READ else select.POLLOUT
        if LISTENER < number < FIRST:
            return Subscription(
                word, kind, due=now
            )  # a file of the engine's: there is nothing to wait for
        if number >= LISTENER:
            number = self._sockets[number].fileno()
        return Subscription(word, kind, number, mask)


def _buffers(view: memoryview, place: int, count: int) -> list[memoryview]:
    pairs = (struct.unpack_from("<II", view, place + 8 * one) for one in range(count))
    return [view[start : start + size] for start, size in pairs]
