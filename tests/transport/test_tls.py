"""TlsStream: what is sent without waiting arrives, whole and in order."""

from __future__ import annotations

import socket
import ssl
from contextlib import suppress

import pytest
import trio

from swarmlet.cluster.session import Heartbeat
from swarmlet.streams.tls import TlsStream
from swarmlet.transport import Protocol, Raw
from tests.identity.makers import Cluster
from tests.transport.makers import manager_of, serving

#: More than the kernel takes of a connection whose buffers are small.
LARGE = bytes(range(256)) * 4096


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


async def test_what_the_kernel_has_no_room_for_goes_with_the_next_send(cluster: Cluster) -> None:
    manager, other = manager_of(cluster), manager_of(cluster)
    async with serving(manager) as address:
        _, stream = await other.transport.connect_raw(address, Protocol.API)
        stream.transport_stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
        assert not stream.send_now(LARGE)
        assert stream.unsent
        received = bytearray()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stream.send_all, b"the end")
            while len(received) < len(LARGE) + 7:
                received += await stream.receive_some()
        assert received == LARGE + b"the end"
        assert not stream.unsent
        await stream.aclose()


@pytest.mark.parametrize("taken", [0, 5, 50_000])
async def test_one_end_may_end_its_sending_and_still_receive(cluster: Cluster, taken: int) -> None:
    """Also while what the other has sent waits here, decrypted or not."""
    manager, other = manager_of(cluster), manager_of(cluster)

    async def count(peer: object, stream: TlsStream) -> None:
        await stream.send_all(LARGE[:60_000])
        size = sum([len(piece) async for piece in stream])
        await stream.send_all(b"%d" % size)
        await stream.aclose()

    async with serving(manager, {Protocol.API: Raw(count)}) as address:
        _, stream = await other.transport.connect_raw(address, Protocol.API)
        with trio.fail_after(60):
            await stream.send_all(b"input")
            received = await stream.receive_some(taken) if taken else b""
            await stream.send_eof()
            received += b"".join([piece async for piece in stream])
        assert received == LARGE[:60_000] + b"5"
        await stream.aclose()


async def test_what_came_together_is_received_together(cluster: Cluster) -> None:
    manager, other = manager_of(cluster), manager_of(cluster)
    all_sent, received = trio.Event(), trio.Event()
    chunks = []

    async def receive(peer: object, stream: TlsStream) -> None:
        await all_sent.wait()
        chunks.append(await stream.receive_some(100))
        chunks.append(await stream.receive_some())
        received.set()

    async with serving(manager, {Protocol.API: Raw(receive)}) as address:
        _, stream = await other.transport.connect_raw(address, Protocol.API)
        for _ in range(5):
            assert stream.send_now(bytes(30))  # a record each
        all_sent.set()
        await received.wait()
        assert [len(chunk) for chunk in chunks] == [100, 50]
        await stream.aclose()


async def test_an_end_that_came_with_the_last_words_is_noticed(cluster: Cluster) -> None:
    manager, other = manager_of(cluster), manager_of(cluster)
    all_sent, received = trio.Event(), trio.Event()
    chunks = []

    async def read(peer: object, stream: TlsStream) -> None:
        await all_sent.wait()
        chunks.extend([await stream.receive_some() for _ in range(3)])
        received.set()

    async with serving(manager, {Protocol.API: Raw(read)}) as address:
        _, stream = await other.transport.connect_raw(address, Protocol.API)
        assert stream.send_now(b"12345")
        with suppress(ssl.SSLWantReadError):
            stream._tls.unwrap()  # it says that it has ended, and goes on reading
        assert stream._push()
        all_sent.set()
        with trio.fail_after(60):
            await received.wait()
        await stream.aclose()
    assert chunks == [b"12345", b"", b""]


async def test_messages_sent_at_once_keep_their_order(cluster: Cluster) -> None:
    manager, other = manager_of(cluster), manager_of(cluster)
    async with serving(manager) as address:
        stream = await other.transport.connect(address, Protocol.RAFT)
        async with stream:
            for number in range(0, 40, 2):
                assert stream.send_now(Heartbeat(number))
                await stream.send(Heartbeat(number + 1))
            for number in range(40):
                assert await stream.receive() == Heartbeat(number)


async def test_nothing_is_sent_at_once_over_a_connection_that_is_lost(cluster: Cluster) -> None:
    manager, other = manager_of(cluster), manager_of(cluster)
    async with serving(manager) as address:
        stream = await other.transport.connect(address, Protocol.RAFT)
        await stream.aclose()
        assert not stream.send_now(Heartbeat(1))
