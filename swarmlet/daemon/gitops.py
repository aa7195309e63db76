"""Runs the process that deploys stacks and follows their sources (addons/gitops), on the leader.

It gets one line of JSON on its standard input whenever it has new work, so credentials are in no
argument and in no answer of the API. It ends by itself when it has none left.
"""

from __future__ import annotations

import base64
import json
import logging
from functools import partial
from pathlib import Path
from typing import Any

import trio

from swarmlet.cluster.state import ClusterState
from swarmlet.cluster.store import Store
from swarmlet.manager import stacks
from swarmlet.manager.control import Control
from swarmlet.manager.deployments import Deployment
from swarmlet.model import DeployState, Table
from swarmlet.util.modules import feed_module
from swarmlet.util.waiting import wait_any

logger = logging.getLogger(__name__)

#: Seconds between two looks while a deployment is unfinished: its lease ends without a write.
LOOK_SECONDS = 1.0
#: Seconds until a process that has failed is started again.
RESTART_SECONDS = 5.0
TABLES = Table.STACK_REVISION, Table.FOLLOWED_STACK


def write_deployment(deployment: Deployment) -> dict[str, Any]:
    return {
        "Stack": deployment.stack,
        "ID": deployment.id,
        "Token": deployment.token,
        "Number": deployment.number,
        "Attempt": deployment.attempt,
        "Submission": base64.b64encode(deployment.submission).decode(),
    }


class GitOps:
    """Of one term of leadership. *folder* is for the process's temporary files."""

    def __init__(self, store: Store, control: Control, socket: Path, folder: Path) -> None:
        self._store = store
        self._control = control
        self._arguments = str(socket), str(folder)
        self._deployments = control.stack_activity.deployments
        #: The attempt of each deployment that the present process has been given.
        self._given: dict[Deployment, int] = {}

    async def run(self) -> None:
        while True:
            self._given = {}
            await self._next_work({})
            if code := await feed_module(
                "swarmlet.addons.gitops", *self._arguments, feed=self._send_work
            ):
                for deployment in self._given:
                    deployment.attempt += 1
                logger.warning("the process for stacks has failed code=%d", code)
                self._report(f"the leader's process has ended with code {code}; see its log")
                await trio.sleep(RESTART_SECONDS)

    async def _send_work(self, pipe: trio.abc.SendStream) -> None:
        work = None
        while True:
            work = await self._next_work(work)
            new = self._new_deployments()
            self._given = {one: one.attempt for one in self._deployments.running()}
            line = {"Stacks": work, "Deployments": list(map(write_deployment, new))}
            await pipe.send_all(json.dumps(line).encode() + b"\n")

    def _new_deployments(self) -> list[Deployment]:
        self._deployments.resume(self._store.state)
        return [one for one in self._deployments.running() if self._given.get(one) != one.attempt]

    async def _next_work(self, before: dict[str, Any] | None) -> dict[str, Any]:
        """Return the work once it differs from *before*, or there is a new deployment."""
        while True:
            state, notifier = self._store.state, self._deployments.added
            added = partial(notifier.wait_beyond, notifier.rung)
            if (work := self._work()) != before or self._new_deployments():
                return work
            revisions = state.rows(Table.STACK_REVISION).values()
            is_unfinished = any(
                one.atomic and one.state is DeployState.DEPLOYING for one in revisions
            )
            with trio.move_on_after(LOOK_SECONDS if is_unfinished else float("inf")):
                await wait_any([partial(self._change_of, state), added])

    async def _change_of(self, state: ClusterState) -> None:
        while all(self._store.state.tables.get(t) is state.tables.get(t) for t in TABLES):
            await self._store.wait_beyond(self._store.state.index)

    def _work(self) -> dict[str, Any]:
        state, activity, now = (
            self._store.state,
            self._control.stack_activity,
            self._control.view.now,
        )
        revisions, work = stacks.by_stack(state), {}
        for name in stacks.with_work(state, activity, now):
            row, newest = stacks.followed(state, name), revisions.get(name, [])[-1:]
            work[name] = {
                # Only so that the process looks at once when these change.
                "Grants": row and row.grants,
                "Newest": [(one.number, activity.state_of(one, now)) for one in newest],
                "Follow": row
                and {
                    "Generation": row.generation,
                    "Source": row.source,
                    "Settings": dict(row.settings),
                    "Credentials": dict(row.credentials),
                },
            }
        return work

    def _report(self, error: str) -> None:
        report = stacks.Report(self._control.view.now, error=error)
        for name in self._store.state.rows(Table.FOLLOWED_STACK):
            self._control.stack_activity.reports[name] = report
