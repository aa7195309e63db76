"""The HTTP server: keep-alive, limits, streams, upgrades, the socket; and a bug's 500."""

from __future__ import annotations

import contextlib
import grp
import logging
import os
import socket
import stat
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import h11
import pytest
import trio
import trio.testing

from swarmlet.http import connections as clients
from swarmlet.http import serving
from swarmlet.http.exchange import (
    QUERY_FIELDS_MAX,
    Answer,
    ApiError,
    Peer,
    Query,
    RawStream,
    Request,
    Response,
    Send,
    Streamed,
    Upgraded,
)
from swarmlet.http.listeners import serve_tcp, serve_unix
from swarmlet.http.serving import serve_stream, split_version
from swarmlet.model import Role
from tests.api.fake import H1

Respond = Callable[[Request], Awaitable[Answer]]


async def echo(request: Request) -> Answer:
    body = await request.body.read()
    return Response(200, f"{request.method} {request.path} {len(body)}".encode())


class Wire:
    """Bytes to a served connection, and back."""

    def __init__(self, nursery: trio.Nursery, respond: Respond) -> None:
        self.stream, theirs = trio.testing.memory_stream_pair()
        self.ended = trio.Event()

        async def serve() -> None:
            await serve_stream(theirs, respond)
            self.ended.set()

        nursery.start_soon(serve)

    async def send(self, data: bytes) -> None:
        await self.stream.send_all(data)

    async def read_until(self, end: bytes) -> bytes:
        data = b""
        with trio.fail_after(60):
            while end not in data:
                piece = await self.stream.receive_some(1000)
                if not piece:
                    break
                data += piece
        return data

    async def read_all(self) -> bytes:
        return await self.read_until(b"\0never")


GET = b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n"


async def test_empty_lines_before_a_request_are_ignored(nursery: trio.Nursery) -> None:
    wire = Wire(nursery, echo)
    post = b"POST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc"
    await wire.send(b"\r\n" + post + b"\r\n" + post + b"\r\n")
    await wire.send(b"\r\n" + GET)
    await wire.stream.send_eof()
    assert (await wire.read_all()).count(b"HTTP/1.1 200") == 3


async def test_connection_is_kept_and_requests_may_wait_in_it(nursery: trio.Nursery) -> None:
    wire = Wire(nursery, echo)
    await wire.send(GET + b"POST /v1.41/b HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc")
    assert (await wire.read_until(b"GET /a 0")).startswith(b"HTTP/1.1 200")
    assert b"Content-Length" in await wire.read_until(b"POST /b 3")
    await wire.stream.send_eof()
    await wire.ended.wait()


@pytest.mark.parametrize("line", [b"200 OK", b"404 Not Found", b"409 Conflict", b"499 "])
async def test_a_status_has_its_words(nursery: trio.Nursery, line: bytes) -> None:
    async def respond(request: Request) -> Answer:
        return Response(int(line[:3]), b"")

    wire = Wire(nursery, respond)
    await wire.send(GET)
    assert (await wire.read_until(b"\r\n\r\n")).startswith(b"HTTP/1.1 " + line + b"\r\n")
    await wire.send(b"no request\r\n\r\n")
    assert (await wire.read_all()).startswith(b"HTTP/1.1 400 Bad Request\r\n")


async def test_http_1_0_and_close_end_the_connection(nursery: trio.Nursery) -> None:
    for head in (
        b"GET /a HTTP/1.0\r\n\r\n",
        GET.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"),
    ):
        wire = Wire(nursery, echo)
        await wire.send(head)
        assert (await wire.read_all()).endswith(b"GET /a 0")
        await wire.ended.wait()


async def test_head_sends_the_length_and_no_body(nursery: trio.Nursery) -> None:
    wire = Wire(nursery, echo)
    await wire.send(GET.replace(b"GET", b"HEAD") + GET)
    text = await wire.read_until(b"GET /a 0")
    assert text.count(b"/a") == 1
    assert b"Content-Length: 9" in text


async def test_chunks_that_came_together_are_one_piece_but_not_without_a_bound(
    nursery: trio.Nursery,
) -> None:
    async def pieces(request: Request) -> Answer:
        return Response(200, b"|".join([piece async for piece in request.body.pieces()]) + b".")

    wire, most = Wire(nursery, pieces), serving.CHUNKS_AT_ONCE
    head = b"PUT / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
    await wire.send(head + b"1\r\na\r\n" * (most + 2) + b"0\r\n\r\n")
    assert (await wire.read_until(b"a.")).endswith(b"\r\n" + b"a" * most + b"|aa.")
    await wire.send(head + b"1\r\nb\r\n")  # what is there does not wait for more
    await trio.testing.wait_all_tasks_blocked()
    await wire.send(b"1\r\nc\r\n0\r\n\r\n")
    assert (await wire.read_until(b"c.")).endswith(b"\r\nb|c.")


