"""The options of a route, through a real ingress to servers on loopback."""

from __future__ import annotations

import random
import re
import ssl
import threading
from base64 import b64encode
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import bcrypt
import grpc
import pytest
import trio

from swarmlet.addons.ingress import forwardauth, guards, logins
from swarmlet.addons.ingress.guards import RateLimits, read_logins
from swarmlet.addons.proxy import exchange, loop
from swarmlet.addons.proxy.feed import Secret
from swarmlet.model.routes import Rate
from tests.addons.ingress.pairs import pair
from tests.addons.proxy.sites import (
    KEPT,
    OK,
    Server,
    Site,
    request,
    saying,
    serving,
    silent,
    until,
)
from tests.lab.waiting import eventually

HEAD_END = b"\r\n\r\n"
CHUNKED = b"Transfer-Encoding: chunked"
#: As `htpasswd -nbB -C 4 ann one` writes it.
ANN = b"ann:" + bcrypt.hashpw(b"one", b"$2b$04$TaupBJWYb/IpnN.TOHvWu.").replace(b"$2b$", b"$2y$")


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loop, "CHECK_EVERY", 0.02)


def route(site: Site, options: str, *secrets: Secret) -> None:
    site.tell(site.service(1, routes=f"/ {{}} {options}"), secrets=secrets)


def basic(login: bytes) -> bytes:
    return b"Authorization: Basic " + b64encode(login)


# Limits.


async def test_a_route_sets_how_long_its_answer_may_take() -> None:
    async with serving("ingress", silent) as site:
        route(site, "timeout=50ms")
        said = await site.exchange(request())
    assert said.startswith(b"HTTP/1.1 504")
    assert said.endswith(b"it took more than 0.05 s\n")


@pytest.mark.parametrize("is_tunnel", [False, True], ids=["stream", "websocket"])
async def test_only_silence_ends_a_stream_with_an_idle_timeout(is_tunnel: bool) -> None:
    switched = b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"

    async def ticking(stream: trio.SocketStream) -> None:
        await until(stream, HEAD_END)
        await stream.send_all(switched if is_tunnel else b"HTTP/1.1 200 OK\r\n\r\n")
        for _ in range(30):
            await trio.sleep(0.03)
            await stream.send_all(b"~")
        await silent(stream)

    async with serving("ingress", ticking) as site:
        route(site, "idle-timeout=600ms")
        upgrade = (b"Connection: Upgrade", b"Upgrade: websocket") if is_tunnel else ()
        assert (await site.exchange(request(*upgrade))).count(b"~") == 30
        await eventually(lambda: site.proxy.room.total == site.open == 0)


async def test_an_idle_timeout_also_lets_an_upload_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "BODY_SECONDS", 0.01)
    async with serving("ingress", saying(OK, end=b"ab")) as site, await site.connect() as client:
        route(site, "idle-timeout=1m")
        await client.send_all(request(b"Content-Length: 2", method=b"PUT") + b"a")
        await trio.sleep(0.2)
        await client.send_all(b"b")
        assert (await until(client)).endswith(b"ok")


@pytest.mark.parametrize("size", [1024, 1025])
@pytest.mark.parametrize("how", ["length", "chunked", "chunked later"])
async def test_a_body_beyond_the_limit_does_not_reach_the_task(size: int, how: str) -> None:
    heard: list[bytes] = []
    body = b"x" * (size - 1) + b"$"
    async with (
        serving("ingress", saying(OK, heard, end=b"$")) as site,
        await site.connect() as client,
    ):
        route(site, "max-body=1k")
        framing = b"Content-Length: %d" % size if how == "length" else CHUNKED
        head = request(framing, method=b"PUT")
        body = body if how == "length" else b"%x\r\n%b\r\n0\r\n\r\n" % (size, body)
        if how == "chunked later":
            await client.send_all(head + body[:500])
            await eventually(lambda: site.open)
            head, body = b"", body[500:]
        await client.send_all(head + body)
        said = await until(client)
        await eventually(lambda: site.proxy.room.total == 0)
    assert said.endswith(b"ok" if size == 1024 else b"has more than 1024 bytes\n")
    assert any(one.endswith(b"$") for one in heard) == (size == 1024)


