"""Finds a function's task for each call, and scales the function to its calls.

A call goes straight to a task that the node's daemon has named as ready (addons/proxy/feed.py), and
needs neither that daemon nor a leader for it. A call that finds none asks the leader for one, and
waits. All calls that wait for one function share each look and each try.
"""

from __future__ import annotations

import copy
import logging
import math
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import trio

from swarmlet.addons.functions.errors import CallFailed, why_failed
from swarmlet.addons.functions.scaling import USED, Scaling, Used
from swarmlet.addons.functions.spec import replicas_of
from swarmlet.addons.proxy.backends import Backend, Balancer
from swarmlet.addons.proxy.feed import Feed, Table
from swarmlet.addons.proxy.loop import Loop
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import ClientError, Refused, Unreachable
from swarmlet.client.watch import Watch, expired
from swarmlet.fields.errors import SpecError
from swarmlet.model.routes import FUNCTION, FUNCTION_PORT

logger = logging.getLogger(__name__)

#: From one look at all functions to the next.
LOOK_SECONDS = 5.0
#: For a first task to come, with its image.
START_SECONDS = 120.0
#: From one look for a task that is on its way to the next: at first, and at most. The news that
#: one is ready ends the pause.
STARTING_PAUSE, STARTING_PAUSE_MAX = 0.25, 1.0
#: Seconds that a call waits before it asks whether the last task has failed.
DOUBT_SECONDS = 0.5
#: What the error of a task begins with whose place is empty until the swarm tries again.
EMPTY_UNTIL = "tried again "
#: For the program of a task that runs to listen, at least.
LISTEN_SECONDS = 30.0
#: That wait ends so long before the call's time is up, so that the caller learns the reason.
REASON_SECONDS = 5.0
#: For a daemon that restarts, where a call needs it; and the pause between two tries.
DAEMON_SECONDS, DAEMON_PAUSE = 10.0, 0.1
#: To change a service that others change as well.
TRIES = 3


