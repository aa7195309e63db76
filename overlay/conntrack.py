"""The kernel's table of connections: where flows were sent, and how to end them.

Sync; works in the namespace that its socket was opened in. Only flows whose destination was
translated are ended, and those that should be, at a port, virtual IP or address that is new.
"""

from __future__ import annotations

import errno
import re
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from functools import cache
from ipaddress import ip_address

from overlay.naming import STRANDED_MARK
from overlay.rtnetlink import NETFILTER, Message, NetlinkSocket, attribute, attributes, nested, u8
from overlay.savedsettings import PROC_SYS_NET
from overlay.staleflows import Datagrams, Flow, Survivors, Switch
from overlay.topology import IPAddress

# linux/netfilter/nfnetlink.h, nfnetlink_conntrack.h, nf_conntrack_common.h
_CTNETLINK = 1 << 8
CT_NEW, CT_GET, CT_DELETE = _CTNETLINK, _CTNETLINK | 1, _CTNETLINK | 2
CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_STATUS, CTA_ID, CTA_STATUS_MASK = 1, 2, 3, 12, 26
CTA_MARK = 8
CTA_TUPLE_IP, CTA_TUPLE_PROTO, CTA_TUPLE_ZONE = 1, 2, 3
CTA_IP_V4_SRC, CTA_IP_V4_DST, CTA_IP_V6_SRC, CTA_IP_V6_DST = 1, 2, 3, 4
CTA_PROTO_NUM, CTA_PROTO_SRC_PORT, CTA_PROTO_DST_PORT = 1, 2, 3
IPS_SEEN_REPLY, IPS_ASSURED, IPS_SRC_NAT, IPS_DST_NAT = 1 << 1, 1 << 2, 1 << 4, 1 << 5
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_NFGENMSG = struct.Struct("=BBH")  # family, version, resource id
_OF_UDP = u8(CTA_PROTO_NUM, socket.IPPROTO_UDP)


def count() -> int:
    """Return how many flows the namespace has, which is far cheaper than a look at them."""
    return int((PROC_SYS_NET / "netfilter/nf_conntrack_count").read_bytes())


def destinations(version: int) -> frozenset[bytes]:
    """Return the packed addresses that flows have asked for, and those that they were sent to."""
    with NetlinkSocket(NETFILTER) as sock:
        entries = sock.dump(CT_GET, _NFGENMSG.pack(FAMILIES[version], 0, 0))
    return frozenset(address for entry in entries for address in _asked_and_backend(_parts(entry)))


def zoneless(protocol: int, *, assured: bool) -> Iterator[tuple[IPAddress, int, int]]:
    """Return client, port and mark of the flows that have no zone.

    TCP is *assured* after its handshake, UDP when it has gone on after an answer.
    """
    status = IPS_ASSURED if assured else 0
    with NetlinkSocket(NETFILTER) as sock:
        entries = _dump(sock, _NFGENMSG.pack(socket.AF_INET, 0, 0), status, IPS_ASSURED)
    of_protocol = u8(CTA_PROTO_NUM, protocol)  # the others are not worth taking apart
    for found in (_parts(entry) for entry in entries if of_protocol in entry):
        asked = attributes(found[CTA_TUPLE_ORIG])
        ports = attributes(asked[CTA_TUPLE_PROTO])
        kind = ports[CTA_PROTO_NUM][0], _number(found, CTA_STATUS) & IPS_ASSURED
        if kind == (protocol, status) and CTA_TUPLE_ZONE not in asked:
            client = ip_address(attributes(asked[CTA_TUPLE_IP])[CTA_IP_V4_SRC])
            yield client, _number(ports, CTA_PROTO_SRC_PORT), _number(found, CTA_MARK)


