"""Health checks of containers run by hand: asked while they run, and kept for `inspect`."""

from __future__ import annotations

from contextlib import aclosing

from swarmlet.agent.health import Health, HealthLog, Tell, watch_health
from swarmlet.agent.healthcheck import as_asked
from swarmlet.agent.standalone.container import Container
from swarmlet.agent.standalone.records import ContainerRecord
from swarmlet.agent.standing import Standing, keep_standing, recall_standing
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor


def has_check(record: ContainerRecord) -> bool:
    return as_asked(record.config.healthcheck) is not None


def recall_health(supervisor: Supervisor, state: ContainerState) -> HealthLog:
    """How an earlier daemon last found a container that has a check."""
    health = recall_standing(supervisor, state).health
    return HealthLog(Health.STARTING if health is Health.NONE else health)


async def ask_after(container: Container, supervisor: Supervisor, tell: Tell) -> None:
    """Ask the container, which has a check, again and again how it is. Ends with a cancellation."""
    check, state = as_asked(container.record.config.healthcheck), container.state
    assert check is not None
    if state is None:
        return  # it has just been removed
    watching = watch_health(supervisor, container.id, state.spec, check, tell)
    async with aclosing(watching) as verdicts:
        async for verdict in verdicts:
            if container.health.note(verdict):
                keep_standing(supervisor, container.id, Standing(health=verdict.health))
                tell(verdict.action)
                container.bell.ring()
