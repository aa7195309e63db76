"""One call of a function, from the wait for a task to the end of its answer."""

from __future__ import annotations

from time import monotonic

import trio

from swarmlet.addons.functions.errors import CallFailed
from swarmlet.addons.functions.invoker import Calls
from swarmlet.addons.proxy.backends import Backend
from swarmlet.addons.proxy.bridge import OwnRequest, Waiter
from swarmlet.addons.proxy.exchange import Exchange, Fields
from swarmlet.addons.proxy.relay import Relay
from swarmlet.http.exchange import Response


class Invocation:
    """Sends *exchange* to the function *name*, with this *target* and these header *fields*."""

    def __init__(
        self, calls: Calls, exchange: Exchange, name: str, target: bytes, fields: Fields
    ) -> None:
        self.exchange, self.name = exchange, name
        self._calls, self._target, self._fields = calls, target, fields
        self._function = calls.enter(name)
        self._began = trio.current_time()
        self.deadline = monotonic() + calls.seconds

    def begin(self) -> None:
        """Send it to a ready task, or wait for one."""
        if (backend := self._calls.ready_task(self._function)) is not None:
            self._send(backend)
        else:
            Waiter(self._calls.loop, self.exchange, self._wait)

    def _send(self, backend: Backend) -> None:
        _Try(self, backend).start(self._target, self._fields)

    async def _wait(self, _: Waiter) -> None:
        backend = None
        try:
            with trio.move_on_after(max(0, self.deadline - monotonic())):
                backend = await self._calls.reach(self._function, self._began)
        except CallFailed as exc:
            self.exchange.refuse(exc.status, str(exc))
        finally:
            if backend is None or self.exchange.is_over:
                backend = None
                self.ended()
        if backend is None:
            self.refuse(504)
        else:
            self._send(backend)

    def refuse(self, status: int) -> None:
        if status == 504:
            text = f"did not answer within {self._calls.seconds:g} s"
        else:
            text = "ended before it answered; see `swarmlet function logs`"
        self.exchange.refuse(status, f"function {self.name} {text}")

    def answering(self, fields: Fields) -> None:
        self._function.invocations += 1

    def ended(self) -> None:
        self._calls.leave(self._function)


async def answer_of(calls: Calls, name: str, request: OwnRequest) -> Response:
    """Call the function *name*, and return all of its answer. Raises ApiError."""
    Invocation(calls, request, name, request.target, request.fields).begin()
    return await request.response()


class _Try(Relay):
    __slots__ = ("_invocation",)

    def __init__(self, invocation: Invocation, backend: Backend) -> None:
        super().__init__(invocation.exchange, backend)
        self._invocation = invocation

    def check(self, now: float) -> None:
        """A call has one time limit, for its whole answer."""
        if now > self._invocation.deadline:
            self.fail(504, "")

    def again(self) -> None:
        self._invocation.begin()

    def ended(self) -> None:
        self._invocation.ended()

    def refuse(self, status: int, reason: str) -> None:
        self._invocation.refuse(status)

    def answering(self, fields: Fields) -> None:
        self._invocation.answering(fields)
