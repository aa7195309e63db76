"""Ending flows while clients go on making new ones: the real kernel, one namespace. Level 4."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from overlay.conntrack import end_flows
from overlay.netns import run_in_netns
from overlay.rtnetlink import NETFILTER, NetlinkSocket
from overlay.staleflows import Flow
from tests.overlay.lab import TIMEOUT, laboratory, run_in, socket_in

pytestmark = pytest.mark.level4

VIP = "127.0.0.9"
GONE, LIVE = IPv4Address("127.0.0.2"), IPv4Address("127.0.0.3")


class Place:
    """A virtual IP on loopback, and one server for all of its backends."""

    def __init__(self, namespace: Path, stack: ExitStack) -> None:
        self._namespace, self._stack = namespace, stack
        self._listener = self._socket(80)
        self._listener.listen()
        chain = "chain out { type nat hook output priority -100; }"
        run_in(namespace, "nft", f"table ip test {{ {chain}; }}")

    def send_to(self, backend: IPv4Address) -> None:
        rule = f"add rule ip test out ip daddr {VIP} dnat to {backend}"
        run_in(self._namespace, "nft", f"flush chain ip test out; {rule}")

    def connect(self, port: int) -> tuple[socket.socket, socket.socket]:
        """The client's end of a connection from *port*, and the server's."""
        client = self._socket(port)
        client.connect((VIP, 80))
        return client, self._stack.enter_context(self._listener.accept()[0])

    def ask_once(self, port: int) -> None:
        """The server closes first, so the client's port is free again at once."""
        client, server = self.connect(port)
        server.close()
        assert client.recv(1) == b""
        client.close()

    def netlink(self) -> NetlinkSocket:
        return run_in_netns(self._namespace, partial(NetlinkSocket, NETFILTER))

    def _socket(self, port: int) -> socket.socket:
        made = self._stack.enter_context(socket_in(self._namespace, socket.SOCK_STREAM))
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.settimeout(TIMEOUT)
        made.bind(("", port))
        return made


@pytest.fixture
def place(tmp_path: Path) -> Iterator[Place]:
    with laboratory(tmp_path) as lab, ExitStack() as stack:
        yield Place(lab.client, stack)


def test_a_new_connection_from_the_port_of_an_ended_flow_stays(place: Place) -> None:
    """It takes the old one's memory in the kernel, and with that its id."""
    ports = range(4000, 4020)
    place.send_to(GONE)
    for port in ports:
        place.ask_once(port)
    place.send_to(LIVE)
    connections: list[tuple[socket.socket, socket.socket]] = []

    def is_over(flow: Flow) -> bool:
        if not connections:  # the table was read, and nothing is removed yet
            connections.extend(map(place.connect, ports))
        return flow.backend == GONE

    with place.netlink() as sock:
        ended = end_flows(sock, is_over)
    assert (len(connections), ended) == (len(ports), 0)
    for client, server in connections:
        server.sendall(b"!")
        assert client.recv(1) == b"!"


def test_only_the_flows_that_are_over_are_ended(place: Place) -> None:
    for backend, ports in ((GONE, range(4000, 4003)), (LIVE, range(4003, 4005))):
        place.send_to(backend)
        for port in ports:
            place.connect(port)
    with place.netlink() as sock:
        assert end_flows(sock, lambda flow: flow.backend == GONE) == 3
        assert end_flows(sock, lambda flow: flow.backend == GONE) == 0
        assert end_flows(sock, lambda flow: flow.backend == LIVE) == 2
