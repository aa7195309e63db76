"""Sends calls to a function's tasks, and scales the function to its calls.

What this gateway knows of a function is looked up again when it is called after the watch has seen
a change, and when a task cannot be reached. It stays in use while no leader answers. A call that
finds no task asks for one, and waits.
"""

from __future__ import annotations

import copy
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Container
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio

from swarmlet.addons.functions.errors import CallFailed, why_failed
from swarmlet.addons.functions.scaling import USED, Scaling, Used
from swarmlet.addons.functions.spec import FUNCTION, replicas_of
from swarmlet.client.asyncclient import Connector, Daemon
from swarmlet.client.sync import ClientError, Refused
from swarmlet.client.watch import Watch, expired
from swarmlet.fields.errors import SpecError
from swarmlet.http.reverseproxy import Pool
from swarmlet.http.upstream import Upstream
from swarmlet.util.records import dataclass

logger = logging.getLogger(__name__)

#: Where a function listens, as OpenFaaS has it.
PORT = 8080
#: The fewest seconds between two looks at a function whose tasks answer, however much changes.
FRESH_SECONDS = 2.0
#: For the leader to say where they are now, before a call goes on with those.
TIMEOUT_SECONDS = 1.0
#: From one look at all functions to the next.
LOOK_SECONDS = 5.0
#: For a first task to come, with its image.
START_SECONDS = 120.0
#: From one look for a task that is on its way to the next: at first, and at most.
STARTING_PAUSE, STARTING_PAUSE_MAX = 0.01, 1.0
#: Seconds that a call waits before it asks whether the last task has failed.
DOUBT_SECONDS = 0.5
#: What the error of a task begins with whose place is empty until the swarm tries again.
EMPTY_UNTIL = "tried again "
#: For the program of a task that runs to listen, at least.
LISTEN_SECONDS = 30.0
#: That wait ends so long before the call's time is up, so that the caller learns the reason.
REASON_SECONDS = 5.0
#: From one try of a task that cannot be reached to the next, at least.
REFUSED_PAUSE = 0.2
#: For so long after it was not reached, a task is not the first choice of other calls.
SHUN_SECONDS = 1.0
#: Connections to one function that wait for a next call.
IDLE_MAX = 32
#: To change a service that others change as well.
TRIES = 3


@dataclass(frozen=True, slots=True)
class Place:
    """A task that can be called, or soon can."""

    task: str
    node: str
    runs: bool


