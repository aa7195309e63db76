"""The health checker runs a command in a container, or connects to it, at intervals.

A shell. Docker's rules: failures within the start period do not count, one success ends it; so
many failures in a row are unhealthy; a check that takes too long has failed; a container that is
paused is not asked.

Where Docker takes a line for the container's shell, a line that is a URL is asked instead
(urls.py). Without a host it is the container's own loopback, or where it listens instead.
"""

from __future__ import annotations

import dataclasses
import logging
import os
import re
import signal
import time
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import field
from pathlib import Path
from typing import Protocol

import trio

from swarmlet.docker.times import duration
from swarmlet.engine.health.config import address_of, command_of, ends_with_its_program
from swarmlet.engine.records import Health
from swarmlet.engine.taskids import TASK_ID
from swarmlet.fields.errors import SpecError
from swarmlet.model import Healthcheck
from swarmlet.model.specs import INITIAL_DELAY
from swarmlet.runtime.failures import NoSuchContainer, RuntimeFailure
from swarmlet.runtime.linux import program_name
from swarmlet.runtime.pids import is_same_process, read_stat
from swarmlet.runtime.sessions import Session
from swarmlet.runtime.spec import ContainerSpec, Process
from swarmlet.runtime.state import ContainerState, ExitStatus, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass
from swarmlet.util.unusable import UnusableTemplate
lazy from swarmlet.engine.health.urls import ask_url

logger = logging.getLogger(__name__)

# What a program wrote for a terminal, made fit to be quoted in a task's status.


#: Colours and moves of the cursor (ECMA-48's control sequences).
_SEQUENCE = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
#: All control characters but the tab and the line feed.
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def plain(text: str) -> str:
    return _CONTROL.sub(" ", _SEQUENCE.sub("", text)).rstrip()


#: Bytes of a check's output that are kept for `inspect`, as many as Docker keeps.
OUTPUT_BYTES_MAX = 4096
#: Characters of a reason in a task's error, which the managers store.
REASON_CHARACTERS_MAX = 512
#: Seconds for a check that is not late to end by itself, once its answer is not wanted any more.
FINISHING_SECONDS = 1.0
#: Seconds for which the exit code of a check is waited for that has ended in time.
STALL_SECONDS = 60.0
#: Seconds for the shell of a check to end once its programs are killed.
REAPING_SECONDS = 1.0
#: The code of a check that was killed, and seconds to learn whether its container's end did that.
KILLED, ENDING_SECONDS = 128 + signal.SIGKILL, 1.0
#: Results of checks that are kept for `inspect`, as many as Docker keeps.
CHECKS_MAX = 5
#: Seconds beyond its timeout for a check's process to be made. After a start of the daemon all
#: checks are due together, and the zygote makes one process at a time.
EXEC_TIMEOUT = 60.0
#: The attribute by which the events of a check differ from those of a user's `exec`.
OF_CHECK = "swarmlet.healthcheck"


class OwnWords(str):
    """What swarmlet itself says of a check or a hook, in the place of a program's output.

    A program may print its arguments and variables, so only these get into a task's error.
    """

    __slots__ = ()


class Tell(Protocol):
    """Sends an event about the container."""

    def __call__(self, action: str, /, **more: str) -> None: ...


@dataclass(frozen=True, slots=True)
class Verdict:
    """One check, and how the container is after it: STARTING until enough is known.

    *code* is the command's exit code, 1 of a URL that does not answer as it should, -1 when time
    was up. *failures* are those in a row that count.
    """

    health: Health
    output: str = ""
    code: int = field(default=0, compare=False)
    failures: int = field(default=0, compare=False)
    asked_at: float = field(default=0.0, compare=False)  # Unix time
    pauses: int = field(default=0, compare=False)  # of the container so far

    @property
    def action(self) -> str:
        """That of the event, if this check has changed the container's health."""
        return f"health_status: {self.health.value}"


@dataclass(frozen=True, slots=True)
class Check:
    """One answer of a health check."""

    asked_at: float
    ended_at: float
    code: int
    output: str


@dataclass(slots=True)
class HealthLog:
    """How a container is, and what its last checks said."""

    status: Health = Health.NONE
    failures: int = 0
    checks: deque[Check] = field(default_factory=lambda: deque(maxlen=CHECKS_MAX))
    pauses: int = 0  # of the container when *status* was set

    def note(self, verdict: Verdict) -> bool:
        """Add the result of a check; return whether the container's health has changed.

        After a pause it has: it was shown as unhealthy, and a proxy that has seen that waits for
        the event before it looks again.
        """
        self.failures = verdict.failures
        self.checks.append(Check(verdict.asked_at, time.time(), verdict.code, verdict.output))
        # STARTING is not a result yet, and does not replace an earlier one.
        if verdict.health is Health.STARTING:
            return False
        is_back = verdict.health is Health.HEALTHY and verdict.pauses > self.pauses
        has_changed = is_back or verdict.health is not self.status
        self.status, self.pauses = verdict.health, verdict.pauses
        return has_changed


