"""What web clients and servers say to each other arrives, through the ingress and through the
gateway of functions. Both are real, on loopback; their daemon is the test's."""

from __future__ import annotations

import json
import logging
import random
import re
from contextlib import AsyncExitStack

import h11
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from swarmlet.addons.functions import gateway
from swarmlet.addons.ingress import proxy
from swarmlet.addons.proxy import backends, exchange, loop, relay, server
from swarmlet.util.httpstream import ClientStream
from tests.addons.proxy.sites import (
    KEPT,
    MUCH,
    OK,
    PATH,
    TIMEOUT,
    Server,
    keeping,
    request,
    saying,
    serving,
    silent,
    until,
)
from tests.lab.connections import reset
from tests.lab.waiting import eventually
from tests.seeds import run_seed

both = pytest.mark.parametrize("kind", ["ingress", "gateway"])


@both
async def test_headers_arrive_as_they_were_written(kind: str) -> None:
    """Also those that are there twice, and those that are not ASCII."""
    asked = b"Cookie: a=1", b"Cookie: b=2", b"SOAPAction: go", "X-Name: Jörg".encode()
    given = b"Set-Cookie: a=1", b"Set-Cookie: b=2", 'Content-Disposition: a; n="Größe"'.encode()
    heard: list[bytes] = []
    answer = OK.replace(b"\r\n", b"\r\n" + b"\r\n".join(given) + b"\r\n", 1)
    async with serving(kind, saying(answer, heard)) as site:
        said = await site.exchange(request(*asked))
    assert b"\r\n".join(asked) in heard[0]
    assert b"\r\n".join(given) in said


@both
async def test_headers_for_one_hop_stay_there(kind: str) -> None:
    """With h2c a client would get a tunnel, and every path of the service."""
    heard: list[bytes] = []
    own = b"Connection: Upgrade, HTTP2-Settings", b"Upgrade: h2c", b"HTTP2-Settings: AAAA"
    async with serving(kind, saying(OK, heard)) as site:
        assert (await site.exchange(request(*own))).endswith(b"\r\n\r\nok")
    assert b"h2c" not in heard[0]
    assert b"AAAA" not in heard[0]


@both
@pytest.mark.parametrize("query", [b"q=gr%F6%DFe", b"&".join([b"id=1"] * 500)], ids=len)
async def test_the_query_is_the_servers_business(kind: str, query: bytes) -> None:
    heard: list[bytes] = []
    async with serving(kind, saying(OK, heard)) as site:
        await site.exchange(request(target=PATH + b"?" + query))
    assert b"?" + query + b" HTTP/1.1" in heard[0]


@both
@pytest.mark.parametrize(("method", "body"), [(b"GET", b"ok"), (b"HEAD", b"")])
async def test_an_answer_keeps_its_length(kind: str, method: bytes, body: bytes) -> None:
    async with serving(kind, saying(OK.removesuffix(b"ok") + body)) as site:
        head, _, rest = (await site.exchange(request(method=method))).partition(b"\r\n\r\n")
    assert b"Content-Length: 2" in head.split(b"\r\n")
    assert rest == body


@both
async def test_a_refusal_arrives_although_the_body_was_not_read(kind: str) -> None:
    async def refuse(stream: trio.SocketStream) -> None:
        await saying(b"HTTP/1.1 413 Too Large\r\nContent-Length: 4\r\n\r\nless")(stream)
        await trio.sleep_forever()

    async with serving(kind, refuse) as site, await site.connect() as client:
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
    async with serving(kind, echo) as site, await site.connect() as stream:
        client, size = ClientStream(stream), 0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.send, *sent)
            await client.receive_head()
            while piece := await client.receive_data():
                size += len(piece)
    assert size == MUCH


@both
async def test_the_server_learns_that_a_client_has_left(kind: str) -> None:
    async with serving(kind, silent) as site:
        async with await site.connect() as client:
            await client.send_all(request())
            await eventually(lambda: site.open)
        await eventually(lambda: not site.open)


@both
@pytest.mark.parametrize("answer", [b"", b"SSH-2.0-OpenSSH\r\n\r\n", b"HTTP/1.1 101 Go\r\n\r\n"])
async def test_what_is_not_an_answer_is_a_bad_gateway(kind: str, answer: bytes) -> None:
    async with serving(kind, saying(answer)) as site:
        assert (await site.exchange(request())).startswith(b"HTTP/1.1 502")