async def test_chunked_body_and_100_continue(nursery: trio.Nursery) -> None:
    wire = Wire(nursery, echo)
    head = (
        b"PUT /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue\r\n\r\n"
    )
    await wire.send(head)
    assert b"100" in await wire.read_until(b"\r\n\r\n")
    await wire.send(b"2\r\nab\r\n3\r\ncde\r\n0\r\n\r\n")
    assert b"PUT /c 5" in await wire.read_until(b"PUT /c 5")


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"SSH-2.0-OpenSSH_9.2\r\n\r\n", b" 400 "),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n", b" 400 "),
        (b"GET /a HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", b" 400 "),
        (b"GET /a HTTP/1.1\r\n\r\n", b" 400 "),
        (b"GET /a HTTP/1.1\r\nHost: x\r\n" + b"A: " + b"b" * 70_000, b" 431 "),
    ],
)
async def test_what_is_no_request_is_refused_and_the_connection_closed(
    nursery: trio.Nursery, data: bytes, status: bytes
) -> None:
    wire = Wire(nursery, echo)
    await wire.send(data)
    text = await wire.read_all()
    assert status in text.splitlines()[0]
    assert b'"message"' in text
    await wire.ended.wait()


@pytest.mark.parametrize("query", [b"a=%ff", b"a=1&" * QUERY_FIELDS_MAX], ids=len)
@pytest.mark.parametrize(("method", "end"), [(b"GET", b"}\n"), (b"HEAD", b"\r\n\r\n")])
async def test_a_query_that_cannot_be_read_is_refused(
    nursery: trio.Nursery, query: bytes, method: bytes, end: bytes
) -> None:
    async def respond(request: Request) -> Answer:
        return Response(200, request.query.text("a").encode())

    wire = Wire(nursery, respond)
    await wire.send(b"%s /?%s HTTP/1.0\r\n\r\n" % (method, query))
    text = await wire.read_all()
    assert b" 400 " in text.splitlines()[0]
    assert text.endswith(end)


