"""Clients of attach that pause, leave, or are slow to begin."""

from __future__ import annotations

import re
from functools import partial
from urllib.parse import quote

import pytest
import trio

from swarmlet.api.containers.projects import ONE_OFF
from swarmlet.api.containers.streams import WATCHER_SECONDS
from swarmlet.docker.multiplexing import FrameReader
from swarmlet.engine.records import PROJECT
from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5

LAST_CHUNK = b"\r\n0\r\n\r\n"


async def attach(b: Box, name: str, query: str) -> trio.SocketStream:
    """Return the connection behind the head of the answer."""
    client = await trio.open_unix_socket(b.host.socket)
    await client.send_all(
        f"POST /containers/{name}/attach?stream=1&stdout=1&stderr=1&{query} HTTP/1.1\r\n"
        "Host: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n".encode()
    )
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        head += await client.receive_some(1)
    assert head.startswith(b"HTTP/1.1 101")
    return client


async def ask_as_compose(b: Box, call: str) -> trio.SocketStream:
    client = await trio.open_unix_socket(b.host.socket)
    await client.send_all(f"{call} HTTP/1.1\r\nHost: d\r\nUser-Agent: compose/v5\r\n\r\n".encode())
    return client


async def read_all(client: trio.SocketStream, heard: bytes = b"") -> tuple[bytes, bytes]:
    """Standard output and standard error."""
    with trio.fail_after(60):
        frames = FrameReader().feed(heard + b"".join([bytes(data) async for data in client]))
    out, err = (b"".join(data for n, data in frames if n == number) for number in (1, 2))
    return out, err


async def test_a_client_that_has_paused_learns_what_it_missed_and_goes_on() -> None:
    async with box() as b:
        script = "read a; head -c 3000000 /dev/zero; touch /tmp/on; read a; echo last"
        await b.docker("run", "-di", "--name", "one", "busybox", "sh", "-c", script)
        async with await attach(b, "one", "stdin=1") as client:
            await client.send_all(b"\n")
            went_on = partial(b.docker, "exec", "one", "test", "-e", "/tmp/on", check=False)
            await eventually(went_on, until=lambda done: not done.code, within=WATCHER_SECONDS + 30)
            heard = b""
            with trio.fail_after(60):
                while b"left out" not in heard:
                    heard += await client.receive_some()
            await client.send_all(b"\n")
            out, err = await read_all(client, heard)
        [missed] = re.findall(rb"swarmlet: (\d+) bytes are left out", err)
        assert len(out) + int(missed) == 3_000_000 + len("last\n")
        assert out.endswith(b"last\n")


async def test_clients_that_wait_for_a_start() -> None:
    async with box() as b:
        await b.docker("create", "--name", "one", "busybox", "seq", "100000")
        await (await attach(b, "one", "")).aclose()
        listed = "ss", "-xH", "state", "connected", "src", f"{b.host.run_dir}/swarmlet.sock"
        await eventually(partial(b.host.run, *listed), until=lambda done: not done.stdout)

        # The next run is not missed while the log of the last one waits to be read.
        await b.docker("start", "-a", "one")
        async with await attach(b, "one", "logs=1") as client:
            await b.docker("start", "one")
            out, _ = await read_all(client)
        assert out.count(b"\n100000\n") == 2

        # A start with --attach of one that runs is an attach.
        await b.docker("run", "-di", "--name", "up", "busybox", "head", "-n1")
        assert (await b.swarmlet("start", "-ai", "up", stdin=b"hi\n")).stdout == "hi\n"

        # The next run is not missed where no log was kept.
        await b.docker("run", "--name", "bare", "--log-driver", "none", "busybox", "echo", "hi")
        async with await attach(b, "bare", "logs=1") as client:
            await b.docker("start", "bare")
            assert (await read_all(client))[0] == b"hi\n"

        # Input counts although its client has left.
        await b.docker("create", "-i", "--name", "two", "busybox", "head", "-n", "1")
        async with await attach(b, "two", "stdin=1") as client:
            await client.send_all(b"hello\n")
        await b.docker("start", "two")
        await b.docker("wait", "two")
        assert await b.out("logs", "two") == "hello"

        # Compose hears of the end although it asks for events later than for the start.
        labels = ("-l", f"{PROJECT}=shop", "-l", f"{ONE_OFF}=False")
        await b.docker("create", "--name", "job", *labels, "busybox", "true")
        async with (
            await attach(b, "job", "") as client,
            await ask_as_compose(b, "POST /containers/job/start"),
        ):
            with trio.move_on_after(1):
                await client.receive_some()  # nothing, at the container's end
                await b.docker("wait", "job")
            filters = quote(f'{{"label": ["{PROJECT}=shop"]}}')
            async with await ask_as_compose(b, f"GET /events?filters={filters}") as events:
                heard = b""
                with trio.fail_after(60):
                    while b'"die"' not in heard:
                        heard += await events.receive_some()


async def test_the_log_and_what_follows_it_are_exact() -> None:
    async with box() as b:
        numbers = b"".join(b"%d\n" % number for number in range(1, 60_001))
        script = "seq 59999; printf 60; read a; echo 000"
        rotated = "--log-opt", "max-size=500k", "--log-opt", "max-file=50"
        await b.docker("run", "-di", "--name", "one", *rotated, "busybox", "sh", "-c", script)
        last = partial(b.out, "logs", "--tail", "1", "one")
        await eventually(last, until=lambda said: said == "59999")
        follow = partial(ask_as_compose, b, "GET /containers/one/logs?stdout=1&follow=1")
        async with await follow() as slow, await follow() as too_slow:
            async with await attach(b, "one", "logs=1&stdin=1") as client:
                await client.send_all(b"\n")
                assert (await read_all(client))[0] == numbers

            # A follower that is behind ends with its own run.
            await b.docker("wait", "one")
            await b.docker("start", "one")
            await eventually(last, until=lambda said: said == "59999")
            assert (await read_chunks(slow)).count(b"59999\n") == 1

            await b.docker("rm", "-f", "one")
            assert not (await read_chunks(too_slow)).endswith(LAST_CHUNK)


async def read_chunks(client: trio.SocketStream) -> bytes:
    """An answer as it was sent, up to its end or to where it breaks off."""
    heard = b""
    with trio.fail_after(60):
        while not heard.endswith(LAST_CHUNK) and (more := await client.receive_some()):
            heard += more
    return heard


async def test_a_websocket_of_an_old_client_gets_the_output_unasked() -> None:
    async with box() as b:
        await b.docker("run", "--name", "said", "busybox", "echo", "first")
        for version, message in ("27", b"\x81\x06first\n"), ("41", b"\x82\x06first\n"), ("42", b""):
            async with await trio.open_unix_socket(b.host.socket) as client:
                await client.send_all(
                    f"GET /v1.{version}/containers/said/attach/ws?logs=1 HTTP/1.1\r\nHost: d\r\n"
                    "Connection: Upgrade\r\nUpgrade: websocket\r\n"
                    "Sec-WebSocket-Key: a\r\n\r\n".encode()
                )
                heard, close = b"", b"\x88\x02\x03\xe8"
                with trio.fail_after(60):
                    while not heard.endswith(close):
                        heard += await client.receive_some()
            assert heard.partition(b"\r\n\r\n")[2] == message + close
