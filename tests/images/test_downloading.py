"""Downloads, and the function gateway's client, at servers that answer in unusual ways."""

from __future__ import annotations

import gzip
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from swarmlet.cli.app import App
from swarmlet.cli.function import _Gateway
from swarmlet.images.downloading import fetch
from swarmlet.images.errors import RegistryError

HINT = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n"
SOUP = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\n\r\nsoup"


@contextmanager
def answering(*answers: bytes) -> Iterator[tuple[str, list[BaseHTTPRequestHandler]]]:
    """Yield the host of a server that gives *answers* in turn, and its requests."""
    asked: list[BaseHTTPRequestHandler] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            asked.append(self)
            self.wfile.write(answers[len(asked) - 1])

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}", asked
        finally:
            server.shutdown()


def fetched(url: str) -> bytes:
    found = bytearray()
    fetch(url, found.extend, seconds=30)
    return bytes(found)


def test_a_file_comes_after_some_interim_answers() -> None:
    with answering(HINT * 2 + SOUP, HINT * 100) as (host, _):
        assert fetched(f"http://{host}") == b"soup"
        with pytest.raises(RegistryError):
            fetched(f"http://{host}")


def test_a_file_that_was_packed_for_the_way_is_unpacked() -> None:
    head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Encoding: gzip\r\n\r\n"
    packed = gzip.compress(b"soup")
    with answering(head + packed, head + packed[:-6], head + packed[:10] + b"\xff" * 20) as (
        host,
        _,
    ):
        assert fetched(f"http://{host}") == b"soup"
        for _damage in range(2):
            with pytest.raises(RegistryError):
                fetched(f"http://{host}")


def test_large_and_concatenated_gzip_streams_are_unpacked_whole() -> None:
    head = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Encoding: gzip\r\n\r\n"
    parts = [bytes(1 << 20), b"", b"soup" * 100_001]
    with answering(head + b"".join(map(gzip.compress, parts))) as (host, _):
        assert fetched(f"http://{host}") == b"".join(parts)


def test_a_function_answers_after_an_interim_answer() -> None:
    with answering(HINT + SOUP) as (host, _):
        assert (
            b"".join(_Gateway({"gateway": host}, App(), signs_in=False).stream("GET", "/"))
            == b"soup"
        )


def test_an_address_may_have_spaces_and_any_letters() -> None:
    with answering(SOUP) as (host, asked):
        fetched(f"http://{host}/menü 1%2B+.txt?a[]=ü&b=/#top")
    assert asked[0].path == "/men%C3%BC%201%2B+.txt?a[]=%C3%BC&b=/"


def test_a_login_in_the_address_goes_to_its_own_server_alone() -> None:
    moved = b"HTTP/1.1 302 Found\r\nLocation: %s\r\n\r\n"
    with (
        answering(SOUP) as (other, elsewhere),
        answering(moved % b"/new", moved % f"http://{other}/".encode()) as (host, asked),
    ):
        assert fetched(f"http://me:a%40b@{host}/old") == b"soup"
    assert [one.headers["Authorization"] for one in asked] == ["Basic bWU6YUBi"] * 2
    assert "Authorization" not in elsewhere[0].headers
