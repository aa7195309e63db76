"""Sending datagrams, also to all on our own link (RFC 919, RFC 4291)."""

from __future__ import annotations

import errno
import socket
import struct
from typing import Final

from swarmlet.swim.errorqueue import enable_refusals
from swarmlet.swim.messages import BROADCAST, Address
from swarmlet.util.ipv6 import read_six_addresses

#: What IPv6 has in the place of a broadcast.
ALL_NODES: Final = "ff02::1"


def allow_broadcasts(sock: socket.socket) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)


def duplicate(fileno: int) -> socket.socket:
    """Return that socket once more, set up for gossip. The caller closes it."""
    own = socket.socket(fileno=socket.dup(fileno))
    own.setblocking(False)
    enable_refusals(own)
    allow_broadcasts(own)
    return own


def send_datagram(sock: socket.socket, packet: bytes, to: Address, own: Address) -> bool:
    """Return whether the kernel took *packet*, from our own address *own*. Never blocks."""
    for _ in range(2):
        try:
            way, where = _way_to(to, own)
            sock.sendmsg([packet], way, 0, where)
        except BlockingIOError:
            return False  # the buffer is full: lost, as on any network
        except OSError:
            # Perhaps this packet cannot be sent. But the first error may be the report of
            # another packet, and then the second try succeeds (udp(7)).
            continue
        return True
    return False


def _way_to(to: Address, own: Address) -> tuple[list[tuple[int, int, bytes]], Address]:
    """A broadcast has no route: it leaves by the interface that has our own address."""
    if to[0] != BROADCAST:
        return [], to
    if ":" not in own[0]:
        info = struct.pack("=i4s4s", 0, socket.inet_aton(own[0]), bytes(4))
        return [(socket.IPPROTO_IP, socket.IP_PKTINFO, info)], to
    packed = socket.inet_pton(socket.AF_INET6, own[0])
    info = struct.pack("=16si", packed, _index_of(packed))
    return [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, info)], (ALL_NODES, to[1])


def _index_of(address: bytes) -> int:
    """That of the interface which has this *address* of IPv6. Raises OSError."""
    for one in read_six_addresses():
        if one.address.packed == address:
            return one.interface_index
    raise OSError(errno.EADDRNOTAVAIL, "no interface has this node's address")
