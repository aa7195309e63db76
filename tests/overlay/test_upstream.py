"""Name servers that are slow or silent, on loopback and by a clock that jumps."""

from __future__ import annotations

import math
import random
import socket
from contextlib import ExitStack
from ipaddress import IPv4Address

import dnslib
import pytest
import trio
import trio.testing

from overlay import dns
from overlay.upstream import Upstream

NEVER = math.inf


@pytest.mark.parametrize(
    ("delays", "answering"),
    [
        pytest.param([[3.0]], 0, id="a long line"),
        pytest.param([[NEVER, 0.0]], 0, id="a lost packet"),
        pytest.param([[1.5], [0.0]], 0, id="the first is preferred"),
        pytest.param([[3.0], []], 0, id="and heard while the second is asked"),
        pytest.param([[], [], [0.0]], 2, id="two are dead"),
        pytest.param([[], []], None, id="all are dead"),
    ],
)
async def test_whose_reply_is_taken(
    delays: list[list[float]], answering: int | None, autojump_clock: trio.testing.MockClock
) -> None:
    """*delays*: for each server, the seconds that it takes for each packet that it gets."""
    autojump_clock.autojump_threshold = 0.05  # real packets are on their way

    async def serve(sock: trio.socket.SocketType, place: int) -> None:
        for delay in delays[place]:
            packet, client = await sock.recvfrom(512)
            if delay != NEVER:
                await trio.sleep(delay)
                record = dnslib.DNSRecord.parse(packet).replyZone(f"a.example A 192.0.2.{place}")
                await sock.sendto(record.pack(), client)

    packet = dnslib.DNSRecord.question("a.example").pack()
    servers = []
    with ExitStack() as stack:
        async with trio.open_nursery() as nursery:
            for place in range(len(delays)):
                sock = stack.enter_context(trio.socket.socket(type=socket.SOCK_DGRAM))
                await sock.bind(("127.0.0.1", 0))
                servers.append((IPv4Address("127.0.0.1"), sock.getsockname()[1]))
                nursery.start_soon(serve, sock, place)
            upstream = Upstream(lambda: servers, random.Random(1))
            reply = await upstream.ask(dns.parse_query_untrusted(packet), packet, by_tcp=False)
            nursery.cancel_scope.cancel()
    assert (reply[-1] if reply else None) == answering


async def test_a_silent_server_is_seldom_waited_for_until_it_replies(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    delays = {1: NEVER, 2: 0.0}  # by port
    packet = dnslib.DNSRecord.question("a.example").pack()
    upstream = Upstream(lambda: [(IPv4Address("127.0.0.1"), p) for p in delays], random.Random(1))

    async def exchange(sock: trio.socket.SocketType, *_: object) -> tuple[bytes, int]:
        await trio.sleep(delays[sock.getpeername()[1]])
        return packet, dns.Rcode.NOERROR

    async def two_at_once() -> list[float]:
        began, seconds = trio.current_time(), []

        async def ask() -> None:
            assert await upstream.ask(dns.parse_query_untrusted(packet), packet, by_tcp=False)
            seconds.append(round(trio.current_time() - began, 1))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            nursery.start_soon(ask)
        return seconds

    monkeypatch.setattr("overlay.upstream._ask_udp", exchange)
    assert await two_at_once() == [2, 2]
    assert await two_at_once() == [0.3, 0.3]
    delays[1] = 1.5
    await trio.sleep(60)
    assert await two_at_once() == [0.3, 1.5]
    assert await two_at_once() == [1.5, 1.5]
