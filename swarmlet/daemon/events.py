"""Events: what `docker events` shows of this host, to each listener."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, TypeAlias

import trio

from swarmlet.agent.building import MARK
from swarmlet.agent.container import TASK_NAME
from swarmlet.api.backend import Event
from swarmlet.boundary import Boundary
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.waiting import wait_any

if TYPE_CHECKING:
    from swarmlet.state import ClusterState
    from swarmlet.store import Store

#: Events that wait for one listener; a slower one misses the next.
WAITING_MAX = 256
#: Events that are remembered for `--since`, as many as Docker's.
PAST_MAX = 256

_ACTIONS = {
    Status.CREATED: "create",
    Status.RUNNING: "start",
    Status.PAUSED: "pause",
    Status.EXITED: "die",
}


#: Containers of tasks with events so far: their last status and attributes.
Known: TypeAlias = dict[str, tuple[Status, Mapping[str, str]]]


class EventBus:
    def __init__(self, boundary: Boundary) -> None:
        self._boundary = boundary
        self._listeners: set[trio.MemorySendChannel[Event]] = set()
        self._past: deque[Event] = deque(maxlen=PAST_MAX)

    def past(self, since: float, until: float) -> tuple[Event, ...]:
        """What happened between two times, as far as it is remembered."""
        return tuple(event for event in self._past if since <= event.at <= until)

    def publish(self, event: Event) -> None:
        self._past.append(event)
        for listener in self._listeners:
            try:
                listener.send_nowait(event)
            except trio.WouldBlock:
                continue  # it does not keep up; it can look at the present state instead

    @asynccontextmanager
    async def subscribe(self) -> AsyncIterator[trio.MemoryReceiveChannel[Event]]:
        send, receive = trio.open_memory_channel[Event](WAITING_MAX)
        self._listeners.add(send)
        try:
            with send, receive:
                yield receive
        finally:
            self._listeners.discard(send)

    def tell(self, kind: str, action: str, id_: str, attributes: Mapping[str, str]) -> None:
        """Publish that *action* was done to the *kind* of thing *id_*, now."""
        self.publish(Event(type=kind, action=action, id=id_, at=time.time(), attributes=attributes))

    async def follow_cluster(self, store: Store, over: trio.Event) -> None:
        """Publish what changes in the cluster's state from now on, until *over* is set."""

        async def follow() -> None:
            before = store.state
            while True:
                await store.wait_beyond(before.index)
                after = store.state
                try:
                    self._tell_changes(before, after)
                except Exception as exc:
                    self._boundary.explain("events of the swarm", exc)
                before = after

        await wait_any([over.wait, follow])

    def _tell_changes(self, before: ClusterState, after: ClusterState) -> None:
        from swarmlet.daemon.happenings import between  # with a swarm

        for h in between(before, after):
            event = Event(
                type=h.kind,
                action=h.action,
                id=h.id,
                at=time.time(),
                attributes=h.attributes,
                scope="swarm",
            )
            self.publish(event)

    async def follow_tasks(
        self, supervisor: Supervisor, describe: Callable[[str], Mapping[str, str]]
    ) -> None:
        """Publish what happens to the containers of tasks, until cancelled.

        Those run by hand are published by agent/standalone. *describe* gives name and
        image of a task's container.
        """
        known: Known = {}
        async with supervisor.subscribe() as changes:
            async for container, state in changes:
                try:
                    self._tell_of_task(known, container, state, describe)
                except Exception as exc:
                    self._boundary.explain(f"events of container/{container}", exc)

    def _tell_of_task(
        self,
        known: Known,
        container: str,
        state: ContainerState | None,
        describe: Callable[[str], Mapping[str, str]],
    ) -> None:
        before, attributes = known.get(container, (None, {}))
        if state is None:
            if known.pop(container, None) is not None:
                self.tell("container", "destroy", container, attributes)
            return
        if MARK in state.spec.annotations or state.status is before:
            return
        # As it was called first: by its end the service may be gone, and its name with it.
        name = {"name": attributes["name"]} if attributes else {}
        attributes = _attributes(state, {**(describe(container) or attributes), **name})
        known[container] = state.status, attributes
        for action in _actions(before, state):
            more = {"exitCode": str(state.exit.code)} if state.exit is not None else {}
            self.tell("container", action, container, {**attributes, **more})


def _actions(before: Status | None, state: ContainerState) -> tuple[str, ...]:
    match before, state.status:
        case Status.PAUSED, Status.RUNNING:
            return ("unpause",)
        case _, Status.EXITED if state.exit is not None and state.exit.oom_killed:
            return ("oom", "die")
        case _, status if status in _ACTIONS:
            return (_ACTIONS[status],)
    return ()


def _attributes(state: ContainerState, known: Mapping[str, str]) -> dict[str, str]:
    name = state.spec.annotations.get(TASK_NAME, state.id)
    return {"name": name, **state.spec.annotations, **known}
