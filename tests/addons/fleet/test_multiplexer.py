"""Streams over one connection: their ends, flow control, and a line that goes dead."""

import random
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from swarmlet.addons.fleet.multiplexer import (
    SILENCE_SECONDS,
    STREAMS_MAX,
    WINDOW_BYTES,
    Multiplexer,
)


async def echo(channel, headers):
    async with channel:
        if headers[":path"] == "/deaf":
            return await channel.wait_hung_up()
        async for data in channel:
            await channel.send_all(data)
        await channel.send_all(b"end")
        await channel.send_eof()


@asynccontextmanager
async def linked():
    near, far = trio.testing.lockstep_stream_pair()
    async with trio.open_nursery() as nursery:
        hub = Multiplexer(near)
        site = Multiplexer(far, lambda *accepted: nursery.start_soon(echo, *accepted))
        nursery.start_soon(hub.run)
        nursery.start_soon(site.run)
        yield hub, site, near
        nursery.cancel_scope.cancel()


async def round_trip(hub, data):
    async def send():
        await channel.send_all(data)
        await channel.send_eof()

    async with hub.open("/echo") as channel, trio.open_nursery() as nursery:
        nursery.start_soon(send)
        assert b"".join([piece async for piece in channel]) == data + b"end"


async def test_streams_carry_their_own_bytes_beside_one_that_is_not_read():
    rng = random.Random(1)
    async with linked() as (hub, site, _), trio.open_nursery() as outer:
        outer.start_soon(hub.open("/deaf").send_all, bytes(4 * WINDOW_BYTES))
        async with trio.open_nursery() as nursery:
            for size in 0, 1, 70_000, 3 * WINDOW_BYTES:
                nursery.start_soon(round_trip, hub, rng.randbytes(size))
        await trio.testing.wait_all_tasks_blocked()
        assert [len(channel.unread) for channel in site.channels.values()] == [WINDOW_BYTES]
        outer.cancel_scope.cancel()


async def test_closed_streams_give_back_their_places_and_their_credit():
    async with linked() as (hub, site, _):
        channels = [hub.open("/deaf") for _ in range(STREAMS_MAX)]
        with pytest.raises(trio.BrokenResourceError, match="already carries"):
            hub.open("/deaf")
        for channel in channels:
            await channel.aclose()
        for _ in range(2 * STREAMS_MAX + 1):
            async with hub.open("/deaf") as channel:
                await channel.send_all(bytes(WINDOW_BYTES))
        await round_trip(hub, b"still")
        await trio.testing.wait_all_tasks_blocked()
        assert hub.channels == site.channels == {}


async def test_an_idle_link_lasts_and_a_dead_one_breaks_its_streams(autojump_clock):
    async with linked() as (hub, _, _):
        await trio.sleep(10 * SILENCE_SECONDS)
        await round_trip(hub, b"alive")
    hub = Multiplexer(trio.testing.memory_stream_pair()[0])
    channel = hub.open("/echo")
    await hub.run()
    with pytest.raises(trio.BrokenResourceError):
        await channel.receive_some()
    with pytest.raises(trio.BrokenResourceError):
        hub.open("/echo")


@pytest.mark.parametrize("seed", range(20))
async def test_bytes_that_are_not_http2_end_only_the_link(seed, autojump_clock):
    near, far = trio.testing.memory_stream_pair()
    rng, hub = random.Random(seed), Multiplexer(near)
    hub.open("/reports")
    for _ in range(20):
        body = rng.randbytes(rng.choice((0, 4, 5, 8, 30)))
        kind, flags, stream = rng.randrange(11), rng.randrange(64), rng.randrange(3)
        await far.send_all(len(body).to_bytes(3) + bytes((kind, flags)) + stream.to_bytes(4) + body)
    await hub.run()
    assert hub.channels == {}
