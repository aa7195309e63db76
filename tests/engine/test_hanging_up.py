"""Clients that hang up at any moment, at each port of a real daemon, end nothing."""

from __future__ import annotations

import random
import socket
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from tests.engine.box import box
from tests.lab.connections import reset
from tests.overlay.lab import socket_in
from tests.seeds import run_seed

pytestmark = pytest.mark.level5

CLIENTS = 400
API = ("127.0.0.1", 2375)
CALLS = (
    "GET /events",
    "GET /v2/_catalog",
    "GET /containers/box/logs?stdout=1&follow=1",
    "GET /containers/box/stats",
    "GET /containers/box/export",
    "GET /images/busybox/get",
    "POST /containers/box/attach?stream=1&stdout=1",
    "POST /containers/box/wait",
    "POST /images/load",
    "POST /build",
    "PUT /containers/box/archive?path=/tmp",
)


def request(call: str) -> bytes:
    body = b"x" * 2000 if call.endswith(("load", "build", "/tmp")) else b""
    head = f"{call} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


async def hang_up(network: Path, address: tuple[str, int], rng: random.Random) -> None:
    """Send a request, a part of it or nothing, and leave by a reset or in good order."""
    whole = request(rng.choice(CALLS))
    with socket_in(network, socket.SOCK_STREAM) as client:
        client.connect(address)
        if sent := whole[: rng.choice([0, rng.randrange(len(whole)), len(whole)])]:
            with suppress(ConnectionError):
                client.sendall(sent)
            await trio.sleep(rng.choice([0, 0.002, 0.02]))
        if rng.random() < 0.7:
            reset(client)


async def test_the_daemon_goes_on_and_logs_no_fault() -> None:
    rng = random.Random(run_seed())
    async with box() as b:
        await b.host.stop_daemon()
        await b.host.start_daemon("--listen-api", "tcp://{}:{}".format(*API))
        await b.host.wait_ready()
        await b.swarmlet("init", "--advertise-addr", b.host.address)
        talk = "while echo x; do sleep 0.05; done"
        await b.docker("run", "-d", "--name", "box", "busybox", "sh", "-c", talk)
        others = [("127.0.0.1", 5000), (b.host.address, 7947)]  # the registry, and other nodes'
        for _ in range(CLIENTS):
            await hang_up(Path(f"/proc/{b.host.pid}/ns/net"), rng.choice([API] * 4 + others), rng)
        assert await b.out("-H", "tcp://{}:{}".format(*API), "exec", "box", "echo", "on") == "on"
        assert "Traceback" not in b.host.last_words(10_000)
