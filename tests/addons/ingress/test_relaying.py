"""What web clients and servers say to each other arrives, through the ingress and through the
gateway of functions. Both are real, on loopback; their daemon is the test's."""

from __future__ import annotations

import logging
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any, cast

import h11
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from swarmlet.addons.functions.gateway import Gateway
from swarmlet.addons.ingress import proxy
from swarmlet.addons.ingress.proxy import Ingress
from swarmlet.addons.ingress.sni import Handshakes
from swarmlet.client.asyncclient import Daemon
from swarmlet.http import reverseproxy
from swarmlet.http.exchange import RawStream
from swarmlet.http.listeners import serve_http
from swarmlet.util.httpstream import FAULTS, ClientStream
from tests.lab.connections import reset
from tests.lab.waiting import eventually
from tests.seeds import run_seed

Server = Callable[[trio.SocketStream], Awaitable[None]]

TIMEOUT = 20.0
PATH = b"/function/web"
LABELS = {"com.openfaas.function": "web", "swarmlet.routes": "shop.example.com/function"}
SERVICE = {
    "ID": "1",
    "Spec": {"Name": "web", "Labels": LABELS, "Mode": {"Replicated": {"Replicas": 1}}},
}
TASK = {
    "ID": "1",
    "ServiceID": "1",
    "NodeID": "1",
    "DesiredState": "running",
    "Status": {"State": "running"},
}
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok"
#: More than the buffers of all sockets on the way hold.
MUCH = 32 << 20

both = pytest.mark.parametrize("kind", ["ingress", "gateway"])


