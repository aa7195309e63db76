"""What users ask the leader of those clusters: its real API over a stream in memory.

What counts is the processor time of a request, with that of its client, and the longest step of
any job meanwhile, for which all others wait.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from urllib.parse import quote

import trio
import trio.testing

from swarmlet.manager.view import View
from swarmlet.model import Table
from tests.api.serving import open_api


class _Steps(trio.abc.Instrument):
    def __init__(self) -> None:
        self.longest, self._began = 0.0, time.thread_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began = time.thread_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self.longest = max(self.longest, time.thread_time() - self._began)


def _requests(view: View) -> dict[str, str]:
    def tasks(**filters: list[str]) -> str:
        return f"/tasks?filters={quote(json.dumps(filters))}"

    task = next(iter(view.state.tasks.values()))
    return {
        "service ls": "/services?status=1",
        "node ls": "/nodes",
        "service ps": tasks(service=[task.service]),
        "node ps": tasks(node=[task.node]),
        "stack ps of none": tasks(label=["com.docker.stack.namespace=shop"]),
        "a list of every task": "/tasks",
        "inspect of a task": f"/tasks/{task.id}",
        "no such container": "/containers/nosuch/json",
        "network ls": "/networks",
        "network inspect": f"/networks/{task.endpoints[0].network}",
    }


async def measure(add: Callable[[str, float], None], view: View) -> None:
    """Ask of *view*; *add* takes a row with its seconds."""
    with tempfile.TemporaryDirectory(prefix="swarmlet-bench-") as folder:
        async with open_api(Path(folder)) as api:
            cluster, state = api.fake.cluster, view.state
            nodes = {**cluster.state.rows(Table.NODE), **state.rows(Table.NODE)}
            own = {Table.NODE: nodes, Table.CLUSTER: cluster.state.rows(Table.CLUSTER)}
            cluster.state = replace(state, tables={**state.tables, **own})
            cluster.observations, cluster.hosts = dict(view.observations), view.hosts
            for what, target in _requests(view).items():
                trio.lowlevel.add_instrument(steps := _Steps())
                began = time.process_time()
                reply = await api.call("GET", target)
                add(what, time.process_time() - began)
                trio.lowlevel.remove_instrument(steps)
                add(f"{what}: longest step", steps.longest)
                assert reply.status == (404 if "nosuch" in target else 200), reply.text
