"""Health checks by HTTPS and gRPC, against servers on this host's loopback."""

from __future__ import annotations

import os
import random
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from swarmlet.engine.health.config import address_of
from swarmlet.engine.health.urls import ask_url
from swarmlet.engine.hooks import run_after_start, run_hooks
from swarmlet.files.tlskeys import load_text
from swarmlet.grpc.connection import Call, Code, Connection, Status
from swarmlet.model import Hook
from swarmlet.runtime.state import Status as RunStatus
from tests.addons.ingress.pairs import pair
from tests.seeds import fresh

pytestmark = pytest.mark.level4  # it enters a network namespace, if only its own

Server = Callable[[trio.SocketStream], Awaitable[None]]


async def asked(server: Server, url: str, *headers: str) -> tuple[int, str]:
    async def serve(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await server(stream)

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
            address = address_of(
                ("CMD-SHELL", url.format(listener.socket.getsockname()[1]), *headers)
            )
            assert address is not None
            found = await ask_url(os.getpid(), address)
            nursery.cancel_scope.cancel()
    return found


async def secure(stream: trio.SocketStream) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_text(context, b"".join(pair("a.example")).decode())
    secured = trio.SSLStream(stream, context, server_side=True)
    is_known = (await secured.receive_some()).startswith(b"GET /ok ")
    await secured.send_all(b"HTTP/1.1 200 OK\r\n" if is_known else b"HTTP/1.1 404 No\r\n")


async def says(answer: bytes, stream: trio.SocketStream) -> None:
    await stream.receive_some()
    await stream.send_all(answer)
    await stream.send_eof()
    async for _ in stream:
        pass


async def health(stream: trio.SocketStream) -> None:
    async def check(call: Call) -> None:
        assert call.path == "/grpc.health.v1.Health/Check"
        known = {b"\n\0": b"\x08\x01", b"\n\4a.Db": b"\x08\x02"}
        if (answer := known.get(await call.receive() or b"")) is None:
            raise Status(Code.NOT_FOUND, "unknown service")
        await call.send(answer)

    await Connection(stream, is_client=False).serve(check)


async def test_https_is_asked_whoever_has_signed_the_certificate() -> None:
    assert await asked(secure, "https://:{}/ok") == (0, "HTTP/1.1 200 OK")
    assert await asked(secure, "https://:{}/") == (1, "HTTP/1.1 404 No")
    for answer in (b"HTTP/1.1 200 OK\r\n", b""):
        code, output = await asked(partial(says, answer), "https://:{}/")
        assert code == 1
        assert "TLS has failed" in output or output == "the answer is not HTTP"


async def test_the_server_hears_the_name_in_the_url() -> None:
    names: list[str | None] = []

    async def serve(stream: trio.SocketStream) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.sni_callback = lambda _, name, __: names.append(name)
        await trio.SSLStream(stream, context, server_side=True).do_handshake()

    for host in ("localhost", "127.0.0.1", ""):
        await asked(serve, f"https://{host}:{{}}/")
    assert names == ["localhost", None, None]


async def test_early_hints_are_not_the_answer() -> None:
    hints = b"HTTP/1.1 103 Early Hints\r\nLink: <%b>\r\n\r\n" % (b"a" * 2000)
    for code, line in enumerate(("HTTP/1.1 200 OK", "HTTP/1.1 500 No")):
        server = partial(says, hints * 2 + f"{line}\r\n".encode())
        assert await asked(server, "http://:{}/") == (code, line)
    assert (await asked(partial(says, hints * 40 + b"HTTP/1.1 200 OK\r\n"), "http://:{}/"))[0] == 1


async def test_grpc_is_asked_for_the_server_or_one_service() -> None:
    assert await asked(health, "grpc://:{}") == (0, "SERVING")
    assert await asked(health, "grpc://:{}/a.Db") == (1, "NOT_SERVING")
    unknown = "the server has no health status for that service"
    assert await asked(health, "grpc://:{}/a.No") == (1, unknown)
    plain = partial(says, b"HTTP/1.1 200 OK\r\n\r\n")
    assert await asked(plain, "grpc://:{}") == (1, "the answer is not gRPC")


async def test_no_frames_make_a_check_more_than_fail() -> None:
    rng = random.Random(fresh("frames")[0])
    for _ in range(50):
        noise = bytes(rng.choice(b"\0\0\0\0\3\4\10\xff") for _ in range(rng.randrange(60)))
        assert (await asked(partial(says, noise), "grpc://:{}"))[0] == 1


async def test_headers_are_sent_and_replace_the_usual_ones():
    heard = []

    async def serve(stream):
        heard.append(await stream.receive_some())

    await asked(serve, "http://:{}/", "host: a.example", "A: b", "word", "C: d\r\n\r\n")
    assert heard == [b"GET / HTTP/1.1\r\nConnection: close\r\nhost: a.example\r\nA: b\r\n\r\n"]


async def test_a_hook_waits_for_its_server_only_after_a_start_and_takes_any_status(nursery):
    state = SimpleNamespace(pid=os.getpid(), status=RunStatus.RUNNING)
    supervisor = SimpleNamespace(state_of=lambda _: state)

    async def serve_late(sock):
        await trio.sleep(0.1)
        sock.listen()
        async with await trio.SocketListener(sock).accept() as stream:
            await says(b"HTTP/1.1 404 No\r\n", stream)

    with trio.socket.socket() as sock:
        await sock.bind(("127.0.0.1", 0))
        hooks = [Hook(command=(f"http://:{sock.getsockname()[1]}/", "Key: secret"))]
        reason = await run_hooks(supervisor, "c", hooks, 60)
        assert reason.endswith("Connection refused")
        assert "secret" not in reason
        nursery.start_soon(serve_late, sock)
        assert await run_after_start(supervisor, "c", hooks) == ""