def forget(
    survivors: Survivors,
    versions: Iterable[int],
    hosts: Mapping[int, Set[IPAddress]],
    may_mark: bool,
) -> None:
    """End the flows that are over in these *versions* of IP, in the calling thread's namespace.

    And those that are astray, in the versions for which *hosts* has the host's own addresses.
    The stranded ones are marked if we *may_mark*: a host's marks are its own programs'.
    Raises OSError.
    """
    with NetlinkSocket(NETFILTER) as sock:
        for version in versions:
            is_stranded = survivors.is_stranded if may_mark else None
            end_flows(sock, survivors.ends, FAMILIES[version], is_stranded)
            if served := {one.packed for one in survivors.served if one.version == version}:
                _end_untranslated(sock, served, FAMILIES[version])
        for version, own in hosts.items():
            head = _NFGENMSG.pack(FAMILIES[version], 0, 0)
            # A busy host has far more of TCP, which are not worth taking apart.
            entries = (body for body in sock.dump(CT_GET, head) if _OF_UDP in body)
            _end(sock, head, (e for e in entries if _is_astray(survivors, own, _parts(e))))


def end_flows(
    sock: NetlinkSocket,
    is_over: Callable[[Flow], bool],
    family: int = socket.AF_INET,
    is_stranded: Callable[[Flow], bool] | None = None,
) -> int:
    """Forget the translated flows of *family* that *is_over* says are; return how many.

    The next packet of such a flow is a new connection: for UDP it goes to a backend that lives,
    and so does a TCP connection that was not answered yet; one that was is reset. Another that
    *is_stranded* gets STRANDED_MARK, unless a program has given it a mark.

    Raises:
        NetlinkError: the kernel has no table of connections, or would not give it.
    """
    head = _NFGENMSG.pack(family, 0, 0)
    over: list[bytes] = []
    stranded: list[bytes] = []
    for flow, entries in _by_flow(_dump(sock, head, IPS_DST_NAT), family):
        if is_over(flow):
            over += entries
        elif is_stranded and is_stranded(flow):
            stranded += (entry for entry in entries if not _number(_parts(entry), CTA_MARK))
    _change(sock, CT_NEW, head + attribute(CTA_MARK, STRANDED_MARK.to_bytes(4, "big")), stranded)
    return _end(sock, head, over)


def end_switched(switch: Switch) -> None:
    """Forget the datagrams that are sent on to its sandbox, and what that has sent too early.

    Its answers from the new address count as flows of their own, for whose sake the kernel would
    give each client another port. So both kinds go in one batch. And what it began before the host
    had rules for the address would never be translated.
    """
    old, new = switch.old.packed, switch.new.packed

    def is_over(found: dict[int, bytes]) -> bool:
        if flow := _flow(found):
            return flow.is_datagram and flow.backend in (switch.old, switch.new)
        asked, status = attributes(found[CTA_TUPLE_ORIG]), _number(found, CTA_STATUS)
        if _sender(asked) != new or status & IPS_SEEN_REPLY:
            return False
        protocol = _number(attributes(asked[CTA_TUPLE_PROTO]), CTA_PROTO_NUM)
        return protocol == socket.IPPROTO_UDP or not status & IPS_SRC_NAT

    head = _NFGENMSG.pack(FAMILIES[switch.new.version], 0, 0)
    with NetlinkSocket(NETFILTER) as sock:
        entries = (body for body in sock.dump(CT_GET, head) if old in body or new in body)
        _end(sock, head, (entry for entry in entries if is_over(_parts(entry))))


def _dump(sock: NetlinkSocket, head: bytes, status: int, bit: int = IPS_DST_NAT) -> Iterable[bytes]:
    """Return the entries that have *bit* as *status* has; before Linux 5.15, all."""
    wanted = attribute(CTA_STATUS, status.to_bytes(4, "big"))
    mask = attribute(CTA_STATUS_MASK, bit.to_bytes(4, "big"))
    return sock.dump(CT_GET, head + wanted + mask)