async def follow_health(
    supervisor: Supervisor,
    container: ContainerState,
    check: Healthcheck,
    log: HealthLog,
    *,
    publish: Tell,
    changed: Callable[[Health], None],
    until_unhealthy: bool,
) -> str:
    """Check the container again and again, keep its *log*, and *publish* its events.

    With *until_unhealthy*, return why the check has failed once the container is unhealthy.
    """
    verdicts = watch_health(supervisor, container.id, container.spec, check, publish)
    async with aclosing(verdicts):
        async for verdict in verdicts:
            if log.note(verdict):
                publish(verdict.action)
                changed(verdict.health)
            if until_unhealthy and verdict.health is Health.UNHEALTHY:
                log_output(container.id, verdict.output)
                return reason_of(verdict.code, verdict.output)
    raise AssertionError("a health check never ends")


async def watch_health(
    supervisor: Supervisor,
    container: str,
    spec: ContainerSpec,
    check: Healthcheck,
    tell: Tell | None = None,
) -> AsyncGenerator[Verdict]:
    """Yield a verdict after each check, for ever. *check* has every time filled in.

    The start period is the container's: another daemon, or the end of a pause, begins none.
    With the annotation INITIAL_DELAY no check that begins in it can fail, even after a success.
    *tell* gets the events of each command that is run.
    """
    state = supervisor.state_of(container)
    started = trio.current_time() - (state.seconds_up if state is not None else 0.0)
    health, starting, failures = Health.STARTING, True, 0
    delay = check.start_period if INITIAL_DELAY in spec.annotations else 0.0
    while True:
        in_start_period = starting and trio.current_time() - started < check.start_period
        await trio.sleep(check.start_interval if in_start_period else check.interval)
        asked_at, state = time.time(), supervisor.state_of(container)
        counts = not delay or trio.current_time() - started >= delay
        if (answer := await ask_unless_paused(supervisor, container, spec, check, tell)) is None:
            continue
        code, output = answer
        if code == 0:
            health, starting, failures = Health.HEALTHY, False, 0
        elif counts and (not starting or trio.current_time() - started >= check.start_period):
            failures += 1
            health = Health.UNHEALTHY if failures >= check.retries else health
        yield Verdict(health, output, code, failures, asked_at, state.pauses if state else 0)


async def ask_unless_paused(
    supervisor: Supervisor,
    container: str,
    spec: ContainerSpec,
    check: Healthcheck,
    tell: Tell | None = None,
) -> tuple[int, str] | None:
    """As ask(); None if the container is paused, or a pause or its end may have failed it."""
    before = supervisor.state_of(container)
    if before is not None and before.status is Status.PAUSED:
        return None
    code, output = await ask(supervisor, container, spec, check, tell)
    if code == KILLED:
        await is_ending(supervisor, container)
    after = supervisor.state_of(container)
    has_ended = before is not None and (
        after is None or not after.status.alive or _is_reaped(after)
    )
    was_paused = before is not None and after is not None and after.pauses > before.pauses
    return None if code != 0 and (was_paused or has_ended) else (code, output)


def _is_reaped(state: ContainerState) -> bool:
    """Its exit is told only once its last output is logged, which may take a while."""
    try:
        is_known = bool(state.pid and state.start_ticks)
        return is_known and not is_same_process(state.pid, state.start_ticks)
    except OSError:
        return False


async def is_ending(supervisor: Supervisor, container: str) -> bool:
    """The kernel kills a container's other processes before it reports the end of the first."""
    with trio.move_on_after(ENDING_SECONDS) as time_limit, suppress(NoSuchContainer):
        await supervisor.wait(container)
    return not time_limit.cancelled_caught


async def ask(
    supervisor: Supervisor,
    container: str,
    spec: ContainerSpec,
    check: Healthcheck,
    tell: Tell | None = None,
) -> tuple[int, str]:
    """Return the code and the output of one check, as a Verdict has them."""
    try:
        asked = address_of(check.test)
    except UnusableTemplate as refused:  # the image's, or accepted by a release before 1.0.0
        return 1, OwnWords(refused)
    late = OwnWords(f"Health check exceeded timeout ({duration(check.timeout)})")
    if asked is not None:
        state = supervisor.state_of(container)
        if state is None or not state.status.running:
            return 1, OwnWords("the container does not run")
        if state.status is Status.PAUSED:  # the kernel would still accept a connection
            return 1, OwnWords("the container is paused")
        with trio.move_on_after(check.timeout):
            code, said = await ask_url(state.pid, asked)
            return code, OwnWords(said)
        return -1, late
    process = dataclasses.replace(
        spec.process, args=command_of(check.test), terminal=False, stdin=False
    )
    code, about = -1, {"execID": os.urandom(32).hex(), OF_CHECK: "true"}
    if tell is not None:
        is_task = TASK_ID in spec.annotations
        command = program_name(process.args[0]) if is_task else " ".join(process.args)
        for action in ("exec_create", "exec_start"):
            tell(f"{action}: {command}", **about)
    try:
        code, output = await run_inside(supervisor, container, process, check.timeout, EXEC_TIMEOUT)
    finally:
        if tell is not None:
            tell("exec_die", **about, exitCode=str(KILLED if code == -1 else code))
    if code == -1:
        return code, f"{late}: {output}" if output else late
    return code, output


