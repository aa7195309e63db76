"""Which sockets wait for clients, as the kernel tells it and as its tables have it."""

from __future__ import annotations

import errno
import socket
from contextlib import ExitStack
from ipaddress import IPv4Address

import pytest

from overlay import netns, sockets
from overlay.rtnetlink import NetlinkError
from overlay.sockets import Socket, parse_table, read_listeners
from overlay.topology import Listener, Protocol

LOCAL = IPv4Address("127.0.0.1")
HEAD = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  inode"
REST = "00000000:00000000 00:00000000 00000000     0        0 {inode} 1 0000 100 0 0 10 0"


def table(*rows: tuple[str, str]) -> list[str]:
    """Lines of sockets with (local address, state); their inodes are 1, 2, ..."""
    lines = [
        f"   {n}: {address} 00000000:0000 {state} {REST.format(inode=n)}"
        for n, (address, state) in enumerate(rows, 1)
    ]
    return [HEAD, *lines]


def at(protocol: Protocol, port: int, address: IPv4Address | None = None) -> Listener:
    return Listener(protocol=protocol, port=port, address=address)


def test_only_who_waits_for_ipv4_clients_listens() -> None:
    def bound(family: int, kind: int, address: str, *, only_6: bool = False) -> int:
        sock = stack.enter_context(socket.socket(family, kind))
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, only_6)
        sock.bind((address, 0))
        if kind == socket.SOCK_STREAM:
            sock.listen()
        port: int = sock.getsockname()[1]
        return port

    stream, datagram = socket.SOCK_STREAM, socket.SOCK_DGRAM
    with ExitStack() as stack:
        both = bound(socket.AF_INET6, stream, "::")
        mapped = bound(socket.AF_INET6, stream, "::ffff:127.0.0.1")
        local = bound(socket.AF_INET, datagram, "127.0.0.1")
        bound(socket.AF_INET6, stream, "::", only_6=True)
        bound(socket.AF_INET6, stream, "::1")
        client = stack.enter_context(socket.socket(socket.AF_INET, datagram))
        client.connect(("127.0.0.1", local))
        asking = client.getsockname()[1]
        found = {one.listener: one.inode for one in read_listeners()}
    wanted = {
        at(Protocol.TCP, both),
        at(Protocol.TCP, mapped, LOCAL),
        at(Protocol.UDP, local, LOCAL),
    }
    assert wanted <= found.keys()
    assert all(found[one] for one in wanted)
    assert asking not in {one.port for one in found}


def test_a_kernel_without_socket_diagnosis_has_tables() -> None:
    streams = table(("00000000:0016", "0A"), ("0100007F:1538", "0A"), ("0500000A:C350", "01"))
    assert list(parse_table(streams, Protocol.TCP)) == [
        Socket(at(Protocol.TCP, 22), 1),
        Socket(at(Protocol.TCP, 5432, LOCAL), 2),
    ]
    datagrams = table(("0500000A:C350", "01"), ("00000000:0035", "07"))
    assert list(parse_table(datagrams, Protocol.UDP)) == [Socket(at(Protocol.UDP, 53), 2)]
    loopback, mapped = f"{'0' * 24}01000000", "0000000000000000FFFF00000100007F"
    of_ipv6 = table(
        (f"{'0' * 32}:0016", "0A"), (f"{loopback}:0050", "0A"), (f"{mapped}:0051", "0A")
    )
    assert list(parse_table(of_ipv6, Protocol.TCP)) == [
        Socket(at(Protocol.TCP, 22), 1, takes_ipv6=True),
        Socket(at(Protocol.TCP, 81, LOCAL), 3),
    ]


@pytest.mark.level4
def test_the_tables_are_those_of_the_namespace_that_is_looked_at(monkeypatch) -> None:
    def unknown(*_):
        raise NetlinkError(errno.ENOENT, "no socket diagnosis")

    def look():
        netns.enter_new()
        with socket.create_server(("", 8080)):
            return [one.listener for one in read_listeners()]

    monkeypatch.setattr(sockets, "_ask", unknown)
    assert netns.run_in_thread(look) == [at(Protocol.TCP, 8080)]
