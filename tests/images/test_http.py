"""However the libraries below fail, a request ends in an error of ours that says why."""

from __future__ import annotations

import ssl
import threading
from collections.abc import AsyncIterator
from contextlib import aclosing, nullcontext, suppress
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.files.tlskeys import default_context
from swarmlet.images.errors import RegistryError
from swarmlet.images.http import HttpClient, Upload, join_url
from swarmlet.images.lookup import read_hits_untrusted
from swarmlet.images.proxies import Proxy
from swarmlet.images.reference import parse_reference
from swarmlet.images.registry import Registry
from swarmlet.streams.tls import RECORD_BYTES
from tests.images.registries import make_certificate

REDIRECT = b"HTTP/1.1 302 Go\r\nLocation: %s\r\nContent-Length: 0\r\n\r\n"
#: RFC 8446, section 6: the fatal alert unrecognized_name.
ALERT = bytes.fromhex("15 0303 0002 02 70")


@pytest.mark.parametrize(
    ("scheme", "answer", "reason"),
    [
        ("http", REDIRECT % b"http://a..b/", "a..b cannot be reached: no host can have that name"),
        ("http", REDIRECT % b"http://[::1/", "is not an address"),
        ("https", ALERT, "cannot be reached: .*unrecognized name"),
        ("https", b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak TLS"),
    ],
    ids=["empty label", "open bracket", "alert", "plain"],
)
async def test_a_failure_has_its_reason(
    monkeypatch: pytest.MonkeyPatch, scheme: str, answer: bytes, reason: str
) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(answer)
        await trio.sleep_forever()

    monkeypatch.setenv("NO_PROXY", "*")
    client = HttpClient(lambda _: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), advice="")
    async with aclosing(client), trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, host="127.0.0.1"), serve, 0)
        url = f"{scheme}://127.0.0.1:{listener.socket.getsockname()[1]}/"
        with pytest.raises(RegistryError, match=reason):
            async with client.request("GET", url, {}):
                pass
        nursery.cancel_scope.cancel()


async def test_the_loop_does_not_wait_while_certificates_are_read(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    def read_certificates(_: object) -> ssl.SSLContext:
        raise RegistryError(f"in the loop: {threading.get_ident() == loop}")

    async def serve(_: trio.SocketStream) -> None:
        await trio.sleep_forever()

    monkeypatch.setenv("NO_PROXY", "*")
    loop = threading.get_ident()
    (listener,) = await nursery.start(partial(trio.serve_tcp, host="127.0.0.1"), serve, 0)
    url = f"https://127.0.0.1:{listener.socket.getsockname()[1]}/"
    async with aclosing(HttpClient(read_certificates, advice="")) as client:
        with pytest.raises(RegistryError, match="in the loop: False"):
            async with client.request("GET", url, {}):
                pass


@pytest.mark.parametrize(
    ("name", "header", "refusal"),
    [
        ("127.0.0.1", b"Content-Length: 40000", ""),
        ("127.0.0.1", b"Connection: close", ""),
        ("127.0.0.1", b"Content-Length: 40001", "broke off"),
        (
            "127.0.0.9",
            b"Content-Length: 40000",
            "does not hold: IP address mismatch",
        ),
    ],
    ids=["with a length", "without", "cut off", "another name"],
)
async def test_records_of_tls_come_together_from_a_server_that_closes_without_a_farewell(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, header: bytes, refusal: str
) -> None:
    made, theirs = make_certificate(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    theirs.load_cert_chain(made.certificate, made.key)

    async def serve(plain: trio.SocketStream) -> None:
        stream = trio.SSLStream(plain, theirs, server_side=True)
        with suppress(trio.BrokenResourceError):
            await stream.receive_some()
            await stream.send_all(b"HTTP/1.1 200 OK\r\n%b\r\n\r\n%b" % (header, bytes(40_000)))

    monkeypatch.setenv("NO_PROXY", "*")
    client = HttpClient(lambda _: default_context(str(made.certificate)), advice="")
    async with aclosing(client), trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, host=name), serve, 0)
        url = f"https://{name}:{listener.socket.getsockname()[1]}/"
        with pytest.raises(RegistryError, match=refusal) if refusal else nullcontext():
            async with client.request("GET", url, {}) as response:
                sizes = [len(chunk) async for chunk in response.chunks]
            assert sum(sizes) == 40_000
            assert max(sizes) > RECORD_BYTES
        nursery.cancel_scope.cancel()


def test_a_redirect_may_have_blanks_and_utf_8() -> None:
    location = "/a b/ö?sign=%2F+a&b=[~]".encode().decode("latin-1")
    assert (
        join_url("http://localhost/", location) == "http://localhost/a%20b/%C3%B6?sign=%2F+a&b=[~]"
    )


async def test_an_upload_passes_a_proxy_that_serves_one_request_a_connection(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        async for piece in stream:
            if piece.endswith(b"!"):
                await stream.send_all(b"HTTP/1.1 204 OK\r\n\r\n")
                return

    async def chunks() -> AsyncIterator[bytes]:
        yield b"!"

    (listener,) = await nursery.start(partial(trio.serve_tcp, host="127.0.0.1"), serve, 0)
    proxy = Proxy(*listener.socket.getsockname())
    monkeypatch.setattr("swarmlet.images.http.find_proxy", lambda *_: proxy)
    async with aclosing(HttpClient(Mock())) as client:
        for body in (b"!", Upload(1, lambda: nullcontext(chunks()))):
            async with client.request(
                "PUT", f"http://127.0.0.1:{proxy.port}/", {}, body
            ) as response:
                assert response.status == 204


def test_hits_that_are_nested_without_end() -> None:
    with pytest.raises(RegistryError, match="no list of images"):
        read_hits_untrusted(b"[" * 200_000)


async def test_tags_that_are_nested_without_end(monkeypatch: pytest.MonkeyPatch) -> None:
    response = Mock(status=200, headers={}, read=AsyncMock(return_value=b"[" * 200_000))
    monkeypatch.setattr(Registry, "ask", lambda *_: nullcontext(response))
    async with Registry(parse_reference("localhost/b")) as registry:
        with pytest.raises(RegistryError, match="no list of tags"):
            await registry.tags()
