"""`net check`: finds out whether this host reaches all that it should, and where a path ends.

The daemon sends what a container would send, from a namespace that is on the network: echo
requests to every endpoint and virtual IP, a question for every name, a connection to every
published port of every node. What has no answer is looked at hop by hop: the other host itself,
the port that carries the networks, the size of packets, the key, the container. Before that, this
host's forwarding entries and neighbours are read by pyroute2 (overlay/crosscheck.py).

Bridges, LANs and the ports of this host alone are tried by local.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path

import trio

from overlay import NotConverged, resources, views
from overlay.desired import overlay_mtu_bytes
from overlay.dns import Kind as Question
from overlay.dockeruser import shut_to_ipv6
from overlay.hostaddresses import read_ipv6_beside
from overlay.naming import overlay_namespace
from overlay.nftables import open_nft
from overlay.publishing import runs, span
from overlay.resources import FdbEntry, LinkSettings, Neighbour, PortEntry, Resource, Vxlan
from overlay.topology import IPAddress, Network, Protocol, Topology
from overlay.tunnel import MISSING
from overlay.underlay import OVERHEAD_BYTES
from swarmlet.cluster.session import EndpointView, Kind, NetworkView, NodeView
from swarmlet.engine.records import DEFAULT_NETWORK, ContainerRecord
from swarmlet.model import nat_tunnel_port, tunnel_port
from swarmlet.network.check.local import LocalCheck, default_bridge, segments
from swarmlet.network.check.probes import (
    AT_ONCE,
    DISCARD_PORT,
    HOST,
    REFUSED,
    SILENT,
    STALLED,
    Checked,
    Fault,
    connect,
    in_short,
    loses_checksums,
    misrouted,
    ping,
    resolves,
)
from swarmlet.network.controller import HostNetwork
from swarmlet.network.encryption import BEGINS
from swarmlet.network.helper import HelperFailed, run_helper
from swarmlet.network.host import NAMING
from swarmlet.network.interfaces import is_unplugged, source_toward, way_to
from swarmlet.network.natpeers import is_in_nat_tunnel, needs_nat_tunnel, place_of

# What `net check` can tell of IPv6 without sending anything.


async def notes_on_ipv6(
    host: HostNetwork, topology: Topology, networks: Iterable[Network]
) -> list[str]:
    """What is in the way of the mesh's IPv6 clients, as far as this host can see."""
    ingress = topology.ingress
    if not (ingress and any(n.id == ingress.network and n.subnet_ipv6 for n in networks)):
        return []
    if overlap := host.observer.overlap:
        return [
            f"IPv6 clients are proxied: the ingress network overlaps this host's {overlap}; "
            "make it again with another subnet"
        ]
    chains: list[str] = []
    if topology.enters_by_ipv6:
        with suppress(OSError):  # the check of the kernel has said so
            chains = await trio.to_thread.run_sync(lambda: shut_to_ipv6(open_nft(), NAMING.links))
    return [
        f"IPv6 clients may not reach published ports: {chain} drops by default; "
        f"let it forward from and to {NAMING.ingress_link}"
        for chain in chains
    ]


#: What a frame meets at its network's bridge, and what that hop is called.
HOPS: Mapping[type[Resource], str] = {
    Vxlan: "interface",
    LinkSettings: "interface",
    FdbEntry: "forwarding entry",
    PortEntry: "forwarding entry",
    Neighbour: "ARP",
}
#: Nobody's (RFC 3849), so the default route leads there. Nothing is sent to it.
FAR_AWAY = ip_address("2001:db8:ffff::1")
NOT_READY = "not ready, so perhaps not running"
MEDDLING = "another program changes the host's network"


