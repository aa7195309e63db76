"""Finds out which platforms the images of pending tasks are built for. Trio.

In a swarm of x86 boxes and Raspberry Pis many images run on one kind only. The leader reads an
image's manifest before it first places a task of it, and remembers the answer for its term. Where
all nodes are alike, nothing is read.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeAlias

import trio

from swarmlet.cluster.state import ClusterState
from swarmlet.docker.logins import login_for
from swarmlet.manager.filters import is_mixed, version_id
from swarmlet.manager.observations import Observations
from swarmlet.model import Task
from swarmlet.model.identifiers import digest_in
from swarmlet.util.boundary import Boundary

logger = logging.getLogger(__name__)

#: From an image and a login for its registry to the architectures that run it; none if unknown.
LookUp: TypeAlias = Callable[[str, str], Awaitable[frozenset[str]]]

#: Seconds for which tasks wait for the answer. Without it they are placed on any node.
TIMEOUT = 5.0
#: Seconds until an image without an answer is looked up again, for the tasks after those.
AGAIN = 30.0
AT_ONCE = 8


async def unknown(image: str, login: str) -> frozenset[str]:
    return frozenset()


class Survey:
    def __init__(self, observations: Observations, look_up: LookUp, boundary: Boundary) -> None:
        self._observations = observations
        self._look_up = look_up
        self._boundary = boundary
        #: By digest: when it may be looked up next.
        self._due: dict[str, float] = {}
        self._send, self._asked = trio.open_memory_channel[tuple[str, str]](math.inf)
        self._turns = trio.CapacityLimiter(AT_ONCE)
        observations.see_images({})  # from now on the scheduler waits for answers

    def ask(self, state: ClusterState, waiting: Iterable[Task]) -> None:
        """Have those images of the *waiting* tasks looked up that are not known."""
        if not is_mixed(state):
            return
        now, needed, is_new = trio.current_time(), set(), False
        for task in {version_id(task): task for task in waiting}.values():
            template, service = state.template_of(task), state.services.get(task.service)
            if template is None or service is None:
                continue
            for container in template.containers:
                needed.add(digest := digest_in(container.image))
                if digest and self._due.get(digest, now) <= now:
                    self._due[digest], is_new = math.inf, True
                    own = service.spec.task.container.image
                    login = login_for(container.image, service.registry_auth, own)
                    self._send.send_nowait((container.image, login))
        if is_new:
            self._forget_others(state, needed)

    def _forget_others(self, state: ClusterState, needed: set[str]) -> None:
        """Each deployment brings another digest, and a term may last for years."""
        used = (one for service in state.services.values() for one in service.spec.task.containers)
        kept = needed.union(digest_in(container.image) for container in used)
        self._due = {digest: at for digest, at in self._due.items() if digest in kept}
        known = self._observations.runs_on or {}
        self._observations.see_images({key: known[key] for key in known.keys() & kept})

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            async for image, login in self._asked:
                nursery.start_soon(self._answer, image, login)

    async def _answer(self, image: str, login: str) -> None:
        digest, found = digest_in(image), frozenset[str]()
        with self._boundary.contained(f"image {digest}"), trio.move_on_after(TIMEOUT):
            async with self._turns:
                found = await self._look_up(image, login)
        if not found:
            logger.info("image placed without knowing its architectures image=%s", image)
            self._due[digest] = trio.current_time() + AGAIN
        self._observations.see_images({**(self._observations.runs_on or {}), digest: found})
