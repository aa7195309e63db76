"""HTTP/2 and gRPC through the ingress, with curl and gRPC's own library as its peers."""

from __future__ import annotations

import hashlib
import logging
import random
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import grpc
import pytest
import trio
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from swarmlet.addons.proxy import exchange, http2
from swarmlet.addons.proxy.server import open_listener
from tests.addons.ingress.pairs import pair
from tests.addons.ingress.test_certificates import secrets
from tests.addons.proxy.sites import KEPT, OK, PATH, request, saying, serving, silent
from tests.lab.waiting import eventually
from tests.seeds import run_seed

FUZZED = 300
HEAD = [(b":scheme", b"http"), (b":authority", b"shop.example.com")]


@pytest.mark.parametrize("version", ["--http2", "--http1.1"])
async def test_large_bodies_go_both_ways_with_tls(version: str, tmp_path: Path) -> None:
    data = random.Random(1).randbytes(3 << 20)
    (tmp_path / "data").write_bytes(data)

    async def echo(stream: trio.SocketStream) -> None:
        await saying(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(data))(stream)
        while piece := await stream.receive_some():
            await stream.send_all(piece)

    async with serving("ingress", echo) as site:
        site.proxy.handshakes.take(secrets([("shop", b"".join(pair("shop.example.com")))]))
        port = site.server.serve(open_listener("127.0.0.1", 0), site.proxy.handshakes.context)
        words = [
            "curl",
            "-sSk",
            "--noproxy",
            "*",
            version,
            "-T",
            str(tmp_path / "data"),
            "-H",
            "Expect:",
        ]
        words += [
            "--resolve",
            f"shop.example.com:{port}:127.0.0.1",
            "-w",
            "%{stderr}%{http_version}",
        ]
        url = f"https://shop.example.com:{port}/function/"
        done = await trio.run_process([*words, url], capture_stdout=True, capture_stderr=True)
    assert done.stderr.decode() == version.removeprefix("--http")
    assert hashlib.sha256(done.stdout).digest() == hashlib.sha256(data).digest()


