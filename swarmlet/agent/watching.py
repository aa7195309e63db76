"""Watching a task that runs: its container's end, its checks, and its companions."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from dataclasses import field
from functools import partial

import trio

from swarmlet.agent import container as containers
from swarmlet.agent.companions import Companions
from swarmlet.agent.doors import NOT_KNOWN
from swarmlet.agent.entry import Entry
from swarmlet.agent.making import Making
from swarmlet.agent.readiness import count_ports, follow_readiness
from swarmlet.cluster.session import TaskAssignment
from swarmlet.model import TaskState
from swarmlet.runtime.failures import NoSuchContainer
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import wait_any

logger = logging.getLogger(__name__)

#: Seconds until checks begin again after a fault of ours.
CHECK_AGAIN = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Watching:
    """*why*, *tell* and *reach* are the worker's."""

    supervisor: Supervisor
    making: Making
    companions: Companions
    why: Callable[[str, BaseException], str]
    tell: Callable[[Entry], None]
    reach: Callable[[Entry, TaskState, str], None]
    counting: trio.Lock = field(default_factory=trio.Lock)

    async def run(self, entry: Entry, task: TaskAssignment, rung: int) -> str:
        """Return why the task is unhealthy; "" when it has ended or its bell is beyond *rung*."""
        reason, checking = "", trio.CancelScope()

        async def follow() -> None:
            try:
                await self.supervisor.wait(entry.container)
            except NoSuchContainer:
                logger.warning("container vanished id=%s", entry.container)
            checking.cancel()
            if self.companions.go_on(entry, task, entry.container):
                await trio.sleep_forever()  # one may be in the middle of its start or its hook

        async def check() -> None:
            nonlocal reason
            with checking:
                reason = await self._keep_checking(entry, task) or "its check failed"
                return
            await trio.sleep_forever()

        waits: list[Callable[[], Awaitable[object]]] = [partial(entry.wait_news, rung)]
        if not self.companions.go_on(entry, task, entry.container):
            waits += [follow, check]
        if task.template.companions:
            waits.append(partial(self.companions.keep, entry, task))
        await wait_any(waits)
        return reason

    async def _keep_checking(self, entry: Entry, task: TaskAssignment) -> str:
        while True:
            try:
                return await self._check(entry, task)
            except* Exception as failures:
                # The container runs all the same.
                reason = self.why(entry.key, failures)
                logger.warning("health not checked id=%s reason=%s", entry.container, reason)
            await trio.sleep(CHECK_AGAIN)

    async def _check(self, entry: Entry, task: TaskAssignment) -> str:
        image = entry.image or await self.making.recall_image(task)
        entry.image = image if image.digest else None
        own, reach = task.template.container, partial(self.reach, entry)
        health = containers.healthcheck_of(own, image.config)
        doors = self.making.doors_of(task, image)
        if entry.awaits is NOT_KNOWN and doors is not None:
            entry.awaits = doors
        async with trio.open_nursery() as nursery:
            if health is None and doors is not None and not doors.awaited:
                count = partial(count_ports, self.supervisor, entry, self.tell)
                nursery.start_soon(count, self.counting, doors.usual)
            reason = await follow_readiness(self.supervisor, entry, own, health, reach)
            nursery.cancel_scope.cancel()
        return reason
