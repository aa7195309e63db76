"""Supervises a long-lived helper process of the daemon, such as the storage process.

A helper process is a Python module that runs in a session of its own and writes to the daemon's
standard error. It ends in order on SIGTERM.

| event | what happens |
| --- | --- |
| the daemon ends or crashes | the process runs on, and the next daemon adopts it |
| the process ends | the daemon starts another, at once unless that keeps happening |
| it ends while no daemon runs | the next daemon starts another |
| the release or the command changes | the next daemon stops it and starts another |

Whatever must outlive the process itself, such as a listening socket, belongs into the zygote's
store (fdstore.py). <run directory>/helpers/<name> identifies the process, and nothing is written
anywhere else.

A program that hands over is not stopped for another release or command. The new process starts
beside it, finds it by predecessors(), and ends it. Until then it is recorded as <name>.<pid>.
"""

from __future__ import annotations

import json
import logging
import os
import select
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import trio

from swarmlet import VERSION
from swarmlet.files.durable import write_atomically
from swarmlet.runtime import syscalls
from swarmlet.runtime.pids import is_same_process, start_ticks
from swarmlet.util.backoff import Backoff
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

FOLDER = "helpers"
#: Seconds before the restart of a process that has failed at its start: doubled each time.
BACKOFF_MIN, BACKOFF_MAX = 0.05, 5.0
#: A process that has run for so many seconds did not fail at its start.
STEADY_SECONDS = 2.0
#: Seconds to wait for a killed process, which may hang in the kernel.
KILL_SECONDS = 10.0
#: The shell waits for a line before it executes the program. If the daemon dies before it has
#: recorded the process, no line comes, so no process runs that the next daemon would not find.
_GATE = 'read -r _ && exec "$@" </dev/null'

_PREDECESSORS = "SWARMLET_PREDECESSORS"


@dataclass(frozen=True, slots=True)
class Program:
    """`python -m module arguments`. One process of each *name* runs for a run directory."""

    name: str
    module: str
    arguments: tuple[str, ...] = ()
    #: Seconds between SIGTERM and SIGKILL.
    stop_seconds: float = 10.0
    #: As in proc_pid_oom_score_adj(5): -1000 exempts it from the OOM killer.
    oom_score_adj: int = 0
    hands_over: bool = False


@dataclass(frozen=True, slots=True)
class _Process:
    pid: int
    start_ticks: int
    #: The release and the command that it was started with.
    identity: list[str]


class HelperProcess:
    """The process of one program. Only one call of `run` or `stop` may be under way at a time."""

    def __init__(self, run_dir: Path, program: Program) -> None:
        self._program = program
        self._path = run_dir / FOLDER / program.name
        # -P: the working directory may have modules that are not ours.
        self._command = [sys.executable, "-Pm", program.module, *program.arguments]
        self._identity = [VERSION, sys.version, *self._command]

    @property
    def pid(self) -> int | None:
        """The process that was started last, by any daemon, unless it has been reaped."""
        process = _find(self._path)
        return process.pid if process else None

    async def run(self) -> None:
        """Keep a process running until cancelled, which leaves it running."""
        process = _find(self._path) if self._program.hands_over else None
        if process is not None and process.identity != self._identity:
            with suppress(OSError):  # then it is stopped first
                self._path.rename(f"{self._path}.{process.pid}")
        async with trio.open_nursery() as nursery:
            for path in self._replaced():
                nursery.start_soon(_forget_when_ended, path)
            await self._keep_running()

    def _replaced(self) -> list[Path]:
        return list(self._path.parent.glob(f"{self._path.name}.[0-9]*"))

    async def _keep_running(self) -> None:
        backoff = Backoff(BACKOFF_MIN, BACKOFF_MAX)
        while True:
            began = trio.current_time()
            try:
                process = await self._adopt() or self._start()
                with _opened(process) as pidfd:
                    if pidfd is not None:
                        await trio.lowlevel.wait_readable(pidfd)
                reason = _reap(process)
            except OSError as exc:  # no memory or no descriptors, for example
                reason = str(exc)
            logger.warning("helper process ended name=%s reason=%s", self._program.name, reason)
            if trio.current_time() - began >= STEADY_SECONDS:
                backoff.reset()
            else:
                await backoff.sleep()

    async def stop(self) -> None:
        """End the process if there is one, whichever daemon has started it. Raises OSError."""
        for path in (self._path, *self._replaced()):
            if (process := _find(path)) is not None:
                with _opened(process) as pidfd:
                    if pidfd is not None and not await self._end(pidfd):
                        raise OSError(f"the process {process.pid} does not end after SIGKILL")
                _reap(process)
                logger.info("helper process stopped name=%s", self._program.name)
            path.unlink(missing_ok=True)
        with suppress(OSError):  # other programs run
            self._path.parent.rmdir()

    async def _end(self, pidfd: int) -> bool:
        steps = (signal.SIGTERM, self._program.stop_seconds), (signal.SIGKILL, KILL_SECONDS)
        for number, seconds in steps:
            with suppress(ProcessLookupError):
                syscalls.pidfd_send_signal(pidfd, number)
            with trio.move_on_after(seconds):
                await trio.lowlevel.wait_readable(pidfd)
                return True
        return False

    async def _adopt(self) -> _Process | None:
        """Return the running process; one of another release or command is stopped instead."""
        process = _find(self._path)
        if process is None:
            return None
        if process.identity != self._identity:
            await self.stop()
            return None
        with _opened(process) as pidfd:
            if pidfd is None or _has_ended(pidfd):
                _reap(process)
                return None
        logger.info("helper process adopted name=%s pid=%d", self._program.name, process.pid)
        return process

    def _start(self) -> _Process:
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        # With NOTIFY_SOCKET the process would pass for the daemon to systemd.
        environment = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
        if replaced := [(one.start_ticks, one.pid) for one in map(_find, self._replaced()) if one]:
            environment[_PREDECESSORS] = json.dumps(sorted(replaced, reverse=True))
        gate, opener = os.pipe2(os.O_CLOEXEC)
        try:
            child = subprocess.Popen(
                ["/bin/sh", "-c", _GATE, "sh", *self._command],
                stdin=gate,
                stdout=2,
                start_new_session=True,
                env=environment,
            )
            pid, child.returncode = child.pid, 0  # from here on it is followed as an adopted one is
            try:
                process = _Process(pid, start_ticks(pid), self._identity)
                record = json.dumps([pid, process.start_ticks, process.identity])
                write_atomically(self._path, record.encode(), sync=False)
                with suppress(PermissionError):  # to lower it takes CAP_SYS_RESOURCE
                    Path(f"/proc/{pid}/oom_score_adj").write_text(str(self._program.oom_score_adj))
                os.write(opener, b"\n")
            except OSError:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
                raise
        finally:
            os.close(gate)
            os.close(opener)
        logger.info("helper process started name=%s pid=%d", self._program.name, pid)
        return process


