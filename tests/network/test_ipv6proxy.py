"""Published ports for clients of IPv6, with sockets of this machine's loopback."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from ipaddress import ip_address, ip_network
from operator import attrgetter
from pathlib import Path

import pytest
import trio
import trio.testing

from overlay.memo import Memo
from overlay.publishing import RELAY, port_ranges
from overlay.staleflows import survivors
from overlay.topology import (
    GatewayPort,
    HostPort,
    Listener,
    Protocol,
    PublishedPort,
    Sandbox,
    SandboxId,
    Topology,
    Underlay,
)
from swarmlet.network import ipv6proxy
from swarmlet.network.ipv6proxy import PORTS_MAX, Ipv6Proxy, proxied_ports
from swarmlet.util.boundary import Boundary
from tests.lab import eventually
from tests.lab.connections import is_probed
from tests.manager.test_shapes import calls_of

GATEWAY = GatewayPort(address=ip_address("127.0.0.1"), mac="02:00:00:00:00:01")
PORT = HostPort(protocol=Protocol.TCP, port=80, sandbox=SandboxId("web"), target_port=8080)


class Strict(Boundary):
    """Contains nothing: a port that fails and begins again has lost all of its clients."""

    def explain(self, key: str, failure: BaseException) -> str:
        raise failure


STRICT = Strict(Path(os.devnull))


def topology(*ports: HostPort, listeners: frozenset[Listener] = frozenset()) -> Topology:
    return Topology(
        underlay=Underlay(address=ip_address("192.0.2.1")),
        gateway=ip_network("127.0.0.0/8"),
        sandboxes=(Sandbox(id=SandboxId("web"), gateway=GATEWAY),),
        host_ports=ports,
        listeners=listeners,
    )


@pytest.mark.parametrize(
    ("within", "opened"),
    [
        (None, ["::"]),
        ("fd00::/64", ["fd00::/64"]),
        ("::1", ["::1"]),
        ("::", ["::"]),
        ("0.0.0.0/0", []),
        ("127.0.0.1", []),
    ],
)
def test_a_port_is_open_where_it_was_published(within: str | None, opened: list[str]) -> None:
    port = replace(PORT, within=ip_network(within) if within else None)
    assert [proxied.address for proxied in proxied_ports(topology(port))] == opened


@pytest.mark.parametrize(
    ("address", "count"), [(None, 0), ("::", 0), ("::1", 1), ("127.0.0.53", 1)]
)
def test_a_port_that_a_program_has_everywhere_stays_its_own(
    address: str | None, count: int
) -> None:
    at = ip_address(address) if address else None
    program = frozenset({Listener(protocol=Protocol.TCP, port=80, address=at)})
    assert len(proxied_ports(topology(PORT, listeners=program))) == count


def test_clients_of_a_service_do_not_get_to_a_container_at_the_loopback_address() -> None:
    private = replace(PORT, within=ip_network("127.0.0.1"))
    public = PublishedPort(protocol=Protocol.TCP, port=80, target_port=80, backends=())
    (proxied,) = proxied_ports(replace(topology(private), published_ports=(public,)))
    assert ip_address(proxied.target).is_loopback
    assert proxied.target not in ("127.0.0.1", RELAY), "where the port may be another's"


async def test_what_the_daemons_end_cuts_short_does_not_look_whole() -> None:
    ports = Ipv6Proxy(STRICT)
    (tcp,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with tcp, trio.open_nursery() as nursery:
        nursery.start_soon(ports.run)
        (proxied,) = ports.update(topology(replace(PORT, target_port=tcp.socket.getsockname()[1])))
        client = await trio.open_tcp_stream("::1", proxied.to)
        server = await tcp.accept()
        await server.send_all(b"half")
        assert await client.receive_some() == b"half"
        nursery.cancel_scope.cancel()
    async with client, server:
        for end in client, server:
            with pytest.raises(trio.BrokenResourceError):
                await end.receive_some()


async def test_an_answer_that_is_whole_reaches_a_slow_client_after_the_daemons_end() -> None:
    answer = bytes(16_000)  # more than the client has room for: the rest waits in our socket
    (tcp,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    slow = trio.socket.socket()
    slow.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
    await slow.connect(tcp.socket.getsockname())
    async with tcp, trio.SocketStream(slow) as client:
        to_client = await tcp.accept()
        to_server = await trio.testing.open_stream_to_socket_listener(tcp)
        async with await tcp.accept() as server:
            await server.send_all(answer)
        async with to_client, to_server, trio.open_nursery() as nursery:
            nursery.start_soon(ipv6proxy._proxy, to_client, to_server)
            await eventually(lambda: to_client.socket.did_shutdown_SHUT_WR, until=bool)
            nursery.cancel_scope.cancel()
        assert b"".join([piece async for piece in client]) == answer


async def test_a_server_that_says_no_more_still_hears_all() -> None:
    """As `nc -l > file` without an input of its own."""
    heard, done = [], trio.Event()

    async def listen(stream: trio.SocketStream) -> None:
        await stream.send_eof()
        heard.extend([piece async for piece in stream])
        done.set()

    ports = Ipv6Proxy(STRICT)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            (tcp,) = await nursery.start(partial(trio.serve_tcp, listen, 0, host="127.0.0.1"))
            nursery.start_soon(ports.run)
            (port,) = ports.update(topology(replace(PORT, target_port=tcp.socket.getsockname()[1])))
            async with await trio.open_tcp_stream("::1", port.to) as client:
                assert await client.receive_some() == b""
                await client.send_all(b"a file")
            await done.wait()
            nursery.cancel_scope.cancel()
    assert heard == [b"a file"]


async def test_ports_share_spare_connections_and_each_keeps_its_own(
    nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ipv6proxy, "CLIENTS_MAX", 2)
    monkeypatch.setattr(ipv6proxy, "spare_connections", lambda: 3)

    async def greet(stream: trio.SocketStream) -> None:
        await stream.send_all(b"hello")
        await stream.receive_some()

    (tcp,) = await nursery.start(partial(trio.serve_tcp, greet, 0, host="127.0.0.1"))
    ports, port = Ipv6Proxy(STRICT), replace(PORT, target_port=tcp.socket.getsockname()[1])
    nursery.start_soon(ports.run)
    busy, other = ports.update(topology(port, replace(port, port=81)))
    with trio.fail_after(60):
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(await trio.open_tcp_stream("::1", proxied.to))
                for proxied in [busy] * 5
            ]
            assert [await client.receive_some() for client in clients] == [b"hello"] * 5
            *served, waiting = [
                await stack.enter_async_context(await trio.open_tcp_stream("::1", other.to))
                for _ in range(3)
            ]
            assert [await client.receive_some() for client in served] == [b"hello"] * 2
            with trio.move_on_after(0.2) as time_limit:
                await waiting.receive_some()
            assert time_limit.cancelled_caught
            await clients[0].aclose()
            assert await waiting.receive_some() == b"hello"


async def test_clients_reach_a_server_that_knows_only_ipv4() -> None:
    async def echo(stream: trio.SocketStream) -> None:
        async for data in stream:
            await stream.send_all(data.upper())

    async def echo_datagrams(sock: trio.socket.SocketType) -> None:
        while True:
            data, client = await sock.recvfrom(100)
            await sock.sendto(data.upper(), client)

    ports = Ipv6Proxy(STRICT)
    with trio.fail_after(60), trio.socket.socket(type=socket.SOCK_DGRAM) as udp:
        await udp.bind(("127.0.0.1", 0))
        async with trio.open_nursery() as nursery:
            (tcp,) = await nursery.start(partial(trio.serve_tcp, echo, 0, host="127.0.0.1"))
            nursery.start_soon(echo_datagrams, udp)
            nursery.start_soon(ports.run)
            stream = replace(
                PORT,
                port=80,
                target_port=tcp.socket.getsockname()[1],
                within=ip_network("::1"),
            )
            datagram = replace(
                stream,
                protocol=Protocol.UDP,
                port=53,
                target_port=udp.getsockname()[1],
            )
            by_tcp, by_udp = sorted(
                ports.update(topology(stream, datagram)), key=attrgetter("protocol.value")
            )
            assert (by_tcp.port, by_udp.port) == (stream.port, datagram.port)
            assert len(ports.inodes()) == 2
            async with await trio.open_tcp_stream("::1", by_tcp.to) as client:
                for _ in range(2):
                    await client.send_all(b"typed")
                    assert await client.receive_some() == b"TYPED"
                assert await is_probed(client), "else one that lost power keeps its place for ever"
                await client.send_eof()
                assert await client.receive_some() == b""
            with trio.socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as asks:
                await asks.connect(("::1", by_udp.to))
                for _ in range(2):
                    await asks.send(b"typed")
                    assert await asks.recv(100) == b"TYPED"
            ports.update(None)
            assert not ports.inodes()
            with pytest.raises(OSError, match="connect"):
                await trio.open_tcp_stream("::1", by_tcp.to)
            nursery.cancel_scope.cancel()


async def test_sockets_are_bounded_and_a_single_port_has_its_own() -> None:
    many = [replace(PORT, port=port, target_port=port) for port in range(10_000, 11_000)]
    ports = Ipv6Proxy(STRICT)
    to = {one.port: one.to for one in ports.update(topology(*many, replace(PORT, port=30_000)))}
    try:
        assert (len(to), len(ports.inodes())) == (1001, PORTS_MAX + 1)
        assert list(to.values()).count(to[30_000]) == 1
    finally:
        ports.update(None)


@asynccontextmanager
async def relayed() -> AsyncIterator[tuple[Ipv6Proxy, int, trio.socket.SocketType]]:
    """Yield the relay, its port, and the socket of the server behind it."""
    ports = Ipv6Proxy(STRICT)
    with trio.fail_after(20), trio.socket.socket(type=socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        port = replace(PORT, protocol=Protocol.UDP, target_port=server.getsockname()[1])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ports.run)
            (redirect,) = ports.update(topology(port))
            yield ports, redirect.to, server
            nursery.cancel_scope.cancel()


def client_of(port: int) -> trio.socket.SocketType:
    sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    sock.connect(("::1", port))
    return trio.socket.from_stdlib_socket(sock)


async def exchange(client: trio.socket.SocketType, server: trio.socket.SocketType) -> int:
    """Ask and answer; return the port that the server saw."""
    await client.send(b"?")
    _, seen = await server.recvfrom(10)
    await server.sendto(b"!", seen)
    assert await client.recv(10) == b"!"
    return int(seen[1])


async def test_a_new_client_of_udp_takes_the_place_of_the_longest_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A resolver asks each question from another port."""
    monkeypatch.setattr(ipv6proxy, "CLIENTS_MAX", 3)
    async with relayed() as (_, port, server):
        with ExitStack() as stack:
            steady = stack.enter_context(client_of(port))
            first = await exchange(steady, server)
            for _ in range(20):
                await exchange(stack.enter_context(client_of(port)), server)
                assert await exchange(steady, server) == first
            await trio.testing.wait_all_tasks_blocked()
            peer = f"0100007F:{server.getsockname()[1]:04X}"
            rows = (await trio.Path("/proc/net/udp").read_text()).splitlines()
            assert [row.split()[2] for row in rows].count(peer) == 3


