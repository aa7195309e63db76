"""A sandbox's rules for two connections of one client that have the same source port. Pure.

They may, if they go to two hosts. Where both end at one task they would be one to the kernel: the
second would take the answers of the first, or wait for seconds if that has just ended (TIME_WAIT,
and timestamps that do not follow each other).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from enum import IntEnum
from functools import cache
from typing import NamedTuple

from overlay.tables import FAMILY, Chain, Memory
from overlay.topology import IPAddress

#: As long as conntrack remembers a silent connection.
SILENT_SECONDS = 5 * 86_400
#: Longer than a socket is in TIME_WAIT (60), and shorter than conntrack keeps its port free (120).
ENDED_SECONDS = 90
_ZONELESS = "zoneless"
#: Errors that quote a packet of TCP, UDP or SCTP, or an IPv6 fragment (44).
_ERRORS = {
    4: "icmp type { destination-unreachable, time-exceeded } @th,136,8 { 6, 17, 132 }",
    6: "icmpv6 type { destination-unreachable, packet-too-big, time-exceeded } "
    "@th,112,8 { 6, 17, 44 }",
}


class Care(IntEnum):
    """What is done about them, each on top of the one before. Not every kernel can do all."""

    NONE = 0
    ZONES = 1  # CONFIG_NF_CONNTRACK_ZONES
    SAME_PORTS = 2  # rules that delete from maps: Linux 5.4


class Rules(NamedTuple):
    """*chains* of their own, and rules for what has *arrived* by the mesh and is *answered*."""

    chains: tuple[Chain, ...] = ()
    arrived: tuple[str, ...] = ()
    answered: tuple[str, ...] = ()


def rules(link: str, care: Care, version: int = 4) -> Rules:
    """Return those for what arrives by *link*, which is in quotes."""
    found = Rules()
    if care >= Care.ZONES:
        found = _zones(link, version)
    if care >= Care.SAME_PORTS:
        found = Rules(found.chains + _same_ports(version), found.arrived, _ENDING)
    return found


def example(care: Care) -> tuple[Chain, ...]:
    """Return a table that a machine takes only if it can take that *care*."""
    found = rules('"eth0"', care)
    return *found.chains, Chain("arrived", found.arrived), Chain("answered", found.answered)


def has_zones(chains: Iterable[Chain]) -> bool:
    return any(chain.name == _ZONELESS for chain in chains)


def before_zones(chains: tuple[Chain, ...], listing: str) -> tuple[Chain, ...]:
    """Return *chains* of IPv4 that leave every handshake alone, if the *listing* has no zones."""
    if _ZONELESS in listing:  # of another release, or changed by another program
        return chains
    note = f"tcp flags & syn != 0 update @{_ZONELESS} {{ ip saddr . th sport . ether saddr }}"
    return tuple(
        replace(chain, rules=(chain.rules[0], note, *chain.rules[1:]))
        if chain.name == _ZONELESS
        else chain
        for chain in chains
    )


def leave_alone(table: str, clients: Iterable[tuple[IPAddress, int, str]]) -> str:
    """Return the command by which *clients* get no zone: address, port and entry host's MAC."""
    keys = ", ".join(f"{address} . {port} . {mac}" for address, port, mac in clients)
    return f"add element {table} {_ZONELESS} {{ {keys} }}"


def _zones(link: str, version: int) -> Rules:
    """Put each connection into a zone of its host, the end of its MAC. The kernel then gives one
    that clashes another port of the client.

    A connection that began without the chain, as before an upgrade, is not found in that zone. The
    rule notices that and drops the packet; from the next on the chain leaves it alone. Of what it
    cannot notice it is told (flush.py). No release had SCTP without the chain.
    """
    name, client = _ZONELESS, f"{FAMILY[version]} saddr . th sport . ether saddr"
    zone = "ct original zone set @ll,80,16"
    zoning = (
        f"iifname != {link} return",
        f"meta l4proto {{ tcp, udp }} {client} @{name} update @{name} {{ {client} }} return",
        f"meta l4proto {{ tcp, udp, sctp }} {zone}",
        f"{_ERRORS[version]} {zone}",  # an error is looked up in its own zone
    )
    hook = "type filter hook prerouting priority raw"
    memory = Memory(f"ipv{version}_addr . inet_service . ether_addr", SILENT_SECONDS)
    notice = (
        f"ct state new tcp flags & syn == 0 {client} != @{name} update @{name} {{ {client} }} drop"
    )
    return Rules((Chain(name, zoning, hook, remembers=memory),), (notice,))


def _client(version: int, field: str) -> tuple[str, str]:
    """Return a statement, and what stands for the client's address in a key of "moved" after it.

    nft 1.0.6 aborts its process at a rule that writes to a map with keys of over 16 bytes. So for
    IPv6 it is a hash, by way of the packet's mark, which gives it a type.
    """
    if version == 4:
        return "", f"ip {field}"
    return f"meta mark set jhash ip6 {field} mod 0x1000000 seed 0x1 ", "meta mark"


def _moved(verb: str, version: int, field: str, port: str) -> str:
    """The client, the port that it chose and the entry host; and the port that the task sees."""
    first, client = _client(version, field)
    return f"{first}{verb} @moved {{ {client} . ct original proto-src . ct mark : tcp {port} }}"


@cache
def _same_ports(version: int) -> tuple[Chain, ...]:
    """Give a new connection the port that the one before had when the task ended it.

    A busy client soon uses its port at the same host again. Conntrack then forgets the connection
    before, and would draw another port for the new one. The old port would count as free while the
    task's socket is still in TIME_WAIT there, and refuses whoever draws it next.
    """
    first, client = _client(version, "saddr")
    key = f"{'ipv4_addr' if version == 4 else 'mark'} . inet_service . mark"
    tried = _moved("delete", version, "saddr", "sport")
    return (
        Chain(
            "moved",
            (f"meta l4proto tcp {first}snat to : {client} . tcp sport . ct mark map @moved",),
            "type nat hook input priority 100",
            remembers=Memory(key, ENDED_SECONDS, "inet_service"),
        ),
        # A port is tried once: if another connection has it by now, the kernel drops the SYN, and
        # must be free to choose for the next. After a reset conntrack gives the port away soon.
        Chain(
            "moved_in",
            (f"ct status snat tcp flags & (syn | rst) != 0 {tried}",),
            "type filter hook input priority 101",
        ),
        Chain(
            "moved_out",
            (
                f"tcp flags & fin != 0 {_moved('update', version, 'daddr', 'dport')}",
                f"tcp flags & rst != 0 {_moved('delete', version, 'daddr', 'dport')}",
                *(("meta mark set ct mark",) if first else ()),  # again, for the way back
            ),
        ),
    )


_ENDING = ("ct status snat jump moved_out",)