async def supervise(
    run_dir: Path,
    program: Program,
    arguments: Callable[[], tuple[str, ...] | None],
    wait_changed: Callable[[], Awaitable[object]],
    stop: Callable[[], Awaitable[object]],
) -> None:
    """Keep *program* running with the present *arguments*, until cancelled.

    Other arguments restart it. With () it is stopped by *stop*, and None changes nothing: while it
    is not known what is wanted, a process that runs stays.
    """
    while True:
        current = arguments()
        async with trio.open_nursery() as nursery:
            if current:
                nursery.start_soon(HelperProcess(run_dir, replace(program, arguments=current)).run)
            elif current is not None:
                await stop()
            while arguments() in (current, None):
                await wait_changed()
            nursery.cancel_scope.cancel()


def was_started(run_dir: Path, name: str) -> bool:
    """Whether any daemon has started the helper process of that name, and none has stopped it."""
    return (run_dir / FOLDER / name).exists()


async def stop_helper(run_dir: Path, name: str) -> None:
    """End the helper process of that name if there is one. A failure is only logged."""
    try:
        await HelperProcess(run_dir, Program(name, "")).stop()
    except OSError as exc:
        logger.warning("helper process not stopped name=%s reason=%s", name, exc)


def running_helpers(run_dir: Path) -> list[int]:
    """Return the pids of the helper processes of *run_dir*."""
    return [process.pid for path in run_dir.glob(f"{FOLDER}/[!.]*") if (process := _find(path))]


def predecessors() -> Iterator[tuple[int, int]]:
    """In a helper process: yield the pid and a pidfd of each that it replaces, the newest first."""
    for ticks, pid in json.loads(os.environ.get(_PREDECESSORS, "[]")):
        with _opened(_Process(pid, ticks, [])) as pidfd:
            if pidfd is not None and not _has_ended(pidfd):
                yield pid, pidfd


async def _forget_when_ended(path: Path) -> None:
    with suppress(OSError):
        if (process := _find(path)) is not None:
            with _opened(process) as pidfd:
                if pidfd is not None:
                    await trio.lowlevel.wait_readable(pidfd)
            _reap(process)
        path.unlink()  # noqa: ASYNC240 (in memory)


def _find(path: Path) -> _Process | None:
    try:
        process = _Process(*json.loads(path.read_bytes())[:3])
    except FileNotFoundError, ValueError, TypeError:
        return None
    return process if is_same_process(process.pid, process.start_ticks) else None


@contextmanager
def _opened(process: _Process) -> Iterator[int | None]:
    """Yield a pidfd of *process*, or None if it is gone."""
    try:
        pidfd = syscalls.pidfd_open(process.pid)
    except ProcessLookupError:
        yield None
        return
    try:
        yield pidfd if is_same_process(process.pid, process.start_ticks) else None
    finally:
        os.close(pidfd)


def _has_ended(pidfd: int) -> bool:
    poller = select.poll()
    poller.register(pidfd, select.POLLIN)
    return bool(poller.poll(0))


def _reap(process: _Process) -> str:
    """Return how *process* has ended, which only its parent can learn."""
    with suppress(ChildProcessError):
        if is_same_process(process.pid, process.start_ticks):
            code = os.waitstatus_to_exitcode(os.waitpid(process.pid, os.WNOHANG)[1])
            return f"signal {-code}" if code < 0 else f"exit code {code}"
    return "unknown"
