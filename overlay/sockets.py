"""Lists the TCP, UDP and SCTP sockets of a network namespace, listening and connected.

Sync; looks at the network namespace of the calling thread. The kernel's socket diagnosis answers in
0.3 ms for all four tables. /proc/net/tcp takes 10 ms, since it goes through all connections there
could be, so it is for kernels that lack the other (CONFIG_INET_DIAG, CONFIG_INET_UDP_DIAG).
SCTP is always read from /proc: asking its diagnosis would load its module on every host.
"""

from __future__ import annotations

import errno
import socket
import struct
import sys
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path

from overlay import nftables, tables
from overlay.balancing import REFUSAL
from overlay.rtnetlink import NetlinkError, NetlinkSocket, attributes, number
from overlay.topology import Listener, Protocol

# A sandbox whose programs have ended, and that stays a moment for their last answers.
#
# Sync; works in the namespace of the calling thread.


def stop_refusing() -> None:
    """Leave each SYN unanswered, for the rest of the sandbox's life. Raises OSError.

    One that is repeated after a loss comes here as the first did. Unless it is refused, its client
    finds another backend when this one is gone (staleflows.py).
    """
    chain = tables.Chain("refusals", (f"{REFUSAL} drop",), "type filter hook output priority raw")
    nftables.open_nft()(tables.whole("inet leaving", [chain]))


# linux/netlink.h, linux/sock_diag.h, linux/inet_diag.h
SOCK_DIAG, SOCK_DIAG_BY_FAMILY = 4, 20
INET_DIAG_SKV6ONLY = 11
#: family, protocol, extensions, states; then the socket that is looked for: any.
_REQUEST = struct.Struct("=BBBxI48x")
#: family, state, timer, retransmissions; port and address; the rest up to its user and inode.
_ANSWER = struct.Struct("=BBBB2s2x16s40xII")
#: The state of a socket that waits for clients: TCP_LISTEN, and TCP_CLOSE for datagrams.
WAITING = {Protocol.TCP: 10, Protocol.UDP: 7}
#: ESTABLISHED, SYN_RECV, FIN_WAIT1, CLOSE_WAIT, LAST_ACK and CLOSING: one side has something to
#: say yet, or to say again.
OPEN = (1, 3, 4, 8, 9, 11)
NUMBERS = {Protocol.TCP: socket.IPPROTO_TCP, Protocol.UDP: socket.IPPROTO_UDP}
PROC_NET = Path("/proc/thread-self/net")
#: The column LPORT of sctp/assocs there.
_ASSOCIATION_PORT = 11


@dataclass(frozen=True, slots=True)
class Socket:
    listener: Listener
    inode: int
    takes_ipv6: bool = False  # at all addresses, it may take both versions
    uid: int = 0  # of who made it


def read_listeners(*, ipv6: bool = False, besides: Container[int] = ()) -> list[Socket]:
    """Return the sockets that wait for IPv4 clients, with *ipv6* all others too. Raises OSError.

    The others are only told where the kernel has its socket diagnosis. Those whose inodes are
    among *besides* are left out.
    """
    found: list[Socket] = []
    with NetlinkSocket(SOCK_DIAG) as sock:
        for protocol in WAITING:
            try:
                for family in (socket.AF_INET, socket.AF_INET6):
                    found += _ask(sock, protocol, family, ipv6, besides)
            except NetlinkError as exc:
                if exc.errno not in (errno.ENOENT, errno.EINVAL, errno.EOPNOTSUPP):
                    raise
                found += (one for one in _read_tables(protocol) if one.inode not in besides)
    return found + [one for one in _sctp_listeners() if one.inode not in besides]


def has_sctp() -> bool:
    """Whether programs on this host can use SCTP: many kernels have it as a module, some not."""
    try:
        socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_SCTP).close()
    except OSError:
        return False
    return True