async def test_without_descriptors_only_the_datagram_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    refused = trio.Event()

    def none_left(*_: object) -> None:
        refused.set()
        raise OSError(errno.EMFILE, "Too many open files")

    async with relayed() as (_, port, server):
        with client_of(port) as client:
            with monkeypatch.context() as patched:
                patched.setattr(trio.socket, "socket", none_left)
                await client.send(b"lost")
                await refused.wait()
            await exchange(client, server)


async def test_a_port_may_close_while_a_datagram_arrives() -> None:
    for _ in range(40):  # which of two ready tasks runs first is chance
        async with relayed() as (ports, port, _server):
            await trio.testing.wait_all_tasks_blocked()
            with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as client:
                client.sendto(b"?", ("::1", port))
            await trio.lowlevel.checkpoint()
            ports.update(None)
            await trio.testing.wait_all_tasks_blocked()
            assert not ports.inodes()


async def test_one_more_port_of_tcp_leaves_a_range_of_udp_as_it_was_worked_out() -> None:
    numbers = range(10_000, 20_000)
    calls = [replace(PORT, protocol=Protocol.UDP, port=n, target_port=n) for n in numbers]
    ports, drafts = Ipv6Proxy(STRICT), Memo()
    try:
        old = replace(topology(*calls), redirects=ports.update(topology(*calls)))
        new = topology(*calls, PORT)
        assert calls_of(port_ranges, old, drafts) > len(numbers)
        drafts.turn()
        assert calls_of(port_ranges, new, drafts) < 1000
        new = replace(new, redirects=ports.update(new))
    finally:
        ports.update(None)
    assert [one.numbers for one in port_ranges(new, drafts)] == ["80", "10000-19999"]
    # One of them has given its socket to the new port.
    kept = set(map(id, old.redirects))
    (moved,) = {one.port for one in new.redirects if id(one) not in kept} - {PORT.port}
    keep = survivors(old, new)
    assert keep is not None
    assert keep.opened == {moved}
