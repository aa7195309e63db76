"""The host's firewall: whether it stands in the swarm's way, and the commands that open it.

The firewall is the administrator's, so the daemon makes no hole in it.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address

from overlay import netlink
from overlay.dockeruser import dropping
from overlay.hostbridges import named_links
from overlay.naming import Naming
from overlay.nftables import LEGACY_TABLES, Nft, open_nft
from overlay.rtnetlink import NetlinkSocket
from swarmlet.model.nodefacts import storage_port
from swarmlet.network.interfaces import source_toward
from swarmlet.setup.doctor.findings import NOT_TRIED, Finding, feature
from swarmlet.setup.doctor.iptables import Packet, Table
from swarmlet.util.records import dataclass

WHY = "the traffic between nodes, from containers to the outside, and to published ports"
#: The ports after the node's own are WireGuard's: two for encrypted networks, one for NAT tunnels.
WIREGUARD_PORTS = 3
ELSEWHERE = ip_address("192.0.2.1")  # RFC 5737
#: IPv6 clients are redirected to ports that the kernel chooses (network/ipv6proxy.py), which no
#: command of ufw can name. firewalld has such a rule by itself.
UFW_REDIRECTED = "-A ufw6-before-input -m conntrack --ctstate DNAT -j ACCEPT"
#: For the lock of iptables-legacy, which another program may hold.
LEGACY_SECONDS = 5.0
LEGACY_PROGRAMS = {4: "iptables-legacy", 6: "ip6tables-legacy"}


@dataclass(frozen=True, slots=True)
class _Seen:
    name: str = ""  # of the firewall; "" for an unknown one
    error: str | None = None  # how it is in the way
    zone: str = ""  # of firewalld, where the interface has another than the default one
    outgoing: bool = False  # ufw drops that by default, too


def tunnel_ports(port: int) -> tuple[int, int]:
    """The UDP ports of encrypted networks, on a node whose own is *port*."""
    return port + 1, port + 2


def firewall(
    group: str,
    port: int,
    data_path_port: int,
    address: str = "",
    *,
    encrypts: bool = False,
    replicates: bool = False,
) -> Finding:
    """Find chains that drop what no rule allows; of ufw, firewalld and iptables-legacy, read the
    rules, too.

    *address* is that by which other nodes reach this one, if it is known. If the swarm *encrypts*,
    WireGuard's ports have to pass as well, and if this node *replicates* volumes, their port.
    """
    seen, detail, optional = _Seen(error=NOT_TRIED), "drops nothing by default", False
    named: list[str] = []
    udp = (data_path_port, *(tunnel_ports(port) if encrypts else ()))
    tcp = (storage_port(port),) if replicates else ()
    if os.geteuid() == 0:
        try:
            named, interface = named_links(Naming()), split_parent(address)
            seen = _look(open_nft(), port, *udp, named=named, interface=interface, tcp=tcp)
            detail, optional = f"{seen.name} lets the swarm pass" if seen.name else detail, True
            if (legacy := _legacy_listings()) is None:
                detail += "; the rules of iptables-legacy were not read"
            elif legacy and seen.error is None:
                ports, version = (port, *udp), 6 if ":" in address else 4
                seen = _look_at_legacy(
                    legacy, ports, version, named=named, interface=interface, tcp=tcp
                )
                if any(Table(one).stops("INPUT", Packet()) for one in legacy.values()):
                    detail = "iptables-legacy lets the swarm pass"  # shown if there is no error
        except OSError as failure:
            seen = _Seen(error=f"cannot be read: {failure}")
    fix = opening(seen.name, port, data_path_port, named, zone=seen.zone, outgoing=seen.outgoing)
    error = seen.error
    return feature(group, "firewall", error, why=WHY, fix=fix, optional=optional, detail=detail)


def split_parent(address: str) -> str:
    """The interface that has *address*, else that of the way out, else the first; or ""."""
    with suppress(OSError), NetlinkSocket() as sock:
        interfaces = {
            own: socket.if_indextoname(index)
            for family in (socket.AF_INET, socket.AF_INET6)
            for index, _, own, _ in netlink.read_addresses(sock, family)
            if not own.is_loopback
        }
        likely = ip_address(address) if address else None, source_toward(ELSEWHERE), *interfaces
        return next((interfaces[own] for own in likely if own in interfaces), "")
    return ""


def _legacy_listings() -> dict[int, str] | None:
    """The rules that nft does not show, by version of IP; None if their program is missing."""
    found = {}
    for (version, program), tables in zip(LEGACY_PROGRAMS.items(), LEGACY_TABLES, strict=True):
        if not (tables.exists() and "filter" in tables.read_text()):
            continue  # to list the table would make it
        try:
            rules = subprocess.check_output(
                (program, "-w", "-S"), stderr=subprocess.DEVNULL, timeout=LEGACY_SECONDS
            )
        except OSError, subprocess.SubprocessError:
            return None
        found[version] = rules.decode(errors="replace")
    return found


def _stopped(
    table: Table,
    ports: Sequence[int],
    *,
    named: Sequence[str],
    interface: str,
    tcp: Sequence[int] = (),
) -> list[str]:
    """What of the swarm's traffic ends in *table*. Pure.

    *ports* are the node's, then those of UDP alone; none for IPv6 if the nodes do not use that.
    """
    ways = [*((port, "tcp") for port in ports[:1]), *((port, "udp") for port in ports)]
    ways += ((port, "tcp") for port in tcp if ports)
    found = [
        f"port {port}/{protocol}"
        for port, protocol in ways
        if table.stops("INPUT", Packet(protocol=protocol, port=port, comes_by=interface))
    ]
    names = Naming()
    for link in names.gateway_link, names.ingress_link, *named:
        inward = Packet(comes_by=interface, leaves_by=link, is_translated=True)
        if any(
            table.stops("FORWARD", p) for p in (inward, Packet(comes_by=link, leaves_by=interface))
        ):
            found.append(f"forwarding for {link if link in named else 'containers'}")
    return list(dict.fromkeys(found))


def _look_at_legacy(
    listings: Mapping[int, str],
    ports: Sequence[int],
    version: int,
    *,
    named: Sequence[str],
    interface: str,
    tcp: Sequence[int] = (),
) -> _Seen:
    """The nodes reach each other at *ports*, by that *version* of IP. Pure."""
    errors = []
    for of, listing in listings.items():
        table = Table(listing)
        stopped = _stopped(
            table, ports if of == version else (), named=named, interface=interface, tcp=tcp
        )
        if of == 6 and table.stops("INPUT", Packet(comes_by=interface, is_translated=True)):
            stopped.append("clients of published ports")
        if stopped:
            errors.append(f"{LEGACY_PROGRAMS[of]} stops {', '.join(stopped)}")
    is_ufw = "-N ufw-user-input\n" in listings.get(4, "")
    return _Seen("ufw" if is_ufw else "", "; ".join(errors) or None)


def _look(
    nft: Nft, port: int, *udp: int, named: Sequence[str], interface: str, tcp: Sequence[int] = ()
) -> _Seen:
    listing = nft("list chains\n")
    chains, zone, outgoing = dropping(listing), "", False
    if "table inet firewalld " in listing:  # its chains accept by default, and end with a reject
        name, rules = "firewalld", nft("list table inet firewalld\n")
        zone, incoming = _zone_of(rules, interface)
    elif "chain ufw-user-input " in listing and chains:
        name, table = "ufw", nft("list table ip filter\n")
        incoming, sent, rules = (
            _chains(table, f"{hook.upper()}|ufw-.*-{hook}")
            for hook in ("input", "output", "forward")
        )
        outgoing = "ip filter OUTPUT" in dropping(listing, ("output",))
    else:
        chains = dropping(listing, nft=nft)  # rules by hand often end with one that stops the rest
        return _Seen(error=f"drops by default in {', '.join(chains)}" if chains else None)
    is_trusted = re.search(r"^\s*accept$", incoming, re.MULTILINE)
    where = f" in zone {zone}" if zone else ""
    ports = (port, ("tcp", "udp")), *((one, ("udp",)) for one in udp)
    ports += tuple((one, ("tcp",)) for one in tcp)
    lacking = [] if is_trusted else [f"port {one}{where}" for one in _closed(incoming, ports)]
    if outgoing and _closed(sent, ports):
        lacking.append("what goes out to other nodes")
    links = {"swl-": "the interfaces of containers", **{f'{one}"': one for one in named}}
    for link, words in links.items():
        if not all(re.search(f'{way}ifname .*"{re.escape(link)}', rules) for way in "io"):
            lacking.append(words)
    if name == "ufw" and "ip6 filter INPUT" in chains and "chain ufw6-user-input " in listing:
        # Some builds of nft cannot put a match of iptables into words: it may be the one.
        accepted = r'(\bdnat\b|xt match "?conntrack).* accept'
        if not re.search(accepted, nft("list table ip6 filter\n"), re.IGNORECASE):
            lacking.append("IPv6 clients of published ports")
    error = f"{name} has no rule for {' or '.join(lacking)}" if lacking else None
    return _Seen(name, error, zone, outgoing)


def _chains(table: str, names: str) -> str:
    """The rules of those chains in the listing of a *table* that the pattern *names* matches."""
    return "".join(re.findall(rf"^\tchain (?:{names}) {{$([\s\S]*?)^\t}}", table, re.MULTILINE))


def _zone_of(table: str, interface: str) -> tuple[str, str]:
    """Return the zone of firewalld that *interface* has, "" for the default one, and the rules that
    other nodes may meet: those of that zone, of policies, and of zones that go by the sender."""
    choices = _chains(table, r"filter_INPUT_(?:ZONES\w*|POLICIES)")  # the second from version 2 on
    ways = re.findall(
        r"^\s*(.*?) ?(?:goto|jump) filter_IN_(?!policy_)(\S+)$", choices, re.MULTILINE
    )
    if not ways:
        return "", _chains(table, r"filter_IN_\S+_(?:pre|allow|post)")
    own = [(match, zone) for match, zone in ways if f'"{interface}"' in match]
    match, zone = (own or ways)[-1]
    zones = "|".join(map(re.escape, (zone, *(other for by, other in ways if "saddr" in by))))
    rules = _chains(table, rf"filter_IN_(?:{re.escape(zone)}|(?:{zones}|policy_\S+)_[a-z]+)")
    if f"{match} accept".strip() in map(str.strip, choices.splitlines()):
        rules += "accept\n"  # version 2 has a zone's target there
    return zone if own else "", rules


def _closed(rules: str, ports: Iterable[tuple[int, Sequence[str]]]) -> list[str]:
    """Those of *ports* that do not pass; with the protocol where the other one does."""
    closed = []
    for port, protocols in ports:
        lacking = [one for one in protocols if not names_port(rules, port, one)]
        closed += (
            [str(port)] if len(lacking) == len(protocols) else [f"{port}/{p}" for p in lacking]
        )
    return closed


def names_port(rules: str, port: int, protocol: str = "") -> bool:
    """Whether one of *rules* lets *port* pass, alone or in a list or range. Pure.

    Not after one that stops it from wherever it comes.
    """
    for rule in rules.splitlines():
        protocols = re.findall(r"\b(?:tcp|udp|sctp)\b", rule.partition("comment")[0])
        if protocol and protocols and protocol not in protocols:
            continue
        named = " ".join(re.findall(r"dports? ([-\d:,{ ]+)", rule))
        spans = re.findall(r"(\d+)(?:[-:](\d+))?", named)
        if any(int(first) <= port <= int(last or first) for first, last in spans):
            if not re.search(r"\b(drop|reject)\b", rule, re.IGNORECASE):
                return True
            if not re.search(r"addr|ifname", rule):
                return False
    return False


def opening(
    name: str,
    port: int,
    data_path_port: int,
    named: Sequence[str] = (),
    *,
    zone: str = "",
    outgoing: bool = False,
) -> str:
    """Return what opens the firewall *name* for the swarm: its commands, or else words. Pure.

    *named* are the interfaces of networks that have a bridge name. Other nodes are in that *zone*
    of firewalld. With *outgoing*, ufw has to allow that, too.
    """
    links = "swl-+", *named
    first, last = port + 1, port + WIREGUARD_PORTS
    storage = f"{storage_port(port)}/tcp"
    if name == "ufw":
        between = f"{port}", f"{data_path_port}/udp", f"{first}:{last}/udp", storage
        rules = [f"allow {one}" for one in between]
        if outgoing:
            rules += [f"allow out {one}" for one in (*between, *(f"on {link}" for link in links))]
        rules += [f"route allow {way} on {link}" for link in links for way in ("in", "out")]
        once = f"/^{UFW_REDIRECTED}$/d; /^# End required lines/a {UFW_REDIRECTED}"
        edit = f"sed -i '{once}' /etc/ufw/before6.rules"
        return " && ".join((*(f"ufw {rule}" for rule in rules), edit, "ufw reload"))
    if name == "firewalld":
        ports = f"{port}/tcp", storage, f"{port}-{last}/udp", f"{data_path_port}/udp"
        added = " ".join(f"--add-port={one}" for one in ports)
        steps = (
            f"--permanent --zone={zone} {added}" if zone else f"--permanent {added}",
            "--permanent --zone=trusted" + "".join(f" --add-interface={link}" for link in links),
            "--reload",
        )
        return " && ".join(f"firewall-cmd {step}" for step in steps)
    return (
        f"allow {port}/tcp, {storage}, {port}-{last}/udp and {data_path_port}/udp between "
        f"nodes, and forwarding from and to {''.join(f'{one}, ' for one in named)}the interfaces "
        "whose names begin with swl-"
    )