async def test_times_are_bounded(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    idle, slow_head, slow_body = Wire(nursery, echo), Wire(nursery, echo), Wire(nursery, guarded)
    await slow_head.send(b"GET /a HT")
    await slow_body.send(b"POST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nabc")
    began = trio.current_time()
    assert b" 408 " in await _patient(slow_head)
    assert trio.current_time() - began == pytest.approx(serving.HEAD_SECONDS)
    assert b" 408 " in await _patient(slow_body)
    assert trio.current_time() - began == pytest.approx(serving.BODY_SECONDS)
    assert await _patient(idle) == b""
    assert trio.current_time() - began == pytest.approx(serving.IDLE_SECONDS)


async def test_another_node_may_pause_with_the_client_that_it_serves(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    async def produce(send: Send) -> None:
        await send(b"all of it")

    async def respond(request: Request) -> Answer:
        return Streamed(200, produce, ())

    ours, theirs = trio.testing.lockstep_stream_pair()
    nursery.start_soon(partial(serve_stream, theirs, respond, peer=Peer(H1, Role.MANAGER)))
    await ours.send_all(GET)
    await trio.sleep(serving.SEND_SECONDS / 2)
    assert b"all of it" in b"".join([await ours.receive_some(1000) for _ in range(2)])


async def _patient(wire: Wire) -> bytes:
    data = b""
    while piece := await wire.stream.receive_some(1000):
        data += piece
    return data


async def guarded(request: Request) -> Answer:
    try:
        return await echo(request)
    except ApiError as exc:
        return Response(exc.status, str(exc).encode())


async def test_body_is_bounded_in_memory(nursery: trio.Nursery) -> None:
    async def respond(request: Request) -> Answer:
        try:
            await request.body.read(10)
        except ApiError as exc:
            return Response(exc.status, str(exc).encode())
        raise AssertionError

    wire = Wire(nursery, respond)
    await wire.send(b"POST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 11\r\n\r\n" + b"a" * 11)
    assert b" 413 " in await wire.read_until(b"over 10 bytes")


async def test_unread_body_is_read_away_or_ends_the_connection(nursery: trio.Nursery) -> None:
    async def ignore(request: Request) -> Answer:
        return Response(200, b"fine")

    wire = Wire(nursery, ignore)
    await wire.send(b"POST /b HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\nabc" + GET)
    text = await wire.read_until(b"fine")
    text += await wire.read_until(b"fine")
    assert text.count(b"200") == 2
    wire = Wire(nursery, ignore)
    length = serving.DRAIN_BYTES_MAX * 4
    await wire.send(b"POST /b HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % length)
    async with trio.open_nursery() as inner:

        async def push() -> None:
            with contextlib.suppress(trio.BrokenResourceError):
                await wire.send(b"a" * length)

        inner.start_soon(push)
        assert b"fine" in await wire.read_all()
        await wire.ended.wait()
        inner.cancel_scope.cancel()


async def test_stream_goes_out_piece_by_piece(nursery: trio.Nursery) -> None:
    go_on = trio.Event()

    async def respond(request: Request) -> Answer:
        async def produce(send: Send) -> None:
            await send(b"one")
            await go_on.wait()
            await send(b"two")

        return Streamed(200, produce)

    wire = Wire(nursery, respond)
    await wire.send(GET)
    assert b"one" in await wire.read_until(b"one")
    go_on.set()
    assert b"two" in await wire.read_until(b"0\r\n\r\n")
    await wire.send(GET)  # and the connection is still good
    assert b"two" in await wire.read_until(b"0\r\n\r\n")


async def test_client_that_goes_away_ends_the_stream(nursery: trio.Nursery) -> None:
    cancelled, closed = trio.Event(), trio.Event()

    async def respond(request: Request) -> Answer:
        async def produce(send: Send) -> None:
            await send(b"one")
            try:
                await trio.sleep_forever()
            finally:
                cancelled.set()

        async def close() -> None:
            closed.set()

        return Streamed(200, produce, close=close)

    wire = Wire(nursery, respond)
    await wire.send(GET)
    await wire.read_until(b"one")
    await wire.stream.aclose()
    await wire.ended.wait()
    assert cancelled.is_set()
    assert closed.is_set()


async def test_stream_that_breaks_off_has_no_end(nursery: trio.Nursery) -> None:
    async def respond(request: Request) -> Answer:
        async def produce(send: Send) -> None:
            await send(b"one")
            raise ApiError(503, "the node is gone")

        return Streamed(200, produce)

    wire = Wire(nursery, respond)
    await wire.send(GET)
    text = await wire.read_all()
    assert b"one" in text
    assert b"0\r\n\r\n" not in text


@pytest.mark.parametrize("upgrades", [True, False])
async def test_upgrade_hands_the_stream_over(nursery: trio.Nursery, upgrades: bool) -> None:
    async def respond(request: Request) -> Answer:
        body = await request.body.read()

        async def run(raw: RawStream) -> None:
            await raw.send_all(body + b">")
            while data := await raw.receive_some():
                await raw.send_all(data.upper())

        return Upgraded(run)

    wire = Wire(nursery, respond)
    asked = b"Connection: Upgrade\r\nUpgrade: tcp\r\n" if upgrades else b""
    # What comes behind the request belongs to the stream already.
    head = b"POST /x HTTP/1.1\r\nHost: x\r\n" + asked + b"Content-Length: 2\r\n\r\n{}early"
    await wire.send(head)
    text = await wire.read_until(b"EARLY")
    assert text.startswith(b"HTTP/1.1 101 UPGRADED\r\n" if upgrades else b"HTTP/1.1 200 OK")
    assert b"vnd.docker.raw-stream" in text
    await wire.send(b"late")
    assert await wire.read_until(b"LATE") == b"LATE"
    await wire.stream.send_eof()
    await wire.ended.wait()


async def test_a_client_that_still_sends_sees_an_end_and_no_reset(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    async def run(raw: RawStream) -> None:
        await raw.receive_some(1)

    async def respond(_: Request) -> Answer:
        return Upgraded(run)

    await nursery.start(serve_unix, tmp_path / "s.sock", respond)
    async with await trio.open_unix_socket(str(tmp_path / "s.sock")) as stream:
        await stream.send_all(b"POST /x HTTP/1.1\r\nHost: x\r\n\r\n")
        assert b"200" in await stream.receive_some()
        await stream.send_all(b"more than it wants")
        await trio.sleep(0.1)
        assert await stream.receive_some() == b""


async def test_socket_is_for_root_and_one_group(tmp_path: Path, nursery: trio.Nursery) -> None:
    path = tmp_path / "s.sock"
    await nursery.start(serve_unix, path, echo)
    mode = path.stat().st_mode
    assert stat.S_ISSOCK(mode)
    assert stat.S_IMODE(mode) == 0o660
    with pytest.raises(OSError, match="another daemon serves this socket"):
        await serve_unix(path, echo)
    nursery.cancel_scope.cancel()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root: files are given to other groups")
@pytest.mark.parametrize(
    ("groups", "expected"),
    [({"docker": 901, "swarmlet": 902}, 902), ({"docker": 901}, 901), ({}, os.getegid())],
)
async def test_socket_is_of_our_group_or_else_of_dockers(
    tmp_path: Path,
    nursery: trio.Nursery,
    monkeypatch: pytest.MonkeyPatch,
    groups: dict[str, int],
    expected: int,
) -> None:
    monkeypatch.setattr(grp, "getgrnam", lambda name: SimpleNamespace(gr_gid=groups[name]))
    await nursery.start(serve_unix, tmp_path / "s.sock", echo)
    assert (tmp_path / "s.sock").stat().st_gid == expected


async def test_socket_that_nobody_serves_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "s.sock"
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(path))
    async with trio.open_nursery() as nursery:
        await nursery.start(serve_unix, path, echo)
        stream = await trio.open_unix_socket(str(path))
        await stream.send_all(GET)
        assert b"200" in await stream.receive_some(100)
        await stream.aclose()
        nursery.cancel_scope.cancel()
    assert not path.exists()
    path.write_text("precious")
    with pytest.raises(OSError, match="is in the way"):
        await serve_unix(path, echo)


async def test_many_clients_may_come_at_once(tmp_path: Path, nursery: trio.Nursery) -> None:
    """`docker stats` connects for each container, and leaves out those that are refused."""
    path = tmp_path / "s.sock"
    await nursery.start(serve_unix, path, echo)
    clients = [socket.socket(socket.AF_UNIX) for _ in range(500)]
    for client in clients:  # before the first of them is accepted
        client.setblocking(False)
        client.connect(str(path))
        client.send(GET)
    for client in clients:
        with client:
            await trio.lowlevel.wait_readable(client)
            assert b"200" in client.recv(1000)
    nursery.cancel_scope.cancel()


async def test_idle_clients_make_room_for_others(
    tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clients, "CLIENTS_MAX", 2)
    monkeypatch.setattr(clients, "ROOM_FOR_ROOT", 0)
    path = tmp_path / "s.sock"
    await nursery.start(serve_unix, path, echo)
    kept = []
    for _ in range(3):
        stream = await trio.open_unix_socket(str(path))
        await stream.send_all(GET)
        assert b"200" in await stream.receive_some(1000)
        kept.append(stream)
    first, second, third = kept
    assert await first.receive_some(1000) == b"", "the oldest idle one was closed"
    for stream in (second, third):
        await stream.send_all(GET)
        assert b"200" in await stream.receive_some(1000)
    # Those that are being answered are left alone, and the next one is told so.
    for stream in (second, third):
        await stream.send_all(GET[:5])
    await trio.testing.wait_all_tasks_blocked()
    late = await trio.open_unix_socket(str(path))
    assert b"503 Busy" in await late.receive_some(1000)
    for stream in (*kept, late):
        await stream.aclose()
    nursery.cancel_scope.cancel()


async def test_over_tcp_without_tls_programs_are_answered_and_web_pages_are_not(
    nursery: trio.Nursery,
) -> None:
    port = await nursery.start(serve_tcp, "127.0.0.1", 0, None, echo)

    async def ask(*headers: bytes) -> bytes:
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(b"\r\n".join([b"GET / HTTP/1.1", *headers, b"", b""]))
            return bytes(await stream.receive_some(100)).split()[1]

    assert await ask(b"Host: 127.0.0.1:%d" % port) == b"200"
    assert await ask(b"Host: localhost") == b"200"
    assert await ask(b"Host: localhost", b"Origin: http://example.com") == b"403"
    assert await ask(b"Host: example.com:%d" % port) == b"403", "a name that leads here since"
    nursery.cancel_scope.cancel()


def test_version_is_split_off_the_path() -> None:
    assert split_version("/v1.41/info") == ((1, 41), "/info")
    assert split_version("/info") == ((0, 0), "/info")
    for path in ("/v1/info", "/v1.x/info", "/v1.41", "/v.1/x", "/version", "/v1.²/x", "/v-1.2/x"):
        assert split_version(path) == ((0, 0), path)


async def test_bug_of_a_handler_is_a_500_with_a_traceback_in_the_log(
    caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    from swarmlet.api.http.call import Call, Route
    from swarmlet.api.http.rights import Right
    from swarmlet.api.http.router import Router
    from tests.api.fake import H1, Fake

    async def broken(call: Call) -> Answer:
        raise KeyError("oops")

    async def broken_later(call: Call) -> Answer:
        async def produce(send: Send) -> None:
            await send(b"one")
            async with trio.open_nursery():
                raise KeyError("oops")

        return Streamed(200, produce)

    routes = (
        Route("GET", "/broken", broken, Right.NODE),
        Route("GET", "/later", broken_later, Right.NODE),
    )
    router = Router(Fake(tmp_path).nodes[H1], routes)
    with caplog.at_level(logging.ERROR):
        async with trio.open_nursery() as nursery:
            wire = Wire(nursery, router.respond)
            await wire.send(GET.replace(b"/a", b"/broken"))
            assert b"KeyError in the daemon: a bug" in await wire.read_until(b"}")
            await wire.send(GET.replace(b"/a", b"/later"))
            assert b"0\r\n\r\n" not in await wire.read_all()
    assert len(caplog.records) == 2
    assert all(record.exc_info for record in caplog.records)


async def test_an_error_while_the_client_goes_away_ends_its_connection_alone(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    from swarmlet.api.http.call import Call, Route
    from swarmlet.api.http.rights import Right
    from swarmlet.api.http.router import Router
    from tests.api.fake import H1, Fake

    async def fail_when_cancelled() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise ValueError("the disk said no")

    async def stream(call: Call) -> Answer:
        async def produce(send: Send) -> None:
            async with trio.open_nursery() as both:
                both.start_soon(fail_when_cancelled)
                both.start_soon(trio.sleep_forever)
                await send(b"one")

        return Streamed(200, produce)

    router = Router(Fake(tmp_path).nodes[H1], [Route("GET", "/a", stream, Right.NODE)])
    wire = Wire(nursery, router.respond)
    await wire.send(GET)
    await wire.read_until(b"one")
    await wire.stream.aclose()
    with trio.fail_after(60):
        await wire.ended.wait()


def test_routes_are_loaded_until_one_is_for_the_call(tmp_path: Path) -> None:
    from swarmlet.api.http.call import Call, Route
    from swarmlet.api.http.rights import Right
    from swarmlet.api.http.router import LateRoutes, Router
    from tests.api.fake import H1, Fake

    loaded = []

    async def answer(call: Call) -> Answer:
        return Response(200)

    def load(name: str) -> list[Route]:
        loaded.append(name)
        return [Route("GET", f"/{name}", answer, Right.NODE)]

    late = [LateRoutes(partial(load, name)) for name in ("a", "b", "c")]
    router = Router(Fake(tmp_path).nodes[H1], [Route("GET", "/", answer, Right.NODE)], late)
    for path, until in (("/", ""), ("/b", "ab"), ("/a", "ab"), ("/c", "abc"), ("/b", "abc")):
        assert router.find("GET", path)[0].pattern == path
        assert "".join(loaded) == until
    with pytest.raises(ApiError, match="not found"):
        router.find("GET", "/d")


def test_of_a_field_that_is_given_twice_the_first_counts() -> None:
    """docker-py sends the name of a Dockerfile from outside the context, and then its text."""
    query = Query("dockerfile=.dockerfile.1f&dockerfile=FROM+busybox")
    assert query.text("dockerfile") == ".dockerfile.1f"
    assert query.all("dockerfile") == [".dockerfile.1f", "FROM busybox"]


@pytest.mark.parametrize(
    ("version", "body"),
    [(b"1.1", b"1\r\na\r\nb\r\nlonger line\r\n0\r\n\r\n"), (b"1.0", b"a||longer line")],
)
async def test_an_answer_is_split_into_chunks_without_h11(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, version: bytes, body: bytes
) -> None:
    async def respond(_: Request) -> Answer:
        return Streamed(200, lambda send: send(b"a||longer line"), split=lambda b: b.split(b"|"))

    if version == b"1.1":
        monkeypatch.setattr(h11, "Data", type("Unusable", (), {}))
    wire = Wire(nursery, respond)
    await wire.send(b"GET /a HTTP/%s\r\nHost: x\r\nConnection: close\r\n\r\n" % version)
    assert (await wire.read_all()).partition(b"\r\n\r\n")[2] == body
