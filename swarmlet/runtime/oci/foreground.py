"""A process that `run` or `exec` waits for: its signals, its terminal, its exit code. Sync."""

from __future__ import annotations

import errno
import fcntl
import os
import select
import termios
lazy import tty

from swarmlet.runtime import syscalls
from swarmlet.runtime.ministdlib import contextmanager, signal, suppress
from swarmlet.runtime.terminals import keep_open

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import FrameType
    from typing import Any

    from swarmlet.runtime.oci.notifying import Relay

RELAY_BYTES = 64 * 1024
#: Signals that are not for the process: they are about this one.
NOT_FORWARDED = {signal.SIGCHLD, signal.SIGKILL, signal.SIGSTOP, signal.SIGPIPE, signal.SIGURG}
#: A shell's code of a process that a signal has ended.
SIGNALLED = 128


def wait(pid: int, pidfd: int, master: int = -1, notices: Relay | None = None) -> int:
    """Forward signals to the child *pid* until it ends; return its code, as a shell shows it."""

    def forward(number: int, _: FrameType | None) -> None:
        if number == signal.SIGWINCH and master >= 0:
            copy_size(0, master)
            return
        with suppress(ProcessLookupError):
            syscalls.pidfd_send_signal(pidfd, number)

    for number in signal.valid_signals() - NOT_FORWARDED:
        with suppress(OSError, ValueError):
            signal.signal(number, forward)
    with raw_terminal(master):
        if master >= 0:
            relay(master, pidfd, notices)
        if notices:
            notices.follow(pidfd)
        _, status = os.waitpid(pid, 0)
    code = os.waitstatus_to_exitcode(status)
    return SIGNALLED - code if code < 0 else code


def relay(master: int, pidfd: int, notices: Relay | None = None) -> None:
    """Copy between the caller's terminal and *master* until the process has ended."""
    keep_open(master)  # for as long as this process lives
    # A process that waits for its output to be read takes no input, so we must not wait to give it.
    os.set_blocking(master, False)
    typed, has_input = b"", True
    while True:
        poll = select.poll()
        poll.register(pidfd, select.POLLIN)
        poll.register(master, select.POLLIN | (select.POLLOUT if typed else 0))
        if has_input and not typed:
            poll.register(0, select.POLLIN)
        if notices:
            poll.register(notices, select.POLLIN)
        ready = dict(poll.poll())
        if notices and notices.fileno() in ready:
            notices.pass_one()
        try:
            said = _read(master)
        except BlockingIOError:
            if pidfd in ready:  # it had ended before this read, so no more will come
                return
        else:
            if not said:
                return
            while said:
                said = said[os.write(1, said) :]
        if 0 in ready:
            typed = _read(0)
            has_input = bool(typed)
        if typed:
            with suppress(BlockingIOError):
                typed = typed[os.write(master, typed) :]


def _read(source: int) -> bytes:
    try:
        return os.read(source, RELAY_BYTES)
    except OSError as failure:
        if failure.errno == errno.EIO:  # the last user of a terminal has closed it
            return b""
        raise


def copy_size(source: int, target: int) -> None:
    with suppress(OSError):
        fcntl.ioctl(target, termios.TIOCSWINSZ, fcntl.ioctl(source, termios.TIOCGWINSZ, bytes(8)))


@contextmanager
def raw_terminal(master: int) -> Iterator[None]:
    """Have what is typed go to the container as it is, if both ends are terminals."""
    if master < 0 or not os.isatty(0):
        yield
        return
    before: list[Any] = termios.tcgetattr(0)
    tty.setraw(0)
    copy_size(0, master)
    try:
        yield
    finally:
        termios.tcsetattr(0, termios.TCSADRAIN, before)
