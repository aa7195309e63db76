"""Heads that browsers and servers accept pass, in whatever pieces they arrive."""

from __future__ import annotations

import pytest
import trio

from tests.addons.proxy.sites import KEPT, OK, PATH, keeping, request, saying, serving, until

pieces = pytest.mark.parametrize("size", [7, 1000], ids=["in pieces", "whole"])
KEPT_OPEN = request().replace(b"Connection: close\r\n", b"")


async def send_in_pieces(stream: trio.SocketStream, data: bytes, size: int) -> None:
    for at in range(0, len(data), size):
        await stream.send_all(data[at : at + size])
        await trio.sleep(0.002)


@pieces
@pytest.mark.parametrize("kind", ["ingress", "gateway"])
async def test_odd_requests_pass_on_a_kept_connection(kind: str, size: int) -> None:
    heard: list[bytes] = []

    async def serve(stream: trio.SocketStream) -> None:
        while said := await until(stream, b"\r\n\r\n"):
            heard.append(said + (await until(stream, b"!") if said.startswith(b"POST") else b""))
            await stream.send_all(KEPT)

    bare = KEPT_OPEN.replace(b"\r\n", b"\n")
    post = bare.replace(b"GET", b"POST")[:-1] + b"Content-Length: 5\n\n\n\n\xfc\n!"
    raw = KEPT_OPEN.replace(PATH, PATH + "/ü?q=ü".encode() + b"&r=\xfc")
    async with serving(kind, serve) as site, await site.connect() as client:
        for sent in (KEPT_OPEN, post, bare + raw + bare):
            await send_in_pieces(client, sent, size)
            for _ in range(sent.count(b"Host")):
                assert (await until(client, b"ok")).startswith(b"HTTP/1.1 200")
    assert heard[1].endswith(b"\r\nContent-Length: 5\r\n\r\n\n\n\xfc\n!")
    assert b"/%C3%BC?q=%C3%BC&r=%FC HTTP/1.1\r\n" in heard[3]


async def test_a_request_with_both_line_ends_is_the_last_of_its_connection() -> None:
    """A proxy in front may have taken all of this for one request."""
    async with serving("ingress", keeping) as site:
        said = await site.exchange(KEPT_OPEN[:-2] + b"A: b\n\n" + KEPT_OPEN)
    assert said.count(b"HTTP/1.1 ") == 1
    assert said.endswith(b"Connection: close\r\n\r\nok")


@pytest.mark.parametrize(
    ("rest", "status"),
    [
        (b"Transfer-Encoding: chunked\n\n1\na\n0\n\n", b"400"),
        (b"Content-Length: 1\nContent-Length: 1\n\na", b"400"),
        (b"Content-Length: 1\nTransfer-Encoding: chunked\n\n0\r\n\r\n", b"400"),
        (b"A: b\n c\n\n", b"400"),
        (b"A: b\r\r\n\n", b"400"),
        (b"A: b\n" * 20_000, b"431"),
    ],
    ids=lambda value: repr(value)[:50],
)
async def test_a_repaired_request_is_parsed_strictly(rest: bytes, status: bytes) -> None:
    async with serving("ingress", keeping) as site:
        said = await site.exchange(request(method=b"POST").replace(b"\r\n", b"\n")[:-1] + rest)
        assert said.split()[1] == status
        assert not site.accepted


@pieces
@pytest.mark.parametrize(
    ("rest", "field"),
    [
        (b"X-A : b\r\nContent-Length\t: 2\r\n\r\nok", b"X-A: b"),
        (b"X-A: b\r\n\tc\n d\r\nContent-Length: 2\r\n\r\nok", b"X-A: b c d"),
        (b"Content-Length: 2\r\ncontent-length: 2, 2\r\n\r\nok", b"Content-Length: 2"),
        (b"Transfer-Encoding: chunked\r\n" * 2 + b"\r\n2\r\nok\r\n0\r\n\r\n", b"close"),
        (b"Transfer-Encoding: chunked\r\n\r\n2  \r\nok\r\n0 \r\n\r\n", b"close"),
    ],
    ids=lambda value: repr(value)[:50],
)
async def test_odd_answers_pass(rest: bytes, field: bytes, size: int) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        while await until(stream, b"\r\n\r\n"):
            answer = b"HTTP/1.1 103 Early\r\n\r\nHTTP/1.1 200 OK\r\n" + rest
            await send_in_pieces(stream, answer, size)

    async with serving("ingress", serve) as site:
        for _ in range(2):
            said = await site.exchange(request().replace(b"HTTP/1.1", b"HTTP/1.0"))
            assert said.startswith(b"HTTP/1.1 200")
            assert said.endswith(b"\r\n\r\nok")
            assert said.count(field + b"\r\n") == 1


@pytest.mark.parametrize(
    ("field", "reason"),
    [
        (b"Content-Length: 3", b"Duplicate Content-Length"),
        (b"Transfer-Encoding : chunked", b"Transfer-Encoding"),
        (b"X-A: " + b"b\r\n " * 40_000, b"too long"),
    ],
    ids=lambda value: repr(value)[:50],
)
async def test_an_answer_whose_end_is_in_doubt_is_refused(field: bytes, reason: bytes) -> None:
    async with serving("ingress", saying(OK.replace(b"\r\n", b"\r\n%b\r\n" % field, 1))) as site:
        said = await site.exchange(request())
    assert said.startswith(b"HTTP/1.1 502")
    assert reason in said


async def test_an_unknown_coding_is_named() -> None:
    async with serving("ingress", saying(b"HTTP/1.1 200 OK\nTransfer-Encoding: br\n\n")) as site:
        assert b"Transfer-Encoding is not chunked" in await site.exchange(request())