@both
async def test_an_answer_that_breaks_off_does_not_look_whole(kind: str) -> None:
    half = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"
    async with serving(kind, saying(half)) as site:
        assert (await site.exchange(request())).endswith(b"\r\n\r\n3\r\nabc\r\n")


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

    async with serving(kind, any_server) as site:
        for _ in range(200):
            whole = rng.choice(requests)
            async with await site.connect() as client:
                await client.send_all(whole[: rng.choice([rng.randrange(len(whole)), len(whole)])])
                await trio.sleep(rng.choice([0, 0.003]))
                if rng.random() < 0.5:
                    reset(client.socket)
        await eventually(lambda: not site.open)
    assert [r.getMessage() for r in caplog.records if r.levelno >= logging.ERROR] == []


@both
async def test_requests_share_a_connection(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backends, "KEPT_SECONDS", TIMEOUT)
    async with serving(kind, keeping) as site:
        for _ in range(5):
            assert (await site.exchange(request())).endswith(b"ok")
        assert site.accepted.total() == 1


def one_at_a_time() -> Server:
    """The servers of many small devices serve one connection at a time."""
    turn = trio.Lock()

    async def serve(stream: trio.SocketStream) -> None:
        async with turn:
            await keeping(stream)

    return serve


@both
@pytest.mark.parametrize(
    ("clients", "late"), [(6, backends.LATE_SECONDS), (2, 0.5)], ids=["in use", "idle already"]
)
async def test_kept_connections_make_way_for_those_that_wait(
    kind: str, clients: int, late: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A browser asks for several files at once."""
    monkeypatch.setattr(backends, "KEPT_SECONDS", 2 * TIMEOUT)
    monkeypatch.setattr(backends, "LATE_SECONDS", late)
    serve = one_at_a_time()

    async def when_all_are_there(stream: trio.SocketStream) -> None:
        await eventually(lambda: site.accepted.total() >= clients)
        await serve(stream)

    async def ask() -> None:
        assert (await site.exchange(request())).endswith(b"ok")

    async with serving(kind, when_all_are_there) as site:
        async with trio.open_nursery() as nursery:
            for _ in range(clients):
                nursery.start_soon(ask)
        monkeypatch.setattr(backends, "LATE_SECONDS", TIMEOUT)
        for _ in range(3):
            await ask()
        assert site.accepted.total() <= clients + 1, "with nobody waiting they are kept again"


async def test_an_idle_connection_is_closed() -> None:
    """A task that is to stop waits for that."""
    async with serving("ingress", keeping) as site:
        await site.exchange(request())
        await eventually(lambda: not site.open)


@both
async def test_no_client_gets_what_a_server_said_after_another_answer(kind: str) -> None:
    async def talkative(stream: trio.SocketStream) -> None:
        await saying(KEPT + KEPT.replace(b"ok", b"no"))(stream)
        await silent(stream)

    async with serving(kind, talkative) as site:
        for _ in range(2):
            assert (await site.exchange(request())).endswith(b"ok")


@pytest.mark.parametrize(("method", "times"), [(b"GET", 2), (b"POST", 1)])
async def test_a_server_may_close_a_kept_connection_at_any_time(
    method: bytes, times: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backends, "KEPT_SECONDS", TIMEOUT)
    heard: list[bytes] = []

    async def once(stream: trio.SocketStream) -> None:
        await saying(KEPT, heard)(stream)
        await saying(b"", heard)(stream)

    async with serving("ingress", once) as site:
        await site.exchange(request())
        status = await site.status(b"X-Second: 1", method=method)
        assert status == (200 if times == 2 else 502), (
            "a POST that was read may have had its effect"
        )
        assert sum(b"X-Second" in said for said in heard) == times


async def test_a_slow_upload_is_not_a_slow_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay, "ANSWER_SECONDS", 0.2)
    async with serving("ingress", saying(OK, end=b"ab")) as site:
        async with await site.connect() as client:
            await client.send_all(request(b"Content-Length: 2", method=b"PUT") + b"a")
            await trio.sleep(1.2)
            await client.send_all(b"b")
            assert (await until(client)).startswith(b"HTTP/1.1 200")
        assert (await site.exchange(request())).startswith(b"HTTP/1.1 504")


async def test_a_websocket_goes_both_ways_and_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy, "REQUESTS_MAX", 1)

    async def echo(stream: trio.SocketStream) -> None:
        await saying(b"HTTP/1.1 101 Go\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")(
            stream
        )
        await stream.send_all(await until(stream, b"!"))
        await silent(stream)

    upgrade = request(b"Connection: Upgrade", b"Upgrade: websocket")
    async with serving("ingress", echo) as site:
        for _ in range(2):
            async with await site.connect() as client:
                await client.send_all(upgrade + b"he")
                assert (await until(client, b"\r\n\r\n")).startswith(b"HTTP/1.1 101")
                await client.send_all(b"llo!")
                assert await until(client, b"!") == b"hello!"
                assert (await site.exchange(request())).startswith(b"HTTP/1.1 503")
            await eventually(lambda: not site.open)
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
    async with serving("ingress", saying(OK)) as site:
        assert (await site.exchange(request(target=target))).split()[1] == status


@both
async def test_a_service_that_hangs_leaves_room(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy, "REQUESTS_MAX", 6)
    monkeypatch.setattr(gateway, "CALLS_MAX", 6)

    async def serve(stream: trio.SocketStream) -> None:
        is_first = stream.socket.getsockname()[0] == "127.0.0.1"
        await (silent if is_first else saying(OK))(stream)

    async with serving(kind, serve) as site, AsyncExitStack() as clients:
        site.tell(
            site.service(1), site.service(2, name="b", routes="shop.example.com/function/b {}")
        )
        for _ in range(5):
            client = await clients.enter_async_context(await site.connect())
            await client.send_all(request())
        await eventually(lambda: site.open == 5)
        assert b"5 requests are under way already, 5 for " in await site.exchange(request())
        assert await site.status(target=b"/function/b") == 200


@both
@pytest.mark.parametrize("target", [PATH, b"/unknown"])
@pytest.mark.parametrize("body", [b"Content-Length: 200000", b"Transfer-Encoding: chunked"])
async def test_a_refused_upload_is_told_that_its_connection_ends(
    kind: str, target: bytes, body: bytes
) -> None:
    sent = kept(request(body, method=b"POST", target=target))
    refuse = saying(OK.replace(b"200 OK", b"401 No"))
    async with serving(kind, refuse) as site, await site.connect() as client:
        await client.send_all(sent + b"1\r\na")
        assert b"Connection: close" in await until(client, b"\r\n\r\n")


def kept(sent: bytes) -> bytes:
    return sent.replace(b"Connection: close\r\n", b"")


HIDDEN = b"GET /hidden HTTP/1.1\r\nHost: shop.example.com\r\n\r\n"


@both
@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
        b"Content-Length: 0\r\nContent-Length: 50\r\n\r\n",
        b"Content-Length: +0\r\n\r\n",
        b"Content-Length : 0\r\n\r\n",
        b"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
        b"Transfer-Encoding: identity\r\n\r\n",
        b"Transfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\n1;\na\r\n0\r\n\r\n",
        b"Transfer-Encoding: chunked\r\n\r\n1\r\nabc0\r\n\r\n",
        b"A: b\nContent-Length: 50\r\n\r\n",
        b"A: b\rContent-Length: 50\r\n\r\n",
        b"Host: other\r\n\r\n",
        b"A: b\r\n" * 300 + b"\r\n",
        b"A: " + b"b" * 300_000 + b"\r\n\r\n",
    ],
    ids=lambda rest: repr(rest[:50]),
)
async def test_a_request_whose_end_is_in_doubt_reaches_no_task(kind: str, rest: bytes) -> None:
    async with serving(kind, keeping) as site:
        said = await site.exchange(kept(request(method=b"POST"))[:-2] + rest + HIDDEN)
        assert said.split()[1] in (b"400", b"431")
        assert said.count(b"HTTP/1.1 4") == 1
        assert not site.accepted


@both
@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize(
    "rest",
    [
        b"Content-Length: %d\r\n\r\n%b" % (len(HIDDEN), HIDDEN),
        b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\nA: b\r\n\r\n" % (len(HIDDEN), HIDDEN),
    ],
    ids=["length", "chunks"],
)
async def test_the_body_behind_a_declined_upgrade_is_a_body(
    kind: str, rest: bytes, is_split: bool
) -> None:
    """Java's client offers h2c with every request, and the parser skips such a body."""
    heard: list[bytes] = []

    async def serve(stream: trio.SocketStream) -> None:
        connection = h11.Connection(h11.SERVER)
        while (event := connection.next_event()) != h11.ConnectionClosed():
            if event is h11.NEED_DATA:
                connection.receive_data(await stream.receive_some())
            elif isinstance(event, h11.Data):
                heard.append(bytes(event.data))
            elif isinstance(event, h11.EndOfMessage):
                await stream.send_all(OK)
                return

    head = kept(request(b"Connection: Upgrade", b"Upgrade: h2c", method=b"POST"))[:-2]
    whole = head + rest + request()
    async with serving(kind, serve) as site, await site.connect() as client:
        cut = whole.index(b"/hidden") if is_split else 0
        await client.send_all(whole[:cut])
        await eventually(lambda: site.open or not is_split)
        await client.send_all(whole[cut:])
        assert (await until(client)).count(b"HTTP/1.1 200") == 2
    assert b"".join(heard) == HIDDEN


@both
async def test_pipelined_requests_are_answered_in_order(kind: str) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        while said := await until(stream, b"\r\n\r\n"):
            await stream.send_all(KEPT[:-2] + said.split()[1][-2:].rjust(2))

    targets = [b"%b?%02d" % (PATH, number) for number in range(50)]
    sent = b"".join(b"\r\n" + kept(request(target=target)) for target in targets)
    async with serving(kind, serve) as site:
        said = await site.exchange(sent + kept(request(target=b"/unknown")) * 2000 + request())
    assert re.findall(rb"\r\n\r\n(\d\d)", said) == [target[-2:] for target in targets]
    assert said.count(b"HTTP/1.1 404") == 2000


@both
async def test_old_clients_and_servers_are_understood(kind: str) -> None:
    async with serving(kind, saying(b"HTTP/1.0 200 OK\nA: b\n\nall of it")) as site:
        said = await site.exchange(kept(request()).replace(b"HTTP/1.1", b"HTTP/1.0"))
    assert said.endswith(b"Connection: close\r\n\r\nall of it")


@both
async def test_a_client_that_expects_it_is_told_to_continue(kind: str) -> None:
    sent = request(b"Expect: 100-continue", b"Content-Length: 2", method=b"PUT")
    async with serving(kind, saying(OK, end=b"\r\nab")) as site, await site.connect() as client:
        await client.send_all(sent)
        assert await until(client, b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        await client.send_all(b"ab")
        assert (await until(client)).endswith(b"ok")


@both
async def test_connections_to_a_slow_server_are_kept(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backends, "KEPT_SECONDS", TIMEOUT)

    async def slow(stream: trio.SocketStream) -> None:
        while await stream.receive_some():
            await trio.sleep(2 * backends.LATE_SECONDS)
            await stream.send_all(KEPT)

    async def ask() -> None:
        for _ in range(6):
            assert await site.status(b"Content-Length: 0", method=b"POST") == 200

    async with serving(kind, slow) as site, trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(ask)
    assert site.accepted.total() < 60


@both
async def test_a_post_that_meets_the_end_of_a_kept_connection_is_sent_again(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backends, "KEPT_SECONDS", TIMEOUT)
    streams: list[trio.SocketStream] = []

    async def serve(stream: trio.SocketStream) -> None:
        streams.append(stream)
        await saying(KEPT)(stream)
        await trio.sleep_forever()

    take = backends.Backend.take

    def take_as_it_closes(backend: backends.Backend) -> object:
        streams[0].socket.close()
        return take(backend)

    async with serving(kind, serve) as site:
        assert await site.status() == 200
        monkeypatch.setattr(backends.Backend, "take", take_as_it_closes)
        assert await site.status(b"Content-Length: 0", method=b"POST") == 200


@both
async def test_a_client_that_stops_reading_holds_up_its_server_and_is_dropped(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop, "SEND_SECONDS", 0.3)
    sent = 0

    async def endless(stream: trio.SocketStream) -> None:
        nonlocal sent
        await saying(b"HTTP/1.1 200 OK\r\n\r\n")(stream)
        while True:
            await stream.send_all(bytes(1 << 16))
            sent += 1 << 16

    async with serving(kind, endless) as site, await site.connect() as client:
        await client.send_all(request())
        await eventually(lambda: sent and not site.open)
    assert sent < MUCH


@pytest.mark.parametrize(
    ("sent", "answer"),
    [
        (b"", b""),
        (b"GET / HT", b""),
        (request(b"Content-Length: 9", method=b"PUT"), b"HTTP/1.1 408"),
    ],
)
async def test_a_client_that_stops_sending_is_dropped(
    sent: bytes, answer: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("FIRST_SECONDS", "BODY_SECONDS"):
        monkeypatch.setattr(exchange, name, 0.3)
    async with serving("ingress", silent) as site:
        assert (await site.exchange(sent))[:12] == answer


async def test_idle_clients_make_room_for_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "CLIENTS_PER_ADDRESS_MAX", 2)
    async with (
        serving("ingress", keeping) as site,
        await site.connect() as oldest,
        await site.connect(),
    ):
        assert await site.status() == 200
        assert await oldest.receive_some() == b""


async def test_a_proxy_that_stops_finishes_its_requests() -> None:
    go = trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        await go.wait()
        await keeping(stream)

    async with (
        serving("ingress", serve) as site,
        trio.open_nursery() as nursery,
        await site.connect() as client,
    ):
        await client.send_all(kept(request()))
        await eventually(lambda: site.open)
        nursery.start_soon(site.server.stop)
        await wait_all_tasks_blocked()
        go.set()
        assert (await until(client)).endswith(b"Connection: close\r\n\r\nok")


CLAIMED = (
    b"X-Forwarded-For: 192.0.2.1, 10.0.0.1",
    b"X-Forwarded-Proto: https",
    b"X-Forwarded-Port: 443",
    b"X_Forwarded_For: 192.0.2.2",
    b"X-Real-IP: 192.0.2.3",
    b"Forwarded: for=10.0.0.1",
    b"Connection: X-Forwarded-Host",
)


@both
@pytest.mark.parametrize("is_trusted", [False, True])
async def test_only_a_trusted_proxy_says_who_the_client_is(kind: str, is_trusted: bool) -> None:
    heard: list[bytes] = []
    trusted = ("127.0.0.0/8",) if is_trusted else ("192.0.2.0/24",)
    async with serving(kind, saying(OK, heard), trusted=trusted) as site:
        await site.exchange(request(*CLAIMED))
    own = b'for=127.0.0.1;host="shop.example.com:8000";proto=http'
    assert [line for line in heard[0].split(b"\r\n")[1:-2] if b"Call-Id" not in line] == [
        b"Host: shop.example.com:8000",
        b"X-Forwarded-For: " + b"192.0.2.1, 10.0.0.1, " * is_trusted + b"127.0.0.1",
        b"X-Forwarded-Host: shop.example.com:8000",
        b"X-Forwarded-Port: " + (b"443" if is_trusted else b"8000"),
        b"X-Forwarded-Proto: " + (b"https" if is_trusted else b"http"),
        b"X-Real-IP: " + (b"10.0.0.1" if is_trusted else b"127.0.0.1"),
        b"Forwarded: " + b"for=10.0.0.1, " * is_trusted + own,
    ]


@pytest.mark.parametrize("is_on", [False, True])
async def test_the_access_log_has_no_queries(
    is_on: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    async with serving("ingress", saying(OK), access_log=is_on) as site:
        await site.status(target=PATH + b"?token=secret")
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    found = [(line["client"], line["path"], line["status"], line["bytes"]) for line in lines]
    assert found == [("127.0.0.1", PATH.decode(), 200, 2)] * is_on


async def test_a_call_has_its_time_limit_and_keeps_its_id() -> None:
    async with serving("gateway", saying(OK)) as site:
        assert b"X-Call-Id: mine\r\n" in await site.exchange(request(b"X-Call-Id: mine"))
    async with serving("gateway", silent, timeout=0.2) as site:
        assert await site.status() == 504
        assert site.proxy.calls.function("web").in_flight == 0