class Swarm:
    """One service, whose task is *server*; *open* counts its connections."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self.port = self.front = self.open = 0
        self.made: list[trio.SocketStream] = []

    async def ask(self, method: str, path: str, *_: Any, **query: Any) -> Any:
        if path == "/swarmlet/watch":
            await trio.sleep_forever()
        return {"/services": [SERVICE], "/services/web": SERVICE, "/tasks": [TASK]}[path]

    async def upgrade(self, path: str, **query: Any) -> RawStream:
        stream = await trio.open_tcp_stream("127.0.0.1", self.port)
        self.made.append(stream)
        return RawStream(stream)

    async def serve(self, stream: trio.SocketStream) -> None:
        self.open += 1
        with suppress(*FAULTS):
            await self._server(stream)
        self.open -= 1

    async def connect(self) -> trio.SocketStream:
        return await trio.open_tcp_stream("127.0.0.1", self.front)

    async def exchange(self, sent: bytes) -> bytes:
        async with await self.connect() as client:
            await client.send_all(sent)
            return await until(client)


@asynccontextmanager
async def serving(kind: str, server: Server) -> AsyncIterator[Swarm]:
    swarm = Swarm(server)
    daemon = cast(Daemon, swarm)
    respond = Gateway(daemon, seconds=300, password="p").respond
    async with trio.open_nursery() as nursery:
        if kind == "ingress":
            ingress = Ingress(daemon, Handshakes())
            respond = partial(ingress.respond, scheme="http")
            nursery.start_soon(ingress.run)
        listeners = await nursery.start(partial(trio.serve_tcp, swarm.serve, 0, host="127.0.0.1"))
        swarm.port = listeners[0].socket.getsockname()[1]
        swarm.front = await nursery.start(serve_http, "127.0.0.1", 0, respond)
        with trio.fail_after(TIMEOUT):
            yield swarm
        nursery.cancel_scope.cancel()
    for stream in swarm.made:  # some are kept for a next request
        await stream.aclose()


def request(*lines: bytes, method: bytes = b"GET", target: bytes = PATH) -> bytes:
    first = b"%s %s HTTP/1.1" % (method, target), b"Host: shop.example.com:8000"
    return b"\r\n".join([*first, b"Connection: close", *lines, b"", b""])


async def until(stream: trio.SocketStream, end: bytes | None = None) -> bytes:
    """What comes up to *end*, or up to the end of the stream."""
    heard = b""
    while not (end and heard.endswith(end)) and (piece := await stream.receive_some(1)):
        heard += piece
    return heard


def saying(answer: bytes, heard: list[bytes] | None = None, end: bytes = b"\r\n\r\n") -> Server:
    async def serve(stream: trio.SocketStream) -> None:
        said = await until(stream, end)
        if heard is not None:
            heard.append(said)
        await stream.send_all(answer)

    return serve


async def silent(stream: trio.SocketStream) -> None:
    while await stream.receive_some():
        pass


@both
async def test_headers_arrive_as_they_were_written(kind: str) -> None:
    """Also those that are there twice, and those that are not ASCII."""
    asked = b"Cookie: a=1", b"Cookie: b=2", b"SOAPAction: go", "X-Name: Jörg".encode()
    given = b"Set-Cookie: a=1", b"Set-Cookie: b=2", 'Content-Disposition: a; n="Größe"'.encode()
    heard: list[bytes] = []
    answer = OK.replace(b"\r\n", b"\r\n" + b"\r\n".join(given) + b"\r\n", 1)
    async with serving(kind, saying(answer, heard)) as swarm:
        said = await swarm.exchange(request(*asked))
    assert b"\r\n".join(asked) in heard[0]
    assert b"\r\n".join(given) in said


@both
async def test_headers_for_one_hop_stay_there(kind: str) -> None:
    """With h2c a client would get a tunnel, and every path of the service."""
    heard: list[bytes] = []
    own = b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c", b"HTTP2-Settings: AAAA"
    async with serving(kind, saying(OK, heard)) as swarm:
        assert (await swarm.exchange(request(*own))).endswith(b"\r\n\r\nok")
    assert b"h2c" not in heard[0]
    assert b"AAAA" not in heard[0]


@both
@pytest.mark.parametrize("query", [b"q=gr%F6%DFe", b"&".join([b"id=1"] * 500)], ids=len)
async def test_the_query_is_the_servers_business(kind: str, query: bytes) -> None:
    heard: list[bytes] = []
    async with serving(kind, saying(OK, heard)) as swarm:
        await swarm.exchange(request(target=PATH + b"?" + query))
    assert b"?" + query + b" HTTP/1.1" in heard[0]


@both
@pytest.mark.parametrize(("method", "body"), [(b"GET", b"ok"), (b"HEAD", b"")])
async def test_an_answer_keeps_its_length(kind: str, method: bytes, body: bytes) -> None:
    async with serving(kind, saying(OK.removesuffix(b"ok") + body)) as swarm:
        head, _, rest = (await swarm.exchange(request(method=method))).partition(b"\r\n\r\n")
    assert b"Content-Length: 2" in head.split(b"\r\n")
    assert rest == body


@both
async def test_chunks_count_and_not_a_length_beside_them(kind: str) -> None:
    """RFC 9112, 6.3."""
    heard: list[bytes] = []
    lines, body = (b"Content-Length: 1", b"Transfer-Encoding: chunked"), b"3\r\nabc\r\n0\r\n\r\n"
    answer = b"\r\n".join([b"HTTP/1.1 200 OK", *lines, b"", body])
    async with serving(kind, saying(answer, heard, body)) as swarm:
        said = await swarm.exchange(request(*lines, method=b"POST") + body)
    for message in (heard[0], said):
        assert message.endswith(body)
        assert b"Content-Length" not in message


@both
async def test_a_refusal_arrives_although_the_body_was_not_read(kind: str) -> None:
    async def refuse(stream: trio.SocketStream) -> None:
        await saying(b"HTTP/1.1 413 Too Large\r\nContent-Length: 4\r\n\r\nless")(stream)
        await trio.sleep_forever()

    async with serving(kind, refuse) as swarm, await swarm.connect() as client:
        await client.send_all(request(b"Content-Length: %d" % MUCH, method=b"PUT") + bytes(MUCH))
        said = await until(client)
    assert said.startswith(b"HTTP/1.1 413")
    assert said.endswith(b"less")


@both
async def test_a_server_may_answer_while_it_reads(kind: str) -> None:
    async def echo(stream: trio.SocketStream) -> None:
        await saying(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % MUCH)(stream)
        while piece := await stream.receive_some():
            await stream.send_all(piece)

    headers = [("Host", "shop.example.com"), ("Content-Length", str(MUCH))]
    sent = h11.Request(method="PUT", target=PATH, headers=headers), h11.Data(bytes(MUCH))
    async with serving(kind, echo) as swarm, await swarm.connect() as stream:
        client, size = ClientStream(stream), 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.send, *sent)
            await client.receive_head()
            while piece := await client.receive_data():
                size += len(piece)
    assert size == MUCH


@both
async def test_the_server_learns_that_a_client_has_left(kind: str) -> None:
    async with serving(kind, silent) as swarm:
        async with await swarm.connect() as client:
            await client.send_all(request())
            await eventually(lambda: swarm.open)
        await eventually(lambda: not swarm.open)


@both
@pytest.mark.parametrize("answer", [b"", b"SSH-2.0-OpenSSH\r\n\r\n", b"HTTP/1.1 101 Go\r\n\r\n"])
async def test_what_is_not_an_answer_is_a_bad_gateway(kind: str, answer: bytes) -> None:
    async with serving(kind, saying(answer)) as swarm:
        assert (await swarm.exchange(request())).startswith(b"HTTP/1.1 502")


@both
async def test_an_answer_that_breaks_off_does_not_look_whole(kind: str) -> None:
    half = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"
    async with serving(kind, saying(half)) as swarm:
        assert (await swarm.exchange(request())).endswith(b"\r\n\r\n3\r\nabc\r\n")


@both
async def test_clients_that_hang_up_leave_nothing(
    kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    rng = random.Random(run_seed())
    requests = (
        request(),
        request(b"Connection: Upgrade", b"Upgrade: websocket"),
        request(b"Content-Length: 9000", b"Expect: 100-continue", method=b"PUT") + bytes(9000),
        request(b"Transfer-Encoding: chunked", method=b"POST") + b"3\r\nabc\r\nnot a chunk\r\n",
    )

    async def any_server(stream: trio.SocketStream) -> None:
        endless = b"HTTP/1.1 200 OK\r\n\r\nmore"
        await saying(rng.choice([b"", OK, endless]))(stream)
        await silent(stream)

    async with serving(kind, any_server) as swarm:
        for _ in range(200):
            whole = rng.choice(requests)
            async with await swarm.connect() as client:
                await client.send_all(whole[: rng.choice([rng.randrange(len(whole)), len(whole)])])
                await trio.sleep(rng.choice([0, 0.003]))
                if rng.random() < 0.5:
                    reset(client.socket)
        await eventually(lambda: not swarm.open)
    assert [r.getMessage() for r in caplog.records if r.levelno >= logging.ERROR] == []


KEPT = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


async def keeping(stream: trio.SocketStream) -> None:
    while await until(stream, b"\r\n\r\n"):
        await stream.send_all(KEPT)


@both
async def test_requests_share_a_connection(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reverseproxy, "IDLE_SECONDS", TIMEOUT)
    async with serving(kind, keeping) as swarm:
        for _ in range(5):
            assert (await swarm.exchange(request())).endswith(b"ok")
        assert len(swarm.made) == 1


def one_at_a_time() -> Server:
    """The servers of many small devices serve one connection at a time."""
    turn = trio.Lock()

    async def serve(stream: trio.SocketStream) -> None:
        async with turn:
            await keeping(stream)

    return serve


async def test_a_kept_connection_does_not_hold_up_a_post(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reverseproxy, "IDLE_SECONDS", 2 * TIMEOUT)
    monkeypatch.setattr(reverseproxy, "LATE_SECONDS", 2 * TIMEOUT)
    async with serving("ingress", one_at_a_time()) as swarm:
        for method in (b"GET", b"POST", b"POST", b"GET"):
            assert (await swarm.exchange(request(method=method))).endswith(b"ok")


@both
@pytest.mark.parametrize(
    ("clients", "late"), [(6, reverseproxy.LATE_SECONDS), (2, 0.5)], ids=["in use", "idle already"]
)
async def test_kept_connections_make_way_for_those_that_wait(
    kind: str, clients: int, late: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A browser asks for several files at once."""
    monkeypatch.setattr(reverseproxy, "IDLE_SECONDS", 2 * TIMEOUT)
    monkeypatch.setattr(reverseproxy, "LATE_SECONDS", late)
    serve = one_at_a_time()

    async def when_all_are_there(stream: trio.SocketStream) -> None:
        await eventually(lambda: len(swarm.made) >= clients)
        await serve(stream)

    async def ask() -> None:
        assert (await swarm.exchange(request())).endswith(b"ok")

    async with serving(kind, when_all_are_there) as swarm:
        async with trio.open_nursery() as nursery:
            for _ in range(clients):
                nursery.start_soon(ask)
        monkeypatch.setattr(reverseproxy, "LATE_SECONDS", TIMEOUT)
        for _ in range(3):
            await ask()
        assert len(swarm.made) <= clients + 1, "with nobody waiting they are kept again"


