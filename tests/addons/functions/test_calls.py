"""How a gateway reaches functions, with a daemon of the test's."""

from __future__ import annotations

from typing import Any, cast

import pytest
import trio
import trio.testing

from swarmlet.addons.functions.invoker import Calls
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused

SERVICE = {
    "ID": "1",
    "Spec": {
        "Name": "echo",
        "Labels": {"com.openfaas.function": "echo"},
        "Mode": {"Replicated": {"Replicas": 1}},
    },
}
TASK = {"ID": "1", "NodeID": "1", "DesiredState": "running", "Status": {"State": "running"}}


class Scripted:
    """Answers each path with its record. Nobody is ever connected to a task."""

    def __init__(self, answers: dict[str, Any]) -> None:
        self._answers = answers

    async def ask(self, method: str, path: str, *_: Any, **query: Any) -> Any:
        answer = self._answers[path]
        if isinstance(answer, Refused):
            raise answer
        return answer

    async def upgrade(self, path: str, **query: Any) -> None:
        await trio.sleep_forever()


def calls(**answers: Any) -> Calls:
    paths = {f"/{name.replace('_', '/')}": answer for name, answer in answers.items()}
    return Calls(cast(Daemon, Scripted(paths)), 60)


async def test_a_worker_does_not_say_that_there_is_no_such_function() -> None:
    worker = calls(services_echo=Refused(404, "not found"), swarm=Refused(503, "not a manager"))
    with pytest.raises(Refused, match="not a manager"):
        await worker.look(worker.function("echo"))


async def test_each_call_counts_once() -> None:
    gateway = calls(services_echo=SERVICE, tasks=[TASK])

    async def call() -> None:
        async with gateway.reach("echo"):
            pass

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(call)
        await trio.testing.wait_all_tasks_blocked()
        assert gateway.function("echo").in_flight == 3
        nursery.cancel_scope.cancel()
    assert gateway.function("echo").in_flight == 0
