"""A container's latest run as the daemon follows it, and what the container has to pass.

The same for every owner. executor.py has the steps that work on it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import field

import trio

from swarmlet.engine.health.checker import HealthLog
from swarmlet.engine.health.probes import Gate, gate_of
from swarmlet.engine.records import Health, SavedHealth
from swarmlet.model import ContainerTemplate, Healthcheck
from swarmlet.util.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Checks:
    """What a running container has to pass."""

    health: Healthcheck | None
    #: Has its probes and its hooks. Only the containers of tasks have any.
    template: ContainerTemplate = ContainerTemplate(image="")
    #: Whether it is a fault to be unhealthy, which ends the checks. Else that is only shown.
    is_fatal: bool = True


@dataclass(slots=True, kw_only=True)
class Run:
    container: str = ""  # the runtime's id; "": none is created
    health: HealthLog = field(default_factory=HealthLog)
    gate: Gate = field(default_factory=Gate)
    owes_hooks: bool = False  # its post-start hooks have not ended
    restart_at: float = 0.0  # by Trio's clock, which is never set

    @property
    def is_passing(self) -> bool:
        """Whether its probes and its health check have passed, as far as it has any."""
        return self.health.status in (Health.NONE, Health.HEALTHY) and not self.gate.is_closed

    @property
    def saved(self) -> SavedHealth:
        """What the next daemon must know of it."""
        return SavedHealth(
            health=self.health.status,
            is_closed=self.gate.is_closed,
            has_started=self.gate.has_started,
            was_ready=self.gate.was_ready,
            owes_hooks=self.owes_hooks,
        )

    def begin(self, checks: Checks) -> None:
        """The container starts, and has passed none of its *checks* yet."""
        self.gate, self.owes_hooks = gate_of(checks.template), bool(checks.template.post_start)
        # With probes it is those that say when it is ready.
        is_awaited = checks.health is not None and not self.gate.is_closed
        self.health = HealthLog(Health.STARTING if is_awaited else Health.NONE)

    def resume(self, saved: SavedHealth) -> None:
        """Go on where an earlier daemon has left it."""
        self.health, self.owes_hooks = HealthLog(saved.health), saved.owes_hooks
        self.gate = Gate(saved.is_closed, has_started=saved.has_started, was_ready=saved.was_ready)

    def restart_in(self, seconds: float) -> None:
        self.restart_at = trio.current_time() + seconds

    async def wait_for_restart(
        self, interruption: Callable[[], Awaitable[object]] = trio.sleep_forever
    ) -> bool:
        """Return True when its next start is due, or False if *interruption* returns before."""
        with trio.move_on_at(self.restart_at):
            await interruption()
            return False
        return True
