"""A connection has the round trips that its line needs; tests/e2e has a real one."""

from __future__ import annotations

import socket
import ssl
import struct
from unittest.mock import MagicMock

import pytest
import trio
from trio.testing import MockClock

from swarmlet.network.check import probes
from swarmlet.streams import tcp as tcpinfo
from swarmlet.streams.tls import TlsStream
from swarmlet.transport import Protocol, Stalled
from swarmlet.transport.errors import explain_handshake
from tests.identity.makers import Cluster
from tests.transport.makers import eventually, manager_of, serving


@pytest.mark.parametrize(("strictly", "seconds"), [(False, 11), (True, 2)])
async def test_the_handshake_is_waited_for_by_the_length_of_the_line(
    mock_clock: MockClock, monkeypatch: pytest.MonkeyPatch, strictly: bool, seconds: int
) -> None:
    mock_clock.autojump_threshold = 0.05
    monkeypatch.setattr(tcpinfo, "round_trip", lambda stream: 1.5)
    transport = manager_of(Cluster()).transport
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        with pytest.raises(Stalled, match=f"said nothing for {seconds} s"):
            await transport.connect(
                listener.socket.getsockname(), Protocol.RAFT, within=2, strictly=strictly
            )


async def test_both_ends_know_the_round_trip() -> None:
    cluster = Cluster()
    one, other = manager_of(cluster), manager_of(cluster)
    async with serving(one) as address, await other.transport.connect(address, Protocol.RAFT) as to:
        await eventually(lambda: one.transport.round_trip(other.id) > 0)
        assert other.transport.round_trip(one.id) > 0
        assert to.round_trip(lately=True) > 0


async def test_a_caller_that_gives_up_in_the_handshake_has_not_failed_in_tls() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        caller = await trio.open_tcp_stream(*listener.socket.getsockname())
        async with await listener.accept() as tcp:
            caller.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            await caller.aclose()
            stream = TlsStream(tcp, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), server_side=True)
            with pytest.raises(trio.BrokenResourceError) as failure:
                await stream.do_handshake()
    assert explain_handshake(failure.value)[0] == "hung-up"


async def test_net_check_takes_a_late_answer_of_a_port(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def connect_late(address: str, port: int) -> trio.abc.Stream:
        await trio.sleep(1.5)
        return MagicMock()

    monkeypatch.setattr(trio, "open_tcp_stream", connect_late)
    assert await probes.connect("127.0.0.1", 1) == ""
