"""The rules of RFC 9113 and RFC 8441 on the wire, and the binding of libnghttp2 under damage."""

from __future__ import annotations

import re
import shutil
import struct
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from swarmlet.addons.proxy import exchange, http2, relay, server
from swarmlet.addons.proxy.nghttp2 import Code, Setting
from tests.addons.proxy import frames
from tests.addons.proxy.frames import DATA, END_STREAM, PREFACE, Peer, frame, head
from tests.addons.proxy.sites import (
    OK,
    PATH,
    Server,
    Site,
    keeping,
    request,
    saying,
    serving,
    silent,
    until,
)
from tests.lab.waiting import eventually
from tests.seeds import run_seed

WEBSOCKET = head((b"sec-websocket-version", b"13"), method=b"CONNECT", protocol=b"websocket")
SWITCHED = (
    b"HTTP/1.1 101 Go\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Accept: x\r\nSec-WebSocket-Protocol: chat\r\n\r\n"
)


@asynccontextmanager
async def connected(serve: Server) -> AsyncIterator[tuple[Site, Peer]]:
    async with serving("ingress", serve) as site, await site.connect() as stream:
        yield site, await Peer(stream).greet()


async def test_a_bad_request_fails_alone_and_reaches_no_task() -> None:
    malformed = [
        *(head((b"a", b"b%bc: d" % odd)) for odd in (b"\r\n", b"\n", b"\0", b"\x7f")),
        *(head((name, b"b")) for name in (b"A", b"", b"a b", b"a\0b", b"a:", b":status", b":path")),
        *(head((name, b"chunked")) for name in (b"transfer-encoding", b"connection", b"te")),
        *(head((b"content-length", n)) for n in (b"5", b"+0", b"", b"9" * 5000)),
        *(head(**{name: None}) for name in ("method", "scheme", "path")),
        head((b"content-length", b"0"), (b"content-length", b"0")),
        head((b"host", b"other")),
        head(method=b"GET /hidden"),
        head(protocol=b"websocket"),
        [(b"a", b"b"), *head()],
        [],
    ]
    cases = [
        *((block, Code.PROTOCOL_ERROR) for block in malformed),
        (head(path=PATH + b" HTTP/1.1"), b"400"),
        (head(path=b"*"), b"400"),
        (head(authority=b"a@b"), b"400"),
        (head(method=b"CONNECT", scheme=None, path=None), b"400"),
        (head(method=b"CONNECT", protocol=b"connect-udp"), b"400"),
        (head((b"a", b"a" * 66_000)), b"431"),
        (head(*[(b"a", b"a" * 3000)] * 30), b"431"),
        (head(*[(b"a", b"b")] * 201), b"431"),
        (head(*[(b"a", b"a" * 3000)] * 200), Code.INTERNAL_ERROR),  # 600 kB from 2 kB of HPACK
    ]
    go = trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        await go.wait()
        await keeping(stream)

    async with connected(serve) as (site, peer):
        await peer.send(peer.fields(1, head()))
        for number, (block, expected) in enumerate(cases, 1):
            await peer.send(peer.fields(2 * number + 1, block))
            assert await peer.outcome(2 * number + 1) == expected, str(block)[:300]
        go.set()
        assert await peer.outcome(1) == b"200"
        assert site.accepted.total() == 1


async def test_a_body_that_breaks_its_rules_fails_alone() -> None:
    post = head((b"content-length", b"2"), method=b"POST")
    async with connected(saying(OK, end=b"\r\n\r\nab")) as (_, peer):
        await peer.send(
            peer.fields(1, post, end=False)
            + frame(DATA, END_STREAM, 1, b"a")
            + peer.fields(3, post, end=False)
            + frame(DATA, 0, 3, b"abc")
            + peer.fields(5, post, end=False)
            + peer.fields(5, [(b"a", b"b")], end=False)
            + peer.fields(7, post, end=False)
            + frame(DATA, frames.PADDED, 7, b"\3ab\0\0\0")
            + peer.fields(7, [(b"a", b"b")])
        )
        outcomes = [await peer.outcome(id_) for id_ in (1, 3, 5, 7)]
    assert outcomes == [*[Code.PROTOCOL_ERROR] * 3, b"200"]