async def test_an_idle_connection_is_closed() -> None:
    """A task that is to stop waits for that."""
    async with serving("ingress", keeping) as swarm:
        await swarm.exchange(request())
        await eventually(lambda: not swarm.open)


@both
async def test_no_client_gets_what_a_server_said_after_another_answer(kind: str) -> None:
    async def talkative(stream: trio.SocketStream) -> None:
        await saying(KEPT + KEPT.replace(b"ok", b"no"))(stream)
        await silent(stream)

    async with serving(kind, talkative) as swarm:
        for _ in range(2):
            assert (await swarm.exchange(request())).endswith(b"ok")


@pytest.mark.parametrize(("method", "times"), [(b"GET", 2), (b"POST", 1)])
async def test_a_server_may_close_a_kept_connection_at_any_time(
    method: bytes, times: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reverseproxy, "IDLE_SECONDS", TIMEOUT)
    heard: list[bytes] = []

    async def once(stream: trio.SocketStream) -> None:
        await saying(KEPT, heard)(stream)
        await saying(b"", heard)(stream)

    async with serving("ingress", once) as swarm:
        await swarm.exchange(request())
        assert (await swarm.exchange(request(b"X-Second: 1", method=method))).endswith(b"ok")
        assert sum(b"X-Second" in said for said in heard) == times