def _end_untranslated(sock: NetlinkSocket, addresses: Set[bytes], family: int) -> None:
    """Forget the flows that really go to one of the packed *addresses*."""
    head = _NFGENMSG.pack(family, 0, 0)
    kind = CTA_IP_V4_SRC if family == socket.AF_INET else CTA_IP_V6_SRC
    # Answers would come from there. Most entries of a busy server are not worth taking apart.
    is_near = re.compile(b"|".join(re.escape(attribute(kind, one)) for one in addresses)).search

    def is_there(body: bytes) -> bool:
        return _asked_and_backend(_parts(body))[1] in addresses

    _end(sock, head, filter(is_there, filter(is_near, _dump(sock, head, 0))))


def _by_flow(entries: Iterable[bytes], family: int) -> Iterator[tuple[Flow, list[bytes]]]:
    """Group the translated *entries* that differ by their clients alone. One of each group is taken
    apart: a busy host has 100,000, and its load balancers wait meanwhile."""
    usual = _usual_entry(4 if family == socket.AF_INET else 16)
    groups: dict[object, list[bytes]] = {}
    for body in entries:
        match = usual.match(body, _NFGENMSG.size)
        groups.setdefault(match.groups() if match else body, []).append(body)
    for group in groups.values():
        if flow := _flow(_parts(group[0])):
            yield flow, group


