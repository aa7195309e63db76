"""A sandbox's rules for connections of one client that have the same port of it. Pure.

They may, if they go to two hosts. Where both end at one task they would be one to the kernel: the
second would take the answers of the first, or wait for seconds if that has just ended (TIME_WAIT,
and timestamps that do not follow each other).
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from overlay.tables import Chain, Memory
from overlay.topology import IPAddress

#: As long as conntrack remembers a silent connection.
SILENT_SECONDS = 5 * 86_400
#: Longer than a socket is in TIME_WAIT (60), and shorter than conntrack keeps its port free (120).
ENDED_SECONDS = 90
_ZONELESS = "zoneless"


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


def rules(link: str, care: Care) -> Rules:
    """Return those for what arrives by *link*, which is in quotes."""
    found = Rules()
    if care >= Care.ZONES:
        found = _zones(link)
    if care >= Care.SAME_PORTS:
        found = Rules(found.chains + _SAME_PORTS, found.arrived, _ENDING)
    return found


def example(care: Care) -> tuple[Chain, ...]:
    """Return a table that a machine takes only if it can take that *care*."""
    found = rules('"eth0"', care)
    return *found.chains, Chain("arrived", found.arrived), Chain("answered", found.answered)


def has_zones(chains: Iterable[Chain]) -> bool:
    return any(chain.name == _ZONELESS for chain in chains)


def leave_alone(table: str, clients: Iterable[tuple[IPAddress, int, str]]) -> str:
    """Return the command by which *clients* get no zone: address, port and entry host's MAC."""
    keys = ", ".join(f"{address} . {port} . {mac}" for address, port, mac in clients)
    return f"add element {table} {_ZONELESS} {{ {keys} }}"


def _zones(link: str) -> Rules:
    """Put each connection into a zone of its host, the end of its MAC. The kernel then gives one
    that clashes another port of the client.

    A connection that began without the chain, as before an upgrade, is not found in that zone. The
    rule notices that and drops the packet; from the next on the chain leaves it alone. Of what it
    cannot notice it is told (handshakes.py). No release had SCTP without the chain.
    """
    name, client = _ZONELESS, "ip saddr . th sport . ether saddr"
    zone = "ct original zone set @ll,80,16"
    zoning = (
        f"iifname != {link} return",
        f"meta l4proto {{ tcp, udp }} {client} @{name} update @{name} {{ {client} }} return",
        f"meta l4proto {{ tcp, udp, sctp }} {zone}",
        # An error is looked up in its own zone. This is the protocol of the packet that it quotes.
        f"icmp type {{ destination-unreachable, time-exceeded }} @th,136,8 {{ 6, 17, 132 }} {zone}",
    )
    hook = "type filter hook prerouting priority raw"
    memory = Memory("ipv4_addr . inet_service . ether_addr", SILENT_SECONDS)
    notice = (
        f"ct state new tcp flags & syn == 0 {client} != @{name} update @{name} {{ {client} }} drop"
    )
    return Rules((Chain(name, zoning, hook, remembers=memory),), (notice,))


def _moved(address: str, port: str) -> str:
    """The client, the port that it chose and the entry host; and the port that the task sees."""
    return f"@moved {{ ip {address} . ct original proto-src . ct mark : tcp {port} }}"


#: A busy client soon uses its port at the same host again. Conntrack then forgets the connection
#: before, and would draw another port for the new one. The old port would count as free while the
#: task's socket is still in TIME_WAIT there, and refuses whoever draws it next. So the new
#: connection gets the port that the old one had when the task ended it.
_SAME_PORTS = (
    Chain(
        "moved",
        ("meta l4proto tcp snat to : ip saddr . tcp sport . ct mark map @moved",),
        "type nat hook input priority 100",
        remembers=Memory("ipv4_addr . inet_service . mark", ENDED_SECONDS, "inet_service"),
    ),
    Chain(
        # A port is tried once: if another connection has it by now, the kernel drops the SYN, and
        # must be free to choose for the next. After a reset conntrack gives the port away soon.
        "moved_in",
        (f"ct status snat tcp flags & (syn | rst) != 0 delete {_moved('saddr', 'sport')}",),
        "type filter hook input priority 101",
    ),
    Chain(
        "moved_out",
        (
            f"tcp flags & fin != 0 update {_moved('daddr', 'dport')}",
            f"tcp flags & rst != 0 delete {_moved('daddr', 'dport')}",
        ),
    ),
)
_ENDING = ("ct status snat jump moved_out",)