async def test_an_excess_stream_is_refused_alone() -> None:
    """Also after the client has acknowledged the limit, when the library would close."""
    async with connected(keeping) as (_, peer):
        assert peer.settings[Setting.MAX_CONCURRENT_STREAMS] == http2.STREAMS_MAX
        ids = range(1, 2 * http2.STREAMS_MAX + 2, 2)
        await peer.send(b"".join(peer.fields(id_, head(path=b"/none"), end=False) for id_ in ids))
        outcomes = [await peer.outcome(id_) for id_ in ids]
        assert outcomes == [*[b"404"] * http2.STREAMS_MAX, Code.REFUSED_STREAM]
        await peer.send(frame(DATA, END_STREAM, 1) + peer.fields(1001, head()))
        assert await peer.outcome(1001) == b"200"


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (frame(DATA, 0, 0, b"a"), 1),
        (frame(DATA, 0, 5, b"a"), 1),
        (frame(frames.HEADERS, 5, 2, b"\x82"), 1),
        (frame(frames.HEADERS, 5, 1, b"\x80"), 9),
        (frame(frames.HEADERS, 0, 1, b"\x82") + frame(frames.PING, 0, 0, bytes(8)), 1),
        (frame(frames.CONTINUATION, 4, 1, b"\x82"), 1),
        (frame(frames.PUSH, 4, 1, bytes(4)), 1),
        (frame(frames.PING, 0, 0, b"short"), 6),
        (frame(frames.SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 31)), 3),
        (frame(frames.WINDOW, 0, 0, b"\x7f\xff\xff\xff"), 3),
        (frame(frames.HEADERS, 5, 1, bytes(frames.FRAME_BYTES + 1)), 6),
    ],
    ids=lambda value: repr(value)[:40],
)
async def test_a_fault_of_the_connection_ends_it_with_the_reason(sent: bytes, code: int) -> None:
    async with connected(keeping) as (_, peer):
        await peer.send(frame(0x77, 0, 0, b"unknown") + frame(frames.PING, 0, 0, b"12345678"))
        await peer.until(lambda: peer.pongs)
        await peer.send(sent)
        await peer.until(lambda: False)
    assert (peer.pongs, peer.goaways[-1][1]) == ([b"12345678"], code)


@pytest.mark.parametrize(
    "cancel",
    [(frames.RESET, Code.CANCEL.to_bytes(4)), (DATA, b"more than its length")],
    ids=["by the client", "by the proxy"],
)
async def test_a_flood_of_resets_ends_the_connection(cancel: tuple[int, bytes]) -> None:
    post, (kind, payload) = head((b"content-length", b"1"), method=b"POST"), cancel
    async with connected(silent) as (site, peer):
        ids = range(1, 3 * http2.CANCELS_MAX, 2)
        flood = (peer.fields(id_, post, end=False) + frame(kind, 0, id_, payload) for id_ in ids)
        await peer.send(b"".join(flood))
        await peer.until(lambda: False)
        assert peer.goaways[-1][1] == Code.ENHANCE_YOUR_CALM
        assert site.proxy.room.total == 0


async def test_what_http1_takes_arrives_through_http2() -> None:
    heard: list[bytes] = []
    fields = (b"authorization", b"Bearer "), (b"cookie", b"a=1"), (b"cookie", b"b=2")
    answer = OK.replace(b"\r\n", b"\r\nX-Blank: a \r\n", 1)
    async with connected(saying(answer, heard)) as (_, peer):
        await peer.send(peer.fields(1, head(*fields, path=PATH + "?q=ü".encode())))
        assert await peer.outcome(1) == b"200"
    assert b"?q=%C3%BC HTTP/1.1\r\n" in heard[0]
    assert b"\r\nauthorization: Bearer \r\ncookie: a=1; b=2\r\n" in heard[0]
    assert peer.heads[1][0][b"x-blank"] == b"a"


async def test_an_upload_may_go_on_for_a_while_after_its_refusal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(http2, "CHECK_SECONDS", 0.0)
    monkeypatch.setattr(http2, "LINGER_SECONDS", 0.0)
    async with connected(silent) as (_, peer):
        await peer.send(peer.fields(1, head(method=b"PUT", path=b"/none"), end=False))
        await peer.until(lambda: peer.resets)
        assert (await peer.outcome(1), peer.ended, peer.resets) == (b"404", {1}, {1: 0})
        await peer.send(frame(DATA, 0, 1, bytes(9000)) * 3 + peer.fields(3, head(path=b"/none")))
        assert await peer.outcome(3) == b"404"