async def test_each_client_has_its_own_rate_limit_however_it_spells_the_path() -> None:
    async with serving("ingress", saying(OK), trusted=("127.0.0.1",)) as site:

        async def statuses(client: bytes, *paths: bytes) -> list[int]:
            # Nothing listens at task 3, and a request that is tried again counts once.
            site.tell(site.service(1, 3, routes="/ {}, /login {} rate-limit=2/h"))
            return [await site.status(b"X-Forwarded-For: " + client, target=p) for p in paths]

        assert await statuses(b"192.0.2.1", b"/login", b"/login") == [200, 200]
        assert await statuses(b"192.0.2.1", b"/login", b"//Login", b"/") == [429, 429, 200]
        assert await statuses(b"2001:db8::1", b"/login", b"/login") == [200, 200]
        assert await statuses(b"2001:db8::2", b"/login") == [429]
        said = await site.exchange(request(b"X-Forwarded-For: 192.0.2.1", target=b"/login"))
        assert re.search(rb"Retry-After: 1[0-9]{3}\r\n", said)


def test_a_bucket_fills_evenly_and_few_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guards, "CLIENTS_MAX", 2)
    limits, rate = RateLimits(), Rate(3, 1.0)
    allowed = [now for now in range(1000) if not limits.take("/", rate, "a", 5e6 + now / 100)]
    assert (allowed[:4], len(allowed)) == ([0, 1, 2, 34], 3 + 29)
    for other in "bc":
        limits.take("/", rate, other, 5e6 + 9.99)
    assert not limits.take("/", rate, "a", 5e6 + 9.99)


# Redirects and response fields.


@pytest.mark.parametrize(
    ("routes", "target", "status", "location"),
    [
        ("/ redirect=example.com", "/a%20b?c=d", 308, "http://example.com:8000/a%20b?c=d"),
        ("/ redirect=https://example.com", "/a", 308, "https://example.com/a"),
        ("/ redirect=https://example.com/b?c", "/a?d", 308, "https://example.com/b?c"),
        ("=/ redirect=/admin/", "/?a", 307, "http://shop.example.com:8000/admin/?a"),
        ("/old strip redirect=/new", "/old/a", 307, "http://shop.example.com:8000/new/a"),
        ("/old strip redirect=/", "/old//a.test", 307, "http://shop.example.com:8000//a.test"),
        ("*.example.com redirect=shop.example.com", "/", 508, None),
        ("/ redirect=example.com allow=192.0.2.1", "/", 403, None),
    ],
)
async def test_a_redirect_needs_no_task(routes, target, status, location) -> None:
    async with serving("ingress", saying(OK)) as site:
        site.tell(site.service(routes=f"{routes} header=X-A:b"))
        said = (await site.exchange(request(target=target.encode()))).decode()
    assert int(said.split()[1]) == status
    assert re.findall(r"Location: (\S+)\r\nX-A: b", said) == ([location] if location else [])


async def test_a_route_sets_and_removes_response_fields() -> None:
    own = b"HTTP/1.1 200 OK\r\nserver: a\r\nx-b: old\r\nSet-Cookie: c\r\nContent-Length: 0\r\n\r\n"
    async with serving("ingress", saying(own)) as site:
        route(site, "header=Server: header=X-B:1%2C%202 header=Set-Cookie:d")
        lines = (await site.exchange(request())).split(b"\r\n")
    assert lines[1:5] == [b"Set-Cookie: c", b"X-B: 1, 2", b"Set-Cookie: d", b"Content-Length: 0"]


# TLS to tasks.


def with_tls(serve: Server, folder: Path, names: list[str | None]) -> Server:
    (folder / "pair").write_bytes(b"".join(pair("appliance", days=-1)))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "pair")
    context.sni_callback = lambda _, name, __: names.append(name)

    async def secured(stream: trio.SocketStream) -> None:
        await serve(trio.SSLStream(stream, context, server_side=True, https_compatible=True))

    return secured


async def test_large_bodies_pass_to_and_from_a_task_with_tls(tmp_path: Path) -> None:
    body, names = random.Random(1).randbytes(4 << 20), list[str | None]()

    async def echo(stream: trio.SocketStream) -> None:
        await until(stream, HEAD_END)
        await stream.send_all(KEPT)
        await until(stream, HEAD_END)
        await trio.sleep(0.05)  # so that the ingress finds the socket full
        heard = bytearray()
        while len(heard) < len(body):
            heard += await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n" + heard)

    async with serving("ingress", with_tls(echo, tmp_path, names)) as site:
        site.tell(site.service(1, routes="shop.example.com {} backend-tls"))
        assert await site.status() == 200
        head = request(b"Content-Length: %d" % len(body), method=b"PUT")
        said = await site.exchange(head.replace(b"HTTP/1.1", b"HTTP/1.0") + body)
    assert said.partition(HEAD_END)[2] == body
    assert names == ["shop.example.com"], "one connection carries both"


