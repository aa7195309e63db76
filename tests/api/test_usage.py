"""What containers use, as clients are told."""

from __future__ import annotations

import os
from collections.abc import Iterable

import pytest
import trio
import trio.testing

from swarmlet.api.containers import usage
from swarmlet.engine.usage import _size_of_host
from swarmlet.runtime.statistics import ContainerStats
from tests.api.fake import H1
from tests.api.serving import Api


@pytest.mark.parametrize("query", ["stream=1", "stream=0", "stream=0&one-shot=1"])
async def test_the_head_comes_with_the_first_figures(
    query: str, api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`docker stats` shows "--" in place of those that come more than two seconds after it."""
    supervisor, read = api.fake.nodes[H1].supervisor, trio.Event()

    async def stats(_: Iterable[str]) -> list[ContainerStats]:
        await read.wait()
        return []

    monkeypatch.setattr(supervisor, "stats", stats, raising=False)
    client, state = api.connect(), supervisor.add("task", "web.1.task")
    target = f"/containers/{state.id}/stats?{query}"
    await client.send_all(f"GET {target} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    await trio.testing.wait_all_tasks_blocked()
    with trio.move_on_after(0.05):
        pytest.fail(f"before there are figures: {await client.receive_some()!r}")
    read.set()
    told = b""
    while b'"cpu_stats"' not in told:
        told += await client.receive_some()
    assert told.startswith(b"HTTP/1.1 200")


async def test_all_processors_count_when_the_daemon_is_pinned_to_some(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stats(_: Iterable[str]) -> list[ContainerStats]:
        return []

    supervisor = api.fake.nodes[H1].supervisor
    monkeypatch.setattr(supervisor, "stats", stats, raising=False)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0})
    monkeypatch.setattr(os, "cpu_count", lambda: 8)
    monkeypatch.setattr("swarmlet.engine.usage._size_of_host", _size_of_host.__wrapped__)
    monkeypatch.setattr(usage, "write_stats", lambda id_, name, before, now: now.cpus)
    state = supervisor.add("task", "web.1.task")
    assert (await api.call("GET", f"/containers/{state.id}/stats?stream=0")).json == 8