@pytest.mark.parametrize("size", [100_000, 3_000_000])
async def test_curl_gets_the_refusal_of_its_upload(size: int, tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(bytes(size))

    async def refuse(stream: trio.SocketStream) -> None:
        await saying(OK.replace(b"200 OK", b"401 No"))(stream)
        await silent(stream)

    async with serving("ingress", refuse) as site:
        words = ["curl", "-sS", "--noproxy", "*", "--http2-prior-knowledge", "-w", " %{http_code}"]
        words += ["-HHost: shop.example.com", "--data-binary", f"@{tmp_path}/data"]
        for path, end in (PATH.decode(), b"ok 401"), ("/none", b" 404"):
            url = f"http://127.0.0.1:{site.front}{path}"
            assert (await trio.run_process([*words, url], capture_stdout=True)).stdout.endswith(end)


async def test_a_websocket_is_one_stream_and_may_be_quiet(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name in (exchange, "BODY_SECONDS"), (http2, "CHECK_SECONDS"):
        monkeypatch.setattr(module, name, 0.0)
    heard: list[bytes] = []

    async def echo(stream: trio.SocketStream) -> None:
        await saying(SWITCHED + b"hi ", heard)(stream)
        while piece := await stream.receive_some():
            await stream.send_all(piece)

    async with connected(echo) as (site, peer):
        assert peer.settings[Setting.ENABLE_CONNECT_PROTOCOL] == 1
        await peer.send(peer.fields(1, WEBSOCKET, end=False) + frame(DATA, 0, 1, b"early "))
        await peer.send(peer.fields(3, WEBSOCKET, end=False))
        assert [await peer.outcome(1), await peer.outcome(3)] == [b"200", b"200"]
        assert peer.heads[1] == [{b":status": b"200", b"sec-websocket-protocol": b"chat"}]
        assert re.match(rb"(?s)GET .*sec-websocket-key: .{24}\r\n.*Upgrade: websocket", heard[0])
        await trio.sleep(1.2)
        await peer.send(frame(DATA, END_STREAM, 1, b"late"))
        await peer.until(lambda: 1 in peer.ended)
        assert peer.bodies[1] == b"hi early late"
        await eventually(lambda: site.open == site.proxy.room.total == 1)
        await peer.send(frame(frames.RESET, 0, 3, Code.CANCEL.to_bytes(4)))
        await eventually(lambda: site.open == site.proxy.room.total == 0)
        assert not peer.resets


@pytest.mark.parametrize(("status", "expected"), [(b"200", b"502"), (b"403", b"403")])
async def test_a_declined_websocket_does_not_look_open(status: bytes, expected: bytes) -> None:
    async with connected(saying(OK.replace(b"200", status))) as (site, peer):
        await peer.send(peer.fields(1, WEBSOCKET, end=False))
        assert await peer.outcome(1) == expected
        assert site.proxy.room.total == 0


NODE_WEBSOCKET = """
const session = require("http2").connect(process.argv[1]);
session.once("remoteSettings", () => {
  const stream = session.request({
    ":method": "CONNECT", ":protocol": "websocket",
    ":authority": "shop.example.com", ":path": "/function/web",
  });
  const sent = require("crypto").randomBytes(5 << 20), heard = [];
  stream.end(sent).on("data", (piece) => heard.push(piece)).on("end", () => {
    console.log(Buffer.concat(heard).equals(sent));
    session.close();
  });
});
"""


async def test_nodes_client_sends_more_than_the_windows_through_a_websocket() -> None:
    async def echo(stream: trio.SocketStream) -> None:
        await saying(SWITCHED)(stream)
        while piece := await stream.receive_some():
            await stream.send_all(piece)

    async with serving("ingress", echo) as site:
        words = ["node", "-e", NODE_WEBSOCKET, f"http://127.0.0.1:{site.front}"]
        assert (await trio.run_process(words, capture_stdout=True)).stdout == b"true\n"
        await eventually(lambda: site.open == site.proxy.room.total == 0)


@pytest.mark.skipif(not shutil.which("nghttp"), reason="no nghttp on this machine")
async def test_nghttp_gets_its_answers_with_each_option(tmp_path: Path) -> None:
    (tmp_path / "data").write_bytes(bytes(200_000))
    upload = f"--data={tmp_path}/data"

    async def serve(stream: trio.SocketStream) -> None:
        said = b""
        while not said.endswith(bytes(200_000) if said.startswith(b"POST") else b"\r\n\r\n"):
            said += await stream.receive_some()
        await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 20_000)

    async with serving("ingress", serve) as site:
        for options in (
            ["--continuation"],
            ["--header-table-size=0", "--encoder-header-table-size=0"],
            ["--window-bits=8", "--connection-window-bits=16"],
            [upload, "--padding=255", "--trailer=a: b"],
            [upload, "--expect-continue"],
        ):
            words = ["nghttp", "--multiply=3", "-H:authority: shop.example.com", *options]
            url = f"http://127.0.0.1:{site.front}{PATH.decode()}"
            done = await trio.run_process([*words, url], capture_stdout=True, capture_stderr=True)
            assert (done.stdout, done.stderr) == (b"x" * 60_000, b""), options


def answering(*steps: tuple[frames.Block | bytes, bool]) -> Server:
    """A task that speaks HTTP/2, and answers with these blocks and data."""

    async def serve(stream: trio.SocketStream) -> None:
        await until(stream, PREFACE)
        task = await Peer(stream).greet(b"")
        await task.until(lambda: task.heads)
        for step, end in steps:
            is_data = isinstance(step, bytes)
            await task.send(frame(DATA, end, 1, step) if is_data else task.fields(1, step, end=end))
        await task.until(lambda: False)

    return serve


TWO = [(b":status", b"200"), (b"content-length", b"2")]


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ((([(b":status", b"103")], False), (TWO, False), (b"ok", True)), rb"200.*\nok"),
        (((TWO, False), (b"okHTTP/1.1 200", True)), rb"200.*\r\n\r\n"),
        (((TWO, True),), rb"502.*malformed\n"),
        (((b"ok", True),), rb"502.*"),
        ((([*TWO[:1], (b"a", b"b\r\nc: d")], True),), rb"502.*malformed\n"),
        ((([(b":status", b"2000")], True),), rb"502.*malformed\n"),
    ],
)
async def test_the_answer_of_a_task_is_checked_too(steps, expected: bytes) -> None:
    async with serving("ingress", answering(*steps)) as site:
        site.tell(site.service(1, routes="/ {} h2c"))
        assert re.fullmatch(rb"(?s)HTTP/1.1 " + expected, await site.exchange(request()))


