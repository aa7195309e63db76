"""Pulls and the downloads of builds through each kind of proxy, to servers with TLS and without."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from swarmlet.build.downloads import download
from swarmlet.build.errors import BuildError
from swarmlet.files.tlskeys import default_context
from swarmlet.images.errors import RegistryError
from swarmlet.images.http import HttpClient
from tests.images.registries import make_certificate

#: Many records of TLS.
BODY = bytes(range(256)) * 5000
Start = Callable[..., Awaitable[None]]


@pytest.fixture
async def start(tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> Start:
    """Starts a proxy that is itself the server at every port behind it."""
    made = make_certificate(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(made.certificate, made.key)
    secured = partial(trio.SSLStream, ssl_context=context, server_side=True, https_compatible=True)
    monkeypatch.setenv("SSL_CERT_FILE", str(made.certificate))
    monkeypatch.setattr("swarmlet.images.proxies.is_loopback", lambda _: False)
    for name in ("NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)

    async def serve(kind: str, stream: trio.abc.Stream) -> None:
        with suppress(trio.BrokenResourceError):
            stream = secured(stream) if kind == "https" else stream
            asked = await stream.receive_some()
            if kind == "socks5":
                await stream.send_all(b"\5\2")
                assert await stream.receive_some() == b"\1\3max\4gate"
                await stream.send_all(b"\1\0")
                asked = await stream.receive_some()
                await stream.send_all(b"\5\0\0\1" + bytes(6))
                stream = secured(stream) if asked.endswith((443).to_bytes(2)) else stream
                await stream.receive_some()
            elif b"bWF4OmdhdGU=" not in asked:
                return await stream.send_all(b"HTTP/1.1 407 Who\r\nContent-Length: 0\r\n\r\n")
            elif asked.startswith(b"CONNECT "):
                await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
                stream = secured(stream)
                assert b"bWF4" not in await stream.receive_some()
            async with stream:
                await stream.send_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + BODY)

    async def start(kind: str, named: str = "") -> None:
        serving = partial(trio.serve_tcp, partial(serve, kind), 0, host="127.0.0.1")
        (listener,) = await nursery.start(serving)
        address = f"{named or kind}://max:gate@127.0.0.1:{listener.socket.getsockname()[1]}"
        for name in ("HTTP_PROXY", "HTTPS_PROXY"):
            monkeypatch.setenv(name, address)

    return start


async def pulled(url: str, folder: Path) -> bytes:
    client = HttpClient(lambda _: default_context())
    try:
        async with client.request("GET", url, {}) as response:
            return await response.read(len(BODY))
    finally:
        await client.aclose()


async def added(url: str, folder: Path) -> bytes:
    return (folder / await trio.to_thread.run_sync(download, url, folder, "", "/")).read_bytes()


both = pytest.mark.parametrize("get", [pulled, added])
Get = Callable[[str, Path], Awaitable[bytes]]


@both
@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.parametrize("kind", ["http", "https", "socks5"])
async def test_a_file_comes(start: Start, get: Get, kind: str, scheme: str, tmp_path: Path) -> None:
    await start(kind)
    assert await get(f"{scheme}://127.0.0.1/file", tmp_path) == BODY


@both
async def test_a_server_behind_the_proxy_is_checked(start: Start, get: Get, tmp_path: Path) -> None:
    await start("https")
    with pytest.raises((RegistryError, BuildError), match=r"not valid for 'far\.invalid'"):
        await get("https://far.invalid/file", tmp_path)


@both
async def test_the_proxy_is_named_if_its_tls_is_at_fault(
    start: Start, get: Get, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await start("http", named="https")
    with pytest.raises((RegistryError, BuildError), match=r"the proxy \S+ (does not speak|cannot)"):
        await get("https://127.0.0.1/one", tmp_path)
    await start("https")
    monkeypatch.delenv("SSL_CERT_FILE")
    with pytest.raises((RegistryError, BuildError), match=r"the proxy \S+ .*self.signed"):
        await get("https://127.0.0.1/two", tmp_path)