def read_connected() -> list[int]:
    """Return the local port of each open connection of TCP or SCTP. Raises OSError."""
    found: list[int] = []
    states = sum(1 << state for state in OPEN)
    with NetlinkSocket(SOCK_DIAG) as sock:
        for family in (socket.AF_INET, socket.AF_INET6):
            request = _REQUEST.pack(family, socket.IPPROTO_TCP, 0, states)
            bodies = sock.dump(SOCK_DIAG_BY_FAMILY, request)
            found += (int.from_bytes(_ANSWER.unpack_from(body)[4], "big") for body in bodies)
    return found + [int(row[_ASSOCIATION_PORT]) for row in _sctp_rows("assocs")]


def _sctp_rows(table: str) -> list[list[str]]:
    try:
        return [line.split() for line in (PROC_NET / "sctp" / table).read_text().splitlines()[1:]]
    except FileNotFoundError:  # no program has used SCTP yet
        return []


def _sctp_listeners() -> Iterator[Socket]:
    for _, _, _, state, _, port, uid, inode, *addresses in _sctp_rows("eps"):
        if int(state) == WAITING[Protocol.TCP]:
            for address in map(ip_address, addresses):
                yield from _socket(Protocol.SCTP, address.packed, int(port), int(inode), int(uid))


def _ask(
    sock: NetlinkSocket, protocol: Protocol, family: int, ipv6: bool, besides: Container[int]
) -> Iterator[Socket]:
    request = _REQUEST.pack(family, NUMBERS[protocol], 0, 1 << WAITING[protocol])
    for body in sock.dump(SOCK_DIAG_BY_FAMILY, request):
        _, _, _, _, port, packed, uid, inode = _ANSWER.unpack_from(body)
        if inode in besides:
            continue
        if family == socket.AF_INET6:
            address = IPv6Address(packed)
            refuses_4 = number(attributes(body[_ANSWER.size :]).get(INET_DIAG_SKV6ONLY))
            is_of_6 = refuses_4 or not (address.is_unspecified or address.ipv4_mapped)
            if is_of_6 and ipv6:
                listener = Listener(protocol=protocol, port=int.from_bytes(port), address=address)
                yield Socket(listener, inode, takes_ipv6=True, uid=uid)
            if is_of_6:
                continue
        else:
            packed = packed[:4]
        yield from _socket(protocol, packed, int.from_bytes(port, "big"), inode, uid)


def _read_tables(protocol: Protocol) -> Iterator[Socket]:
    for name in (protocol.value, f"{protocol.value}6"):
        path = PROC_NET / name
        if path.exists():  # a kernel may lack IPv6
            with path.open() as table:
                yield from parse_table(table, protocol)


def parse_table(table: Iterable[str], protocol: Protocol) -> Iterator[Socket]:
    """Read lines of /proc/net/tcp, udp, tcp6 or udp6 (proc_net_tcp.txt).

    They do not say whether an IPv6 socket refuses IPv4 clients: it is taken not to.
    """
    lines = iter(table)
    next(lines, None)
    for line in lines:
        fields = line.split()
        if int(fields[3], 16) != WAITING[protocol]:
            if protocol is Protocol.TCP:
                return  # listeners come first, and connections may be many
            continue
        digits, _, port = fields[1].partition(":")
        words = (int(digits[start : start + 8], 16) for start in range(0, len(digits), 8))
        packed = b"".join(word.to_bytes(4, sys.byteorder) for word in words)
        yield from _socket(protocol, packed, int(port, 16), int(fields[9]), int(fields[7]))


def _socket(protocol: Protocol, packed: bytes, port: int, inode: int, uid: int) -> Iterator[Socket]:
    """The socket at *packed*, if IPv4 clients can reach it there."""
    address: IPv4Address | IPv6Address | None
    if len(packed) == 4:
        address = IPv4Address(packed)
    else:
        address = IPv6Address(packed)
        if not address.is_unspecified:
            address = address.ipv4_mapped
    if address is not None and port:
        where = None if address.is_unspecified else address
        listener = Listener(protocol=protocol, port=port, address=where)
        yield Socket(listener, inode, takes_ipv6=address.version == 6, uid=uid)
