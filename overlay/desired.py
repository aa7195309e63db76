"""From the topology to the kernel objects that it asks for. Pure.

On one host, with one network 'shop' and one task on it:

    host's namespace        overlay@shop                      the task's namespace
    eth0      the underlay  vx0       VXLAN, UDP in the host's    lo
                            br0
                            p-<task>  ------------------------  eth0  in 'shop'
                            gateway@
    swl-gw    ------------  host
              NAT           br0
                            p-<task>  ------------------------  gw0   default route

and, for published ports, `swl-ingress` in the host's namespace, on the bridge of the ingress
network. The bridges have namespaces of their own, so that in the host's there are two interfaces
of ours, however many tasks, and no bridge-nf-call-iptables, firewall or udev rule of the host
applies to our frames. Only a network of this host alone adds one (hostlinks.py).

Nothing learns and nothing floods. A frame for a local MAC leaves through the port that the
bridge's static table names. Any other unicast frame goes to vx0 only (no other port floods),
and vx0 knows the VTEP of the MAC or drops it. ARP requests reach the local ports and vx0, which
answers them itself for every endpoint elsewhere; none crosses the underlay. On a network for
multicast vx0 passes them on instead, so that addresses which members add themselves are found.

Members of all networks share the gateway's link and the ingress network. There the neighbours are
set, in the host and in sandboxes: by ARP any member could have another's packets sent to itself.
So only a sandbox that may add addresses needs broadcasts there. The others get none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_network

from overlay import contacts, egress, hostlinks, internal, lans, naming, notransit
from overlay import links as wiring
from overlay.egress import MAIN_TABLE
from overlay.fastpath import shortcuts_for
from overlay.loadbalancer import BackendSubset, VirtualChains
from overlay.memo import LINKS, RULES, Memo, Part, Parts, together
from overlay.mesh import entry_chains, return_paths
from overlay.naming import Naming
from overlay.portconflicts import Care
from overlay.resources import (
    EVERYBODY,
    HOST,
    FdbEntry,
    InterfaceAddress,
    LinkSettings,
    Namespace,
    Neighbour,
    Passage,
    PortSettings,
    Resource,
    Route,
    Ruleset,
    Shaper,
    Sublink,
    Sysctl,
    Vxlan,
)
from overlay.rulesets import (
    bridge_ruleset,
    common_chains,
    gateway_resolver_chains,
    host_ruleset,
    host_ruleset_6,
    not_a_router,
)
from overlay.tables import Chain
from overlay.topology import (
    ETHERNET_MTU_BYTES,
    IPV6_MTU_BYTES_MIN,
    VXLAN_OVERHEAD_BYTES,
    WIREGUARD_OVERHEAD_BYTES,
    Attachment,
    IPAddress,
    IPNetwork,
    Network,
    NetworkId,
    Sandbox,
    Topology,
)
from overlay.underlay import lan_chains

#: The routing table that is asked before the main one (RT_TABLE_LOCAL). Programs that read routes,
#: or add one for multicast themselves, do not meet ours there.
LOCAL_TABLE = 255
MULTICAST, BROADCAST = ip_network("224.0.0.0/4"), ip_network("255.255.255.255/32")
#: In halves, which come before the route for the whole that each interface has.
MULTICAST_6 = ip_network("ff00::/9"), ip_network("ff80::/9")
#: The host's switch for forwarding IPv6; kernel.py sees to what else it changes.
FORWARDING_6 = "ipv6/conf/all/forwarding"
FORWARDING = {4: "ipv4/ip_forward", 6: FORWARDING_6}


def desired(topology: Topology, names: Naming, underlay_mtu_bytes: int) -> frozenset[Resource]:
    """Return everything that must exist on this host, and nothing else of ours may."""
    return together(Designer(names).design(topology, underlay_mtu_bytes))


class Designer:
    """Keeps its last result, and works out again only the parts whose input has changed.

    One topology is much like the one before: a task more, among hundreds.
    """

    def __init__(self, names: Naming) -> None:
        self._names = names
        self._drafts = Memo()
        self._last: tuple[object, Parts] | None = None
        #: What the kernel can do about connections that clash; to be set before the first design.
        self.care = Care.SAME_PORTS
        #: Whether its NAT undoes a wrong choice of tcp_early_demux (modules.UNDOES_EARLY_DEMUX).
        self.undoes_early_demux = False
        #: Whether it can take frames past the bridges (fastpath.py).
        self.has_shortcuts = False
        #: Whether the host has a firewall, which may ask for the state of VXLAN's packets.
        self.tracks_vxlan = True
        #: Whether its kernel can copy packets (defaultbridge.py); None: not needed so far.
        self.can_copy: bool | None = None
        #: By version of IP that the host forwards for us: the interfaces that did before;
        #: None if all did.
        self.routed: Mapping[int, Sequence[str] | None] = {}
        #: Whether its kernel has nftables for bridges.
        self.filters_bridges = False

    def design(self, topology: Topology, underlay_mtu_bytes: int) -> Parts:
        """Return everything that must exist on this host."""
        kernel = self.care, self.undoes_early_demux, self.has_shortcuts, self.tracks_vxlan
        basis = topology, underlay_mtu_bytes, kernel, self.can_copy, self.routed
        if self._last is None or self._last[0] != basis:
            self._last = None  # if this fails, the drafts have gone on without it
            self._last = basis, self._design(topology, underlay_mtu_bytes)
        return self._last[1]

    def _design(self, topology: Topology, underlay_mtu_bytes: int) -> Parts:
        drafts = self._drafts
        drafts.turn()
        builder = _Builder(
            topology,
            self._names,
            underlay_mtu_bytes,
            drafts,
            self.care,
            self.undoes_early_demux,
            self.tracks_vxlan,
            bool(self.can_copy),
            self.routed,
            self.filters_bridges,
        )
        finish = partial(_with_shortcuts, topology) if self.has_shortcuts else _resources
        return {
            part: drafts.make(part, basis, partial(finish, make))
            for part, basis, make in builder.parts()
        }


def _resources(make: Callable[[], Iterator[Resource]]) -> frozenset[Resource]:
    return frozenset(make())


def _with_shortcuts(
    topology: Topology, make: Callable[[], Iterator[Resource]]
) -> frozenset[Resource]:
    found = list(make())
    return frozenset([*found, *shortcuts_for(found, topology.local_macs)])


def overlay_mtu_bytes(underlay_mtu_bytes: int, network: Network | None = None) -> int:
    """Return the MTU of an overlay network: what fits into the underlay, or less if asked."""
    stays_here = network is not None and not network.vni
    fits = underlay_mtu_bytes - (0 if stays_here else VXLAN_OVERHEAD_BYTES)
    if network is not None and network.encrypted:
        fits -= WIREGUARD_OVERHEAD_BYTES
    if network is not None and any(subnet.version == 6 for subnet in network.subnets):
        fits = max(fits, IPV6_MTU_BYTES_MIN)  # fragments on the underlay are better than no IPv6
    if network is None or network.mtu_bytes is None:
        return fits
    return min(fits, network.mtu_bytes)


class _Builder:
    def __init__(
        self,
        topology: Topology,
        names: Naming,
        underlay_mtu_bytes: int,
        drafts: Memo,
        care: Care,
        undoes_early_demux: bool,
        tracks_vxlan: bool,
        can_copy: bool,
        routed: Mapping[int, Sequence[str] | None],
        filters_bridges: bool,
    ) -> None:
        self._topology = topology
        self._care = care
        self._undoes_early_demux = undoes_early_demux
        self._tracks_vxlan, self._can_copy = tracks_vxlan, can_copy
        self._routed, self._filters_bridges = routed, filters_bridges
        self._names = names
        self._underlay_mtu_bytes = underlay_mtu_bytes
        least_bytes = IPV6_MTU_BYTES_MIN if topology.gateway_ipv6 else 0
        self._gateway_mtu_bytes = max(underlay_mtu_bytes, least_bytes)
        self._drafts, self._same = drafts, drafts.same
        self._networks = {n.id: drafts.same(("definition", n.id), n) for n in topology.networks}
        self._virtual = VirtualChains(topology, drafts)
        self._common_chains: dict[tuple[object, ...], tuple[Chain, ...]] = {}
        ingress = self._networks[topology.ingress.network] if topology.ingress else None
        self._ingress_mtu_bytes = overlay_mtu_bytes(underlay_mtu_bytes, ingress)
        # One endpoint for each address: where the store has two for a moment, the later one is
        # right, and two entries of one key would never converge.
        self._macs: dict[NetworkId, dict[IPAddress, str]] = {n.id: {} for n in topology.networks}
        for endpoint in topology.endpoints:
            self._macs[endpoint.network][endpoint.address] = endpoint.mac
        if topology.ingress:
            # A host's ingress address is an endpoint like a task's.
            gateways = {gateway.address: gateway.mac for gateway in topology.ingress.gateways}
            self._macs[topology.ingress.network] |= gateways

    def parts(self) -> Iterator[tuple[Part, object, Callable[[], Iterator[Resource]]]]:
        """Return each part with what it depends on (None: on much) and how it is made."""
        topology = self._topology
        yield ("host", ""), None, self._host
        if any(network.encrypted for network in topology.networks):
            yield ("tunnel", ""), (), _tunnel
        for network in topology.networks:
            # An overlay depends on much; a host may have hundreds of bridges, which do not.
            here = self._networks[network.id], topology.attachments[network.id]
            basis: object = None if network.vni else (here, self._underlay_mtu_bytes)
            yield ("network", network.id), basis, partial(self._network, network)
        gateways = topology.gateway, topology.gateway_ipv6
        common = gateways, topology.ingress, topology.underlay, self._underlay_mtu_bytes
        common = self._same("common", common)
        for sandbox in topology.sandboxes:
            networks = tuple(attachment.network for attachment in sandbox.attachments)
            definitions = tuple(self._networks[network] for network in networks)
            answers_lan = lans.has_host_ports(topology, sandbox, self._networks)
            basis = common, sandbox, definitions, answers_lan
            yield (LINKS, sandbox.id), basis, partial(self._sandbox, sandbox)
            circles = self._virtual.circles_of(sandbox)
            chains, chains_6 = self._chains_on(networks, circles), None
            if any(attachment.has_ipv6 for attachment in sandbox.attachments):
                chains_6 = self._chains_on(networks, circles, version=6)
            rules = partial(self._rules, sandbox, chains, chains_6)
            yield (RULES, sandbox.id), (basis, chains, chains_6), rules

    def _host(self) -> Iterator[Resource]:
        topology, names = self._topology, self._names
        ingress = self._networks[topology.ingress.network] if topology.ingress else None
        mtu_bytes = self._ingress_mtu_bytes
        yield Sysctl(HOST, FORWARDING[4], "1")
        yield from wiring.tracking(HOST)
        named = tuple(link for link in topology.named_links if not names.is_own(link))
        yield Passage(HOST, names.links, named)
        tracks = self._tracks_vxlan
        chains = host_ruleset(
            topology,
            names,
            mtu_bytes,
            tracks_vxlan=tracks,
            drafts=self._drafts,
            can_copy=self._can_copy,
        )
        apart, apart_6 = (not_a_router(topology, names, v, self._routed.get(v)) for v in (4, 6))
        yield Ruleset(HOST, names.table, (*chains, *apart))
        gateway_ipv6 = topology.gateway_ipv6
        if topology.forwards_ipv6:
            yield Sysctl(HOST, FORWARDING_6, "1")
        # The switch stays on when the last IPv6 sandbox has gone.
        has_ipv6 = topology.forwards_ipv6 or apart_6 or internal.has_ipv6(topology)
        if topology.redirects or has_ipv6 or topology.underlay.address.version == 6:
            chains = host_ruleset_6(topology, names, mtu_bytes, tracks_vxlan=tracks)
            yield Ruleset(HOST, names.table_6, (*chains, *apart_6))
        yield from wiring.bridge_in(naming.GATEWAY_NAMESPACE, self._gateway_mtu_bytes)
        mac = naming.derived_mac(HOST, names.gateway_link)
        link = names.gateway_link
        yield from self._own_link(
            naming.GATEWAY_NAMESPACE,
            link,
            mac,
            self._gateway_mtu_bytes,
            has_ipv6=gateway_ipv6 is not None,
        )
        yield wiring.answers_all(HOST, link)
        for subnet in filter(None, (topology.gateway, gateway_ipv6)):
            yield wiring.host_address(link, subnet[1], subnet.prefixlen)
        yield from self._ways_to_local_networks()
        yield from self._uplinks(mac)
        yield from wiring.shared_link(topology.sandboxes, mac, self._gateway_mtu_bytes)
        vlans = {network.parent: network.vlan for network in topology.networks if network.vlan}
        for parent, vlan in vlans.items():
            yield Sublink(HOST, parent, parent.rpartition(".")[0], "vlan", str(vlan))
            usual = min(self._underlay_mtu_bytes, ETHERNET_MTU_BYTES)
            yield LinkSettings(namespace=HOST, name=parent, mac="", mtu_bytes=usual)
        own = topology.own_ingress
        if ingress and own:
            overlay = naming.overlay_namespace(ingress.id)
            link, versions = names.ingress_link, (4, 6) if topology.enters_by_ipv6 else (4,)
            yield from self._own_link(overlay, link, own.mac, mtu_bytes, has_ipv6=6 in versions)
            for version in versions:
                length = topology.ingress_subnets[version].prefixlen
                yield wiring.host_address(link, topology.ingress_address(own, version), length)
            for address, mac in self._on_ingress(ingress).items():
                if address.version in versions and address != own.address:
                    yield Neighbour(HOST, link, address, mac)

    def _on_ingress(self, ingress: Network) -> dict[IPAddress, str]:
        """The MACs there. A sandbox of this host has its own, whatever the store says."""
        here = (a for sandbox in self._topology.sandboxes for a in sandbox.attachments)
        own = {one: a.mac for a in here if a.network == ingress.id for one in a.addresses.values()}
        return self._macs[ingress.id] | own

    def _ways_to_local_networks(self) -> Iterator[Resource]:
        """The host reaches containers on its local networks, and they reach its address there.

        Both by way of the gateway's link: one interface is enough for all networks.
        """
        link = self._names.gateway_link
        for network in self._topology.networks:
            for address in egress.shared_addresses(network):
                if address.version == 4 or self._topology.gateway_ipv6:  # else the link has none
                    yield wiring.host_address(link, address, address.max_prefixlen)
                if address.version == 4:  # Docker takes a subnet for free unless a route is in it
                    yield Route(HOST, MAIN_TABLE, ip_network(address), IPv4Address(0), link)
        for sandbox in self._topology.sandboxes:
            if (gateway := sandbox.gateway) is None:
                continue
            for attachment in sandbox.attachments:
                if not egress.shared_addresses(self._networks[attachment.network]):
                    continue
                by = {4: gateway.address, 6: gateway.address_ipv6}
                for address in filter(None, (attachment.address, attachment.address_ipv6)):
                    if router := by[address.version]:
                        to = ip_network(address.packed)  # an address would be printed and parsed
                        yield Route(HOST, MAIN_TABLE, to, router, link)

    def _uplinks(self, host_mac: str) -> Iterator[Resource]:
        """A sandbox that sets its own routes may send to its network's gateway by that network.

        Not where a member has no way out: a kernel that cannot lock ports would give it one.
        """
        sandboxes = self._topology.sandboxes
        if not any(sandbox.manages_itself for sandbox in sandboxes):
            return
        shut = {a.network for s in sandboxes if not s.gateway for a in s.attachments}
        # A bridge has one port for a MAC, and users may give the same on several networks.
        taken = {host_mac, *(sandbox.gateway.mac for sandbox in sandboxes if sandbox.gateway)}
        members: dict[NetworkId, list[str]] = {}
        for a in (a for s in sandboxes if s.manages_itself for a in s.attachments):
            on = self._networks[a.network]
            is_local = on.host_address and not on.link and a.network not in shut
            if is_local and a.mac not in taken:
                taken.add(a.mac)
                members.setdefault(a.network, []).append(a.mac)
        for network, macs in members.items():
            own = overlay_mtu_bytes(self._underlay_mtu_bytes, self._networks[network])
            yield from wiring.uplink(network, macs, host_mac, (own, self._gateway_mtu_bytes))

    def _network(self, network: Network) -> Iterator[Resource]:
        if network.parent:
            return  # its wire is the parent's
        namespace = naming.overlay_namespace(network.id)
        mtu_bytes = overlay_mtu_bytes(self._underlay_mtu_bytes, network)
        underlay = self._topology.underlay
        yield from wiring.bridge_in(namespace, mtu_bytes)
        link = [*hostlinks.host_link(self._topology, network, self._names, MAIN_TABLE, mtu_bytes)]
        if link:
            yield from (*link, *self._bridge_rules(namespace))
        if not network.vni:
            return  # a network of this host alone: a bridge, and nothing that leaves it
        device, local = naming.VXLAN, underlay.local_address or underlay.address
        if network.encrypted:
            # The tunnel's route says from which of its addresses packets come.
            device, local = naming.ENCRYPTED_VXLAN, IPv4Address(0)
        proxy = not self._topology.floods_arp(network)
        sums = network.encrypted or underlay.keeps_checksums
        yield Vxlan(
            namespace, device, network.vni, local, underlay.port, proxy=proxy, checksums=sums
        )
        yield wiring.settings(namespace, device, mtu_bytes, naming.BRIDGE)
        yield PortSettings(
            namespace=namespace, name=device, learning=False, flood=True, locked=False
        )
        if proxy and any(subnet.version == 6 for subnet in network.subnets):
            # Only so it answers for IPv6 neighbours. It needs no address of its own.
            yield wiring.sysctl_of(namespace, device, "ipv6", "addr_gen_mode", "1")
            yield wiring.sysctl_of(namespace, device, "ipv6", "disable_ipv6", "0")
        remote: dict[str, IPAddress] = {}
        for address, mac in self._macs[network.id].items():
            # vtep_of has the last word: an endpoint that moved here is not elsewhere as well.
            vtep = self._topology.vtep_of[network.id, address]
            if vtep == underlay.address:
                continue
            if network.encrypted:
                if vtep not in self._topology.tunnels:
                    continue  # its key is not known: nothing can be sent there
                vtep = self._topology.tunnels[vtep]
            remote[mac] = vtep
            if proxy:
                yield Neighbour(namespace, device, address, mac)
        for mac, vtep in remote.items():
            yield FdbEntry(namespace, device, mac, vtep)
        if network.multicast:
            for vtep in set(remote.values()):
                yield FdbEntry(namespace, device, EVERYBODY, vtep)

    def _sandbox(self, sandbox: Sandbox) -> Iterator[Resource]:
        """What its user sets of an interface comes after ours, and takes its place."""
        yield from {one.key: one for one in self._interfaces(sandbox)}.values()

    def _interfaces(self, sandbox: Sandbox) -> Iterator[Resource]:
        topology, namespace = self._topology, str(sandbox.id)
        port = naming.sandbox_port(sandbox.id)
        yield Namespace(namespace)
        yield Sysctl(namespace, "ipv4/conf/all/rp_filter", "0")
        if sandbox.attachments:
            yield from wiring.tracking(namespace)
        yield LinkSettings(namespace=namespace, name="lo", mac="00:00:00:00:00:00", mtu_bytes=65536)
        for attachment in sandbox.attachments:
            network, interface = self._networks[attachment.network], attachment.interface
            if network.parent:
                yield from self._on_wire(sandbox, network, attachment)
                continue
            bridge = naming.overlay_namespace(network.id)
            mtu_bytes = overlay_mtu_bytes(self._underlay_mtu_bytes, network)
            is_ingress = topology.ingress and network.id == topology.ingress.network
            yield from wiring.shapers(sandbox, bridge, port, interface)
            yield from wiring.pair(
                bridge,
                port,
                namespace,
                interface,
                attachment.mac,
                mtu_bytes,
                isolated=network.apart,
                has_ipv6=attachment.has_ipv6,
                broadcast=sandbox.manages_itself or not is_ingress,
            )
            if network.more_subnets:
                yield wiring.answers_all(namespace, interface)
            yield from wiring.own_settings(namespace, attachment, mtu_bytes)
            for own_address in attachment.addresses.values():
                home, on_link = network.subnet_of(own_address), type(own_address)(0)
                yield InterfaceAddress(namespace, interface, own_address, home.prefixlen)
                for part in network.subnets:
                    if part.version == home.version and part != home:
                        yield Route(namespace, MAIN_TABLE, part, on_link, interface)
            if network.multicast and network == self._first_for_multicast(sandbox):
                # By the way out, which programs would take else, nobody hears them.
                for group in MULTICAST, BROADCAST:
                    yield Route(namespace, LOCAL_TABLE, group, IPv4Address(0), interface)
                for group in MULTICAST_6 if attachment.has_ipv6 else ():
                    yield Route(namespace, LOCAL_TABLE, group, IPv6Address(0), interface)
            if is_ingress:
                yield from return_paths(topology, namespace, attachment)
                if self._care and not self._undoes_early_demux:
                    # It finds a socket before a connection gets its other port. Linux 6.1 then
                    # leaves the packet with the socket of the first connection. Without it each
                    # packet costs a look at the routes.
                    yield Sysctl(namespace, "ipv4/tcp_early_demux", "0")
        for version in topology.ingress_subnets:
            if way_in := self._only_way_in(sandbox, version):
                yield internal.route_to_clients(namespace, MAIN_TABLE, *way_in)
        if lans.has_host_ports(topology, sandbox, self._networks):
            yield from lans.way_back(topology, sandbox, self._networks)
        mtu_bytes = self._gateway_mtu_bytes
        yield from egress.resources(topology, sandbox, self._networks, self._names, mtu_bytes)

    def _only_way_in(self, sandbox: Sandbox, version: int) -> tuple[str, IPNetwork] | None:
        """Its interface on the ingress network and the subnet there, if it has no way out."""
        ingress = self._topology.ingress
        if ingress is None or sandbox.gateway or lans.way_out(sandbox, self._networks, version):
            return None
        there = (a for a in sandbox.attachments if a.network == ingress.network)
        links = (a.interface for a in there if version in a.addresses)
        return next(((link, self._topology.ingress_subnets[version]) for link in links), None)

    def _first_for_multicast(self, sandbox: Sandbox) -> Network | None:
        networks = (self._networks[attachment.network] for attachment in sandbox.attachments)
        return next((network for network in networks if network.multicast), None)

    def _on_wire(
        self, sandbox: Sandbox, network: Network, attachment: Attachment
    ) -> Iterator[Resource]:
        """An interface on the network outside, beside the host's own."""
        namespace, interface = str(sandbox.id), attachment.interface
        mtu_bytes = network.mtu_bytes or min(self._underlay_mtu_bytes, ETHERNET_MTU_BYTES)
        yield Sublink(
            namespace, interface, network.parent, network.wire, network.mode, network.flag
        )
        mac = attachment.mac if network.wire != "ipvlan" else ""
        yield LinkSettings(namespace=namespace, name=interface, mac=mac, mtu_bytes=mtu_bytes)
        yield from wiring.ipv6_of(namespace, interface, attachment.has_ipv6)
        yield from wiring.own_settings(namespace, attachment, mtu_bytes)
        if sandbox.bytes_out:
            yield Shaper(namespace, interface, sandbox.bytes_out)
        for address in attachment.addresses.values():
            length = network.subnet_of(address).prefixlen
            yield InterfaceAddress(namespace, interface, address, length)
        for version in (4, 6):
            if attachment == lans.way_out(sandbox, self._networks, version):
                router = lans.router_of(network, version)
                assert router is not None
                if not router.is_unspecified:
                    router = network.other_router(attachment.addresses[version]) or router
                everything = ip_network((bytes(len(router.packed)), 0))
                yield Route(namespace, MAIN_TABLE, everything, router, interface)

    def _rules(
        self, sandbox: Sandbox, common: tuple[Chain, ...], common_6: tuple[Chain, ...] | None
    ) -> Iterator[Resource]:
        own = self._mesh_chains(sandbox, 4)
        own += gateway_resolver_chains(self._topology, sandbox)
        own += notransit.chains(self._topology, sandbox)
        own += lans.chains(self._topology, sandbox, self._networks)
        own += lan_chains(self._topology, sandbox, 4)
        subnets = [s for a in sandbox.attachments for s in self._networks[a.network].subnets]
        own += contacts.chains(subnets, 4)
        yield Ruleset(str(sandbox.id), self._names.table, (*common, *own))
        if common_6 is not None:
            common_6 += lan_chains(self._topology, sandbox, 6) + contacts.chains(subnets, 6)
            own = self._mesh_chains(sandbox, 6)
            yield Ruleset(str(sandbox.id), self._names.table_6, (*common_6, *own))

    def _mesh_chains(self, sandbox: Sandbox, version: int) -> list[Chain]:
        mtu_bytes = self._ingress_mtu_bytes
        chains = entry_chains(self._topology, sandbox, mtu_bytes, care=self._care, version=version)
        if way_in := self._only_way_in(sandbox, version):
            chains.append(internal.answers_only(*way_in))
        return chains

    def _chains_on(
        self, networks: tuple[NetworkId, ...], circles: tuple[BackendSubset, ...], version: int = 4
    ) -> tuple[Chain, ...]:
        """Return the chains that all sandboxes on *networks* and in *circles* have."""
        key = networks, circles, version
        if key not in self._common_chains:
            chains = common_chains(self._virtual.within(circles), networks, version)
            chains = tuple(self._same(("chain", key, chain.name), chain) for chain in chains)
            self._common_chains[key] = self._same(("chains", key), chains)
        return self._common_chains[key]

    def _own_link(
        self, bridge: str, link: str, mac: str, mtu_bytes: int, *, has_ipv6: bool = False
    ) -> Iterator[Resource]:
        """The host's own interface on the bridge in the namespace *bridge*."""
        yield from wiring.pair(
            bridge, naming.HOST_PORT, HOST, link, mac, mtu_bytes, has_ipv6=has_ipv6
        )
        yield from self._bridge_rules(bridge)
        yield wiring.forwards(link)
        yield wiring.answers_loopback(HOST, link)
        if has_ipv6:
            yield wiring.sends_from_own(link)

    def _bridge_rules(self, bridge: str) -> Iterator[Resource]:
        if self._filters_bridges:
            yield Ruleset(bridge, self._names.bridge_table, bridge_ruleset())


def _tunnel() -> Iterator[Resource]:
    """Where encrypted networks send: a namespace with no way out but what tunnel.py makes there."""
    yield Namespace(naming.TUNNEL_NAMESPACE)
    yield Sysctl(naming.TUNNEL_NAMESPACE, "ipv4/ip_forward", "0")
    # While a host changes its key, packets come by one device and answers go by the other.
    for name in ("all", "default"):
        yield Sysctl(naming.TUNNEL_NAMESPACE, f"ipv4/conf/{name}/rp_filter", "0")
