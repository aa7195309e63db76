"""The queue of asynchronous calls: its bounds, what it writes, and callbacks that never answer."""

from __future__ import annotations

import base64
import copy
import itertools
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from swarmlet.addons.functions import callbacks, queue
from swarmlet.addons.functions.errors import CallFailed
from swarmlet.addons.functions.invoker import Calls
from swarmlet.addons.functions.queue import BODY_BYTES_MAX, Queue, Waiting
from swarmlet.addons.proxy.bridge import OwnRequest
from swarmlet.client.asyncclient import Daemon
from swarmlet.client.sync import Refused
from swarmlet.http.exchange import Response
from tests.lab import eventually


class Configs:
    """The managers' configs. *written* counts the data in each version, as their log does."""

    def __init__(self) -> None:
        self.rows: dict[str, dict[str, Any]] = {}
        self.written = 0
        self._numbers = itertools.count(1)

    async def ask(self, method: str, path: str, spec: Any = None, **query: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if path == "/configs":
            return copy.deepcopy(list(self.rows.values()))
        by_name = {row["Spec"]["Name"]: row for row in self.rows.values()}
        if path == "/configs/create":
            if spec["Name"] in by_name:
                raise Refused(409, "already exists")
            return self._store(f"id{next(self._numbers)}", spec)
        reference = path.split("/")[2]
        if (row := self.rows.get(reference) or by_name.get(reference)) is None:
            raise Refused(404, "not found")
        if method == "POST":
            if query["version"] != row["Version"]["Index"]:
                raise Refused(500, "update out of sequence")
            return self._store(row["ID"], spec)
        return copy.deepcopy(row) if method == "GET" else self.rows.pop(row["ID"])

    def _store(self, id_: str, spec: Any) -> dict[str, Any]:
        self.written += len(spec["Data"])
        self.rows[id_] = {"ID": id_, "Spec": spec, "Version": {"Index": next(self._numbers)}}
        return self.rows[id_]


class Functions:
    """Each function answers with *status*, and is tried ten times with hardly a pause."""

    seconds = 60.0

    def __init__(self, status: int) -> None:
        self.status = status
        self.asked: list[str] = []
        retry = "com.openfaas.annotation.com.openfaas.retry"
        labels = {f"{retry}.min_wait": "1ms", f"{retry}.max_wait": "1ms"}
        self.functions = {"f": SimpleNamespace(service={"Spec": {"Labels": labels}})}

    async def answer(self, name: str, request: OwnRequest) -> Response:
        await trio.lowlevel.checkpoint()
        self.asked.append(request.target.decode())
        return Response(self.status)


@pytest.fixture(autouse=True)
def _answered_by_the_test(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "answer_of", Functions.answer)


def gateway(configs: Configs, functions: Functions) -> Queue:
    return Queue(cast(Daemon, configs), cast(Calls, functions), ["127.0.0.1"])


@pytest.mark.parametrize(("size", "share"), [(BODY_BYTES_MAX, 40), (1, 1000)])
async def test_a_function_gets_half_of_what_the_others_leave(size: int, share: int) -> None:
    waiting, taken = gateway(Configs(), Functions(200)), list[str]()

    async def add(function: str) -> None:
        try:
            await waiting.add(Waiting(function, "POST", "/", (), bytes(size)))
        except CallFailed as exc:
            assert exc.status == 429  # noqa: PT017 (most calls are to succeed)
        else:
            taken.append(function)

    for function in "ab":
        async with trio.open_nursery() as nursery:  # all at once, before any is confirmed
            for _ in range(share + 5):
                nursery.start_soon(add, function)
    assert (taken.count("a"), taken.count("b")) == (share, share // 2)


async def test_a_gateway_counts_the_calls_that_others_have_taken_in(nursery: trio.Nursery) -> None:
    configs, call = Configs(), Waiting("away", "POST", "/", (), bytes(BODY_BYTES_MAX))
    first, second = gateway(configs, Functions(503)), gateway(configs, functions := Functions(503))
    for _ in range(40):
        await first.add(call)
    nursery.start_soon(second.work)
    await eventually(lambda: functions.asked)
    with pytest.raises(CallFailed, match="no room for more calls of away"):
        await second.add(call)


async def test_a_body_is_written_once_and_two_gateways_share_the_tries(
    nursery: trio.Nursery,
) -> None:
    configs, functions = Configs(), Functions(503)
    both = gateway(configs, functions), gateway(configs, functions)
    await both[0].add(Waiting("f", "POST", "/", (), bytes(BODY_BYTES_MAX)))
    first = configs.written
    for one in both:
        nursery.start_soon(one.work)
    await eventually(lambda: not configs.rows)
    assert len(functions.asked) == 10
    assert configs.written < first + 1000


async def test_a_call_of_the_last_release_keeps_its_tries(nursery: trio.Nursery) -> None:
    configs, functions = Configs(), Functions(503)
    data = base64.b64encode(Waiting("f", "POST", "/", (), b"x").pack()).decode()
    labels = {queue.CALL: "f", queue.DUE: "1.500", queue.TRIES: "8"}
    await configs.ask("POST", "/configs/create", {"Name": "call-1", "Labels": labels, "Data": data})
    orphan = {"Name": "call-lease-gone", "Labels": {queue.LEASE: "gone"}, "Data": "LQ=="}
    await configs.ask("POST", "/configs/create", orphan)
    nursery.start_soon(gateway(configs, functions).work)
    await eventually(lambda: not configs.rows)
    assert len(functions.asked) == 2


@asynccontextmanager
async def silent_receiver() -> AsyncIterator[str]:
    """Yield a URL at which the kernel accepts connections, and nothing answers."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        yield f"http://127.0.0.1:{listener.socket.getsockname()[1]}/"


async def test_silent_callbacks_hold_no_slot(nursery: trio.Nursery) -> None:
    waiting, count = gateway(Configs(), functions := Functions(200)), queue.RUNNING_OF_ONE_MAX + 1
    async with silent_receiver() as url:
        for number in range(count):
            await waiting.add(Waiting("f", "POST", f"/{number}", (), b"", url))
        nursery.start_soon(waiting.work)
        await eventually(lambda: len(functions.asked) == count, within=callbacks.TRY_SECONDS)


async def test_a_silent_callback_is_given_up(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(callbacks, "CALLBACK_SECONDS", 0.1)
    waiting = gateway(configs := Configs(), Functions(200))
    async with silent_receiver() as url:
        await waiting.add(Waiting("f", "POST", "/", (), b"", url))
        nursery.start_soon(waiting.work)
        await eventually(lambda: not configs.rows, within=callbacks.TRY_SECONDS)
    assert "callback given up" in caplog.text