class Function:
    """What this gateway knows of a function."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.service: dict[str, Any] = {}
        self.scaling = Scaling()
        self.in_flight = self.invocations = 0
        self.used = Used()
        self.changing = trio.Lock()
        #: A task that listens, though the swarm may not count it as ready yet.
        self.listening: Backend | None = None
        #: Since when its tasks that run have refused all connections, and why.
        self.refusal: tuple[float, str] | None = None
        self._looking = trio.Lock()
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
    def is_autoscaled(self) -> bool:
        """Whether the swarm chooses its size, which a gateway would only undo."""
        return bool((self.service["Spec"].get("Swarmlet") or {}).get("Autoscale"))

    def count(self, calls: int) -> None:
        """There are so many *calls* now."""
        self.used = self.scaling.used_by(calls, time.time(), self.used)

    def first_size(self) -> int:
        """For a call that has found no task."""
        return replicas_of(self.service) or max(1, self.scaling.least)

    def wanted_size(self) -> int:
        replicas = replicas_of(self.service)
        return self.scaling.wanted(time.time(), replicas, self.in_flight, self.used)


class Calls:
    """Reaches functions, and asks *daemon* about them. A call may take *seconds* in all."""

    def __init__(self, loop: Loop, daemon: Daemon, seconds: float) -> None:
        self.loop, self._daemon = loop, daemon
        self.feed = Feed(loop, self._take)
        self.seconds = seconds
        self.functions: dict[str, Function] = {}
        self._ready: dict[str, Balancer] = {}  # for each function that the daemon has named
        self._more = trio.Event()
        self._watch = Watch(daemon, "service")
        self._services: list[dict[str, Any]] = []  # of all functions, as they were listed last
        self._changed = expired()  # since then

    def function(self, name: str) -> Function:
        if name not in self.functions:
            self.functions[name] = Function(name)
        return self.functions[name]

    def _take(self, table: Table) -> None:
        self._ready = {
            service.name: Balancer(
                [self.feed.backend(task, FUNCTION_PORT) for task in service.tasks if task.is_ready]
            )
            for service in table.services
            if service.is_function
        }
        # Their labels are needed to scale them.
        if any(not self.function(name).service for name in self._ready):
            self._more.set()

    # One call.

    def enter(self, name: str) -> Function:
        """Count a call until leave()."""
        function = self.function(name)
        function.in_flight += 1
        if function.service:
            needed = function.scaling.needed(function.in_flight)
            if 0 < replicas_of(function.service) < needed and not function.is_autoscaled:
                self._more.set()
        return function

    def leave(self, function: Function) -> None:
        function.count(function.in_flight)
        function.in_flight -= 1
        if not (function.in_flight or function.service or function.name in self._ready):
            self.functions.pop(function.name, None)  # anybody can call any name

    def ready_task(self, function: Function) -> Backend | None:
        balancer = self._ready.get(function.name)
        return balancer.least_busy() if balancer is not None else None

    async def reach(self, function: Function, began: float) -> Backend:
        """Wait for a task that takes the call which *began* then. Raises CallFailed."""
        to_listen = max(LISTEN_SECONDS, min(self.seconds, START_SECONDS) - REASON_SECONDS)
        while (backend := self.ready_task(function)) is None:
            await function.share(partial(self._advance, began=began))
            if function.listening is not None:
                return function.listening
            now = trio.current_time()
            if function.refusal and now - max(began, function.refusal[0]) >= to_listen:
                text = f"function {function.name} cannot be reached: {function.refusal[1]}"
                raise CallFailed(502, text)
            if now - began >= START_SECONDS:
                text = f"function {function.name} has not started after {START_SECONDS:g} s"
                raise CallFailed(503, f"{text}; see `swarmlet service ps {function.name}`")
        return backend

    async def _advance(self, function: Function, began: float) -> None:
        """Have a first task made, or try those that started. Raises CallFailed, ClientError."""
        function.listening = None
        waited = trio.current_time() - began
        try:
            started = await self._find_started(function, waited)
        except Unreachable:
            if waited >= DAEMON_SECONDS:
                raise
            await trio.sleep(DAEMON_PAUSE)
            return
        backends = [
            self.feed.backend(self.feed.tasks[task], FUNCTION_PORT)
            for task in started
            if task in self.feed.tasks
        ]
        if not backends:
            function.refusal = None
        async with trio.open_nursery() as nursery:
            for backend in backends:
                nursery.start_soon(self._try, function, backend, nursery.cancel_scope)
        if function.listening is None:
            with trio.move_on_after(min(max(STARTING_PAUSE, waited / 10), STARTING_PAUSE_MAX)):
                while self.ready_task(function) is None:
                    await self.feed.changed.wait()

    @staticmethod
    async def _try(function: Function, backend: Backend, others: trio.CancelScope) -> None:
        done = trio.Event()

        def note(result: socket.socket | str) -> None:
            if isinstance(result, str):
                since = function.refusal[0] if function.refusal else math.inf
                function.refusal = min(since, trio.current_time()), result
            else:
                backend.keep(result)
                function.listening, function.refusal = backend, None
                others.cancel()
            done.set()

        connecting = backend.connect(note)
        try:
            await done.wait()
        finally:
            connecting.close()

    async def _find_started(self, function: Function, waited: float) -> list[str]:
        """Return the tasks whose programs have started. Raises CallFailed if none will."""
        await self.look(function)
        async with function.changing:
            if not replicas_of(function.service):
                await self.scale(function, function.first_size)
                return []
        # One that ended and is started again later is wanted as `ready` meanwhile.
        filters = {"service": [function.service["ID"]], "desired-state": ["running", "ready"]}
        found = await self._daemon.ask("GET", "/tasks", brief=True, filters=filters)
        coming = [
            task
            for task in found
            if task.get("NodeID")
            and task["DesiredState"] == "running"
            # Beside one that runs it is a warning, of a full disk for instance.
            and (task["Status"]["State"] == "running" or not task["Status"].get("Err"))
        ]
        if not coming:
            reason = next(
                (task["Status"]["Err"] for task in found if task["Status"].get("Err")), ""
            )
            if not reason and waited > DOUBT_SECONDS:
                reason = await self._last_failure(function)
            if reason:
                raise CallFailed(503, f"function {function.name} does not start: {reason}")
        return [task["ID"] for task in coming if task["Status"]["State"] in ("starting", "running")]

    # What there is.

    async def check_manager(self) -> None:
        """Raises Refused on a worker, which may call functions but not change them."""
        await self._daemon.ask("GET", "/swarm")

    async def check_informed(self) -> None:
        """Raises Refused on a worker that knows only the functions that have tasks there."""
        if self.feed.table is None:
            await self.check_manager()

    async def find_service(self, name: str) -> dict[str, Any]:
        """Return the service *name*; {} if there is none. Raises ClientError."""
        try:
            service: dict[str, Any] = await self._daemon.ask("GET", f"/services/{name}")
        except Refused as exc:
            if exc.status not in (400, 404):  # 400: several ids begin so
                raise
            await self.check_informed()
            return {}
        # The daemon also takes the beginning of an id.
        is_meant = (
            service and "Spec" in service and name in (service["Spec"]["Name"], service["ID"])
        )
        return service if is_meant else {}

    async def look(self, function: Function) -> None:
        """Learn the function's size and labels. Raises CallFailed."""
        service = await self.find_service(function.name)
        if FUNCTION not in (service.get("Spec", {}).get("Labels") or {}):
            self.functions.pop(function.name, None)
            text = f"there is no function {function.name[:70]}; `swarmlet function ls` lists them"
            raise CallFailed(404, text)
        self._learn(function, service)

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

    async def running(self, function: Function) -> int:
        """Return how many of its tasks run. Raises ClientError."""
        filters = {"service": [function.service["ID"]], "desired-state": ["running"]}
        found = await self._daemon.ask("GET", "/tasks", brief=True, filters=filters)
        return sum(task["Status"]["State"] == "running" for task in found)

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

        service = await self.update(function.service, resized, "/swarmlet/functions/{}/scale")
        self._learn(function, service)
        logger.info("function scaled name=%s replicas=%d", function.name, replicas_of(service))

    async def update(
        self,
        service: dict[str, Any],
        spec_for: Callable[[dict[str, Any]], Any],
        target: str = "/services/{}/update",
        **query: Any,
    ) -> dict[str, Any]:
        """Give *service* a new spec, and return it with that. Raises ClientError.

        If another one has changed the service meanwhile, *spec_for* is asked again with that.
        """
        path, self._changed = f"/services/{service['ID']}", expired()
        for tries_left in reversed(range(TRIES)):
            spec, version = spec_for(service), service["Version"]["Index"]
            try:
                await self._daemon.ask(
                    "POST", target.format(service["ID"]), spec, version=version, **query
                )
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
        if self._changed.is_set():
            changed, filters = self._watch.mark(), {"label": [FUNCTION]}
            self._services = await self._daemon.ask("GET", "/services", filters=filters)
            self._changed = changed
        for service in self._services:
            name = service["Spec"]["Name"]
            function = self.function(name)
            try:
                self._learn(function, service)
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
