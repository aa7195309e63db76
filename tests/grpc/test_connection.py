"""Calls between two ends of a stream."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest
import trio
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from swarmlet.grpc.connection import CONNECTION_BYTES, Call, Code, Connection, Status
from swarmlet.grpc.messages import make_messages
from tests.seeds import run_seed

Handler = Callable[[Call], Awaitable[None]]


@asynccontextmanager
async def client_of(handler: Handler) -> AsyncIterator[Connection]:
    ours, theirs = memory_stream_pair()
    client = Connection(ours, is_client=True)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Connection(theirs, is_client=False).serve, handler)
            async with client.opened():
                yield client
            nursery.cancel_scope.cancel()


async def echo(call: Call) -> None:
    while (message := await call.receive()) is not None:
        await call.send(message)


async def test_messages_longer_than_any_window_come_whole() -> None:
    async with client_of(echo) as client:
        long = bytes(range(256)) * 20_000
        assert await client.ask("/a/B", long) == long
        assert await client.ask("/a/B", b"") == b""


async def test_calls_go_on_side_by_side() -> None:
    async with client_of(echo) as client, client.call("/a/B") as one, client.call("/a/B") as two:
        for number in range(3):
            await one.send(b"1%d" % number)
            await two.send(b"2%d" % number)
        assert [await two.receive() for _ in range(3)] == [b"20", b"21", b"22"]
        assert await one.receive() == b"10"


async def test_metadata_arrives_and_what_is_wrong_comes_back() -> None:
    async def refuse(call: Call) -> None:
        if call.metadata["kind"] == "bug":
            raise KeyError("oops")
        async with trio.open_nursery():  # which puts a group around it
            raise Status(Code.NOT_FOUND, f"{call.path}: nothing, “100 %”\nat all")

    async with client_of(refuse) as client:
        with pytest.raises(Status, match="/a/B: nothing, “100 %”\nat all") as caught:
            await client.ask("/a/B", b"", [("kind", "x")])
        assert caught.value.code == Code.NOT_FOUND
        with pytest.raises(Status, match="KeyError in the daemon"):
            await client.ask("/a/B", b"", [("kind", "bug")])


async def test_call_that_is_given_up_ends_its_handler() -> None:
    begun, ended = trio.Event(), trio.Event()

    async def wait(call: Call) -> None:
        begun.set()
        try:
            await trio.sleep_forever()
        finally:
            ended.set()

    async with client_of(wait) as client:
        async with client.call("/a/B"):
            await begun.wait()
        await ended.wait()
        assert not client.is_over


async def test_what_a_handler_leaves_unread_is_not_held_against_the_connection() -> None:
    async def refuse(call: Call) -> None:
        await wait_all_tasks_blocked()
        raise Status(Code.UNIMPLEMENTED, "not here")

    async with client_of(refuse) as client:
        for _ in range(2 * CONNECTION_BYTES // 60_000):
            with pytest.raises(Status, match="not here"):
                await client.ask("/a/B", bytes(60_000))


async def test_calls_that_are_given_up_at_any_moment_harm_no_other() -> None:
    """A kubelet has one connection for all, and gives up what takes too long."""
    rng = random.Random(run_seed())

    async def give_up(client: Connection) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.ask, "/a/B", bytes(rng.choice([1, 100_000])))
            for _ in range(rng.randrange(60)):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()

    async with client_of(echo) as client:
        for number in range(200):
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(give_up, client)
                assert await client.ask("/a/B", b"%d" % number) == b"%d" % number


async def test_end_of_the_other_side_is_the_end_of_its_calls() -> None:
    ours, theirs = memory_stream_pair()
    client = Connection(ours, is_client=True)
    async with client.opened():
        async with client.call("/a/B") as call:
            await theirs.aclose()
            with pytest.raises(Status) as caught:
                await call.receive()
        assert caught.value.code == Code.UNAVAILABLE


def test_messages_of_a_table_have_its_fields() -> None:
    made = make_messages(
        "test.v1",
        {"Inner": "1 name string", "Outer": "2 inner Inner*, 3 labels map:string, 4 data bytes"},
    )
    message = made["Outer"](inner=[made["Inner"](name="a")], labels={"k": "v"}, data=b"x")
    data = message.SerializeToString()
    assert data == b'\x12\x03\n\x01a\x1a\x06\n\x01k\x12\x01v"\x01x'
    assert made["Outer"].FromString(data) == message


async def test_a_client_that_leaves_at_once_is_no_fault() -> None:
    ours, theirs = memory_stream_pair()
    await ours.aclose()
    with trio.fail_after(60):
        await Connection(theirs, is_client=False).serve(echo)
