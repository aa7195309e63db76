"""The host's rules for what hosts send to each other: by VXLAN or the NAT tunnel. Pure."""

from __future__ import annotations

from typing import TypeAlias

from overlay.naming import NAT_TUNNEL_SUBNET, Naming
from overlay.tables import FAMILY, Chain
from overlay.topology import IPV6_EXTRA_BYTES, VXLAN_OVERHEAD_BYTES, Sandbox, Topology

#: What VXLAN adds to a packet, by the hosts' version of IP.
OVERHEAD_BYTES = {4: VXLAN_OVERHEAD_BYTES, 6: VXLAN_OVERHEAD_BYTES + IPV6_EXTRA_BYTES}
#: The chains that rules are for. The first two come before connections are tracked.
PLACES = "arrived", "sent", "input", "forward", "postrouting"
Rules: TypeAlias = dict[str, tuple[str, ...]]


def vxlan_rules(topology: Topology, naming: Naming, version: int, *, tracks: bool) -> Rules:
    """Let only hosts of the cluster send frames of our networks, and be done with those at once.

    Another program may use the port for networks of its own, so only our VNIs are guarded: bits 96
    to 119 from the start of the UDP header (RFC 7348 section 5). A sandbox may send nothing to that
    port of any host: it would go out under this host's address, which the others trust, and we do
    not know all their addresses and networks.

    Unless the host *tracks* them, the packets pass by its table of connections, where nothing of
    ours looks for them.
    """
    rules: Rules = dict.fromkeys(PLACES, ())
    numbers = sorted(network.vni for network in topology.networks if network.vni)
    if not numbers or topology.underlay.address.version != version:
        return rules
    family = FAMILY[version]
    vnis = ", ".join(map(str, numbers))
    vteps = {endpoint.vtep for endpoint in topology.endpoints}
    if topology.ingress:
        vteps |= {gateway.vtep for gateway in topology.ingress.gateways}
    known = ", ".join(map(str, sorted(vteps | {topology.underlay.address}, key=int)))
    frames, inside = f"udp dport {topology.underlay.port}", naming.inner_links(topology.named_links)
    rules["input"] = (
        f"{frames} iifname {inside} drop",
        f"{frames} {family} saddr != {{ {known} }} @th,96,24 {{ {vnis} }} drop",
        f"{frames} accept",
    )
    rules["forward"] = (f"{frames} iifname {inside} oifname != {inside} drop",)
    if not tracks:
        # Not what is for a sandbox, from another one or from outside: answers need the table.
        own = topology.underlay.local_address or topology.underlay.address
        rules["arrived"] = (f"{frames} {family} daddr {own} notrack",)
        rules["sent"] = (f"{frames} {family} saddr {own} notrack",)
    if not topology.underlay.keeps_checksums:
        unchecked = f"{frames} ip daddr {topology.underlay.local_address} udp checksum set 0"
        rules["arrived"] = (*rules["arrived"], unchecked)
    return rules


def lan_chains(topology: Topology, sandbox: Sandbox, version: int) -> tuple[Chain, ...]:
    """Keep a sandbox on a LAN, whose packets pass no rule of the host, from posing as a host.

    Under its own addresses it may send there: no host trusts those. One that manages its network
    may have more of them, and could remove the rule. A chain of this type sees only the first
    packet of a flow, and what it drops becomes no flow.
    """
    lans = {network.id for network in topology.networks if network.parent}
    wires = [attachment for attachment in sandbox.attachments if attachment.network in lans]
    if not wires or sandbox.manages_itself or topology.underlay.address.version != version:
        return ()
    addresses = (one for a in wires for one in (a.address, a.address_ipv6))
    own = ", ".join(str(one) for one in addresses if one and one.version == version)
    links = ", ".join(f'"{attachment.interface}"' for attachment in wires)
    foreign = f"{'ip' if version == 4 else 'ip6'} saddr != {{ {own} }} " if own else ""
    rule = f"udp dport {topology.underlay.port} oifname {{ {links} }} {foreign}drop"
    return (Chain("posing", (rule,), "type nat hook output priority -101"),)


def nat_tunnel_rules(topology: Topology, link: str) -> Rules:
    """Return, by chain, the rules for packets of the NAT tunnel; none where there is none."""
    if topology.nat_tunnel is None:
        return dict.fromkeys(PLACES, ())
    ports = ", ".join(map(str, topology.nat_tunnel.ports))
    # What another host answers must come back by the NAT tunnel, so it has to come from there.
    arriving = f"iifname {link} ct state new"
    leaving = f"oifname {link} ip saddr != {NAT_TUNNEL_SUBNET}"
    own, vxlan = topology.nat_tunnel.address, f"udp dport {topology.underlay.port}"
    return {
        # Let in what the nodes say to each other, and pings.
        "input": (f"{arriving} meta l4proto {{ tcp, udp }} th dport != {{ {ports} }} drop",),
        "forward": (f"iifname {link} oifname != {link} drop",),
        "postrouting": (f"{leaving} masquerade",),
        # Each VXLAN packet by itself: masquerading would keep a flow for each source port.
        "sent": (f"{leaving} {vxlan} ip saddr set {own}",),
        # With another source its checksum is wrong where the kernel had yet to make the inner one.
        # WireGuard has seen that nothing was changed on the way; its program does not say so.
        "arrived": (f"iifname {link} {vxlan} udp checksum set 0",),
    }