class Function:
    """What this gateway knows of a function."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.service: dict[str, Any] = {}
        self.scaling = Scaling()
        self.tasks: dict[str, Place] = {}  # by id
        self.calls: Counter[str] = Counter()  # on their way, by task; "" waits for one
        self.idle = Pool[str](IDLE_MAX)  # by task
        self.shunned: dict[str, float] = {}  # until when, by task
        self.invocations = 0
        self.used = Used()
        self.looked_at = -FRESH_SECONDS
        self.changed = expired()  # since the last look at its service began
        self.is_unanswered = False  # the last look: calls leave the next one to keep_sizes()
        self._looking, self.changing = trio.Lock(), trio.Lock()
        self._shared_looks = 0
        self._failure: tuple[int, str] | None = None  # of the last of them

    async def share(self, look: Callable[[Function], Awaitable[object]]) -> None:
        """Look, or wait for the look of another call and fail if that does."""
        before = self._shared_looks
        async with self._looking:
            if self._shared_looks == before:
                try:
                    await look(self)
                    self._failure = None
                except (CallFailed, ClientError) as exc:
                    self._failure = why_failed(self.name, exc)
                self._shared_looks += 1
            if self._failure is not None:
                raise CallFailed(*self._failure)

    @property
    def is_stale(self) -> bool:
        return self.changed.is_set() and trio.current_time() - self.looked_at >= FRESH_SECONDS

    def expire(self) -> None:
        """Have the next call look at it again."""
        self.looked_at, self.changed = -FRESH_SECONDS, expired()

    @property
    def in_flight(self) -> int:
        return self.calls.total()

    @property
    def is_autoscaled(self) -> bool:
        """Whether the swarm chooses its size, which a gateway would only undo."""
        return bool((self.service["Spec"].get("Swarmlet") or {}).get("Autoscale"))

    def count(self, calls: int) -> None:
        """There are so many *calls* now."""
        self.used = self.scaling.used_by(calls, time.time(), self.used)

    def shun(self, task: str) -> None:
        now = trio.current_time()
        self.shunned = {one: until for one, until in self.shunned.items() if until > now}
        self.shunned[task] = now + SHUN_SECONDS

    def first_size(self) -> int:
        """For a call that has found no task."""
        return replicas_of(self.service) or max(1, self.scaling.least)

    def wanted_size(self) -> int:
        replicas = replicas_of(self.service)
        return self.scaling.wanted(time.time(), replicas, self.in_flight, self.used)


class Calls:
    """Reaches functions through *daemon*. A call may take *seconds* in all."""

    def __init__(self, daemon: Daemon, seconds: float) -> None:
        self._daemon = daemon
        self._connector = Connector(daemon)
        self.seconds = seconds
        self.functions: dict[str, Function] = {}
        self._more = trio.Event()
        self._watch = Watch(daemon, "service", "task", "node")
        self._services: list[dict[str, Any]] = []  # of all functions, as they were listed last
        self._changed = expired()  # since then

    def function(self, name: str) -> Function:
        return self.functions.setdefault(name, Function(name))

    # One call.

    @asynccontextmanager
    async def reach(self, name: str) -> AsyncIterator[Upstream]:
        """Within the block a task of the function can be asked. Raises CallFailed."""
        function = self.function(name)
        function.calls[""] += 1
        task = ""
        try:
            task, upstream = await self._connect(function)
            function.invocations += 1
            try:
                yield upstream
            finally:
                await function.idle.give_back(task, upstream)
        finally:
            function.calls[task] -= 1
            if not function.calls[task]:
                del function.calls[task]
            function.count(function.in_flight + 1)

    async def _connect(self, function: Function) -> tuple[str, Upstream]:
        """Return a task, to which the call is counted then, and a connection to it."""
        refused: dict[str, float] = {}  # since when, by task
        deadline = trio.current_time() + START_SECONDS
        to_listen = max(LISTEN_SECONDS, min(self.seconds, START_SECONDS) - REASON_SECONDS)
        while True:
            now = trio.current_time()
            if function.is_stale:
                await self._refresh(function, refused)
            needed = function.scaling.needed(function.in_flight)
            if 0 < replicas_of(function.service) < needed and not function.is_autoscaled:
                self._more.set()
            calls = function.calls
            await function.idle.close_old()
            if not function.tasks:  # other calls change them: nothing waits from here to the choice
                if now >= deadline:
                    raise self._too_late(function)
                await function.share(partial(self._wait_for_task, deadline=deadline))
                continue
            best = self._choose(function, refused)
            if connected := function.idle.take(best):
                calls[connected[0]] += 1
                calls[""] -= 1
                return connected
            place = function.tasks[best[0]]
            is_new = not place.runs and place.task not in refused
            if is_new and now - function.looked_at > STARTING_PAUSE:
                # It may have gone meanwhile, and only one that is there is waited for.
                await function.share(self._look_at_tasks)
                if place.task not in function.tasks:
                    continue
                place = function.tasks[place.task]
            calls[place.task] += 1
            calls[""] -= 1
            looked_at = function.looked_at
            try:
                wait = 1 if place.task in refused or not place.runs else None
                stream = await self._connector.connect(place.task, place.node, PORT, wait)
            except BaseException as exc:
                calls[place.task] -= 1
                calls[""] += 1
                if not isinstance(exc, ClientError):
                    raise
                if isinstance(exc, Refused) and exc.status == 429:
                    raise CallFailed(429, str(exc)) from None
                function.shun(place.task)
                if place.runs or function.looked_at == looked_at:  # else another call has looked
                    function.expire()
                if place.task in refused:  # so were all others
                    await trio.sleep_until(now + REFUSED_PAUSE)
                since = refused.setdefault(place.task, now)
                if place.runs and trio.current_time() - since >= to_listen:
                    text = f"function {function.name} cannot be reached: {exc}"
                    raise CallFailed(502, text) from None
                if trio.current_time() >= deadline:
                    raise self._too_late(function) from None
                continue
            return place.task, function.idle.open(place.task, stream)

    async def _refresh(self, function: Function, refused: Container[str]) -> None:
        """Look again. Tasks run on without a leader, so one that is known will do meanwhile."""
        if not any(place.runs and place.task not in refused for place in function.tasks.values()):
            await function.share(self.look)
        elif not function.is_unanswered:
            try:
                with trio.move_on_after(TIMEOUT_SECONDS):
                    await function.share(self.look)
                    return
            except CallFailed as exc:
                if exc.status == 404:
                    raise
            function.is_unanswered = True

    def _choose(self, function: Function, refused: Collection[str]) -> list[str]:
        """Of the tasks that are most likely to answer at once, those with the fewest calls."""
        now = trio.current_time()
        # Calls that wait for several starts are to spread evenly, whichever has refused last.
        last = refused or {task for task, until in function.shunned.items() if until > now}

        def rank(place: Place) -> tuple[bool, bool, bool, int]:
            is_avoided = self._connector.avoids(place.node)
            return place.task in last, is_avoided, not place.runs, function.calls[place.task]

        ranks = {task: rank(place) for task, place in function.tasks.items()}
        best = min(ranks.values())
        return [task for task, its in ranks.items() if its == best]

    async def _wait_for_task(self, function: Function, deadline: float) -> None:
        """Have a first task made. Raises CallFailed with the reason when none can be."""
        async with function.changing:
            if not replicas_of(function.service):
                await self.scale(function, function.first_size)
                await trio.sleep(STARTING_PAUSE)  # the leader has to place it first
        reason = await self._look_at_tasks(function)
        waited = START_SECONDS - (deadline - trio.current_time())
        if not function.tasks and waited > DOUBT_SECONDS:
            reason = reason or await self._last_failure(function)
        if reason:
            raise CallFailed(503, f"function {function.name} does not start: {reason}")
        if not function.tasks:
            await trio.sleep(min(max(STARTING_PAUSE, waited / 10), STARTING_PAUSE_MAX))

    def _too_late(self, function: Function) -> CallFailed:
        text = f"function {function.name} has not started after {START_SECONDS:g} s"
        return CallFailed(503, f"{text}; see `swarmlet service ps {function.name}`")

    # What there is.

    async def check_manager(self) -> None:
        """Raises Refused on a worker, which knows the functions alone that have tasks there."""
        await self._daemon.ask("GET", "/swarm")

    async def find_service(self, name: str) -> dict[str, Any]:
        """Return the service *name*; {} if there is none. Raises ClientError."""
        try:
            service: dict[str, Any] = await self._daemon.ask("GET", f"/services/{name}")
        except Refused as exc:
            if exc.status not in (400, 404):  # 400: several ids begin so
                raise
            await self.check_manager()
            return {}
        # The daemon also takes the beginning of an id.
        is_meant = (
            service and "Spec" in service and name in (service["Spec"]["Name"], service["ID"])
        )
        return service if is_meant else {}

    async def look(self, function: Function) -> None:
        """Learn the function's size, labels and tasks. Raises CallFailed."""
        changed = self._watch.mark()
        service = await self.find_service(function.name)
        if FUNCTION not in (service.get("Spec", {}).get("Labels") or {}):
            self.functions.pop(function.name, None)
            text = f"there is no function {function.name[:70]}; `swarmlet function ls` lists them"
            raise CallFailed(404, text)
        self._learn(function, service)
        if replicas_of(service):
            await self._look_at_tasks(function)
        else:
            function.tasks = {}
        function.looked_at, function.changed = trio.current_time(), changed

    def _learn(self, function: Function, service: dict[str, Any]) -> None:
        function.service = service
        labels = service["Spec"]["Labels"]
        try:
            function.scaling = Scaling.read(labels)
        except SpecError as exc:  # by `service update`
            logger.warning("label ignored function=%s: %s", function.name, exc)
        function.used = function.used.and_told(Used.read(labels), function.scaling.keep_seconds)
        if function.in_flight:  # they count, whatever another gateway has said
            function.count(function.in_flight)

    async def _look_at_tasks(self, function: Function) -> str:
        """Learn where the tasks are. Return why there is none, if that is known."""
        # One that ended and is started again later is wanted as `ready` meanwhile.
        filters = {"service": [function.service["ID"]], "desired-state": ["running", "ready"]}
        found = await self._daemon.ask("GET", "/tasks", brief=True, filters=filters)
        function.tasks = {
            task["ID"]: Place(task["ID"], task["NodeID"], task["Status"]["State"] == "running")
            for task in found
            if task.get("NodeID")
            and task["DesiredState"] == "running"
            # Beside one that runs it is a warning, of a full disk for instance.
            and (task["Status"]["State"] == "running" or not task["Status"].get("Err"))
        }
        if function.tasks:  # else its service may have gone, which only look() finds out
            function.looked_at = trio.current_time()
            return ""
        return next((task["Status"]["Err"] for task in found if task["Status"].get("Err")), "")

    async def _last_failure(self, function: Function) -> str:
        """Return why there is none while the swarm waits before it makes another."""
        filters = {"service": [function.service["ID"]], "desired-state": ["shutdown"]}
        found = await self._daemon.ask("GET", "/tasks", brief=True, filters=filters)
        errors = (task["Status"].get("Err") or "" for task in found)
        return next((error for error in errors if error.startswith(EMPTY_UNTIL)), "")

    # How many there should be.

    async def scale(self, function: Function, size: Callable[[], int]) -> None:
        """Change the number of tasks, and tell other gateways what is needed. Raises ClientError.

        *size* is asked again if another one has changed the service meanwhile.
        """

        def resized(current: dict[str, Any]) -> Any:
            self._learn(function, current)
            spec = copy.deepcopy(current["Spec"])
            spec["Mode"] = {"Replicated": {"Replicas": size()}}
            spec["Labels"][USED] = function.used.write()
            return spec

        service = await self.update(function.service, resized, queryRegistry=False, autoscaled=True)
        self._learn(function, service)
        function.expire()  # it has another version now
        logger.info("function scaled name=%s replicas=%d", function.name, replicas_of(service))

    async def update(
        self, service: dict[str, Any], spec_for: Callable[[dict[str, Any]], Any], **query: Any
    ) -> dict[str, Any]:
        """Give *service* a new spec, and return it with that. Raises ClientError.

        If another one has changed the service meanwhile, *spec_for* is asked again with that.
        """
        path, self._changed = f"/services/{service['ID']}", expired()
        for tries_left in reversed(range(TRIES)):
            spec, version = spec_for(service), service["Version"]["Index"]
            try:
                await self._daemon.ask("POST", f"{path}/update", spec, version=version, **query)
                break
            except Refused as exc:
                if not (tries_left and exc.is_overtaken):
                    raise
            service = await self._daemon.ask("GET", path)
        return service | {"Spec": spec}

    async def keep_sizes(self) -> None:
        """Give every function the tasks that it needs, until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch.run)
            await self._adjust_forever()

    async def _adjust_forever(self) -> None:
        while True:
            try:
                await self._adjust_all()
            except ClientError as exc:
                logger.warning("functions not looked at: %s", exc)
            with trio.move_on_after(LOOK_SECONDS):
                await self._more.wait()
            self._more = trio.Event()

    async def _adjust_all(self) -> None:
        for function in tuple(self.functions.values()):  # also those that were removed
            await function.idle.close_old()
        if self._changed.is_set():
            changed, filters = self._watch.mark(), {"label": [FUNCTION]}
            self._services = await self._daemon.ask("GET", "/services", filters=filters)
            self._changed = changed
        for service in self._services:
            name = service["Spec"]["Name"]
            function = self.function(name)
            try:
                self._learn(function, service)
                if function.is_unanswered:
                    await self._look_at_tasks(function)
                    function.is_unanswered = False
                if not function.is_autoscaled:
                    await self._adjust(function)
            except ClientError as exc:
                logger.warning("function not scaled name=%s: %s", name, exc)
            except Exception as exc:  # a bug, which stays with this function
                logger.error("function not scaled name=%s", name, exc_info=exc)

    async def _adjust(self, function: Function) -> None:
        now, replicas = time.time(), replicas_of(function.service)
        told = Used.read(function.service["Spec"]["Labels"])
        if not function.used.called:
            function.used = Used(0, now, now)  # never called: it is idle from now on
        if function.wanted_size() != replicas or function.scaling.is_news(function.used, told):
            async with function.changing:
                await self.scale(function, function.wanted_size)
