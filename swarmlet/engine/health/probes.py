"""Startup, readiness and liveness probes, as Kubernetes has them.

A shell around checker.py. The start check comes before the others and is asked until it has passed;
a container that has not passed it in time is unhealthy. The ready check is asked for ever and only
decides whether the task gets connections. Neither is asked within its start period.

Neither a hook after the start nor a pause counts against the start check. A pause does fail the
ready check, which sends clients to the tasks that can answer.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from swarmlet.engine.health.checker import (
    ask,
    ask_unless_paused,
    log_output,
    reason_of,
)
from swarmlet.engine.health.config import as_asked
from swarmlet.model import ContainerTemplate, Healthcheck
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.backoff import Backoff
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import wait_any

#: Seconds after the first try of a check that has not passed yet. They double up to its interval.
FIRST_PAUSE = 0.25
#: Seconds between two looks whether a container that has not passed its start check is paused.
LOOK_SECONDS = 0.25


@dataclass(slots=True)
class Gate:
    """What the two checks have found."""

    is_closed: bool = False
    error: str = ""  # why, once that is more than a container's usual start
    has_started: bool = False
    was_ready: bool = False
    failures: int = 0  # of the ready check, in a row
    seconds_paused: float = 0.0  # before the start check had passed
    first_try: float = 0.0  # seconds from the start until the start check could be asked


def gate_of(template: ContainerTemplate) -> Gate:
    """The gate of a container that has just been started."""
    return Gate(is_closed=any(map(as_asked, (template.start_check, template.ready_check))))


class Probes:
    """Keeps the *gate* of one running container, and calls *tell* when that has changed."""

    def __init__(
        self,
        supervisor: Supervisor,
        container: ContainerState,
        gate: Gate,
        tell: Callable[[], None],
    ) -> None:
        self._supervisor = supervisor
        self._container = container
        self._gate = gate
        self._tell = tell
        self._output = ""  # of the last check
        self._made_at = trio.current_time() - container.seconds_up

    @property
    def _started_at(self) -> float:
        """When the container would have started to be as far without a pause."""
        return self._made_at + self._gate.seconds_paused

    async def follow(
        self, template: ContainerTemplate, unhealthy: Callable[[], Awaitable[str]]
    ) -> str:
        """Return why the container is unhealthy, once it is; *unhealthy* does the same."""
        start, ready = as_asked(template.start_check), as_asked(template.ready_check)
        if start is not None and (reason := await self._wait_started(start)):
            return reason
        if ready is None:
            self._set(False, "")
            return await unhealthy()
        reasons: list[str] = []

        async def note_health() -> None:
            reasons.append(await unhealthy())

        await wait_any([lambda: self._follow_ready(ready), note_health])
        return reasons[0]

    async def _wait_started(self, check: Healthcheck) -> str:
        gate = self._gate
        if not gate.has_started and self._is_late(check) and not gate.is_closed:
            gate.has_started = True  # since it still runs, an earlier daemon has seen it pass
            self._tell()
        if gate.has_started:
            return ""
        reasons: list[str] = []

        async def note_start() -> None:
            reasons.append(await self._follow_start(check))

        await wait_any([self._count_pauses, note_start])
        return reasons[0]

    async def _count_pauses(self) -> None:
        while True:
            looked_at = trio.current_time()
            state = self._supervisor.state_of(self._container.id)
            try:
                await trio.sleep(LOOK_SECONDS)
            finally:
                if state is not None and state.status is Status.PAUSED:
                    self._gate.seconds_paused += trio.current_time() - looked_at

    async def _follow_start(self, check: Healthcheck) -> str:
        gate, backoff = self._gate, Backoff(min(FIRST_PAUSE, check.interval), check.interval)
        gate.first_try = gate.first_try or trio.current_time() - self._started_at
        while reason := await self._ask_started(check):
            if self._is_late(check, gate.first_try):
                log_output(self._container.id, self._output)
                return f"its start check has not passed: {reason}"
            self._set(True, "")
            await backoff.sleep()
        gate.has_started = True
        self._tell()
        return ""

    async def _follow_ready(self, check: Healthcheck) -> None:
        gate, backoff = self._gate, Backoff(min(FIRST_PAUSE, check.interval), check.interval)
        while True:
            reason = await self._ask(check)
            gate.failures = gate.failures + 1 if reason else 0
            if not reason:
                gate.was_ready = True
                self._set(False, "")
            elif gate.failures >= check.retries or not gate.was_ready:
                is_news = gate.was_ready or self._is_late(check)
                if is_news and not gate.error:
                    log_output(self._container.id, self._output)
                self._set(True, gate.error or (f"not ready: {reason}" if is_news else ""))
            await trio.sleep(check.interval if gate.was_ready else backoff.take())

    async def _ask(self, check: Healthcheck) -> str:
        """Return why the check has failed; "" if it has passed."""
        await trio.sleep_until(self._started_at + check.start_period)
        container = self._container
        return self._reason(*await ask(self._supervisor, container.id, container.spec, check))

    async def _ask_started(self, check: Healthcheck) -> str:
        """As _ask(), once the container is not paused."""
        container = self._container
        while True:
            if (left := self._started_at + check.start_period - trio.current_time()) > 0:
                await trio.sleep(max(left, LOOK_SECONDS))
                continue  # a pause may have made the start period longer
            answer = await ask_unless_paused(self._supervisor, container.id, container.spec, check)
            if answer is not None:
                return self._reason(*answer)
            await trio.sleep(LOOK_SECONDS)

    def _reason(self, code: int, output: str) -> str:
        self._output = output
        return reason_of(code, output)

    def _is_late(self, check: Healthcheck, first_try: float = 0.0) -> bool:
        """Whether the container has had the time for all tries of *check*."""
        allowed = max(check.start_period, first_try) + check.retries * check.interval
        return trio.current_time() - self._started_at >= allowed

    def _set(self, is_closed: bool, error: str) -> None:
        gate = self._gate
        if (gate.is_closed, gate.error) != (is_closed, error):
            gate.is_closed, gate.error = is_closed, error
            self._tell()
