"""A process on another node that does not read its input for a long time."""

from __future__ import annotations

import socket
from unittest.mock import Mock

import pytest
import trio

from swarmlet.api.http import forwarding
from swarmlet.api.http.peerpool import _Call
from swarmlet.http.exchange import RawStream, Upgraded
from swarmlet.http.upstream import Head, Upstream
from swarmlet.streams import tcp as keepalive
from tests.lab import eventually


async def test_it_is_waited_for_until_its_client_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keepalive, "_LOOK_SECONDS", 0.01)
    monkeypatch.setattr(forwarding, "LEFT_INPUT_SECONDS", 0)
    ours, client = map(trio.SocketStream, trio.socket.socketpair())

    async def has_no_limit() -> bool:
        with trio.move_on_after(0.05):
            await client.send_all(bytes(16 << 20))
        return not tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)

    with socket.create_server(("127.0.0.1", 0)) as node, trio.fail_after(20):
        tcp = await trio.open_tcp_stream(*node.getsockname())
        keepalive.keep_alive(tcp)
        call = _Call(Mock(stream=Mock(wraps=tcp, transport_stream=tcp)), Mock())
        answer = await forwarding._relay(Head(101, (), is_upgraded=True), Upstream(call), "h2")
        assert isinstance(answer, Upgraded)
        async with tcp, ours, trio.open_nursery() as nursery, client:
            nursery.start_soon(answer.run, RawStream(ours))
            await eventually(has_no_limit)
