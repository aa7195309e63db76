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
