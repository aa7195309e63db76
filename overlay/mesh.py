"""The rules at both ends of the ingress network: in the entry host, and in a sandbox. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from overlay import portconflicts
from overlay.balancing import REFUSAL
from overlay.naming import MARK_BASE, MARK_MASK, Naming, return_mark
from overlay.portconflicts import Care
from overlay.publishing import PortRange
from overlay.resources import Neighbour, Resource, Route, Rule, Sysctl
from overlay.tables import FAMILY, Chain
from overlay.topology import (
    IPV6_EXTRA_BYTES,
    IPV6_MTU_BYTES_MIN,
    Attachment,
    Protocol,
    Sandbox,
    Topology,
)
from overlay.underlay import OVERHEAD_BYTES

#: IPv4 and TCP headers without options: an MTU less these is the largest segment.
TCP_HEADERS_BYTES = 40
CLAMP = "tcp flags & (syn | rst) == syn tcp option maxseg size set"
#: What VXLAN carries over the narrowest path that is provided for.
SAFE_MTU_BYTES = IPV6_MTU_BYTES_MIN - OVERHEAD_BYTES[6]


class HostRules(NamedTuple):
    """A chain, and rules for what comes to the host itself and for handshakes that it forwards."""

    refusals: Chain
    input: tuple[str, ...]
    handshake: tuple[str, ...]


def host_rules(
    ports: Iterable[PortRange], naming: Naming, mtu_bytes: int, version: int, nodes: str = ""
) -> HostRules:
    """Return those for the host's interface on the ingress network, which has *mtu_bytes*.

    This host and the other *nodes* send segments that fit even while the path to a task is narrower
    than the network, for they must not be told so. A connection to the host's own address would
    ignore it and hang. Another node would narrow its path to this host in turn.
    """
    link, clamp = f'"{naming.ingress_link}"', _clamp(mtu_bytes, version)
    refused = f"{REFUSAL} iifname {link} ct status dnat jump refusals"
    # What IPv6 says of routers and neighbours is not tracked.
    unasked = "new" if version == 4 else "new,untracked,invalid"
    safe = _clamp(min(mtu_bytes, SAFE_MTU_BYTES), version)
    own = (f"iifname {link} ip daddr != 127.0.0.0/8 {safe}",) if version == 4 else ()
    others = (f"iifname {link} {FAMILY[version]} daddr {nodes} {safe}",) if nodes else ()
    return HostRules(
        _refusals(ports, version),
        # Tasks on the ingress network have no business with the host's own services.
        input=(refused, f"iifname {link} ct state {unasked} drop", *own),
        handshake=(refused, f"oifname {link} {clamp}", f"iifname {link} {clamp}", *others),
    )


def other_nodes(topology: Topology, version: int) -> str:
    """Return the set of their VTEPs of that *version*, as nft takes it; "" if there are none."""
    nodes = {one.vtep for one in topology.ingress.gateways} if topology.ingress else set()
    nodes.discard(topology.underlay.address)
    others = sorted(str(one) for one in nodes if one.version == version)
    return f"{{ {', '.join(others)} }}" if others else ""


def node_chains(topology: Topology, mtu_bytes: int) -> tuple[Chain, ...]:
    """Let the entry host fragment what other nodes send to published ports, whatever they ask.

    A node that is told of the ingress network's MTU takes it for that of its path to this host,
    also for VXLAN. For ten minutes all overlays between the two would be narrower than their MTU.
    TCP is clamped, and needs no such rule. It has no effect on Linux 7.3, which guards that field.
    """
    others = other_nodes(topology, 4)
    if not others or all(port.protocol is Protocol.TCP for port in topology.published_ports):
        return ()
    rule = (
        f"ip daddr {topology.ingress_subnets[4]} meta l4proto != tcp ip length > {mtu_bytes} "
        f"ip saddr {others} ip frag-off set 0"
    )
    return (Chain("from_nodes", (rule,), "type filter hook prerouting priority filter"),)


def _refusals(ports: Iterable[PortRange], version: int) -> Chain:
    """Keep from clients the refusals of tasks that have left the mesh.

    A SYN that is repeated after a loss goes where the first one went. The refusal ends that flow
    for conntrack, so the client's next SYN finds a backend that lives. If an answer has passed this
    host and was lost beyond it, the flow ends only with the task (staleflows.py).
    """
    live = sorted({backend.address for port in ports for backend in port.backends}, key=int)
    verdicts = tuple((str(address), "return") for address in live)
    return Chain("refusals", (f"{FAMILY[version]} saddr vmap @refusals", "drop"), verdicts=verdicts)


def entry_chains(
    topology: Topology,
    sandbox: Sandbox,
    overlay_mtu_bytes: int,
    *,
    care: Care = Care.SAME_PORTS,
    version: int = 4,
) -> list[Chain]:
    """Remember by which host a connection came in, and send the answers back there.

    Nothing for a sandbox that no connection from outside comes to. *care*: what the kernel can do
    about connections that clash.
    """
    interface = next(
        (
            attachment.interface
            for attachment in sandbox.attachments
            if topology.ingress
            and attachment.network == topology.ingress.network
            and version in attachment.addresses
        ),
        None,
    )
    if interface is None:
        return []
    assert topology.ingress
    family, subnets = FAMILY[version], topology.ingress_subnets
    marks = {
        gateway.mac: return_mark(gateway.address, subnets[4])
        for gateway in sorted(topology.ingress.gateways, key=lambda g: int(g.address))
    }
    arrived, marked = f'iifname "{interface}"', f"ct mark & {MARK_MASK:#x}"
    clamp = _clamp(overlay_mtu_bytes, version)
    entries = []
    if marks:
        elements = ", ".join(f"{mac} : {mark:#x}" for mac, mark in marks.items())
        entries = [f"ct direction original ct mark set ether saddr map {{ {elements} }}"]
    apart = portconflicts.rules(f'"{interface}"', care if marks else Care.NONE, version)
    # Services that share nothing but having a published port must not meet here.
    strangers = f"{marked} != {MARK_BASE:#x} drop"
    # No router cuts an IPv6 datagram into fragments, so the route that answers really take has to
    # learn of a narrow path. The kernel finds it by the error's mark (fwmark_reflect).
    narrow = ("icmpv6 type packet-too-big meta mark set ct mark",) if version == 6 else ()
    answer = f"ct direction reply {marked} == {MARK_BASE:#x}"
    chains = [
        *apart.chains,
        # TCP takes the segment size from the route to the client, which is the gateway's: that only
        # the mark leads back here it does not know.
        Chain("arrived", (*apart.arrived, *entries, strangers, clamp, *narrow)),
        Chain("entry", (f"{arrived} jump arrived",), "type filter hook prerouting priority mangle"),
        Chain("answered", (clamp, "meta mark set ct mark", *apart.answered)),
        Chain(
            "return_path", (f"{answer} jump answered",), "type route hook output priority mangle"
        ),
    ]
    if sandbox.manages_itself:  # its own rules may pass a client on to a peer, which answers
        rules = f"{answer} {clamp}", f"{answer} meta mark set ct mark"
        chains.append(Chain("passed_back", rules, "type filter hook prerouting priority mangle"))
    if outer := topology.outer_address(sandbox, version):
        # A server of UDP or SCTP that is bound to no address answers from the address of its route
        # to the client, which is its way out (only the mark leads back here, and that comes
        # later). So that is the address it is asked at. Clients on the link need no such help.
        wildcard = (
            f"{arrived} meta l4proto {{ udp, sctp }} {family} saddr != {subnets[version]} "
            f"{marked} == {MARK_BASE:#x}"
        )
        chains.append(
            Chain(
                "wildcard",
                (f"{wildcard} dnat {family} to {outer}",),
                "type nat hook prerouting priority dstnat",
            )
        )
    return chains


def return_paths(topology: Topology, namespace: str, attachment: Attachment) -> Iterator[Resource]:
    """Answers go back through the host that the connection came in by, whichever it was."""
    assert topology.ingress
    subnets, interface = topology.ingress_subnets, attachment.interface
    for version in attachment.addresses:
        everything = subnets[version].supernet(new_prefix=0)
        for gateway in topology.ingress.gateways:
            mark = return_mark(gateway.address, subnets[4])
            address = topology.ingress_address(gateway, version)
            yield Rule(namespace, mark, mark, version)
            yield Route(namespace, mark, everything, address, interface)
            yield Neighbour(namespace, interface, address, gateway.mac)
    if attachment.has_ipv6:
        yield Sysctl(namespace, "ipv6/fwmark_reflect", "1")  # see entry_chains()


def _clamp(mtu_bytes: int, version: int) -> str:
    """Keep TCP segments of both directions within *mtu_bytes*."""
    headers_bytes = TCP_HEADERS_BYTES + (IPV6_EXTRA_BYTES if version == 6 else 0)
    return f"{CLAMP} {mtu_bytes - headers_bytes}"
