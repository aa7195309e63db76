"""Published ports for clients of IPv6, with sockets of this machine's loopback."""

from __future__ import annotations

import socket
from dataclasses import replace
from functools import partial
from ipaddress import ip_address, ip_network
from operator import attrgetter

import pytest
import trio

from overlay.topology import (
    GatewayPort,
    HostPort,
    Listener,
    Protocol,
    Sandbox,
    SandboxId,
    Topology,
    Underlay,
)
from swarmlet.agent.sixports import PORTS_MAX, SixPorts, doors

GATEWAY = GatewayPort(address=ip_address("127.0.0.1"), mac="02:00:00:00:00:01")
PORT = HostPort(protocol=Protocol.TCP, port=80, sandbox=SandboxId("web"), target_port=8080)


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
    assert [door.address for door in doors(topology(port))] == opened


def test_a_port_that_a_program_has_stays_its_own() -> None:
    program = frozenset({Listener(protocol=Protocol.TCP, port=80)})
    assert doors(topology(PORT, listeners=program)) == []


async def test_clients_reach_a_server_that_knows_only_ipv4() -> None:
    async def echo(stream: trio.SocketStream) -> None:
        async for data in stream:
            await stream.send_all(data.upper())

    async def echo_datagrams(sock: trio.socket.SocketType) -> None:
        while True:
            data, client = await sock.recvfrom(100)
            await sock.sendto(data.upper(), client)

    ports = SixPorts()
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
    ports = SixPorts()
    to = {one.port: one.to for one in ports.update(topology(*many, replace(PORT, port=30_000)))}
    try:
        assert (len(to), len(ports.inodes())) == (1001, PORTS_MAX + 1)
        assert list(to.values()).count(to[30_000]) == 1
    finally:
        ports.update(None)