class NetCheck:
    """One look from this host; *only* is the name or id of one network, or ""."""

    def __init__(
        self, host: HostNetwork, topology: Topology, only: str, records: Collection[ContainerRecord]
    ) -> None:
        self._records = records
        self._host = host
        self._topology = topology
        nodes = host.assignment.all(Kind.NODE, NodeView)
        self._nodes = {
            place_of(node, topology.underlay.address): node for node in nodes if node.address
        }
        self._own = str(topology.underlay.address)
        self._networks = [n for n in topology.networks if not only or only in (n.name, n.id)]
        of_swarm = {str(view.id) for view in host.assignment.all(Kind.NETWORK, NetworkView)}
        if only and of_swarm.isdisjoint(network.id for network in self._networks):
            self._nodes = {}  # no other host has a part in it
        self._only = only
        self._turns = trio.CapacityLimiter(AT_ONCE)
        self._ways = 0
        self._faults: list[Fault] = []
        self._notes: list[str] = []
        self._silent: dict[str, str] = {}  # hosts whose daemons do not answer, and how
        self._undialled: set[str] = set()  # hosts that answer, but not by the NAT tunnel
        self._misrouted: set[IPAddress] = set()  # this host's addresses that no route sends from
        self._unready: list[EndpointView] = []  # perhaps without interfaces, as during a pull
        self._unheard: set[str] = set()

    async def run(self, attached: Collection[str] = ()) -> Checked:
        await self._check_kernel()
        self._check_routes()
        self._check_tunnels()
        hosts = [partial(self._check_host, vtep, node) for vtep, node in self._nodes.items()]
        await self._at_once(hosts)
        ways, of_hosts = self._ways, self._faults
        for _ in range(2):
            self._ways, self._faults = ways, []
            told = self._host.assignment.all(Kind.ENDPOINT, EndpointView)
            self._unready = [e for e in told if not (e.ready or e.opening or e.task in attached)]
            local = LocalCheck(self._host, self._topology, self._records, self._at_once)
            await self._check_networks(local)
            self._faults += local.faults
            now = self._host.topology
            if not self._faults or now is None or now is self._topology:
                break
            # The container that asked, or one that was asked, may have ended meanwhile.
            self._topology = now
        once = dict.fromkeys(self._faults)  # a container may have an address of each version
        in_order = sorted(once, key=lambda f: (not f.network, f.network, f.to))
        of_ipv6 = await notes_on_ipv6(self._host, self._topology, self._networks)
        notes = *dict.fromkeys(self._notes), *sorted(local.notes), *of_ipv6
        here = self._sandboxes().intersection(e.task for e in self._unready)
        tasks = tuple(sorted(self._unheard)), tuple(sorted(here))
        return Checked(self._ways, (*of_hosts, *in_order), notes, self._own_ipv6(), *tasks)

    def _own_ipv6(self) -> IPAddress | None:
        """None unless the mesh is made for IPv6 clients: else a firewall may be meant so."""
        topology, underlay = self._topology, self._topology.underlay
        if self._only or 6 not in topology.ingress_subnets or underlay.address.version == 6:
            return None
        with suppress(OSError):
            return read_ipv6_beside(underlay.local_address or underlay.address) or source_toward(
                FAR_AWAY
            )
        return None

    async def run_by_ipv6(self, address: IPAddress) -> Checked:
        ports = self._mesh_ports()
        failures: dict[int, str] = {}

        async def ask(port: int) -> None:
            if failure := await connect(str(address), port, lines=2):
                failures[port] = failure

        await self._at_once(partial(ask, port) for port in ports)
        if ports and len(failures) == len(ports) and not await ping(HOST, address):
            # Nodes need no IPv6 between them.
            return Checked(0, (), (f"{address} answers neither at published ports nor to pings",))
        advice = (
            f"if it works over IPv4, let the firewall there forward IPv6 from and to "
            f"{NAMING.ingress_link}, and take in what is redirected (`ct status dnat accept`)"
        )
        for port, failure in sorted(failures.items()):
            self._fault("", f"[{address}]:{port}", "published port", f"{failure}: {advice}")
        return Checked(self._ways, tuple(self._faults))

    async def _check_networks(self, local: LocalCheck) -> None:
        """Side by side: a broken hop that they share costs its seconds once."""
        async with trio.open_nursery() as nursery:
            for network in self._networks:
                if network.vni:
                    nursery.start_soon(self._check_network, network, local)
                    continue
                for segment in segments(self._topology, network, self._silent):
                    nursery.start_soon(local.check_segment, segment)
                if source := self._source_on(network, local.on_their_own):
                    nursery.start_soon(self._at_once, self._name_checks(network, source, set()))
            if self._only in ("", DEFAULT_NETWORK):
                nursery.start_soon(local.check_segment, default_bridge(self._topology))
            nursery.start_soon(local.check_ports, self._sandboxes())
            if not self._only:
                await self._at_once(self._port_checks())

    def _sandboxes(self) -> set[str]:
        """Those on the networks that are asked for."""
        if self._only == DEFAULT_NETWORK:
            return {member.sandbox for member in default_bridge(self._topology).members}
        asked = {network.id for network in self._networks}
        return {
            sandbox.id
            for sandbox in self._topology.sandboxes
            if not self._only or any(a.network in asked for a in sandbox.attachments)
        }

    async def _at_once(self, works: Iterable[Callable[[], Awaitable[object]]]) -> None:
        async def do(work: Callable[[], Awaitable[object]]) -> None:
            async with self._turns:
                await work()

        async with trio.open_nursery() as nursery:
            for work in works:
                self._ways += 1
                nursery.start_soon(do, work)

    def _fault(self, network: str, to: str, hop: str, advice: str) -> None:
        self._faults.append(Fault(network, to, hop, advice))

    # Hops.

    async def _check_kernel(self) -> None:
        """Forwarding entries, neighbours, rules and links are as they should be on this host."""
        before = await self._missing()
        try:
            healed = await self._host.heal()
        except NotConverged as exc:
            self._fault("", "this host", "kernel", f"{exc}; `swarmlet doctor` says what it lacks")
            self._name_missing(before, "missing or wrong: the kernel refuses to put it right")
            return
        still = before & await self._missing() if before else before
        self._name_missing(before - still, f"missing or wrong, and right again: {MEDDLING}")
        self._name_missing(still, "missing or wrong, unnoticed by the daemon: report this as a bug")
        rules = set(filter(_is_of_firewall, healed))
        if rules:  # no fault: the daemon would have followed within a second
            self._notes.append("the firewall has just changed; swarmlet has loaded its rules again")
        if not before and (kinds := {str(one.key[0]) for one in healed - rules}):
            text = f"missing or wrong ({', '.join(sorted(kinds))}), and right again: {MEDDLING}"
            self._fault("", "this host", "kernel", text)

    def _check_routes(self) -> None:
        """The host's ways to its containers, which a table ahead of the main one may take."""
        topology = self._topology
        links = {topology.gateway_address: topology.gateway}
        if entry := topology.own_ingress:
            for version in (4, 6) if topology.enters_by_ipv6 else (4,):
                links[topology.ingress_address(entry, version)] = topology.ingress_subnets[version]
        for own, subnet in links.items():
            other = next(address for address in subnet.hosts() if address != own)
            if source_toward(other) != own:
                self._misrouted.add(own)
                advice = misrouted(other, subnet)
                for bridge in (n for n in topology.networks if not (n.vni or n.parent)):
                    if any(map(subnet.overlaps, bridge.subnets)):
                        advice = f"network {bridge.name} overlaps it: give that another subnet"
                self._fault("", str(subnet), "route", advice)

    def _check_tunnels(self) -> None:
        """What this host knows of its own devices. To others they look like closed ports."""
        fault, nat_tunnel = self._host.tunnel_fault, self._host.nat_tunnel
        if fault not in ("", BEGINS) and any(network.encrypted for network in self._networks):
            self._fault("", "this host", "WireGuard", fault)
        if self._nodes and nat_tunnel.is_stranded:
            advice = f"it is behind a router, and {MISSING}"
            self._fault("", "this host", "detour", advice)
        elif nat_tunnel.fault and any(map(needs_nat_tunnel, self._nodes.values())):
            self._fault("", "this host", "detour", nat_tunnel.fault)

    async def _missing(self) -> frozenset[Resource]:
        """What the networks' bridges should have, and a second reader does not find there."""
        namespaces = {overlay_namespace(network.id) for network in self._networks}
        wanted = [
            resource
            for resource in await self._host.wanted()
            if resource.namespace in namespaces and type(resource) in HOPS
        ]
        if not wanted:
            return frozenset()
        try:
            said = await run_helper("overlay.crosscheck", *map(self._host.path_of, namespaces))
        except HelperFailed as exc:
            self._fault("", "this host", "kernel", f"its tables cannot be read: {exc}")
            return frozenset()
        found = set(said.splitlines())
        # A container that has ended meanwhile has rightly taken its entries along.
        return await self._host.wanted() & {r for r in wanted if repr(r) not in found}

    def _name_missing(self, missing: Set[Resource], advice: str) -> None:
        """One fault for each hop of a network, however many entries it lacks."""
        for network in self._networks if missing else ():
            names = {
                mac: self._name_of(network, address)
                for (id_, address), mac in self._topology.mac_of.items()
                if id_ == network.id
            }
            by_hop: dict[str, set[str]] = {}
            for resource in missing:
                if resource.namespace == overlay_namespace(network.id):
                    to = names.get(getattr(resource, "mac", ""), "this host")
                    by_hop.setdefault(HOPS[type(resource)], set()).add(to)
            for hop, ends in sorted(by_hop.items()):
                self._fault(network.name, in_short(ends), hop, advice)

    async def _check_host(self, vtep: str, node: NodeView) -> None:
        """The node itself, by the port that its swarm has."""
        if vtep == self._own:
            return
        failure = await connect(node.address, node.port, hangs_up=True)
        if failure:
            self._silent[vtep] = failure
        if failure == STALLED:
            cause = "its daemon hangs or is starting, so its networks follow no change"
            self._fault("", node.name, "daemon", f"{node.address}:{node.port} {failure}: {cause}")
        elif failure:
            cause = "the host is off, its cable is out, or a firewall is between"
            if failure == REFUSED:
                cause = "its daemon does not run, or it has left the swarm (then `node rm` it)"
            elif await trio.to_thread.run_sync(is_unplugged, node.address):
                cause = "this host's network interface is down, or its cable is out"
            elif needs_nat_tunnel(node) and (relay := self._relay_to(vtep)):
                cause = (
                    f"it is off, or {relay.name}, which relays between the two routers, does not: "
                    f"open UDP {nat_tunnel_port(relay.port)} there, "
                    "and let it forward on swl-detour"
                )
            elif needs_nat_tunnel(node):
                port = nat_tunnel_port(node.port)
                cause = (
                    f"it is off, has left, or cannot dial UDP {port} here from behind its router"
                )
            self._fault(
                "", node.name, "underlay", f"{node.address}:{node.port} (TCP) {failure}: {cause}"
            )
        elif (
            vtep != node.address
            and is_in_nat_tunnel(end := ip_address(vtep))
            and not await ping(HOST, end)
        ):
            self._undialled.add(vtep)

    def _relay_to(self, vtep: str) -> NodeView | None:
        return self._nodes.get(self._host.nat_tunnel.relay_to(vtep))

    def _source_on(self, network: Network, besides: Collection[str] = ()) -> Path | None:
        """A namespace of this host that is on the network; None if none is."""
        ingress = self._topology.ingress
        if ingress is not None and ingress.network == network.id:
            own = self._topology.own_ingress
            return HOST if own is not None and own.address not in self._misrouted else None
        for sandbox in self._topology.sandboxes:
            if sandbox.id not in besides and any(
                a.network == network.id for a in sandbox.attachments
            ):
                return Path(self._host.path_of(sandbox.id))
        return None

    async def _check_network(self, network: Network, local: LocalCheck) -> None:
        source = self._source_on(network, local.on_their_own) or self._source_on(network)
        if source is None:
            return
        macs = self._topology.mac_of
        unready = {e.mac: e.task for e in self._unready if str(e.network) == network.id}
        lost: set[IPAddress] = set()
        by_tcp: set[str] = set()  # hosts where a task takes or refuses a connection

        async def ask(address: IPAddress) -> None:
            if not await ping(source, address):
                lost.add(address)

        async def knock(vtep: str, address: IPAddress) -> None:
            async with self._turns:
                if await connect(str(address), DISCARD_PORT) != SILENT:
                    by_tcp.add(vtep)

        remote = {
            address: str(vtep)
            for (id_, address), vtep in self._topology.vtep_of.items()
            if id_ == network.id
        }
        if source == HOST and self._topology.ingress is not None:
            for gateway in self._topology.ingress.gateways:
                del remote[gateway.address]  # a host passes on there, and answers nothing itself
            if not self._topology.enters_by_ipv6 or any(a.version == 6 for a in self._misrouted):
                # They would go by another route, to strangers.
                remote = {address: at for address, at in remote.items() if address.version == 4}
        async with trio.open_nursery() as nursery:
            if source == HOST:
                one_each = {vtep: one for one, vtep in remote.items() if one.version == 4}
                for vtep, one in one_each.items():
                    nursery.start_soon(knock, vtep, one)
            await self._at_once(partial(ask, address) for address in remote)
            if not lost:
                nursery.cancel_scope.cancel()
        heard = {vtep for address, vtep in remote.items() if address not in lost}
        unsure = {address for address in lost if macs[network.id, address] in unready}
        cut_off = {remote[address] for address in lost - unsure} - heard - {self._own}
        cut_off.update(self._silent)
        if excused := {one for one in unsure if remote[one] not in cut_off}:
            who = in_short({self._name_of(network, address) for address in excused})
            note = f"{network.name}: no answer from {who}: {NOT_READY}"
            if far := [one for one in excused if remote[one] not in {self._own, *heard}]:
                self._unheard.update(unready[macs[network.id, one]] for one in far)
                note += "; else check the UDP ports between the hosts"
            local.notes.add(note)
            remote = {address: at for address, at in remote.items() if address not in excused}
        if source == HOST:
            remote = self._past_own_firewall(remote, lost, heard | by_tcp)
        silent: dict[str, list[IPAddress]] = {}
        for address in lost.intersection(remote):
            silent.setdefault(remote[address], []).append(address)
        alive = {macs[network.id, address] for address in remote.keys() - lost}
        for vtep, addresses in silent.items():
            ends = {
                self._name_of(network, one): one.version if macs[network.id, one] in alive else 0
                for one in addresses
            }
            self._explain(network, vtep, ends, vtep in heard)
        # over IPv6 where a host has both: its packets may be the larger ones.
        in_order = sorted(remote, key=lambda address: address.version)
        reached = {remote[one]: one for one in in_order if remote[one] not in silent}
        reached.pop(self._own, None)
        checks = [partial(self._check_size, network, source, v, a) for v, a in reached.items()]
        by_ipv4 = {at: one for one, at in remote.items() if one.version == 4 and at in reached}
        checks += [partial(self._check_sums, network, source, v, a) for v, a in by_ipv4.items()]
        await self._at_once([*checks, *self._name_checks(network, source, lost)])

    def _past_own_firewall(
        self, remote: dict[IPAddress, str], lost: Set[IPAddress], heard: Set[str]
    ) -> dict[IPAddress, str]:
        """Return *remote* without the versions of IP whose pings end in this host, and name those.

        That is likely if all are *lost*, even those to this host's tasks or to hosts that are
        *heard* by the other version or by TCP. The pings of containers meet no firewall of a host.
        """
        for version, icmp in (4, "ICMP"), (6, "ICMPv6"):
            asked = {address: at for address, at in remote.items() if address.version == version}
            if asked.keys() <= lost and {self._own, *heard}.intersection(asked.values()):
                advice = (
                    f"no task answers its pings by IPv{version}: unless they all drop pings, let "
                    f"IPv{version}, with {icmp}, pass from and to {NAMING.ingress_link}"
                )
                self._fault("", "this host", "firewall", advice)
                remote = {address: at for address, at in remote.items() if address not in asked}
        return remote

    def _explain(self, network: Network, vtep: str, ends: Mapping[str, int], others: bool) -> None:
        """A broken way to a host is one fault, however many *ends* are silent behind it.

        Each comes with the only version of IP in which it is silent, or with 0.
        """
        node = self._nodes.get(vtep)
        name = node.name if node is not None else vtep
        if vtep in self._silent:
            return  # said already, once for all that is there
        to = f"{in_short(ends.keys())} on {name}"
        if others or vtep == self._own:
            for end, version in ends.items():
                advice = "others on that host answer: it has just ended, or drops pings itself"
                if version:
                    advice = f"it is silent by IPv{version} alone: it has that off, or drops it"
                self._fault(network.name, f"{end} on {name}", "container", advice)
        elif node is not None and vtep in self._undialled:
            advice = (
                f"this host is behind a router: open UDP {nat_tunnel_port(node.port)} on {name}"
            )
            self._fault(network.name, to, "detour", advice)
        elif network.encrypted:
            port = tunnel_port(node.port, 0) if node is not None else 0
            advice = f"open UDP {port} and {port + 1} between the hosts"
            if node is None or not node.tunnel_keys:
                advice = "its key is not known: install wireguard-go there"
            self._fault(network.name, to, "WireGuard", advice)
        else:
            port = self._topology.underlay.port
            advice = f"the host answers, its networks do not: open UDP {port} between the hosts"
            self._fault(network.name, to, "VXLAN port", advice)

    def _name_of(self, network: Network, address: IPAddress) -> str:
        names = (n for n in self._topology.names if n.network == network.id and n.canonical)
        return next((n.name for n in names if address in n.addresses), str(address))

    async def _check_size(
        self, network: Network, source: Path, vtep: str, address: IPAddress
    ) -> None:
        if address.version == 4:  # where IPv6 needs fragments, the kernel asks IPv4 to send less
            network = replace(network, subnet_ipv6=None)
        mtu_bytes = overlay_mtu_bytes(self._host.common_mtu_bytes, network)
        if not await ping(source, address, size_bytes=mtu_bytes):
            node = self._nodes.get(vtep)
            advice = (
                f"packets of {mtu_bytes} bytes are lost, small ones arrive: something between has "
                "a smaller MTU. Let the hosts ping each other, so that they can measure it; or set "
                "their interfaces to it, or make the network again with a smaller "
                "`--opt com.docker.network.driver.mtu=`"
            )
            host = ip_address(vtep)
            outer = mtu_bytes + OVERHEAD_BYTES[host.version]
            if not network.encrypted and await ping(HOST, host, size_bytes=outer):
                advice = (
                    f"packets of {mtu_bytes} bytes are lost, though the line carries them: a host "
                    "was told of a smaller MTU, and keeps it for ten minutes. Run "
                    f"`ip -{host.version} route flush cache` on both"
                )
            self._fault(network.name, node.name if node else vtep, "MTU", advice)

    async def _check_sums(
        self, network: Network, source: Path, vtep: str, address: IPAddress
    ) -> None:
        if await loses_checksums(source, address):
            node = self._nodes.get(vtep)
            advice = (
                "pings arrive, but TCP and UDP are lost: this host's network interface, or NAT "
                "on the way, gets their checksums wrong. Run `ethtool -K INTERFACE tx off` on this "
                "host"
            )
            self._fault(network.name, node.name if node else vtep, "checksums", advice)

    def _name_checks(
        self, network: Network, source: Path, lost: Set[IPAddress]
    ) -> Iterator[Callable[[], Awaitable[None]]]:
        """Names as containers ask, and virtual IPs unless what is behind them is *lost*."""
        if source == HOST:
            return
        known = views(self._topology)
        view = next(v for id_, v in known.items() if self._host.path_of(id_) == str(source))
        for names in view.networks:
            if names.network == network.name:
                for name in names.addresses:
                    if addresses := view.addresses(name):  # another network may answer for it
                        of_ipv6 = all(address.version == 6 for address in addresses)
                        yield partial(self._check_name, network, source, name, of_ipv6)
        for vip in self._topology.virtual_ips:
            backends = self._topology.live(vip.network, vip.backends)
            if vip.network == network.id and backends and not lost & set(backends):
                yield partial(self._check_virtual_ip, network, source, vip.address)

    async def _check_name(self, network: Network, source: Path, name: str, of_ipv6: bool) -> None:
        if not await resolves(source, name, Question.AAAA if of_ipv6 else Question.A):
            advice = "127.0.0.11 does not answer in containers: see the log of the daemon"
            self._fault(network.name, name, "name", advice)

    async def _check_virtual_ip(self, network: Network, source: Path, address: IPAddress) -> None:
        if not await ping(source, address):
            to = f"{self._name_of(network, address)} ({address})"
            advice = "no task behind it answers: see `swarmlet service ps`"
            self._fault(network.name, to, "virtual IP", advice)

    def _mesh_ports(self) -> set[int]:
        return {
            p.port
            for p in self._topology.published_ports
            if p.protocol is Protocol.TCP and p.backends and p.within is None and not p.interface
        }

    def _port_checks(self) -> Iterator[Callable[[], Awaitable[None]]]:
        """Published ports, as a client on this host's LAN sees them on each node."""
        ports = self._mesh_ports()
        for protocol in (Protocol.UDP, Protocol.SCTP):
            if others := [p.port for p in self._topology.published_ports if p.protocol is protocol]:
                listed = ",".join(span(*run) for run in runs(others))
                untried = f"{listed}/{protocol.value}"
                self._notes.append(f"services: port {untried} is not tried: only TCP is")
        for vtep, node in self._nodes.items():
            if vtep not in self._silent:
                for port in sorted(ports):
                    yield partial(self._check_port, node, port)

    async def _check_port(self, node: NodeView, port: int) -> None:
        address = way_to(node.address, node.address if node is self._nodes.get(self._own) else "")
        if failure := await connect(address, port, lines=2):  # the task may be on a third
            advice = "no task is ready, or a program there has the port: `swarmlet service ps`"
            if failure != REFUSED:
                advice = f"a firewall is between, or on {node.name}, or on its way to a task"
            elif node.ingress is None:
                advice = (
                    f"{node.name} has no address on the ingress network, which may be full: "
                    "scale down a service that publishes ports"
                )
            elif any(p.port == port and p.backends_ipv6 for p in self._topology.published_ports):
                advice = "its tasks listen only on IPv6, or a program there has the port"
            self._fault("", f"{node.name}:{port}", "published port", f"{failure}: {advice}")


