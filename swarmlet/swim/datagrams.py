"""Sends UDP datagrams, also as broadcasts, and reads the kernel's reports of refused ones."""

from __future__ import annotations

import errno
import socket
import struct
from typing import Final

from swarmlet.swim.messages import BROADCAST, Address
from swarmlet.util.ipv6 import read_six_addresses

# Refused datagrams, as the kernel reports them: ip(7) IP_RECVERR, ipv6(7) IPV6_RECVERR.
#
# A UDP socket that is not connected hears of ICMP errors only by its error queue. An attacker that
# guesses our ports can forge such an error, so the core takes it for evidence and asks others.


# linux/in.h, linux/in6.h, linux/errqueue.h
IP_RECVERR = 11
IPV6_RECVERR = 25
MSG_ERRQUEUE = 0x2000
SO_EE_ORIGIN_ICMP = 2
SO_EE_ORIGIN_ICMP6 = 3
#: struct sock_extended_err up to the fields we read: errno 4, origin 1, type 1, code 1, pad 1.
_EXTENDED_ERR = struct.Struct("=IBBBx")

_OPTIONS = {
    socket.AF_INET: (socket.IPPROTO_IP, IP_RECVERR),
    socket.AF_INET6: (socket.IPPROTO_IPV6, IPV6_RECVERR),
}
#: Reports read at a time; the kernel bounds its queue by the receive buffer.
REPORTS_MAX = 64


def enable_refusals(sock: socket.socket) -> None:
    level, option = _OPTIONS[socket.AddressFamily(sock.family)]
    sock.setsockopt(level, option, 1)


def read_refusals(sock: socket.socket) -> list[Address]:
    """Empty the error queue and return where datagrams of ours were refused. Never blocks."""
    refused: list[Address] = []
    for _ in range(REPORTS_MAX):
        try:
            _, ancillary, _, address = sock.recvmsg(0, 512, MSG_ERRQUEUE | socket.MSG_DONTWAIT)
        except OSError:  # it is empty, or the error itself was pending and is cleared now
            break
        for level, kind, data in ancillary:
            if (level, kind) not in _OPTIONS.values() or len(data) < _EXTENDED_ERR.size:
                continue
            code, origin, _, _ = _EXTENDED_ERR.unpack(data[: _EXTENDED_ERR.size])
            by_network = origin in (SO_EE_ORIGIN_ICMP, SO_EE_ORIGIN_ICMP6)
            if by_network and code == errno.ECONNREFUSED:
                refused.append((address[0], address[1]))
    return refused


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