async def run_inside(
    supervisor: Supervisor,
    container: str,
    process: Process,
    seconds: float,
    time_limit: float = 0.0,
) -> tuple[int, str]:
    """Return the exit code of a further *process* in the container, and what it wrote.

    After *seconds* it is killed, and the code is -1. The time that it takes to make the process
    counts only where it exceeds *time_limit*.
    """
    output = bytearray()
    session = None
    with trio.move_on_after(time_limit + seconds) as scope:
        try:
            session = await supervisor.enter(container, process)
        except (RuntimeFailure, SpecError, OSError) as exc:  # OSError: no pipe is left, say
            return 1, OwnWords(exc)
        due = min(scope.deadline, trio.current_time() + seconds)
        scope.deadline = due + STALL_SECONDS
        async with session, _ended(session, process.args, due):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_collect, session.stdout, output)
                if session.stderr is not None:
                    nursery.start_soon(_collect, session.stderr, output)
                status = await _end_of(session, due, scope)
                nursery.cancel_scope.deadline = trio.current_time() + 0.5
            return status.code, _text_of(output)
    assert scope.cancelled_caught
    if session is None:
        return 1, OwnWords(f"the command could not be started within {time_limit + seconds:g} s")
    return -1, _text_of(output)


async def _end_of(session: Session, due: float, scope: trio.CancelScope) -> ExitStatus:
    """Cancel *scope* if the process still runs when it is *due*."""
    with trio.move_on_at(due):
        return await session.wait()
    # The zygote tells of its end late while it writes a log to a disk that stalls.
    with suppress(OSError):
        if read_stat(session.pid)[0] != "Z":
            scope.cancel()
    return await session.wait()


def _text_of(output: bytearray) -> str:
    text = output[:OUTPUT_BYTES_MAX].decode(errors="replace")
    return f"{text}..." if len(output) > OUTPUT_BYTES_MAX else text


def reason_of(code: int, output: str) -> str:
    """Return in short why a check or a hook has failed; "" if it has not. Viewers may read it."""
    if not code:
        return ""
    if isinstance(output, OwnWords):
        status = re.match(r"HTTP/1\.[01] \d{3}", output)  # the server chooses the words after it
        return status[0] if status else plain(output)[:REASON_CHARACTERS_MAX]
    return "it took too long" if code == -1 else f"exit code {code}"


def log_output(container: str, output: str) -> None:
    """Write what reason_of() leaves out to the daemon's log, which only root reads."""
    if not isinstance(output, OwnWords) and (text := plain(output).strip()):
        logger.info(
            "check or hook failed id=%s output=%r", container, text[-REASON_CHARACTERS_MAX:]
        )


@asynccontextmanager
async def _ended(session: Session, command: Sequence[str], due: float) -> AsyncIterator[None]:
    """Kill a check that took too long with its children: they would fill the container.

    Children that are killed together with it fall to the container's first process. PostgreSQL
    takes such a child for one of its own, and drops all its clients to recover from the crash. So
    a check that is not *due* yet may finish, and a shell may outlive its programs.
    """
    try:
        yield
    except BaseException:
        with suppress(ProcessLookupError):
            # A group of its own, which it leads, or the crun that made it did.
            group = os.getpgid(session.pid)
            await _wait_gone(session.pid, min(FINISHING_SECONDS, due - trio.current_time()))
            if ends_with_its_program(command):
                await _wait_gone(session.pid, REAPING_SECONDS, kills_children=True)
            os.killpg(group, signal.SIGKILL)
        raise


async def _wait_gone(pid: int, seconds: float, *, kills_children: bool = False) -> None:
    """By looking: when the daemon stops, the zygote's word does not arrive any more."""
    with trio.move_on_after(max(0.0, seconds)) as scope, suppress(ProcessLookupError):
        scope.shield = True
        while True:  # it may be about to start a child
            os.kill(pid, 0)
            for child in _children_of(pid) if kills_children else ():
                with suppress(ProcessLookupError):
                    os.kill(child, signal.SIGKILL)
            await trio.sleep(0.01)


def _children_of(pid: int) -> list[int]:
    """Empty on a kernel without CONFIG_PROC_CHILDREN."""
    try:
        return [int(one) for one in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []


async def _collect(stream: trio.abc.ReceiveStream, output: bytearray) -> None:
    async for chunk in stream:
        room = OUTPUT_BYTES_MAX + 1 - len(output)  # one more shows that it was cut
        output += chunk[: max(0, room)]
