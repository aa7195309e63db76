"""What a handler gets of a call, and the route that leads to it."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import field
from typing import TYPE_CHECKING, TypeAlias

import trio

from swarmlet.api.backend import Control, LocalNode
from swarmlet.api.containers.exectable import ExecTable
from swarmlet.api.containers.projects import Projects
from swarmlet.api.http.rights import ADMIN, Access, Right
from swarmlet.http.exchange import REQUEST_HEADER, Answer, Request
from swarmlet.manager.errors import Unavailable
from swarmlet.model.users import DEPLOYMENT_HEADER, Caller, UserRole
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.util.records import dataclass
lazy from swarmlet.api.cluster.differences import recorder

if TYPE_CHECKING:
    from swarmlet.manager.deployments import Deployment
    from swarmlet.manager.view import View

logger = logging.getLogger(__name__)

#: Ends of a connection, and of the task that serves it.
ENDED = (trio.BrokenResourceError, trio.ClosedResourceError)
ENDS = (*ENDED, trio.Cancelled)


async def _no_router(request: Request) -> Answer:
    raise AssertionError("this call has not come through a router")


@dataclass(frozen=True, slots=True)
class Call:
    """What a handler gets: the request, the values of its path, and who it may ask."""

    request: Request
    node: LocalNode
    params: Mapping[str, str]
    execs: ExecTable
    masked: bool = False
    projects: Projects = field(default_factory=Projects)
    known: View | None = None  # without a leader: what this manager knew
    #: Answers another request, with all the checks of this one.
    respond: Callable[[Request], Awaitable[Answer]] = _no_router

    def start_soon(self, act: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """Have *act* go on in the background, whatever becomes of the call."""

        async def guarded() -> None:
            try:
                await act(*arguments)
            except* (*ENDED, RuntimeFailure, OSError) as failures:
                logger.debug("background work ended reason=%s", failures.exceptions[0])

        self.node.start_soon(guarded)

    @property
    def control(self) -> Control:
        """Raises Unavailable when the leadership has gone since the call was let in."""
        control = self.node.control
        if control is None and self.known is not None:  # a read that memory cannot answer
            raise Unavailable(f"The swarm does not have a leader; {self.node.status.error}")
        if control is None:
            raise Unavailable("this node does not lead the swarm now; try again in a moment")
        request, author = self.request, self.author
        record = recorder(author) if author and request.method != "GET" else None
        return control.asked_by(request.headers.get(REQUEST_HEADER, ""), record)

    @property
    def deployment(self) -> Deployment | None:
        """That for which the leader's process makes this call."""
        token, control = self.request.headers.get(DEPLOYMENT_HEADER), self.node.control
        return control.stack_activity.deployments.with_token(token) if token and control else None

    @property
    def author(self) -> Caller | None:
        """Who a change is recorded for."""
        return deployment.author if (deployment := self.deployment) else self.request.caller

    @property
    def is_by_admin(self) -> bool:
        """Root at the node's socket is one, and so is the daemon itself."""
        return self.request.caller is None or self.request.caller.role is UserRole.ADMIN

    @property
    def view(self) -> View:
        """What the caller may know of the cluster."""
        if self.known is not None:
            return self.known
        view, peer = self.control.view, self.request.peer
        return view.for_node(peer.node) if self.masked and peer is not None else view


Handler: TypeAlias = Callable[[Call], Awaitable[Answer]]


def outliving(handler: Handler) -> Handler:
    """For a *handler* that ends the node's life, which it would else be cancelled with.

    Connections of `--node` and `--site` belong to that life. Their clients get no answer.
    """

    async def handle(call: Call) -> Answer:
        outcome, done = list[Answer | Exception](), trio.Event()

        async def run() -> None:
            try:
                outcome.append(await handler(call))
            except Exception as exc:
                outcome.append(exc)
            done.set()

        call.node.start_soon(run)
        await done.wait()
        if isinstance(outcome[0], Exception):
            raise outcome[0]
        return outcome[0]

    return handle


class OnAnyManager:
    """A handler that the asked manager runs itself, so that its stream outlives the leader.

    The call goes to the leader only if this manager cannot catch up, or *handler* raises NotFound.
    """

    def __init__(self, handler: Handler) -> None:
        self._handler = handler

    async def __call__(self, call: Call) -> Answer:
        return await self._handler(call)


@dataclass(frozen=True, slots=True)
class Route:
    method: str
    pattern: str
    handler: Handler
    right: Right
    access: Access = ADMIN