async def test_grpc_streams_both_ways_and_keeps_its_status() -> None:
    def echo(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
        yield from requests
        context.set_trailing_metadata((("end", "reached"),))

    def refuse(request: bytes, context: grpc.ServicerContext) -> None:
        context.abort(grpc.StatusCode.NOT_FOUND, "no such thing")

    def call(port: int) -> None:
        options = [("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel(f"127.0.0.1:{port}", options) as channel:
            messages = [b"a", bytes(1 << 20), b"b"]
            for _ in range(2):
                answers = channel.stream_stream("/test/Echo")(iter(messages), timeout=20)
                assert list(answers) == messages
                assert ("end", "reached") in answers.trailing_metadata()
            with pytest.raises(grpc.RpcError) as refusal:
                channel.unary_unary("/test/Refuse")(b"", timeout=20)
            assert refusal.value.details() == "no such thing"
            peer, login = channel.unary_unary("/test/Peer"), [("authorization", "Negotiate ann")]
            shared, own, again = (peer(b"", 20, metadata) for metadata in ([], login, []))
            assert shared == again != own, "a connection that is logged in is not shared"

    handlers = {
        "Peer": grpc.unary_unary_rpc_method_handler(lambda _, context: context.peer().encode()),
        "Echo": grpc.stream_stream_rpc_method_handler(echo),
        "Refuse": grpc.unary_unary_rpc_method_handler(refuse),
    }
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads, [grpc.method_handlers_generic_handler("test", handlers)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            async with serving("ingress", silent) as site:
                site.tell(site.service(1, routes=f"/ {port}"))
                await trio.to_thread.run_sync(call, site.front)
                assert site.proxy.room.total == 0
                site.tell(site.service(1, routes=f"/ {port} h2c"))
                kind = b"Content-Type: application/grpc", b"Content-Length: 0"
                said = await site.exchange(request(*kind, method=b"POST"))
                assert b"grpc-status: 12" in said, "HTTP/1.1 reaches it as HTTP/2"
        finally:
            server.stop(None).wait()


class Client:
    """It sends whatever it is given."""

    def __init__(self, stream: trio.SocketStream) -> None:
        config = H2Configuration(validate_outbound_headers=False, normalize_outbound_headers=False)
        self.stream, self.protocol = stream, H2Connection(config)
        self.protocol.initiate_connection()

    def ask(
        self,
        *more: tuple[bytes, bytes],
        method: bytes = b"GET",
        path: bytes = PATH,
        end: bool = True,
    ) -> int:
        id_ = self.protocol.get_next_available_stream_id()
        self.protocol.send_headers(id_, [(b":method", method), (b":path", path), *HEAD, *more], end)
        return id_

    async def outcome(self) -> bytes:
        """The next status, or that a stream or the connection has ended."""
        await self.stream.send_all(self.protocol.data_to_send())
        while data := await self.stream.receive_some():
            for event in self.protocol.receive_data(data):
                if isinstance(event, events.ResponseReceived):
                    return bytes(event.headers[0][1])
                if isinstance(event, events.StreamReset | events.ConnectionTerminated):
                    return b"ended"
        return b"ended"


async def endless(stream: trio.SocketStream) -> None:
    await saying(b"HTTP/1.1 200 OK\r\n\r\n")(stream)
    while True:
        await stream.send_all(bytes(1 << 16))


async def test_a_stream_that_is_not_read_is_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http2, "SEND_SECONDS", 0.3)
    monkeypatch.setattr(exchange, "BODY_SECONDS", 0.3)
    async with serving("ingress", endless) as site, await site.connect() as stream:
        client = Client(stream)
        client.ask()
        assert [await client.outcome(), await client.outcome()] == [b"200", b"ended"]
        await eventually(lambda: not site.open)


async def test_damaged_requests_and_answers_end_only_their_connections(
    caplog: pytest.LogCaptureFixture,
) -> None:
    rng = random.Random(run_seed())

    def damaged(whole: bytes) -> bytes:
        data = bytearray(whole)
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(data))
            data[at : at + rng.randrange(3)] = rng.choice([rng.randbytes(1), b"\r\n", b"0", b""])
        return bytes(data)

    chunked = b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\nA: b\r\n\r\n"
    switched = b"HTTP/1.1 101 Go\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nab"
    answers = OK, KEPT, switched, b"HTTP/1.1 103 Early\r\n\r\nHTTP/1.1 200 OK\r\n" + chunked

    async def serve(stream: trio.SocketStream) -> None:
        while await stream.receive_some() and rng.random() < 0.9:
            await stream.send_all(damaged(rng.choice(answers)))

    client = Client(cast(Any, None))
    client.ask()
    client.protocol.reset_stream(client.ask(end=False))
    client.protocol.send_data(client.ask((b"content-length", b"2"), end=False), b"ab", True)
    requests = (
        client.protocol.data_to_send(),
        request(method=b"HEAD").replace(b"close", b"keep-alive") + request(),
        request(method=b"POST")[:-2] + chunked,
        request(b"Connection: Upgrade", b"Upgrade: websocket") + b"ab",
        request(b"Connection: Upgrade", b"Upgrade: h2c", b"Content-Length: 2") + b"ab",
    )
    async with serving("ingress", serve) as site:
        for _ in range(FUZZED):
            data = damaged(rng.choice(requests))
            cut = rng.randrange(len(data))
            async with await site.connect() as stream:
                for piece in data[:cut], data[cut:]:
                    with suppress(trio.BrokenResourceError), trio.move_on_after(0.003):
                        await stream.send_all(piece)
                        await stream.receive_some()
        await eventually(lambda: not site.open and not site.proxy.room.total)
    assert [
        r.exc_text or r.getMessage() for r in caplog.records if r.levelno >= logging.ERROR
    ] == []
