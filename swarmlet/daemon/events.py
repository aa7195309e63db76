"""Events: what `docker events` shows of this host, to each listener."""

from __future__ import annotations

import sys
import time
from collections import ChainMap, deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING, TypeAlias

import trio

from swarmlet.api.backend import Event
from swarmlet.engine.health.checker import OF_CHECK
from swarmlet.engine.records import event_attributes
from swarmlet.engine.spec import MARK
from swarmlet.engine.taskids import TASK_NAME
from swarmlet.runtime.state import ContainerState, Status
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.boundary import UNMARKED, Boundary
from swarmlet.util.waiting import wait_any
lazy from swarmlet.daemon.clusterevents import between

if TYPE_CHECKING:
    from swarmlet.cluster.state import ClusterState
    from swarmlet.cluster.store import Store

#: Events that wait for one listener; a slower one is cut off. A thousand containers that are
#: removed together make five each before any listener has its turn. All listeners share the events.
WAITING_MAX = 20_000
#: A listener that is so far behind gets no events of health checks.
CHECKS_WAITING_MAX = 1000
#: Events that are remembered for `--since`, as many as Docker's.
PAST_MAX = 256
#: Of the action of such an event: that of an exec has its command, which may be megabytes.
PAST_CHARACTERS_MAX = 16_384
#: Memory for events: those that wait for a listener, and the past ones.
WAITING_BYTES_MAX, PAST_BYTES_MAX = 12 << 20, 4 << 20
#: A smaller part counts for each event that has it.
LARGE_BYTES = 1024
#: An event without its texts and tables, and what is noted of it here.
EVENT_BYTES = 512

#: The bytes of an event's small parts together, and id() and bytes of each large one.
_Parts: TypeAlias = tuple[int, tuple[tuple[int, int], ...]]


def _parts_of(event: Event) -> _Parts:
    """Each long text, and each table of attributes with its short texts."""
    attributes = event.attributes
    parts = [(id(event.action), sys.getsizeof(event.action))]
    for table in attributes.maps if isinstance(attributes, ChainMap) else [attributes]:
        rest = sys.getsizeof(table)
        for text in chain(table, table.values()):
            if (size := sys.getsizeof(text)) < LARGE_BYTES:
                rest += size
            else:
                parts.append((id(text), size))
        parts.append((id(table), rest))
    small = sum(size for _, size in parts if size < LARGE_BYTES)
    return EVENT_BYTES + small, tuple(part for part in parts if part[1] >= LARGE_BYTES)


class _Weight:
    """The memory of a queue of events. What they share, such as a service's labels, counts once."""

    def __init__(self) -> None:
        self.bytes = 0
        self._events: deque[_Parts] = deque()
        self._uses: dict[tuple[int, int], int] = {}

    def add(self, parts: _Parts) -> None:
        self._events.append(parts)
        small, large = parts
        self.bytes += small
        for part in large:
            self._uses[part] = self._uses.get(part, 0) + 1
            if self._uses[part] == 1:
                self.bytes += part[1]

    def keep_last(self, count: int) -> None:
        while len(self._events) > count:
            small, large = self._events.popleft()
            self.bytes -= small
            for part in large:
                self._uses[part] -= 1
                if not self._uses[part]:
                    del self._uses[part]
                    self.bytes -= part[1]


class EventBus:
    def __init__(self, boundary: Boundary = UNMARKED) -> None:
        self._boundary = boundary
        self._listeners: dict[
            trio.MemorySendChannel[Event], tuple[_Weight, Callable[[], None]]
        ] = {}
        self._past: deque[Event] = deque()
        self._past_weight = _Weight()

    @property
    def listeners(self) -> int:
        return len(self._listeners)

    def past(self, since: float, until: float) -> tuple[Event, ...]:
        """What happened between two times, as far as it is remembered."""
        return tuple(event for event in self._past if since <= event.at <= until)

    def publish(self, event: Event) -> None:
        # Checks go on day and night, and must not push out the events that people look for.
        of_check = OF_CHECK in event.attributes and event.action.startswith("exec_")
        if not of_check:
            self._remember(replace(event, action=event.action[:PAST_CHARACTERS_MAX]))
        parts = _parts_of(event) if self._listeners else (0, ())
        for listener, (weight, cut_off) in list(self._listeners.items()):
            waiting = listener.statistics().current_buffer_used
            if of_check and waiting >= CHECKS_WAITING_MAX:
                continue
            weight.keep_last(waiting)
            if waiting < WAITING_MAX and weight.bytes < WAITING_BYTES_MAX:
                listener.send_nowait(event)
                weight.add(parts)
            else:
                # Its stream ends: of a gap it would never learn.
                del self._listeners[listener]
                listener.close()
                cut_off()

    def _remember(self, event: Event) -> None:
        while len(self._past) >= PAST_MAX or self._past_weight.bytes >= PAST_BYTES_MAX:
            self._past.popleft()
            self._past_weight.keep_last(len(self._past))
        self._past.append(event)
        self._past_weight.add(_parts_of(event))

    @asynccontextmanager
    async def subscribe(
        self, cut_off: Callable[[], None] = lambda: None
    ) -> AsyncIterator[trio.MemoryReceiveChannel[Event]]:
        """*cut_off* is called if the listener is too slow. What waits is kept until it leaves."""
        send, receive = trio.open_memory_channel[Event](WAITING_MAX)
        self._listeners[send] = _Weight(), cut_off
        try:
            with send, receive:
                yield receive
        finally:
            self._listeners.pop(send, None)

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


