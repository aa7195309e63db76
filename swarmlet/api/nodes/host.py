"""What a host says about itself: the daemon's log, the kernel's, and the doctor's findings."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

import trio

from swarmlet.api.http.call import Call
from swarmlet.http.exchange import Answer, ApiError, Response, Send, Streamed
from swarmlet.util.modules import STOP_SECONDS, ModuleFailed, run_module

LINES_DEFAULT, LINES_MAX = 200, 1_000_000
DOCTOR_SECONDS = 100.0
#: dmesg cannot limit its lines. With pipefail missing from dash, `dmesg` alone tells of a refusal.
_KERNEL = """all=$(dmesg --time-format=iso) || exit
[ -z "$all" ] || printf '%s\\n' "$all" | tail -n "$1"
[ -z "$2" ] || exec dmesg --time-format=iso --follow-new"""


@asynccontextmanager
async def running(command: Sequence[str], **options: Any) -> AsyncIterator[trio.Process]:
    """Run *command* in a session of its own, which is hung up at the end. Raises OSError."""
    process = await trio.lowlevel.open_process(command, start_new_session=True, **options)
    try:
        yield process
    finally:
        for number in signal.SIGHUP, signal.SIGKILL:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, number)
                with trio.move_on_after(STOP_SECONDS, shield=True):
                    await process.wait()
        for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
            await trio.aclose_forcefully(pipe)


def _log_command(*, kernel: bool, follow: bool, lines: int) -> list[str]:
    if kernel:
        return ["sh", "-c", _KERNEL, "sh", str(lines), "follow" * follow]
    options = [f"--lines={lines}", *["--follow"] * follow]
    if os.path.isfile(path := f"/proc/{os.getpid()}/fd/2"):
        return ["tail", *options, path]
    if os.environ.get("JOURNAL_STREAM"):
        return ["journalctl", "--unit=swarmlet", "--quiet", "--output=short-iso-precise", *options]
    raise ApiError(409, "this daemon logs neither to systemd's journal nor to a file")


async def logs(call: Call) -> Answer:
    query = call.request.query
    if not 0 <= (lines := query.number("tail", LINES_DEFAULT)) <= LINES_MAX:
        raise ApiError(400, f"tail: give a number of lines from 0 to {LINES_MAX}")
    command = _log_command(kernel=query.flag("kernel"), follow=query.flag("follow"), lines=lines)

    async def produce(send: Send) -> None:
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        async with running(command, **pipes) as process:
            assert process.stdout and process.stderr  # noqa: PT018
            async for piece in process.stdout:
                await send(bytes(piece))
            if await process.wait():
                said = (await process.stderr.receive_some()).decode(errors="replace").strip()
                raise ApiError(500, f"the log cannot be read: {said}")

    headers = (("Content-Type", "text/plain; charset=utf-8"),)
    return Streamed(200, produce, headers, may_refuse=True)


async def doctor(call: Call) -> Answer:
    places = (
        f"--state-dir={call.node.status.state_dir}",
        f"--run-dir={call.node.supervisor.run_dir}",
    )
    words = "--context=default", "doctor", "--json", *places
    try:
        done = await run_module("swarmlet.cli.main", *words, seconds=DOCTOR_SECONDS)
    except ModuleFailed as exc:
        raise ApiError(500, f"the doctor has failed: {exc}") from exc
    if not done.stdout:
        raise ApiError(500, f"the doctor has failed: {done.last_error}")
    return Response(200, done.stdout, (("Content-Type", "application/json"),))
