"""Clients by TCP that come and go as they like: of the API, the registry and the ingress."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.testing

from swarmlet.http import serving
from swarmlet.http.connections import Clients
from swarmlet.http.exchange import Answer, Peer, Request, Response, json_response
from swarmlet.http.listeners import serve_http, serve_peer, serve_tcp, serve_unix
from swarmlet.model import Role
from tests.api.fake import H1
from tests.api.test_http import Wire, echo
from tests.lab.connections import is_probed, reset
from tests.lab.waiting import TIMEOUT


@asynccontextmanager
async def listening(context: ssl.SSLContext | None = None) -> AsyncIterator[int]:
    async def respond(request: Request) -> Answer:
        return json_response(request.address)

    with trio.fail_after(TIMEOUT):
        async with trio.open_nursery() as nursery:
            yield await nursery.start(serve_http, "127.0.0.1", 0, respond, context)
            nursery.cancel_scope.cancel()


async def ask(client: trio.abc.Stream) -> None:
    await client.send_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
    answer = b""
    while b'"127.0.0.1"' not in answer:
        answer += (piece := await client.receive_some())
        assert piece


async def test_a_client_that_resets_at_once_harms_nobody() -> None:
    """As HAProxy checks a port."""
    async with listening() as port:
        with socket.create_connection(("127.0.0.1", port)) as check:
            reset(check)
        async with await trio.open_tcp_stream("127.0.0.1", port) as client:
            await ask(client)


async def test_a_silent_client_is_asked_whether_it_is_still_there() -> None:
    async with listening() as port, await trio.open_tcp_stream("127.0.0.1", port) as client:
        await ask(client)
        assert await is_probed(client)


async def test_a_client_may_leave_before_it_hears_that_it_needs_tls() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    async with listening(context) as port:
        plain = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"
        with socket.create_connection(("127.0.0.1", port)) as hasty:
            await trio.testing.wait_all_tasks_blocked(0.01)
            hasty.sendall(plain)
            reset(hasty)
        await trio.testing.wait_all_tasks_blocked(0.01)
        async with await trio.open_tcp_stream("127.0.0.1", port) as client:
            await client.send_all(plain)
            assert b"Clients need TLS" in await client.receive_some()


async def test_who_is_refused_by_tls_may_end_its_request(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else it would tell its user of a broken pipe, and not of the reason."""
    monkeypatch.setattr("swarmlet.http.serving.LINGER_SECONDS", TIMEOUT)
    monkeypatch.setattr("swarmlet.http.listeners.HANDSHAKE_SECONDS", TIMEOUT)
    async with (
        listening(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)) as port,
        await trio.open_tcp_stream("127.0.0.1", port) as client,
    ):
        await client.send_all(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"Clients need TLS" in b"".join([piece async for piece in client])
        await client.send_all(bytes(16 << 20))  # more than the sockets hold


def anonymous_tls_1_2(protocol: ssl._SSLMethod) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers("AECDH:@SECLEVEL=0")
    return context


async def test_a_client_of_tls_1_2_is_served() -> None:
    async with (
        listening(anonymous_tls_1_2(ssl.PROTOCOL_TLS_SERVER)) as port,
        await trio.open_tcp_stream("127.0.0.1", port) as plain,
    ):
        await ask(trio.SSLStream(plain, anonymous_tls_1_2(ssl.PROTOCOL_TLS_CLIENT)))


@pytest.mark.parametrize(
    ("who", "status"),
    [("local", 200), ("tls", 200), ("manager", 200), ("worker", 408), ("public", 408)],
)
async def test_only_known_clients_may_pause_for_long_in_an_upload(
    who: str, status: int, nursery: trio.Nursery, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmlet.http.serving.BODY_SECONDS", 0)
    client: trio.abc.Stream
    if who == "local":
        client = await trio.open_unix_socket(await nursery.start(serve_unix, tmp_path / "s", echo))
    elif who in ("manager", "worker"):
        client, theirs = trio.testing.memory_stream_pair()
        nursery.start_soon(serve_peer, Clients(), theirs, echo, Peer(H1, Role[who.upper()]))
    else:
        context = anonymous_tls_1_2(ssl.PROTOCOL_TLS_SERVER)
        if who == "tls":
            port = await nursery.start(serve_tcp, "127.0.0.1", 0, context, echo)
        else:
            port = await nursery.start(serve_http, "127.0.0.1", 0, echo, context)
        plain = await trio.open_tcp_stream("127.0.0.1", port)
        client = trio.SSLStream(plain, anonymous_tls_1_2(ssl.PROTOCOL_TLS_CLIENT))
    async with client:
        await client.send_all(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n")
        await trio.testing.wait_all_tasks_blocked(0.01)
        if status == 200:
            await client.send_all(b"a")
        assert (await client.receive_some()).startswith(b"HTTP/1.1 %d" % status)


async def test_a_refused_upload_may_go_on_for_a_moment_before_the_output_ends(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    """By ssh that end breaks the client's pipe, which it reports in place of the refusal."""

    async def refuse(request: Request) -> Answer:
        return Response(404, b"no folder")

    wire = Wire(nursery, refuse)
    await wire.send(b"PUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 999999999\r\n\r\n")
    await wire.send(bytes(serving.DRAIN_BYTES_MAX * 4))
    assert b"no folder" in await wire.read_until(b"no folder")
    with pytest.raises(trio.TooSlowError), trio.fail_after(serving.LINGER_SECONDS / 2):
        await wire.read_all()
    assert await wire.read_all() == b""


@pytest.mark.skipif(os.geteuid() != 0, reason="gives a folder to another group")
async def test_without_its_groups_the_socket_has_that_of_a_setgid_folder(
    tmp_path, monkeypatch, nursery
):
    monkeypatch.setattr("swarmlet.http.listeners.SOCKET_GROUPS", ())
    os.chown(tmp_path, -1, 4242)
    tmp_path.chmod(0o2770)
    assert (await nursery.start(serve_unix, tmp_path / "s", echo)).stat().st_gid == 4242
