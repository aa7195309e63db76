"""The nft tables: one in the host's namespace, one in each sandbox. Pure.

A table changes in one transaction, so a packet meets the old rules or the new ones, never
half of each; but the old ones' maps are empty by then (balancing.py). Every value in a rule is an
address, a number, or a name that topology.py has checked: nothing here needs quoting.

Chains with a hook see every packet, so what most packets fail at is asked first, and cheaply: one
field of a header before a look-up in a set, the route or the connection.

In the host's namespace (connections from outside):

    prerouting, output   a published port of this host is sent to a backend, unless a program of
                         the host has it itself
    prerouting           multicast and broadcast on the default bridge (defaultbridge.py)
    forward              only such connections, and answers, reach our interfaces; and those
                         between containers on the default bridge, and to what is opened for
                         clients with a route. No VXLAN leaves a sandbox, and none begins a
                         connection under another's address (antispoofing.py)
    input                a port without backends is refused; foreign VXLAN frames are dropped
    postrouting          sandboxes leave under the host's address; loopback clients too

For IPv6 the host's namespace has a second table: it takes published ports to a program that
answers them there, or straight to a sandbox that serves IPv6, and sandboxes with IPv6 leave under
the host's address. Those sandboxes have a second one, too, for virtual IPs and the mesh.

In a sandbox (connections of the task, and those that come in through the mesh):

    output               a virtual IP becomes a backend; the resolver's port 53 becomes ours
    input                a backend that has left during a handshake does not refuse it
    prerouting           the entry host of a connection is remembered in its mark; two connections
                         with one port of a client, by two hosts, are kept apart (portconflicts.py)
    output (route)       answers are marked likewise, and routed back to the entry host
    prerouting, output   so it is with the host's own ports, for clients on its LAN (lans.py)
    output, prerouting   in a privileged one, port 53 of its gateways is the resolver's, too
    forward              nothing goes from one of its networks into another (notransit.py)
    postrouting          where it has sent to is noted (contacts.py)
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import product

from overlay import antispoofing, defaultbridge, internal
from overlay.balancing import REFUSAL
from overlay.forwarding import guard
from overlay.loadbalancer import Virtual, single_chain
from overlay.memo import Memo
from overlay.mesh import (
    CLAMP,
    HostRules,
    entry_chains,
    host_rules,
    node_chains,
    other_nodes,
)
from overlay.naming import DHCP_CLIENT_PORTS, HOST_PORT, STRANDED_MARK, Naming
from overlay.publishing import (
    PortRange,
    kept_by_programs,
    mesh_ports_6,
    onward_passes,
    onward_rules,
    opening_rules,
    port_ranges,
    redirect_rules,
)
from overlay.tables import FAMILY, Chain
from overlay.topology import (
    IPAddress,
    NetworkId,
    Sandbox,
    Topology,
)
from overlay.underlay import nat_tunnel_rules, vxlan_rules

#: Where a sandbox's programs expect the resolver (Docker's address), and where it listens. A
#: container may bind 0.0.0.0:53 itself (a DNS server does), so 53 must stay free there; ours
#: is above the ephemeral ports, where nothing usual is.
RESOLVER_ADDRESS = "127.0.0.11"
RESOLVER_PORT = 61053
#: Where connections without a backend are sent. Local everywhere, and no backend's address.
NOBODY = RESOLVER_ADDRESS
NOBODY_6 = "::1"
#: After the host's own port forwards, which have -100, or -90 with firewalld.
_PUBLISHES = {hook: f"type nat hook {hook} priority -80" for hook in ("prerouting", "output")}


def host_ruleset(
    topology: Topology,
    naming: Naming,
    overlay_mtu_bytes: int,
    *,
    tracks_vxlan: bool = True,
    drafts: Memo | None = None,
    can_copy: bool = False,
) -> tuple[Chain, ...]:
    """Return the table in the host's own namespace. *can_copy*: its kernel knows nft's `dup`."""
    ports, drafts = port_ranges(topology, drafts), drafts or Memo()
    ours = naming.inner_links(topology.named_links)
    gateway, ingress = naming.gateway_links(topology.named_links), f'"{naming.ingress_link}"'
    nat_tunnel = nat_tunnel_rules(topology, f'"{naming.nat_tunnel_link}"')
    vxlan = vxlan_rules(topology, naming, 4, tracks=tracks_vxlan)
    mesh = host_rules(ports, naming, overlay_mtu_bytes, 4, other_nodes(topology, 4))
    open_ports = [(port, f"goto {port.chain}") for port in ports if port.backends]
    closed = [port for port in ports if not port.backends]
    local, hidden = "fib daddr type local", _inside(topology, 4, hidden=True)
    # Not answers: the kernel may draw a published port's number for a connection that it makes.
    asked = f"ct state new {local}"
    kept = tuple(f"{match} return" for match in kept_by_programs(topology, 4))
    # route_localnet lets loopback addresses in on our interfaces, for answers that are
    # translated back to 127.0.0.1. Nothing on the wire may have one (CVE-2020-8558).
    arrived = f"ip daddr 127.0.0.0/8 iifname {ours} drop", *nat_tunnel["arrived"], *vxlan["arrived"]
    meeting, copying = defaultbridge.members(topology), list[Chain]()
    if can_copy and len(meeting) > 1:
        copying += defaultbridge.copying(topology, meeting, drafts)
        link = naming.gateway_link
        arrived += (f'meta pkttype != host iifname "{link}" jump {defaultbridge.TO_ALL}',)
    return (
        *naming.link_sets(topology.named_links),
        _REFUSE,
        mesh.refusals,
        *node_chains(topology, overlay_mtu_bytes),
        *(_port_chain(port, drafts) for port in ports if port.backends),
        Chain(
            "published",
            (
                *(
                    f"{port.match} goto {port.chain}"
                    for port in ports
                    if port.match and port.backends
                ),
                *_port_maps(open_ports),
                *_missed(port for port, _ in open_ports),
            ),
        ),
        Chain(
            "prerouting",
            (*kept, _NOT_LOOPBACK, f"{local} jump published"),
            _PUBLISHES["prerouting"],
        ),
        # A local client's flow is remembered before the port refuses it, so it needs a translation
        # that can be recognised and forgotten when there is a backend again.
        _NOBODY,
        Chain(
            "output",
            (
                *kept,
                f"{local} jump published",
                *(
                    f"{local} {port.match} goto nobody"
                    for port in ports
                    if port.match and not port.backends
                ),
                *(f"{local} {rule}" for rule in _port_maps((p, "goto nobody") for p in closed)),
            ),
            _PUBLISHES["output"],
        ),
        Chain("arrived", arrived, "type filter hook prerouting priority raw"),
        Chain(
            "input",
            (
                *nat_tunnel["input"],
                *vxlan["input"],
                *mesh.input,
                f"iifname {gateway} ct state new jump {antispoofing.CHAIN}",
                *kept,
                *(
                    f"{asked} {port.match} goto refuse"
                    for port in ports
                    if port.match and not port.backends
                ),
                *(f"{asked} {rule}" for rule in _port_maps((p, "goto refuse") for p in closed)),
            ),
            "type filter hook input priority filter",
        ),
        *defaultbridge.passing(meeting),
        *copying,
        *internal.chains(topology, naming, 4),
        *antispoofing.chains(topology, 4, _inside(topology, 4)),
        Chain(
            # Containers on the default bridge reach each other through the host only: the kernel
            # must not tell them of a shorter way.
            "sent",
            (f"icmp type redirect oifname {gateway} drop", *vxlan["sent"], *nat_tunnel["sent"]),
            "type filter hook output priority raw",
        ),
        Chain(
            "forward",
            (
                *vxlan["forward"],
                *_KNOWN_PASS,
                f"{_UNKNOWN} ip saddr {hidden} oifname != {gateway} drop",
                f"iifname {ingress} drop",
                f"iifname {gateway} jump {antispoofing.CHAIN}",
                f"oifname {ours} ct status dnat accept",
                f"iifname {gateway} oifname {gateway} jump from_bridge",
                *opening_rules(topology.openings, 4, gateway),
                f"oifname {ours} drop",
                *nat_tunnel["forward"],
            ),
            "type filter hook forward priority filter",
        ),
        Chain(
            "handshake",
            (
                *mesh.handshake,
                # The way out may be narrower than the sandboxes' interfaces (a PPPoE line).
                f"iifname {gateway} {CLAMP} rt mtu",
            ),
        ),
        Chain(
            "postrouting",
            (
                *_chosen_sources(topology, 4, gateway),
                # A gateway address means something on this host only.
                f"ip saddr {hidden} oifname != {gateway} masquerade",
                f"ip saddr {_inside(topology, 4)} oifname {gateway} ct status dnat masquerade",
                f"ip saddr 127.0.0.0/8 oifname {ours} masquerade",
                *nat_tunnel["postrouting"],
            ),
            "type nat hook postrouting priority srcnat",
        ),
    )


def not_a_router(
    topology: Topology, naming: Naming, version: int, routed: Sequence[str] | None
) -> tuple[Chain, ...]:
    """Keep the host's networks apart, as they were before it forwarded for us.

    The *routed* interfaces forwarded then already; None: the host was a router.
    """
    if routed is None:
        return ()
    family, rules = FAMILY[version], list[str]()
    # Containers on a bridge or an interface of the host's own may have the host as their router.
    lans = {network.id: network.parent for network in topology.networks if network.parent}
    members = {
        f'"{lans[one.network]}" . {one.addresses[version]}'
        for sandbox in topology.sandboxes
        for one in sandbox.attachments
        if one.network in lans and version in one.addresses
    }
    for way, end in (("iifname", "saddr"), ("oifname", "daddr")) if members else ():
        rules.append(f"{way} . {family} {end} {{ {', '.join(sorted(members))} }} accept")
    if version == 4 or topology.gateway_ipv6:  # we masquerade these, also if they are forged
        rules.append(f"ct original {family} saddr {_inside(topology, version, hidden=True)} drop")
    if named := topology.named_links:
        rules[:0] = (f"{side}ifname {naming.gateway_links(named)} accept" for side in "io")
    return guard(version, naming.links, routed, rules)


def bridge_ruleset() -> tuple[Chain, ...]:
    """Return the table of a bridge on which the host has an interface.

    A DHCP client of the host that asks on every interface would take its router and name servers
    from a container. It reads by a packet socket, before any rule of the host's own namespace.
    """
    rule = f'udp dport {DHCP_CLIENT_PORTS[4]} oifname "{HOST_PORT}" drop'
    return (Chain("to_host", (rule,), "type filter hook forward priority filter"),)


def _port_chain(port: PortRange, drafts: Memo) -> Chain:
    key = "port", port.protocol, port.first, port.within, port.interface
    return drafts.make(key, port, lambda: Chain(port.chain, port.rules))


def host_ruleset_6(
    topology: Topology, naming: Naming, overlay_mtu_bytes: int, *, tracks_vxlan: bool = True
) -> tuple[Chain, ...]:
    """Return the table for IPv6 there: published ports, the only way to what answers them, and the
    way out of sandboxes.

    Where the hosts reach each other over IPv6, it drops foreign VXLAN frames, too.
    """
    rules, answering = redirect_rules(topology.redirects)
    kept = [f"{match} return" for match in kept_by_programs(topology, 6)]
    ports = mesh_ports_6(topology)
    gateway = naming.gateway_links(topology.named_links)
    onward = onward_rules(topology.redirects, gateway, ports)
    vxlan = vxlan_rules(topology, naming, 6, tracks=tracks_vxlan)
    if topology.gateway_ipv6:
        checked = f"iifname {gateway} ct state new jump {antispoofing.CHAIN}"
        answering = (checked, *answering)
    way_in: Iterable[Chain] = ()
    if topology.enters_by_ipv6:
        mesh = host_rules(ports, naming, overlay_mtu_bytes, 6, other_nodes(topology, 6))
        answering, way_in = (*mesh.input, *answering), _way_in_6(mesh, naming, vxlan["forward"])
    return (
        *naming.link_sets(topology.named_links),
        *way_in,
        *(Chain(port.chain, port.rules) for port in ports),
        Chain("prerouting", (*kept, *onward, *rules), hook=_PUBLISHES["prerouting"]),
        Chain("output", (*kept, *rules), hook=_PUBLISHES["output"]),
        Chain(
            "input",
            (*answering, *vxlan["input"]),
            hook="type filter hook input priority filter",
        ),
        *(
            Chain(name, vxlan[name], f"type filter hook {hook} priority raw")
            for name, hook in (("sent", "output"), ("arrived", "prerouting"))
            if vxlan[name]
        ),
        *(_way_out_6(topology, naming, vxlan["forward"]) if topology.gateway_ipv6 else ()),
        *internal.chains(topology, naming, 6),
    )


def _way_in_6(mesh: HostRules, naming: Naming, guard: tuple[str, ...]) -> Iterator[Chain]:
    """Apart from the way out, which a host without IPv6 sandboxes does not have."""
    ingress = f'"{naming.ingress_link}"'
    yield mesh.refusals
    yield Chain("handshake", mesh.handshake)
    new = f"iifname {ingress} drop", f"oifname {ingress} ct status dnat accept"
    rules = *guard, *_KNOWN_PASS, *new, f"oifname {ingress} drop"
    yield Chain("mesh", rules, "type filter hook forward priority filter")


def _way_out_6(topology: Topology, naming: Naming, guard: tuple[str, ...]) -> Iterator[Chain]:
    gateway, inside = naming.gateway_links(topology.named_links), _inside(topology, 6)
    hidden = _inside(topology, 6, hidden=True)
    yield Chain(
        "spoofed",
        (
            # From there come sandboxes' own addresses, those of the link, and none (RFC 4862).
            f"iifname {gateway} ip6 saddr != {{ fe80::/10, :: }} ip6 saddr != {inside} drop",
            # The kernel ignores them there, but dhcpcd and its like read them for themselves.
            f"icmpv6 type nd-router-advert iifname {gateway} drop",
            f"udp dport {DHCP_CLIENT_PORTS[6]} iifname {gateway} drop",
        ),
        "type filter hook prerouting priority raw",
    )
    yield from antispoofing.chains(topology, 6, inside)
    opened = opening_rules(topology.openings, 6, gateway)
    yield Chain("inward", (*opened, *onward_passes(topology.redirects), "drop"))
    yield Chain(
        "forward",
        (
            *guard,
            f"iifname {gateway} {CLAMP} rt mtu",
            # A flow of UDP outlives its port, and another sandbox may have the address by then.
            f"meta l4proto udp oifname {gateway} ct direction original ct status dnat goto inward",
            "ct state established,related accept",
            f"{_UNKNOWN} ip6 saddr {hidden} oifname != {gateway} drop",
            f"iifname {gateway} jump {antispoofing.CHAIN}",
            f"oifname {gateway} goto inward",
        ),
        "type filter hook forward priority filter",
    )
    yield Chain(
        "postrouting",
        (
            *_chosen_sources(topology, 6, gateway),
            f"ip6 saddr {hidden} oifname != {gateway} masquerade",
        ),
        "type nat hook postrouting priority srcnat",
    )


def _chosen_sources(topology: Topology, version: int, gateway: str) -> Iterator[str]:
    """Return the rules for networks whose members leave under an address that was chosen."""
    family = FAMILY[version]
    for network in topology.networks:
        for source, subnet in product(network.sources, network.subnets):
            if source.version == subnet.version == version and version not in network.open:
                yield f"{family} saddr {subnet} oifname != {gateway} snat {family} to {source}"


def _inside(topology: Topology, version: int, *, hidden: bool = False) -> str:
    """The addresses that sandboxes have for the host: those on the gateway's link, and those on
    networks of this host alone, from which a program may send, too. Some are not to be *hidden*
    outside."""
    networks = (n for n in topology.networks if not (hidden and version in n.open))
    local = (network.subnets for network in networks if network.host_address)
    subnets = {topology.gateway, topology.gateway_ipv6, *(s for both in local for s in both)}
    found = sorted(str(subnet) for subnet in subnets if subnet and subnet.version == version)
    return f"{{ {', '.join(found)} }}" if len(found) > 1 else found[0]


def virtual_chains(topology: Topology) -> dict[NetworkId, dict[IPAddress, Chain | None]]:
    """Return one chain for every virtual IP, by network. VirtualChains divides the large ones."""
    chains: dict[NetworkId, dict[IPAddress, Chain | None]] = {n.id: {} for n in topology.networks}
    for vip in sorted(topology.virtual_ips, key=lambda vip: int(vip.address)):
        chains[vip.network][vip.address] = single_chain(topology, vip)
    return chains


def sandbox_ruleset(
    topology: Topology,
    sandbox: Sandbox,
    virtual: Mapping[NetworkId, Mapping[IPAddress, tuple[Chain, ...] | Chain | None]],
    overlay_mtu_bytes: int,
) -> tuple[Chain, ...]:
    """Return the table in the namespace of *sandbox*.

    *virtual* is from virtual_chains() or VirtualChains, *overlay_mtu_bytes* the ingress network's.
    """
    networks = tuple(attachment.network for attachment in sandbox.attachments)
    chains = {
        id_: {vip: (c,) if isinstance(c, Chain) else c or () for vip, c in virtual[id_].items()}
        for id_ in networks
    }
    return (
        *common_chains(chains, networks),
        *entry_chains(topology, sandbox, overlay_mtu_bytes),
        *gateway_resolver_chains(topology, sandbox),
    )


def common_chains(
    virtual: Virtual,
    networks: Iterable[NetworkId],
    version: int = 4,
) -> tuple[Chain, ...]:
    """Return what all sandboxes that are on *networks* have in their tables, or in those for
    IPv6."""
    vips = {
        vip: chains
        for network in networks
        for vip, chains in virtual[network].items()
        if vip.version == version
    }
    is_ipv4 = version == 4
    family = FAMILY[version]
    refuse, nobody = (_REFUSE, _NOBODY) if is_ipv4 else (_REFUSE_6, _NOBODY_6)
    resolver = (_RESOLVER,) if is_ipv4 else ()
    stranded = (f"{REFUSAL} ct mark {STRANDED_MARK:#x} drop",) if vips else ()
    return (
        refuse,
        *(chain for chains in vips.values() for chain in chains),
        Chain(
            "output",
            (f"{family} daddr vmap @output", *resolver),
            "type nat hook output priority -100",
            tuple(
                (str(vip), f"goto {chains[-1].name}" if chains else "goto nobody")
                for vip, chains in vips.items()
            ),
        ),
        nobody,
        Chain(
            "refused",
            # Only the client's packets: the refusal itself comes back this way, too.
            (
                f"{family} daddr {NOBODY if is_ipv4 else NOBODY_6} "
                f"ct direction original ct original {family} daddr vmap @refused",
                *stranded,
            ),
            "type filter hook input priority filter",
            tuple((str(vip), "goto refuse") for vip, chains in vips.items() if not chains),
        ),
    )


def gateway_resolver_chains(topology: Topology, sandbox: Sandbox) -> tuple[Chain, ...]:
    """Let a privileged sandbox, and the pods in it, find the resolver at its gateways.

    Pods cannot reach their node's loopback. So kind, k3d and k0s write a gateway into resolv.conf,
    and edit Docker's rules of iptables to match, which are not there. As with Docker, pods need
    route_localnet, which the node sets.
    """
    if not (sandbox.privileged and sandbox.gateway):
        return ()
    own = {attachment.network for attachment in sandbox.attachments}
    gateways = {
        topology.gateway_address,
        *(n.host_address for n in topology.networks if n.id in own),
    }
    # At one of its name servers the host really has one, and the resolver would ask itself.
    free = sorted(str(a) for a in gateways - {*sandbox.name_servers} if a and a.version == 4)
    if not free:
        return ()
    rule = f"ip daddr {{ {', '.join(free)} }} {_TO_RESOLVER}"
    # A neighbour that routes by this sandbox must not learn the names of its other networks.
    interfaces = sandbox.gateway.interface, *(a.interface for a in sandbox.attachments)
    links = ", ".join(f'"{name}"' for name in interfaces)
    return (
        Chain("own_names", (rule,), "type nat hook output priority -100"),
        Chain(
            "pod_names",
            (f"iifname != {{ {links} }} {rule}",),
            "type nat hook prerouting priority dstnat",
        ),
    )


def _port_maps(verdicts: Iterable[tuple[PortRange, str]]) -> tuple[str, ...]:
    """Return a map for each protocol, of the ports that need no rule of their own.

    Not one map by protocol and port: with a range in it, Linux 7.3 refuses what nft 1.0.6 sends.
    """
    elements = _by_protocol((port, f"{port.numbers} : {verdict}") for port, verdict in verdicts)
    return tuple(f"{name} dport vmap {some}" for name, some in elements)


def _missed(ports: Iterable[PortRange]) -> tuple[str, ...]:
    """Return the rules for a packet that finds _port_maps() empty, as another port comes or goes.

    Sets are not emptied. Its client sends it again, where the host would have refused it.
    """
    numbers = _by_protocol((port, port.numbers) for port in ports)
    return tuple(f"{name} dport {some} drop" for name, some in numbers)


def _by_protocol(elements: Iterable[tuple[PortRange, str]]) -> list[tuple[str, str]]:
    """Return each protocol with its *elements* in braces, of the ports that need no own rule."""
    found: dict[str, list[str]] = {}
    for port, element in elements:
        if not port.match:
            found.setdefault(port.protocol, []).append(element)
    return [(name, f"{{ {', '.join(some)} }}") for name, some in found.items()]


#: The kernel drops what comes from the wire for a loopback address, but only after translation.
#: By loopback0, Windows reaches the loopback of its Linux (WSL).
_NOT_LOOPBACK = 'ip daddr 127.0.0.0/8 iifname != "loopback0" return'
#: Such as the end of a connection that is forgotten. It would leave untranslated, and some mobile
#: carriers hang up on a packet from an address that they have not given.
_UNKNOWN = "ct state invalid meta l4proto tcp"
_KNOWN_PASS = "tcp flags & (syn | rst) != 0 jump handshake", "ct state established,related accept"
_REFUSE = Chain(
    "refuse",
    ("meta l4proto tcp reject with tcp reset", "reject with icmp type port-unreachable"),
)
#: Sent to loopback, to be refused there: refused on the way out, a datagram fails with "operation
#: not permitted" instead of "connection refused".
_NOBODY = Chain("nobody", (f"dnat ip to {NOBODY}",))
_REFUSE_6 = Chain("refuse", (_REFUSE.rules[0], "reject with icmpv6 type port-unreachable"))
_NOBODY_6 = Chain("nobody", (f"dnat ip6 to {NOBODY_6}",))
_TO_RESOLVER = (
    f"meta l4proto {{ tcp, udp }} th dport 53 dnat ip to {RESOLVER_ADDRESS}:{RESOLVER_PORT}"
)
_RESOLVER = f"ip daddr {RESOLVER_ADDRESS} {_TO_RESOLVER}"