async def test_only_a_call_of_grpc_may_be_quiet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exchange, "BODY_SECONDS", 0.1)
    monkeypatch.setattr(relay, "ANSWER_SECONDS", 0.1)
    go = trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        await until(stream, PREFACE)
        task = await Peer(stream).greet(b"")
        await go.wait()
        await task.until(lambda: len(task.heads) == 4)
        for id_ in task.heads:
            await task.send(task.fields(id_, TWO[:1]))
        await task.until(lambda: False)

    async with connected(serve) as (site, peer):
        site.tell(site.service(1, routes="/ {} h2c"))
        call = head((b"content-type", b"application/grpc+proto"), method=b"POST")
        for id_, block in (1, call), (3, call), (5, head(method=b"POST")), (7, head()):
            await peer.send(peer.fields(id_, block, end=id_ % 4 == 3))
        assert [await peer.outcome(5), await peer.outcome(7)] == [b"408", b"504"]
        go.set()
        assert [await peer.outcome(1), await peer.outcome(3)] == [b"200", b"200"]


async def test_without_the_library_http1_is_served(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (relay, server):
        monkeypatch.setattr(module, "has_http2", lambda: False)
    async with serving("ingress", keeping) as site:
        assert await site.status() == 200
        assert (await site.exchange(PREFACE)).startswith(b"HTTP/1.1 ")
        site.tell(site.service(1, routes="/ {} h2c"))
        assert b"apt-get install libnghttp2-14" in await site.exchange(request())


def test_damaged_frames_crash_nothing_and_leak_nothing() -> None:
    """In a process of its own, with limits on its memory and CPU time."""
    words = [sys.executable, "-m", "tests.addons.proxy.fuzzing", str(run_seed()), "1000"]
    done = subprocess.run(words, capture_output=True, text=True, cwd=Path(__file__).parents[3])
    assert (done.returncode, done.stderr) == (0, ""), words
