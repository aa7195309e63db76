"""When a running task may be sent connections, and when the last one has ended.

A shell around doors.py, health.py and probes.py. It looks at the sockets in the task's own network
namespace.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from overlay.netns import run_in_netns
from overlay.sockets import read_connected, read_listeners
from swarmlet.agent.doors import PATIENCE, Doors
from swarmlet.agent.entry import Entry
from swarmlet.agent.health import Health, HealthLog
from swarmlet.agent.probes import Probes, gate_of
from swarmlet.model import ContainerTemplate, Healthcheck, TaskState
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor

T = TypeVar("T")

#: Seconds from one look at a task's sockets to the next: at first, and at most.
LOOK_FIRST, LOOK_LAST = 0.01, 0.25
#: Seconds until a task's ports are counted again, at least; else that part of its age. So one that
#: never listens is looked at some 50 times on its first day, and 3 times on its second.
COUNT_FIRST, COUNT_PART = 0.5, 0.25


def await_readiness(
    entry: Entry, template: ContainerTemplate, check: Healthcheck | None, doors: Doors | None
) -> tuple[TaskState, str]:
    """Note what a container that was just started has to pass; return its state and message."""
    entry.gate, entry.health, entry.awaits = gate_of(template), HealthLog(), None
    entry.listens = None
    if entry.gate.is_closed:
        return TaskState.STARTING, "started, and not ready yet"
    if check is not None:
        # As Docker counts: a task with a health check runs once it has passed.
        entry.health = HealthLog(Health.STARTING)
        return TaskState.STARTING, "started, and its health check has not passed yet"
    if doors is not None and (doors.awaited or doors.usual):
        entry.awaits = doors
    return TaskState.RUNNING, "started"


async def follow_readiness(
    supervisor: Supervisor,
    entry: Entry,
    template: ContainerTemplate,
    check: Healthcheck | None,
    reach: Callable[[TaskState, str], None],
) -> str:
    """Keep in *entry* whether the task is ready.

    Returns what its health *check* or its start check said, once it is unhealthy.
    """
    container = supervisor.state_of(entry.container)
    assert container is not None, entry.container

    def tell() -> None:
        entry.error = entry.gate.error
        if entry.gate.is_closed:
            reach(entry.reached, "started, and not ready")
        else:
            reach(TaskState.RUNNING, "started")

    def tell_health(health: Health) -> None:
        reach(TaskState.RUNNING if health is Health.HEALTHY else entry.reached, health.value)

    async def follow_health() -> str:
        if check is None:
            await _wait_open(entry, container, reach)
        return await probes.follow_health(check, entry.health, tell_health)

    probes = Probes(supervisor, container, entry.gate, tell)
    return await probes.follow(template, follow_health)


async def _wait_open(
    entry: Entry, container: ContainerState, reach: Callable[[TaskState, str], None]
) -> None:
    """Open the task to connections once its program listens for them."""
    pause = LOOK_FIRST
    while (doors := entry.awaits) is not None:
        listening: frozenset[int] = await _look(container, _listening, frozenset())
        if doors.are_open(listening, container.seconds_up):
            entry.awaits = None
            if not doors.awaited:
                entry.listens = len(listening)  # with its readiness: the next task may start then
            missed = doors.missed(listening)
            reach(TaskState.RUNNING, f"started; {missed}" if missed else "started")
            return
        await trio.sleep(pause)
        pause = min(2 * pause, LOOK_LAST)


async def count_ports(supervisor: Supervisor, entry: Entry, tell: Callable[[Entry], None]) -> None:
    """Keep in *entry* on how many ports the task listens, until that is unlikely to change.

    The service's next tasks are waited for by that, on whichever node (View.listens).
    """
    container = supervisor.state_of(entry.container)
    assert container is not None, entry.container
    await trio.sleep(COUNT_FIRST)
    while True:
        age = container.seconds_up
        if entry.awaits is None:
            listening: frozenset[int] = await _look(container, _listening, frozenset())
            if (listening or age >= PATIENCE) and entry.listens != len(listening):
                entry.listens = len(listening)
                tell(entry)
            if listening and age >= PATIENCE:
                return
        await trio.sleep(max(COUNT_FIRST, COUNT_PART * age))


async def wait_unused(container: ContainerState) -> None:
    """Return when no client is connected any more to the ports that *container* listens on."""
    pause = LOOK_FIRST
    while await _look(container, _is_used, False):
        await trio.sleep(pause)
        pause = min(2 * pause, LOOK_LAST)


async def _look(container: ContainerState, look: Callable[[], T], ended: T) -> T:
    """Return what *look* finds from within the container's network; *ended* if that is gone."""
    network = Path(f"/proc/{container.pid}/ns/net")
    try:
        return await trio.to_thread.run_sync(partial(run_in_netns, network, look))
    except OSError:
        return ended


def _listening() -> frozenset[int]:
    """The TCP ports at which others reach a program."""
    found = (one.listener for one in read_listeners())
    return frozenset(
        one.port
        for one in found
        if one.protocol.value == "tcp" and not (one.address and one.address.is_loopback)
    )


def _is_used() -> bool:
    return not _listening().isdisjoint(read_connected())