def _is_of_firewall(one: Resource) -> bool:
    is_rule = isinstance(one, resources.Ruleset | resources.Passage)
    return is_rule and one.namespace == resources.HOST


async def check(
    host: HostNetwork,
    only: str = "",
    records: Collection[ContainerRecord] = (),
    attached: Collection[str] = (),
) -> Checked:
    """Look from this host; *only* at the network of that name or id.

    *records* are of the standalone containers. Tasks that their nodes call
    *attached* must answer, ready or not.
    """
    topology = host.topology
    if topology is None or not (topology.sandboxes or host.node):
        return Checked(0, ())  # the reconciler may have ended, and would never answer
    # The topology has no name that DNS cannot hold.
    known = {network.id for network in topology.networks}
    used = (a for record in records for a in record.config.attachments if a.network in known)
    only = only and next((a.network for a in used if a.name == only), only)
    if only not in ("", DEFAULT_NETWORK) and not any(
        only in (n.name, n.id) for n in topology.networks
    ):
        return Checked(0, ())  # none is on it
    return await NetCheck(host, topology, only, records).run(attached)


async def check_by_ipv6(host: HostNetwork, address: IPAddress) -> Checked:
    """Try the published ports of the node that has *address*, as its clients do."""
    if host.topology is None:
        return Checked(0, ())
    return await NetCheck(host, host.topology, "", ()).run_by_ipv6(address)