async def test_grpc_reaches_a_task_with_tls() -> None:
    def call(port: int) -> bytes:
        with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
            return channel.unary_unary("/test/Echo")(bytes(1 << 20), timeout=20)

    handlers = {"Echo": grpc.unary_unary_rpc_method_handler(lambda message, _: message)}
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, [grpc.method_handlers_generic_handler("test", handlers)])
        credentials = grpc.ssl_server_credentials([pair("appliance")[::-1]])
        port = server.add_secure_port("127.0.0.1:0", credentials)
        server.start()
        try:
            async with serving("ingress", silent) as site:
                site.tell(site.service(1, routes=f"/ {port} backend-tls"))
                assert await trio.to_thread.run_sync(call, site.front) == bytes(1 << 20)
        finally:
            server.stop(None).wait()


async def test_a_task_without_tls_is_named_as_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmlet.addons.ingress.proxy.RETRY_SECONDS", 0.05)

    async def plain(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(OK)

    async with serving("ingress", plain) as site:
        route(site, "backend-tls")
        assert re.search(rb"(?s)503.*the TLS handshake with port", await site.exchange(request()))


# Logins.


@pytest.mark.parametrize(
    "saved",
    [
        b"# staff\n%b\n\n  # bob:old\nbob:t:wo" % ANN,
        b"\xef\xbb\xbf%b \r\nbob:t:wo\r\n" % ANN,
        b"%b:a comment\n\xef\xbb\xbfbob:t:wo\n" % ANN,
        f"bob:t:wo\r\n{ANN.decode()}\r\n".encode("utf-16"),
    ],
    ids=["comments", "mark", "joined", "utf-16"],
)
async def test_logins_are_read_as_people_save_them(saved: bytes) -> None:
    async with serving("ingress", saying(OK)) as site:
        route(site, "auth=staff", Secret("staff", {}, saved))
        for login in b"ann:one", b"bob:t:wo", b"ann:one":
            assert await site.status(basic(login)) == 200
        for login in ANN, b"ann:two", b"eve:one", b"  # bob:old", b"ann:" + b"\0x" * 99, b"":
            assert await site.status(basic(login)) == 401


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"ann:{SHA}abc", "line 2 that is not bcrypt"),
        (ANN.replace(b"$", b"$$"), "line 2 that is not bcrypt"),
        (ANN[:-1], "line 2 that is not bcrypt"),
        (ANN.replace(b"$04$", b"$31$"), "cost in line 2"),
        (b"ann", "line 2 has none"),
        (b"", "USER:PASSWORD"),
    ],
)
def test_a_line_that_would_admit_nobody_is_named(line: bytes, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        read_logins(b"# staff\n" + line)


async def test_a_hash_is_checked_once_and_holds_up_no_other_request(monkeypatch) -> None:
    go, checked, statuses = threading.Event(), [], Counter()

    def slow(password: bytes, hashed: bytes) -> bool:
        checked.append(password)
        return go.wait(30) and bcrypt.checkpw(password, hashed)

    async def log_in(login: bytes) -> None:
        status = await site.status(basic(login))
        statuses[status] += 1

    monkeypatch.setattr(logins, "_matches", slow)
    async with serving("ingress", saying(OK)) as site:
        route(site, "auth=staff, /open {}", Secret("staff", {}, ANN))
        async with trio.open_nursery() as nursery:
            try:
                for _ in range(8):
                    nursery.start_soon(log_in, b"ann:one")
                await eventually(lambda: site.proxy.room.total == 8)
                for number in range(5):
                    nursery.start_soon(log_in, b"ann:%d" % number)
                await eventually(lambda: statuses[429] == 2)
                assert await site.status(target=b"/open") == 200
            finally:
                go.set()
        route(site, "auth=staff", Secret("staff", {}, ANN))
        await log_in(b"ann:one")
        assert (statuses, checked.count(b"one")) == ({200: 9, 401: 3, 429: 2}, 1)
        changed = b"ann:" + bcrypt.hashpw(b"two", bcrypt.gensalt(4))
        route(site, "auth=staff", Secret("staff", {}, changed))
        assert await site.status(basic(b"ann:one")) == 401


# Another service's consent.

GUARDED = "/ {} forward-auth=sso/verify?a=b auth-header=X-Team, /open {}"
FORGED = b"Remote-User: eve", b"remote_groups: eve", b"X-Authentik-Uid: eve", b"x.team: eve"


def with_sso(questions: list[bytes], heard: list[bytes]) -> Server:
    """Task 2 is the service that checks logins."""
    consent = b"Remote-User: ann\r\nX-Team: a\r\nX-Other: b\r\nSet-Cookie: session=new"

    async def serve(stream: trio.SocketStream) -> None:
        head = await until(stream, HEAD_END)
        if stream.socket.getsockname()[0] != "127.0.0.2":
            heard.append(head + (await until(stream, b"$") if head.startswith(b"PUT") else b""))
            await stream.send_all(OK)
            return
        questions.append(head)
        said = b"200 OK\r\n" + consent if b"session=good" in head else b"302 -\r\nLocation: /sso"
        await stream.send_all(b"HTTP/1.1 %b\r\nConnection: close\r\n\r\nlog in" % said)

    return serve


async def test_another_service_admits_requests_and_names_the_user() -> None:
    questions, heard = list[bytes](), list[bytes]()
    async with serving("ingress", with_sso(questions, heard), trusted=("127.0.0.1",)) as site:
        site.tell(site.service(1, 3, routes=GUARDED), site.service(2, name="sso", routes="sso {}"))
        refused = await site.exchange(request(*FORGED, target=b"/Open"))
        assert re.fullmatch(rb"(?s)HTTP/1.1 302.*Location: /sso\r\n.*log in", refused)
        assert heard == []

        claims = b"X-Forwarded-Host: eve", b"X-Forwarded-Uri: /eve", b"X-Original-URL: eve"
        lines = *FORGED, *claims, b"Cookie: session=good", b"Content-Length: 3"
        for _ in range(2):  # one of them is sent to task 3 first, where nothing listens
            said = await site.exchange(request(*lines, method=b"PUT", target=b"/a?b") + b"ab$")
            assert re.fullmatch(rb"(?s)HTTP/1.1 200.*Set-Cookie: session=new\r\n.*ok", said)
        assert await site.status(*FORGED, target=b"/open") == 200
    assert len(questions) == 3
    first, *asked = questions[-1].split(b"\r\n")
    assert first == b"GET /verify?a=b HTTP/1.1"
    assert {b"X-Forwarded-Method: PUT", b"X-Forwarded-Uri: /a?b"} <= set(asked)
    assert [line for line in asked if b"eve" in line or b"Length" in line] == [b"x.team: eve"]
    assert heard[0].endswith(b"Remote-User: ann\r\nX-Team: a\r\nContent-Length: 3\r\n\r\nab$")
    assert not any(line in one for one in heard for line in (*FORGED, b"X-Other"))


@pytest.mark.parametrize(
    ("ready", "serve", "reason"),
    [
        (None, silent, "needs a service sso that has a route"),
        ((), silent, "no task that is ready"),
        ((3,), silent, "nothing listens"),
        ((2,), silent, "it took more than"),
        ((2,), saying(b"no HTTP\r\n\r\n"), "its answer cannot be used"),
    ],
)
async def test_a_route_is_closed_while_that_service_fails(
    ready, serve, reason, monkeypatch
) -> None:
    if "took" in reason:
        monkeypatch.setattr(forwardauth, "ANSWER_SECONDS", 0.1)
    async with serving("ingress", serve) as site:
        sso = [] if ready is None else [site.service(*ready, name="sso", routes="sso {}")]
        site.tell(site.service(1, routes=GUARDED), *sso)
        assert re.match(f"(?s)HTTP/1.1 503.*{reason}", (await site.exchange(request())).decode())
        assert (site.accepted[1], site.proxy.room.total) == (0, 0)


# Canaries.


async def test_sticky_clients_stay_while_a_canary_comes_and_weights_change() -> None:
    async def serve(stream: trio.SocketStream) -> None:
        is_canary = stream.socket.getsockname()[0] == "127.0.0.2"
        await saying(OK.replace(b"200", b"500") if is_canary else OK)(stream)

    async with serving("ingress", serve) as site:
        route(site, "sticky")
        (cookie,) = re.findall(rb"Set-(Cookie: [^;]+)", await site.exchange(request()))
        for weight in 1, 0:
            canary = site.service(2, name="canary", routes="/ {} sticky weight=1000")
            site.tell(canary, site.service(1, routes=f"/ {{}} sticky weight={weight}"))
            assert (await site.status(cookie), await site.status()) == (200, 500)
        counted = {name: counts.classes for name, counts in site.feed.counts.items()}
    assert counted == {"web": [0, 3, 0, 0, 0], "canary": [0, 0, 0, 0, 2]}
