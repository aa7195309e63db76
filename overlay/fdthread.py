"""A thread with its own table of file descriptors, for work that must not share the process's.

libnftables waits by select(2), which ends the whole process when its socket has a number beyond
1,023, and a host with some hundred containers has as many descriptors open. Here no other thread
opens any: some low numbers are kept, and one is freed right before the library opens its socket.

The kernel takes 12 ms to close a socket over which rules were changed, but hardly longer for a
hundred of them. So they are closed together, after the answer was given.
"""

from __future__ import annotations

import ctypes
import gc
import os
import signal
import threading
import traceback
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial, wraps

# linux/sched.h, linux/close_range.h, asm-generic/unistd.h (the same number on every machine)
CLONE_FILES = 0x400
CLOSE_RANGE_UNSHARE = 1 << 1
SYS_CLOSE_RANGE = 436
#: Standard input, output and error stay: a library or a log may write to them.
FIRST, LAST = 3, 0xFFFFFFFF
#: Numbers that select(2) can wait for.
SELECT_MAX = 1024
#: Low numbers that are kept: so many sockets of libnftables are open before they are closed.
KEPT = 100

_libc = ctypes.CDLL(None, use_errno=True)
_own = threading.local()


class PrivateDescriptors:
    """The descriptors of one thread. What is pushed on *later* is done after the answer."""

    def __init__(self) -> None:
        if _libc.syscall(SYS_CLOSE_RANGE, FIRST, LAST, CLOSE_RANGE_UNSHARE) < 0:
            # Before Linux 5.9. The copies of higher ones are closed when the thread ends.
            if _libc.unshare(CLONE_FILES) < 0:
                code = ctypes.get_errno()
                raise OSError(code, f"unshare: {os.strerror(code)}", "file descriptors")
            os.closerange(FIRST, SELECT_MAX)
        self.later = ExitStack()
        self._kept: list[int] = []

    def give_low(self) -> None:
        """Have the next descriptor that is opened be one that select(2) can wait for."""
        if not self._kept:
            self.later.close()
            self._kept = [os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC) for _ in range(KEPT)]
        os.close(self._kept.pop())


def apart[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Have *function* run in such a thread, in the network namespace of the caller, who waits.

    Called from such a thread already, it runs there.
    """

    @wraps(function)
    def call(*args: P.args, **named: P.kwargs) -> T:
        if hasattr(_own, "descriptors"):
            return function(*args, **named)
        return run_apart(partial(function, *args, **named))

    return call


def own_descriptors() -> PrivateDescriptors:
    """Return the descriptors of the calling thread, which run_apart() has started."""
    found: PrivateDescriptors = _own.descriptors
    return found


def run_apart[T](work: Callable[[], T]) -> T:
    """Return what *work* returns in a new thread of that kind, or raise what it raises. Blocks."""
    outcome: list[T] = []
    failure: list[BaseException] = []
    answered = threading.Event()

    def body() -> None:
        # In here the collector would close the wrong files, and a signal would not wake the loop.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        with _without_collector, ExitStack() as last:
            try:
                _own.descriptors = PrivateDescriptors()
                last.callback(_own.descriptors.later.close)
                outcome.append(work())
            except BaseException as exc:
                _let_go(exc)
                failure.append(exc)
            answered.set()

    threading.Thread(target=body, name="apart").start()
    answered.wait()
    if failure:
        raise failure[0]
    return outcome[0]


def _let_go(failure: BaseException | None) -> None:
    """Close here what the frames of *failure* still hold.

    The caller's thread would close it by a number that means another file there.
    """
    while failure is not None:
        traceback.clear_frames(failure.__traceback__)
        failure = failure.__cause__ or failure.__context__


class _Collector:
    """Python's garbage collector rests while any thread is in the block."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._users = 0
        self._was_on = False

    def __enter__(self) -> None:
        with self._lock:
            if not self._users:
                self._was_on = gc.isenabled()
                gc.disable()
            self._users += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._users -= 1
            if not self._users and self._was_on:
                gc.enable()


_without_collector = _Collector()