class TaskEvents:
    """Publishes what happens to the containers of tasks; the engine does so for the others.

    *describe* gives name and image of a task's container, *renamed* the name that a user gave it.
    """

    def __init__(
        self,
        bus: EventBus,
        supervisor: Supervisor,
        describe: Callable[[str], Mapping[str, str]],
        boundary: Boundary,
        renamed: Callable[[str], str] = lambda _: "",
    ) -> None:
        self._bus = bus
        self._renamed = renamed
        self._supervisor = supervisor
        self._describe = describe
        self._boundary = boundary
        #: Containers with events so far: their last state and attributes.
        self._known: dict[str, tuple[ContainerState, Mapping[str, str]]] = {}

    async def run(self) -> None:
        """Publish until cancelled."""
        # What an earlier daemon left did not start or end just now.
        for container, state in self._supervisor.containers.items():
            if MARK not in state.spec.annotations:
                self._known[container] = state, _attributes(state, {})
        self._supervisor.tell = self._tell
        async with self._supervisor.subscribe() as changes:
            async for container, _ in changes:
                self._tell(container)

    def _tell(self, container: str, action: str = "", **more: str) -> None:
        """Publish how *container* has changed since its last event, and then *action*."""
        try:
            self._tell_changes(container)
            if action and container in self._known:
                _, attributes = self._known[container]
                self._publish(action, container, attributes, more)
        except Exception as exc:
            self._boundary.explain(f"events of container/{container}", exc)

    def _tell_changes(self, container: str) -> None:
        state = self._supervisor.state_of(container)
        before, attributes = self._known.get(container, (None, {}))
        if state is None:
            if self._known.pop(container, None) is not None:
                self._publish("destroy", container, attributes, {})
            return
        if MARK in state.spec.annotations or state is before:
            return
        # As it was called first: by its end the service may be gone, and its name with it.
        name = {"name": attributes["name"]} if attributes else {}
        now = _attributes(state, {**(self._describe(container) or attributes), **name})
        if now != attributes:  # else its events share one table while they wait
            attributes = now
        self._known[container] = state, attributes
        for action in _actions(before, state):
            more = _of_end(state) if action == "die" else {}
            self._publish(action, container, attributes, more)

    def _publish(
        self, action: str, container: str, attributes: Mapping[str, str], more: dict[str, str]
    ) -> None:
        name = self._renamed(container) or more.get("name", attributes["name"])
        self._bus.tell(
            "container", action, container, event_attributes(attributes, more | {"name": name})
        )


def _actions(before: ContainerState | None, state: ContainerState) -> Iterator[str]:
    """All that lies between the two states: a short life may be over between two looks."""
    status, oom_kills = (before.status, before.oom_kills) if before else (Status.CREATING, 0)
    if status is Status.CREATING and (state.status.alive or _has_ended(state)):
        yield "create"
    if status in (Status.CREATING, Status.CREATED) and (state.status.running or state.started_at):
        yield "start"
    if state.oom_kills > oom_kills:
        yield "oom"
    if (status, state.status) == (Status.PAUSED, Status.RUNNING):
        yield "unpause"
    if state.status is Status.PAUSED and status is not Status.PAUSED:
        yield "pause"
    if _has_ended(state) and not (before and _has_ended(before)):
        yield "die"


def _has_ended(state: ContainerState) -> bool:
    return state.status is Status.EXITED or state.exit is not None


def _of_end(state: ContainerState) -> dict[str, str]:
    if state.exit is None:
        return {}
    ran = max(int(state.exit.finished_at - state.started_at), 0) if state.started_at else 0
    return {"exitCode": str(state.exit.code), "execDuration": str(ran)}


def _attributes(state: ContainerState, known: Mapping[str, str]) -> dict[str, str]:
    name = state.spec.annotations.get(TASK_NAME, state.id)
    return {"name": name, **state.spec.annotations, **known}
