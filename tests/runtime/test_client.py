"""The daemon's end of the conversation with the zygote, with nobody at the other end."""

from __future__ import annotations

import json
import os
import socket
from pathlib import Path

import pytest
import trio
import trio.testing

from swarmlet.runtime import client as module
from swarmlet.runtime.client import Client
from swarmlet.runtime.failures import RuntimeFailure


async def test_what_is_handed_to_a_task_that_gives_up_is_closed() -> None:
    kind = socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK
    ours, theirs = socket.socketpair(socket.AF_UNIX, kind)
    with ours, theirs:
        client = Client(ours)
        handed, kept = os.pipe()
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(client.request, "hold")
                await trio.testing.wait_all_tasks_blocked()
                scope.cancel()
                client._deliver({"seq": 1}, [handed])  # before the task hears that it is to go
        os.close(kept)
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(handed)


async def test_a_zygote_may_take_a_minute_to_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    """On a slow machine: a daemon that gave up would start the next one, which gives up, too."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    listening: list[socket.socket] = []

    async def start(_: Path) -> None:
        await trio.sleep(60)
        listening.append(ours)

    monkeypatch.setattr(module, "_start", start)
    monkeypatch.setattr(module, "_try_connect", lambda _: listening.pop() if listening else None)
    with ours, theirs:
        assert isinstance(await module.connect(tmp_path), Client)


async def test_a_request_that_the_zygote_would_hang_up_on_is_refused_alone(
    autojump_clock: trio.testing.MockClock,
) -> None:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    with ours, theirs, trio.fail_after(1):
        client = Client(ours)
        with pytest.raises(RuntimeFailure, match=r"at most 65536 .*env-regex"):
            await client.request("create", id="c", log={"attributes": {"A": "x" * 70_000}})
        await client.tell("forget", id="c")
        assert b"forget" in theirs.recv(100)


async def test_an_answer_does_not_wait_a_turn_for_each_event_before_it() -> None:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    heard, turns = [], 0

    async def hear(event) -> None:
        heard.append(event["id"])

    async def count_turns() -> None:
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    with theirs:
        for number in range(100):
            theirs.send(json.dumps({"event": "exited", "id": number}).encode())
        theirs.send(b'{"seq": 1}')
        client = Client(ours)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.run, hear)
            nursery.start_soon(count_turns)
            await client.request("hello")
            nursery.cancel_scope.cancel()
    assert heard == list(range(100))
    assert turns < 10
