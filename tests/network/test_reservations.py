"""Ports of containers run by hand are in use for other programs."""

from __future__ import annotations

import socket
from contextlib import contextmanager
from ipaddress import ip_network

import pytest
import trio

from overlay.topology import HostPort, Protocol, SandboxId
from swarmlet.network.reservations import PORTS_MAX, Reservations, places_of


def published(port, protocol=Protocol.TCP, within=None, sandbox="web"):
    return HostPort(
        protocol=protocol,
        port=port,
        sandbox=SandboxId(sandbox),
        target_port=80,
        within=within and ip_network(within),
    )


@contextmanager
def program(port=0, kind=socket.SOCK_STREAM, address="127.0.0.1"):
    with socket.socket(socket.AF_INET, kind) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((address, port))
        if kind == socket.SOCK_STREAM:
            sock.listen()
        yield sock.getsockname()[1]


def is_free(*where):
    try:
        with program(*where):
            return True
    except OSError:
        return False


@pytest.fixture
async def reservations():
    made = Reservations()
    yield made
    made.update(())


@pytest.mark.parametrize(
    ("protocol", "kind"), [(Protocol.TCP, socket.SOCK_STREAM), (Protocol.UDP, socket.SOCK_DGRAM)]
)
@pytest.mark.parametrize("within", [None, "0.0.0.0/0", "127.0.0.1/32"])
async def test_a_port_is_in_use_while_it_is_published(reservations, protocol, kind, within):
    with program(0, kind, "") as port:
        pass
    reservations.update((published(port, protocol, within),))
    assert not is_free(port, kind)
    assert is_free(port, kind, "127.0.0.2") == (within == "127.0.0.1/32")
    assert len(reservations.inodes()) == 1
    reservations.update(())
    assert is_free(port, kind)
    assert not reservations.inodes()


async def test_a_port_that_a_program_had_is_not_taken_while_that_restarts(reservations):
    with program() as port:
        reservations.update((published(port),))
    reservations.update((published(port), published(port, Protocol.SCTP)))
    assert is_free(port)


async def test_a_client_that_no_rule_has_led_on_is_not_left_waiting(reservations):
    with program() as port:
        pass
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reservations.run)
        for _ in range(2):  # the second socket is served as the first was
            reservations.update((published(port, within="127.0.0.1/32"),))
            with trio.socket.socket() as client, pytest.raises(ConnectionResetError):  # noqa: PT012
                await client.connect(("127.0.0.1", port))
                await client.recv(1)
            reservations.update(())
        nursery.cancel_scope.cancel()


def test_ranges_and_spared_ports_get_no_socket():
    ports = [published(port, sandbox="phone") for port in range(10_000, 10_101)]
    ports += [published(22), published(53, Protocol.UDP), published(80)]
    found = places_of(ports, spared=(22,))
    assert {(one.protocol.value, one.port) for one in found} == {("udp", 53), ("tcp", 80)}
    many = [published(port, sandbox=f"c{port}") for port in range(1000, 3000)]
    assert len(places_of(many, ())) == PORTS_MAX