async def test_a_slow_upload_is_not_a_slow_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy, "ANSWER_SECONDS", 2.0)
    async with serving("ingress", saying(OK, end=b"ab")) as swarm:
        async with await swarm.connect() as client:
            await client.send_all(request(b"Content-Length: 2", method=b"PUT") + b"a")
            await trio.sleep(2.2)
            await client.send_all(b"b")
            assert (await until(client)).startswith(b"HTTP/1.1 200")
        assert (await swarm.exchange(request())).startswith(b"HTTP/1.1 504")


async def test_a_websocket_goes_both_ways_and_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each request has a connection to the daemon, which needs room for its other clients."""
    monkeypatch.setattr(proxy, "REQUESTS_MAX", 1)

    async def echo(stream: trio.SocketStream) -> None:
        await saying(b"HTTP/1.1 101 Go\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")(
            stream
        )
        await stream.send_all(await until(stream, b"!"))
        await silent(stream)

    upgrade = request(b"Connection: Upgrade", b"Upgrade: websocket")
    async with serving("ingress", echo) as swarm:
        for _ in range(2):
            async with await swarm.connect() as client:
                await client.send_all(upgrade + b"he")
                assert (await until(client, b"\r\n\r\n")).startswith(b"HTTP/1.1 101")
                await client.send_all(b"llo!")
                assert await until(client, b"!") == b"hello!"
                assert (await swarm.exchange(request())).startswith(b"HTTP/1.1 503")
            await eventually(lambda: not swarm.open)
            await wait_all_tasks_blocked(0.05)


@pytest.mark.parametrize(
    ("target", "status"),
    [
        (b"/function/../admin", b"400"),
        (b"/function/%2e%2E%2fadmin", b"400"),
        (b"/function/..;x/admin", b"400"),
        (b"/function/..\\admin", b"400"),
        (b"/function/a/../b", b"200"),
        (b"http://Shop.Example.com./function", b"200"),
        (b"http://other.example.com/function", b"404"),
        (b"http://[/function", b"404"),
    ],
)
async def test_no_path_leads_out_of_its_route(target: bytes, status: bytes) -> None:
    async with serving("ingress", saying(OK)) as swarm:
        assert (await swarm.exchange(request(target=target))).split()[1] == status


async def test_a_service_learns_who_asked_for_what() -> None:
    heard: list[bytes] = []
    claimed = b"X-Forwarded-For: 10.0.0.1", b"X-Forwarded-For: 10.0.0.2", b"X-Real-IP: 10.0.0.1"
    async with serving("ingress", saying(OK, heard)) as swarm:
        await swarm.exchange(request(*claimed))
    assert heard[0].split(b"\r\n")[1:-2] == [
        b"Host: shop.example.com:8000",
        b"X-Forwarded-For: 10.0.0.1, 10.0.0.2, 127.0.0.1",
        b"X-Forwarded-Host: shop.example.com:8000",
        b"X-Forwarded-Proto: http",
        b"X-Real-IP: 127.0.0.1",
    ]


async def test_a_service_that_hangs_leaves_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy, "REQUESTS_MAX", 6)
    async with serving("ingress", silent) as swarm, AsyncExitStack() as clients:
        for _ in range(5):
            client = await clients.enter_async_context(await swarm.connect())
            await client.send_all(request())
        await eventually(lambda: swarm.open == 5)
        assert b"5 requests are under way already, 5 for " in await swarm.exchange(request())


@both
@pytest.mark.parametrize("target", [PATH, b"/unknown"])
@pytest.mark.parametrize(
    ("body", "closes"),
    [
        (b"Content-Length: 200000", True),
        (b"Transfer-Encoding: chunked", True),
        (b"Content-Length: 5", False),
    ],
)
async def test_a_refused_upload_is_told_that_its_connection_ends(
    kind: str, target: bytes, body: bytes, closes: bool
) -> None:
    sent = request(body, method=b"POST", target=target).replace(b"Connection: close\r\n", b"")
    server = saying(OK.replace(b"200 OK", b"401 No"))
    async with serving(kind, server) as swarm, await swarm.connect() as client:
        await client.send_all(sent + b"1\r\na")
        assert (b"Connection: close" in await until(client, b"\r\n\r\n")) == closes
