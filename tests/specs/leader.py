"""One process with all that decides: the API, the control, a leader's loops, containers by hand.

Real are the router and its handlers, Control, the roles, the state and the engine of the containers
that are run by hand. There is no kernel: nothing is started.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import trio

from swarmlet.cluster.session import Kind, Report, TaskAssignment
from swarmlet.cluster.state import SCHEMA
from swarmlet.http.exchange import Body, Peer, Query, Request, Response, Streamed, gathered
from swarmlet.identity import CertificateAuthority
from swarmlet.manager import orchestrator, reaper, scheduler
from swarmlet.manager.assignments import Assignments
from swarmlet.manager.control import Control
from swarmlet.manager.errorboundary import ErrorBoundary
from swarmlet.manager.imagepins import Pinned
from swarmlet.model import Cluster, ClusterId, NodeId, Observation, Role, TaskState
from swarmlet.swim.settings import read_settings
from swarmlet.util.codec import unpack_untrusted
from tests.api.fake import H1, Fake
from tests.manager.leading import lead
from tests.manager.world import World
from tests.specs.hosting import IMAGE

#: Seconds after which an answer counts as hanging: a leader does one thing after the other.
TIMEOUT = 60.0
IMAGE_HERE = SimpleNamespace(
    config=IMAGE, digest="sha256:" + "a" * 64, id="sha256:" + "b" * 64, names=()
)


async def pin(image: str, registry_auth: str, *, ask_registry: bool = True) -> Pinned:
    await trio.lowlevel.checkpoint()
    return Pinned(image)


class Leader:
    """A node that leads three."""

    def __init__(self, fake: Fake) -> None:
        world = World(3)
        authority = CertificateAuthority.create("c" * 26, now=world.now)
        cluster = Cluster(
            id=ClusterId("c1"),
            level=SCHEMA,
            ca_certificate=authority.certificate,
            ca_key=authority.key.pem,
            token_key=b"key" * 11,
        )
        world.write(cluster)
        # Else they would count as not upgraded, and what needs them all would never be tried.
        for node in tuple(world.state.nodes.values()):
            world.write(replace(node, facts=replace(node.facts, schema=SCHEMA)))
        self.leadership = lead(world)
        control = Control(
            self.leadership, own=NodeId("n1"), pin_image=pin, check_gossip=read_settings
        )
        fake.cluster = cast(Any, control)
        self.node = fake.nodes[H1]
        self.node.engine._images = SimpleNamespace(resolve=lambda _: IMAGE_HERE)
        self.node.engine._nursery = fake.nursery
        self._router = fake.router(H1)

    async def ask(
        self,
        method: str,
        target: str,
        document: Any = None,
        *,
        of_cluster: bool = False,
        version: tuple[int, int] = (1, 45),
        client: str = "",
    ) -> tuple[int, Any]:
        """Return the status and the document of an answer; *of_cluster*: as another node asks."""
        path, _, query = target.partition("?")
        request = Request(
            method=method,
            target=target,
            path=path,
            version=version,
            query=Query(query),
            headers={"user-agent": client},
            body=Body.of(json.dumps(document).encode() if document is not None else b""),
            peer=Peer(NodeId("n2"), Role.MANAGER) if of_cluster else None,
        )
        with trio.fail_after(TIMEOUT):
            answer = await self._router.respond(request)
        assert isinstance(answer, Response | Streamed)
        answer = await gathered(answer)
        return answer.status, json.loads(answer.body) if answer.body else None

    async def work(self, *, strict: bool = True) -> list[TaskAssignment]:
        """Let every loop look, and return the tasks as the nodes are told of them.

        *strict*: there must be no object that a loop could not handle.
        """
        leadership = self.leadership
        for role in (
            reaper.reap_in_steps,
            orchestrator.reconcile_in_steps,
            leadership._schedule,
            scheduler.connect_nodes,
        ):
            await leadership._look(role)
        view = leadership.view
        attempts = ErrorBoundary(leadership.boundary)
        assignments = Assignments(view, {}, attempts)
        told = [assignments.of(node) for node in view.state.nodes]
        assert not (strict and (view.failures or attempts.failed)), (view.failures, attempts.failed)
        return [
            unpack_untrusted(TaskAssignment, bytes(body))
            for plan in told
            for key, body in plan.own.items()
            if key.kind is Kind.TASK
        ]

    def end_tasks(self) -> None:
        """Have the nodes say that all tasks have ended."""
        seen = Observation(state=TaskState.SHUTDOWN)
        for task in self.leadership.store.state.tasks.values():
            reports, now = [Report(task.id, seen)], self.leadership.now()
            self.leadership.observations.report(task.node, reports, complete=False, now=now)


@asynccontextmanager
async def leader(folder: Path) -> AsyncIterator[Leader]:
    fake = Fake(folder)
    async with trio.open_nursery() as nursery:
        fake.nursery = nursery
        yield Leader(fake)
        nursery.cancel_scope.cancel()
