"""The leader's look at what tasks use, where services are scaled by it (manager/autoscaling.py)."""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import replace
from typing import Any

import trio

from swarmlet.cluster.state import Draft, by_service
from swarmlet.cluster.store import ChangeConflict, NotLeader, OutcomeUnknown
from swarmlet.engine.taskids import task_of
from swarmlet.http.upstream import Broken, fetch
from swarmlet.manager.autoscaling import Calm, Usage, needed
from swarmlet.manager.changes import put_size
from swarmlet.manager.errors import ControlError
from swarmlet.manager.leadership import Leadership
from swarmlet.model import NodeId, Replicated, Service, ServiceId, TaskId
from swarmlet.util.boundary import Boundary

logger = logging.getLogger(__name__)

#: From one look to the next.
LOOK_SECONDS = 15.0
NODE_SECONDS = 5.0
ANSWER_BYTES_MAX = 16 << 20
#: Opens a stream of sl-api/1 to a node.
Dial = Callable[[NodeId], Awaitable[trio.abc.Stream]]


class Meter:
    """Asks nodes what their tasks use. Processor time counts from one reading to the next."""

    def __init__(self, dial: Dial) -> None:
        self._dial = dial
        self._before: dict[str, tuple[float, int]] = {}  # by container: when, and its CPU time

    async def read(self, nodes: Iterable[NodeId]) -> dict[TaskId, Usage]:
        """Tasks are left out if they are new, or if their node gives no figures."""
        used: dict[TaskId, Usage] = {}
        before, self._before = self._before, {}

        async def ask(node: NodeId) -> None:
            rows = await self._rows_of(node)
            now = trio.current_time()
            for row in rows:
                memory = row["memory_stats"]
                if not memory:
                    continue  # it has just ended
                total = row["cpu_stats"]["cpu_usage"]["total_usage"]
                self._before[row["id"]] = now, total
                if row["id"] not in before:
                    continue
                then, spent = before[row["id"]]
                cpus = (total - spent) / max(now - then, 0.1)
                kept = memory.get("usage", 0) - memory.get("stats", {}).get("inactive_file", 0)
                task = task_of(row["id"])
                known = used.get(task, Usage(0, 0))  # a task may have several containers
                used[task] = Usage(known.nano_cpus + cpus, known.memory_bytes + kept)

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(ask, node)
        return used

    async def _rows_of(self, node: NodeId) -> list[dict[str, Any]]:
        reason: object = "no answer"
        with trio.CancelScope() as time_limit:
            try:
                stream = await self._dial(node)  # which has its own, by the length of the line
                time_limit.deadline = trio.current_time() + NODE_SECONDS
                status, said = await fetch(stream, "/swarmlet/stats", bytes_max=ANSWER_BYTES_MAX)
                if status == 200:
                    return list(said)
                reason = said
            except (ControlError, Broken, OSError) as exc:
                reason = exc
        logger.debug("no figures of a node node=%s reason=%s", node, reason)
        return []


class Autoscaler:
    """Of one term of leadership."""

    def __init__(self, leadership: Leadership, dial: Dial, boundary: Boundary) -> None:
        self._leadership = leadership
        self._meter = Meter(dial)
        self._boundary = boundary
        self._calm: dict[ServiceId, Calm] = {}

    async def run(self) -> None:
        """Look every few seconds, until cancelled."""
        while True:
            await trio.sleep(LOOK_SECONDS)
            services = self._leadership.store.state.services.values()
            scaled = [one for one in services if one.spec.autoscale is not None]
            if not scaled:
                continue
            try:
                await self._look(scaled)
            except (ChangeConflict, NotLeader, OutcomeUnknown) as exc:
                logger.debug("services not scaled reason=%s", exc)
            except Exception as exc:  # else this leader would end
                self._boundary.explain("autoscaling", exc)

    async def _look(self, services: Iterable[Service]) -> None:
        view, tasks = self._leadership.view, {}
        groups = by_service(view.state.tasks.values())
        for service in services:
            mine = groups.get(service.id, ())
            tasks[service.id] = [t for t in mine if t.outcome is None and view.is_ready(t)]
        used = await self._meter.read({task.node for found in tasks.values() for task in found})
        self._calm = {id_: calm for id_, calm in self._calm.items() if id_ in tasks}
        for service in services:
            found = [used[task.id] for task in tasks[service.id] if task.id in used]
            await self._scale(service, found, len(tasks[service.id]) - len(found))

    async def _scale(self, service: Service, used: list[Usage], unknown: int) -> None:
        scale, mode = service.spec.autoscale, service.spec.mode
        assert scale is not None
        assert isinstance(mode, Replicated), "the validation lets no other mode in"
        calm = self._calm.setdefault(service.id, Calm())
        wanted = needed(scale, mode.replicas, used, unknown)
        replicas = calm.settle(time.monotonic(), mode.replicas, wanted)
        if replicas == mode.replicas:
            return
        async with self._leadership.writing:
            state = self._leadership.store.state
            current = state.services.get(service.id)
            if current is None or current.version != service.version:
                return
            spec = replace(current.spec, mode=Replicated(replicas))
            draft = Draft(state)
            put_size(draft, current, spec, self._leadership.now())
            await self._leadership.commit(draft)
        logger.info("service scaled name=%s replicas=%d", service.spec.name, replicas)