@cache
def _usual_entry(address_bytes: int) -> re.Pattern[bytes]:
    """How an entry with ports and without a zone begins; its groups are all that _flow() reads."""

    def value(kind: int, size: int, is_read: bool) -> tuple[bytes, bytes]:
        whole = attribute(kind, bytes(size))
        pattern = b"(.{%d})" if is_read else b".{%d}"
        return whole, re.escape(whole[:4]) + pattern % (len(whole) - 4)

    def around(kind: int, *inner: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
        whole = nested(kind, *(one for one, _ in inner))
        return whole, re.escape(whole[:4]) + b"".join(pattern for _, pattern in inner)

    def direction(kind: int) -> tuple[bytes, bytes]:
        is_reply, is_ipv4 = kind == CTA_TUPLE_REPLY, address_bytes == 4
        addresses = (
            value(CTA_IP_V4_SRC if is_ipv4 else CTA_IP_V6_SRC, address_bytes, is_reply),
            value(CTA_IP_V4_DST if is_ipv4 else CTA_IP_V6_DST, address_bytes, not is_reply),
        )
        ports = value(CTA_PROTO_SRC_PORT, 2, is_reply), value(CTA_PROTO_DST_PORT, 2, False)
        protocol = around(CTA_TUPLE_PROTO, value(CTA_PROTO_NUM, 1, True), *ports)
        return around(kind, around(CTA_TUPLE_IP, *addresses), protocol)

    parts = direction(CTA_TUPLE_ORIG), direction(CTA_TUPLE_REPLY), value(CTA_STATUS, 4, True)
    return re.compile(b"".join(pattern for _, pattern in parts), re.DOTALL)


def _parts(entry: bytes) -> dict[int, bytes]:
    return attributes(entry[_NFGENMSG.size :])


def _number(found: Mapping[int, bytes], kind: int) -> int:
    return int.from_bytes(found.get(kind, b""), "big")


def _end(sock: NetlinkSocket, head: bytes, entries: Iterable[bytes]) -> int:
    """Delete *entries*; return how many."""
    return _change(sock, CT_DELETE, head, entries)


def _change(sock: NetlinkSocket, kind: int, head: bytes, entries: Iterable[bytes]) -> int:
    """Send a request of that *kind* for each of *entries*; return how many were still there."""
    requests = []
    for found in map(_parts, entries):
        # By the reply's addresses, which name the backend. The client may have used its port
        # again since the dump, and the new flow often has the old one's id: the kernel makes
        # that from the entry's place in memory and the client's side.
        parts = [nested(CTA_TUPLE_REPLY, found[CTA_TUPLE_REPLY])]
        if CTA_ID in found:
            parts.append(attribute(CTA_ID, found[CTA_ID]))
        requests.append(Message(kind, 0, head + b"".join(parts)))
    errors = [error for error in sock.execute(requests) if error]
    for error in errors:
        if error.errno != errno.ENOENT:  # it ended by itself meanwhile
            raise error
    return len(requests) - len(errors)


def asked_port(
    sock: NetlinkSocket, protocol: int, own: tuple[bytes, int], client: tuple[bytes, int]
) -> int:
    """Return the port that a *client* of IPv6 has sent to, whose packet was taken to our *own*.

    Both are a packed address and a port.

    Raises:
        NetlinkError: there is no such flow.
    """
    addresses = attribute(CTA_IP_V6_SRC, own[0]), attribute(CTA_IP_V6_DST, client[0])
    ports = (
        attribute(CTA_PROTO_SRC_PORT, own[1].to_bytes(2, "big")),
        attribute(CTA_PROTO_DST_PORT, client[1].to_bytes(2, "big")),
    )
    reply = nested(
        CTA_TUPLE_REPLY,
        nested(CTA_TUPLE_IP, *addresses),
        nested(CTA_TUPLE_PROTO, u8(CTA_PROTO_NUM, protocol), *ports),
    )
    body = sock.ask(Message(CT_GET, 0, _NFGENMSG.pack(socket.AF_INET6, 0, 0) + reply))
    asked = attributes(attributes(body[_NFGENMSG.size :])[CTA_TUPLE_ORIG])
    return _number(attributes(asked[CTA_TUPLE_PROTO]), CTA_PROTO_DST_PORT)


def _is_astray(survivors: Survivors, own: Set[IPAddress], found: dict[int, bytes]) -> bool:
    asked = attributes(found[CTA_TUPLE_ORIG])
    ports = attributes(asked[CTA_TUPLE_PROTO])
    if ports[CTA_PROTO_NUM][0] != socket.IPPROTO_UDP:
        return False
    answer_ports = attributes(attributes(found[CTA_TUPLE_REPLY])[CTA_TUPLE_PROTO])
    addresses = attributes(asked[CTA_TUPLE_IP])
    status = _number(found, CTA_STATUS)
    sender = ip_address(_sender(asked))
    receiver = ip_address(addresses.get(CTA_IP_V4_DST) or addresses[CTA_IP_V6_DST])
    flow = Datagrams(
        sender=sender,
        port=_number(ports, CTA_PROTO_DST_PORT),
        answer_port=_number(answer_ports, CTA_PROTO_DST_PORT),
        is_sent_on=bool(status & IPS_DST_NAT),
        is_hidden=bool(status & IPS_SRC_NAT),
        is_to_host=receiver in own or receiver.is_loopback,
        is_from_host=sender in own,
        backend=ip_address(_asked_and_backend(found)[1]),
        backend_port=_number(answer_ports, CTA_PROTO_SRC_PORT),
    )
    return survivors.is_astray(flow)


def _flow(found: dict[int, bytes]) -> Flow | None:
    status = _number(found, CTA_STATUS)
    if not status & IPS_DST_NAT:
        return None
    asked, backend = _asked_and_backend(found)
    ports = attributes(attributes(found[CTA_TUPLE_REPLY])[CTA_TUPLE_PROTO])
    return Flow(
        asked=ip_address(asked),
        backend=ip_address(backend),
        is_datagram=ports[CTA_PROTO_NUM][0] == socket.IPPROTO_UDP,
        is_answered=bool(status & IPS_SEEN_REPLY),
        backend_port=_number(ports, CTA_PROTO_SRC_PORT),
    )


def _asked_and_backend(found: dict[int, bytes]) -> tuple[bytes, bytes]:
    to = attributes(attributes(found[CTA_TUPLE_ORIG])[CTA_TUPLE_IP])
    asked = to.get(CTA_IP_V4_DST) or to[CTA_IP_V6_DST]
    return asked, _sender(attributes(found[CTA_TUPLE_REPLY]))


def _sender(direction: Mapping[int, bytes]) -> bytes:
    addresses = attributes(direction[CTA_TUPLE_IP])
    return addresses.get(CTA_IP_V4_SRC) or addresses[CTA_IP_V6_SRC]
