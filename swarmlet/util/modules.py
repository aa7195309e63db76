"""Runs a Python module once, in a process of its own, so that the daemon never loads its code."""

from __future__ import annotations

import math
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from subprocess import PIPE
from typing import NamedTuple

import trio

from swarmlet.util.waiting import Stopped, run_until

#: Seconds between SIGINT and SIGKILL. restic removes its lock from the repository in that time.
STOP_SECONDS = 2.0


class ModuleFailed(Exception):
    """It could not be started, or has not ended in time."""


class Finished(NamedTuple):
    code: int
    stdout: bytes
    stderr: str

    @property
    def last_error(self) -> str:
        """The last line of its standard error, which is the message of a traceback."""
        return self.stderr.strip().rpartition("\n")[2]


async def run_module(
    module: str,
    *arguments: str,
    stdin: bytes = b"",
    seconds: float = math.inf,
    env: Mapping[str, str] | None = None,
) -> Finished:
    """Secrets belong into *stdin*. A cancellation ends its children too. Raises ModuleFailed."""
    with trio.move_on_after(seconds):
        try:
            done = await trio.run_process(
                # -P: the working directory may have modules that are not ours.
                [sys.executable, "-Pm", module, *arguments],
                stdin=stdin,
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                env=env,
                start_new_session=True,
                deliver_cancel=_stop,
            )
        except OSError as exc:
            raise ModuleFailed(f"its process cannot be started: {exc.strerror}") from exc
        return Finished(done.returncode, done.stdout, done.stderr.decode(errors="replace"))
    raise ModuleFailed(f"no answer within {seconds:g} seconds")


async def feed_module(
    module: str, *arguments: str, feed: Callable[[trio.abc.SendStream], Awaitable[object]]
) -> int:
    """Return the exit code of a module to whose standard input *feed* writes while it runs.

    It writes to the daemon's log. Unlike a helper process, it is killed by a cancellation.
    """
    command = [sys.executable, "-Pm", module, *arguments]
    process = await trio.lowlevel.open_process(command, stdin=PIPE, start_new_session=True)
    assert process.stdin is not None
    try:
        with suppress(Stopped, trio.BrokenResourceError):
            await run_until(partial(feed, process.stdin), process.wait)
        return await process.wait()
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        with trio.CancelScope(shield=True):
            await process.stdin.aclose()
            await process.wait()


async def _stop(process: trio.Process) -> None:
    with suppress(ProcessLookupError):
        try:
            os.killpg(process.pid, signal.SIGINT)
            await trio.sleep(STOP_SECONDS)  # Trio cancels this when the process has ended
        finally:
            os.killpg(process.pid, signal.SIGKILL)
