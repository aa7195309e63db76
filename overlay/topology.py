"""The topology is what one host is told of its networks, and the input of this whole package.

Pure. A Topology is complete: what it does not name must not exist on this host. All
values are checked when they are made, because ids become file names and texts become
nft rules. A topology comes from the cluster's store; this module checks it on arrival.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from itertools import groupby
from operator import attrgetter
from typing import NewType, TypeAlias

# What an id, a name, a MAC, an interface or a port of a topology may be.
#
# Ids become file names and texts become nft rules, so topology.py checks each value with these.


IPAddress: TypeAlias = IPv4Address | IPv6Address
IPNetwork: TypeAlias = IPv4Network | IPv6Network

NetworkId = NewType("NetworkId", str)
SandboxId = NewType("SandboxId", str)

#: An interface's own under /proc/sys/net: ("ipv4/conf", "log_martians", "1").
Settings: TypeAlias = tuple[tuple[str, str, str], ...]

PORT_MAX = 65535
#: A name and its network's, with a dot between, fit into the 253 characters of a DNS name.
NAME_LENGTH_MAX = 126
#: One that is never the answer to a reverse question.
ALIAS_LENGTH_MAX = 253

_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,127}")
_NAME = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
_DISABLE_IPV6 = "ipv6/conf", "disable_ipv6"
_MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
#: As the kernel's dev_valid_name(), minus what would need quoting in a rule.
_INTERFACE = re.compile(r"[A-Za-z0-9_.-]{1,15}")
#: Where /proc/sys/net has directories for each interface, and what their files are called.
_SETTINGS = re.compile(r"(ipv4|ipv6)/(conf|neigh)|mpls/conf")
_SETTING = re.compile(r"[a-z0-9_]{1,60}")


def check_id(value: str) -> None:
    if not _ID.fullmatch(value):
        raise ValueError(f"{value!r} cannot be an id: it becomes a file name")


def is_name(value: str, most: int = ALIAS_LENGTH_MAX) -> bool:
    """Whether *value* can be that of a Name; a canonical one has NAME_LENGTH_MAX at *most*."""
    return len(value) <= most and _NAME.fullmatch(value) is not None


def check_name(value: str, most: int = NAME_LENGTH_MAX) -> None:
    if not is_name(value, most):
        raise ValueError(f"{value!r} cannot be asked for in DNS")


def check_mac(value: str) -> None:
    if not _MAC.fullmatch(value):
        raise ValueError(f"{value!r} is not a MAC address in lower case with colons")
    if int(value[:2], 16) & 1:
        raise ValueError(f"{value!r} is a group address: no interface can have it")


def is_interface(value: str) -> bool:
    """Whether *value* can be the name of one."""
    return _INTERFACE.fullmatch(value) is not None and value not in (".", "..")


def check_interface(value: str) -> None:
    if not is_interface(value):
        raise ValueError(f"{value!r} is not the name of an interface")


def disables_ipv6(settings: Settings) -> bool:
    said = [value for folder, name, value in settings if (folder, name) == _DISABLE_IPV6]
    return bool(said) and said[-1] != "0"


def check_settings(settings: Settings) -> None:
    for folder, name, value in settings:
        if not (_SETTINGS.fullmatch(folder) and _SETTING.fullmatch(name) and "\n" not in value):
            raise ValueError(f"{folder}/…/{name}={value!r} is not a setting of an interface")


def check_port(value: int) -> None:
    if not 0 < value <= PORT_MAX:
        raise ValueError(f"{value} is not a port (1 to {PORT_MAX})")


def packed_mac(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


# The ports of a topology: what the host publishes, and what it leaves to its programs.


class Protocol(enum.Enum):
    """Transport of a published port, in nft's words."""

    TCP = "tcp"
    UDP = "udp"
    SCTP = "sctp"


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishedPort:
    """A port that every host answers: the routing mesh.

    *backends* are addresses on the ingress network. *within* restricts the port to host
    addresses in that range, *interface* to what arrives on that interface. The kernel takes clients
    of IPv6 to *backends_ipv6*, if there are any, ahead of the port's Redirect. *service* says whose
    it is, as in Sandbox.
    """

    protocol: Protocol
    port: int
    target_port: int
    backends: tuple[IPAddress, ...]
    within: IPNetwork | None = None
    interface: str | None = None
    backends_ipv6: tuple[IPAddress, ...] = ()
    service: str = ""

    def __post_init__(self) -> None:
        _check(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class HostPort:
    """A port of this host alone, for one local sandbox (mode=host)."""

    protocol: Protocol
    port: int
    sandbox: SandboxId
    target_port: int
    within: IPNetwork | None = None
    interface: str | None = None

    def __post_init__(self) -> None:
        _check(self)


def _check(published: PublishedPort | HostPort) -> None:
    check_port(published.port)
    check_port(published.target_port)
    if published.interface is not None:
        check_interface(published.interface)


@dataclass(frozen=True, slots=True)
class Opening:
    """A client that routes to a sandbox's *address* by this host reaches *ports* there; None: all.

    With *interfaces* of the host, only one that comes in by those. Pings are answered, too.
    """

    address: IPAddress
    ports: frozenset[tuple[Protocol, int]] | None
    interfaces: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for interface in self.interfaces:
            check_interface(interface)


@dataclass(frozen=True, slots=True, kw_only=True)
class Redirect:
    """A published port for IPv6 clients: what listens at *to* on this host answers them.

    The port itself is not listened on: a program of the host may come and want it. While it
    *is_closed* new clients are refused, and those that have a connection keep it. With *onward*,
    a sandbox's address and port, the kernel takes the clients of other machines there itself.
    """

    protocol: Protocol
    port: int
    to: int
    within: IPNetwork | None = None
    is_closed: bool = False
    onward: tuple[IPv6Address, int] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Listener:
    """A port that a program of the host itself has, at *address* or (None) at all of its addresses.

    Whatever is published there does not take it away. `::` is all IPv6 addresses alone.
    """

    protocol: Protocol
    port: int
    address: IPAddress | None = None


#: The IANA port of VXLAN. Docker and flannel may use it too: VNIs keep them apart.
VXLAN_PORT = 4789
#: A sandbox's interface to its host and the outside, beside those on networks.
WAY_OUT = "gw0"
#: What VXLAN adds to a frame: IPv4 20, UDP 8, VXLAN 8, inner Ethernet 14.
VXLAN_OVERHEAD_BYTES = 50
#: The IPv6 header is longer, where the hosts reach each other by that.
IPV6_EXTRA_BYTES = 20
#: What WireGuard adds to a packet: IPv6 40 or IPv4 20, UDP 8, its own header and tag 32.
WIREGUARD_OVERHEAD_BYTES = 80
#: What the internet carries whole, less that.
NAT_TUNNEL_MTU_BYTES = 1420
#: What every wire takes, whatever the underlay does.
ETHERNET_MTU_BYTES = 1500
#: The least MTU that every IPv4 host must accept (RFC 791).
MTU_BYTES_MIN = 576
#: Linux takes IPv4 off an interface with less.
LINK_BYTES_MIN = 68
#: Linux takes IPv6 off an interface with less (RFC 8200).
IPV6_MTU_BYTES_MIN = 1280
VNI_MAX = (1 << 24) - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Underlay:
    """How this host reaches the others.

    *mtu_bytes* is the least underlay MTU that is known of any host of the cluster; the
    reconciler lowers it to what it measures on this host's own interface, and makes of that what
    links can have. The others know it by *address*. Where that is not its own, since something on
    the way translates it, *local_address* is the one that its interface has.
    """

    address: IPAddress
    port: int = VXLAN_PORT
    mtu_bytes: int | None = None
    local_address: IPAddress | None = None

    @property
    def keeps_checksums(self) -> bool:
        """Whether VXLAN's own checksum survives the way; the frames inside have theirs anyway.

        Linux corrupts it when it does NAT on a packet whose inner checksum is left to the
        interface, as on the host of a virtual machine. IPv6 requires it.
        """
        return self.local_address is None or self.local_address.version == 6

    def __post_init__(self) -> None:
        check_port(self.port)


@dataclass(frozen=True, slots=True, kw_only=True)
class Network:
    """An overlay network that this host takes part in; with VNI 0 one of this host alone.

    *mtu_bytes* is the user's own choice; the measured value bounds it. *subnet_ipv6* is what its
    members have besides *subnet*, which is of IPv6 where that is all. Some have their address in
    one of *more_subnets* instead; all of them are on one link. By *host_address* they reach the
    host, as the host reaches them: for networks of this host alone; so they do by
    *host_address_ipv6*. Where it keeps them *apart*, its members do not reach each other. An
    *internal* one gives them no way out; the host may be on it at *internal_addresses*. With a
    *link*, the host is on it by an interface of that name (hostlinks.py).

    What an *encrypted* one sends to other hosts goes through the tunnel (tunnel.py), or nowhere.
    Multicast and broadcast stay on each host unless it is for *multicast*. To the outside its
    members have the host's address, or their own in the versions of IP that are *open*. *sources*
    are the addresses that stand for them there, where the host's route is not to choose.

    With a *parent* it is what the host's interface of that name is on: its members are there beside
    the host, and go out by its *router* and *router_ipv6*; those in *more_subnets* have only their
    own on the link, and go out by their one of *more_routers*. They have a MAC each with *wire*
    macvlan, and the host's with ipvlan; *mode* is one of sublinks.MODES, and *flag* one of
    sublinks.FLAGS. Where the parent routes for them (l3 and l3s) everything is on the link. With a
    *vlan* the parent is made for it, on the interface that its name begins with. With *wire* veth
    the parent is a bridge, and each member has a port there.
    """

    id: NetworkId
    name: str
    vni: int
    subnet: IPNetwork
    mtu_bytes: int | None = None
    subnet_ipv6: IPv6Network | None = None
    apart: bool = False
    host_address: IPAddress | None = None
    host_address_ipv6: IPv6Address | None = None
    encrypted: bool = False
    multicast: bool = False
    parent: str = ""
    wire: str = "macvlan"
    mode: str = "bridge"
    flag: str = ""
    vlan: int = 0
    router: IPAddress | None = None
    router_ipv6: IPv6Address | None = None
    open: tuple[int, ...] = ()
    more_subnets: tuple[IPNetwork, ...] = ()
    more_routers: tuple[IPAddress, ...] = ()
    internal: bool = False
    internal_addresses: tuple[IPAddress, ...] = ()
    sources: tuple[IPAddress, ...] = ()
    link: str = ""

    def __post_init__(self) -> None:
        check_id(self.id)
        for name in filter(None, (self.parent, self.link)):
            check_interface(name)
        check_name(self.name)
        if not 0 <= self.vni <= VNI_MAX:
            raise ValueError(
                f"network {self.name}: {self.vni} is not a VNI (1 to {VNI_MAX}; 0: none)"
            )
        if self.mtu_bytes is not None and self.mtu_bytes < LINK_BYTES_MIN:
            raise ValueError(f"network {self.name}: MTU {self.mtu_bytes} is under {LINK_BYTES_MIN}")

    @property
    def subnets(self) -> tuple[IPNetwork, ...]:
        ipv6 = (self.subnet_ipv6,) if self.subnet_ipv6 else ()
        return self.subnet, *self.more_subnets, *ipv6

    @property
    def host_addresses(self) -> tuple[IPAddress, ...]:
        """By which its members reach the host, and the host forwards for them."""
        return tuple(filter(None, (self.host_address, self.host_address_ipv6)))

    def subnet_of(self, address: IPAddress) -> IPNetwork:
        """The one that a member with that *address* is in."""
        first = self.subnet_ipv6 if self.subnet_ipv6 and address.version == 6 else self.subnet
        return next((other for other in self.more_subnets if address in other), first)

    def other_router(self, address: IPAddress) -> IPAddress | None:
        """The one of *more_routers* that a member with that *address* goes out by, if any."""
        pairs = zip(self.more_subnets, self.more_routers, strict=False)
        return next((router for subnet, router in pairs if address in subnet), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """An address on an overlay network and the host that it lives on (its VTEP)."""

    network: NetworkId
    address: IPAddress
    mac: str
    vtep: IPAddress

    def __post_init__(self) -> None:
        check_mac(self.mac)


@dataclass(frozen=True, slots=True, kw_only=True)
class Attachment:
    """A sandbox's interface on an overlay network, with an IPv4 address, of IPv6, or of both.

    *link_local* are addresses that it has besides, for who is on the same link. The network with
    the highest *priority* is the way out, and is asked for names first.
    """

    network: NetworkId
    address: IPAddress
    mac: str
    interface: str = "eth0"
    address_ipv6: IPv6Address | None = None
    link_local: tuple[IPAddress, ...] = ()
    settings: Settings = ()
    priority: int = 0

    def __post_init__(self) -> None:
        check_mac(self.mac)
        check_interface(self.interface)
        check_settings(self.settings)
        if self.has_ipv6 and disables_ipv6(self.settings):
            raise ValueError("disable_ipv6 is set for an interface that has an IPv6 address")

    @property
    def addresses(self) -> Mapping[int, IPAddress]:
        """Its own on the network, by the version of IP."""
        return {one.version: one for one in (self.address, self.address_ipv6) if one}

    @property
    def has_ipv6(self) -> bool:
        return self.address_ipv6 is not None or self.address.version == 6


@dataclass(frozen=True, slots=True)
class Alias:
    """What one sandbox calls *name*, a name on *network*."""

    network: NetworkId
    alias: str
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayPort:
    """A sandbox's interface on the host-local gateway subnet: its way to the outside.

    Those that are to *meet* reach each other by it; the others reach the host and the world only.
    They meet through the host, which has no route to *link_local* addresses: it would take such an
    address from whoever has it on the host's own links. So those that have any share a link.
    """

    address: IPAddress
    mac: str
    address_ipv6: IPv6Address | None = None
    interface: str = WAY_OUT
    settings: Settings = ()
    meets: bool = False
    priority: int = 0  # of one that meets: as that of an Attachment
    link_local: tuple[IPAddress, ...] = ()

    def __post_init__(self) -> None:
        check_mac(self.mac)
        check_interface(self.interface)
        check_settings(self.settings)

    @property
    def shares_link(self) -> bool:
        return self.meets and bool(self.link_local)


@dataclass(frozen=True, slots=True, kw_only=True)
class Sandbox:
    """The network namespace of one local task.

    *bytes_in* and *bytes_out* are the most that each of its interfaces takes in and sends in a
    second; 0: no limit. *name_servers* are asked, from within it, for names that are not ours;
    without any the host's own are, from the host. *aliases* are names that it alone has for others.
    In one that *manages_itself* programs may change addresses and routes (selfmanaged.py).
    One that *forwards* is a router between its networks (notransit.py).
    A *privileged* one may be a node of Kubernetes, which looks for the resolver at its gateway.
    *service* is that of its task, if it has one (loadbalancer.py). The names of its *stack* come
    before those of others (names.py).
    """

    id: SandboxId
    attachments: tuple[Attachment, ...] = ()
    gateway: GatewayPort | None = None
    bytes_in: int = 0
    bytes_out: int = 0
    name_servers: tuple[IPAddress, ...] = ()
    aliases: tuple[Alias, ...] = ()
    manages_itself: bool = False
    forwards: bool = False
    privileged: bool = False
    service: str = ""
    stack: str = ""

    def __post_init__(self) -> None:
        check_id(self.id)
        names = [attachment.interface for attachment in self.attachments]
        if self.gateway:
            names.append(self.gateway.interface)
        if len(set(names)) < len(names):
            raise ValueError(f"sandbox {self.id} has two interfaces of one name: {names}")
        networks = [attachment.network for attachment in self.attachments]
        if len(set(networks)) < len(networks):
            raise ValueError(f"sandbox {self.id} is twice on one network: {networks}")


@dataclass(frozen=True, slots=True, kw_only=True)
class VirtualIp:
    """An address that stands for *backends* on its network (all protocols, all ports).

    A backend that is not an endpoint of the network is not reachable and is left out.
    """

    network: NetworkId
    address: IPAddress
    backends: tuple[IPAddress, ...]
    #: Ports that are others of the backends: protocol, port, the backends' port.
    translated: tuple[tuple[Protocol, int, int], ...] = ()
    #: Whose it is, as in Sandbox.
    service: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressGateway:
    """The address that one host has on the ingress network; replies return through it."""

    address: IPAddress
    mac: str
    vtep: IPAddress

    def __post_init__(self) -> None:
        check_mac(self.mac)


@dataclass(frozen=True, slots=True, kw_only=True)
class Ingress:
    """The network that carries published ports, and every host's address on it."""

    network: NetworkId
    gateways: tuple[IngressGateway, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Name:
    """What *name* means on *network*.

    A *canonical* name is also the answer to the reverse question for its addresses. One with
    *outside* stands for that name of the world outside, and has no addresses itself.

    Those that are *starting* do not listen yet, and are told only to others that start. Members of
    a cluster look for each other before they listen; a client would be refused.

    *stack* is the stack or the Compose project that it belongs to. A *ceded* one has no ready task
    while others answer to the name: only its own stack is told of it.
    """

    network: NetworkId
    name: str
    addresses: tuple[IPAddress, ...]
    canonical: bool = False
    outside: str = ""
    starting: tuple[IPAddress, ...] = ()
    stack: str = ""
    ceded: bool = False

    def __post_init__(self) -> None:
        most = NAME_LENGTH_MAX if self.canonical else ALIAS_LENGTH_MAX
        check_name(self.name, most)
        if self.outside:
            check_name(self.outside, most)


@dataclass(frozen=True, slots=True, kw_only=True)
class NatTunnelAccess:
    """This host's *address* on the NAT tunnel (tunnel.py), and the *ports* that are open there."""

    address: IPAddress
    ports: tuple[int, ...]

    def __post_init__(self) -> None:
        for port in self.ports:
            check_port(port)


@dataclass(frozen=True, kw_only=True)
class Topology:
    """Everything that this host's network must be, now.

    *gateway* is the subnet between this host and its sandboxes; the host has its first
    address. So it is with *gateway_ipv6*, for sandboxes that go out over IPv6, too. *masked*
    holds the VTEPs of hosts that do not answer: their backends leave every map and every name
    at once, and come back when the VTEP is unmasked. This host's own VTEP is never masked.
    *tunnels* has the address in the tunnel of each VTEP whose key is known.
    There is a *nat_tunnel* where some host can only dial out. Not every host *has_ipv6* on the
    ingress network: its kernel may lack it, or its LAN have those addresses.
    """

    underlay: Underlay
    gateway: IPNetwork
    gateway_ipv6: IPv6Network | None = None
    networks: tuple[Network, ...] = ()
    endpoints: tuple[Endpoint, ...] = ()
    sandboxes: tuple[Sandbox, ...] = ()
    virtual_ips: tuple[VirtualIp, ...] = ()
    published_ports: tuple[PublishedPort, ...] = ()
    host_ports: tuple[HostPort, ...] = ()
    openings: tuple[Opening, ...] = ()
    redirects: tuple[Redirect, ...] = ()
    listeners: frozenset[Listener] = frozenset()
    ingress: Ingress | None = None
    names: tuple[Name, ...] = ()
    masked: frozenset[IPAddress] = field(default_factory=frozenset)
    tunnels: Mapping[IPAddress, IPAddress] = field(default_factory=dict)
    nat_tunnel: NatTunnelAccess | None = None
    has_ipv6: bool = True

    def __post_init__(self) -> None:
        known = {network.id for network in self.networks}
        named = [
            *(endpoint.network for endpoint in self.endpoints),
            *(a.network for sandbox in self.sandboxes for a in sandbox.attachments),
            *(vip.network for vip in self.virtual_ips),
            *(name.network for name in self.names),
        ]
        if self.ingress:
            named.append(self.ingress.network)
        if unknown := sorted(set(named) - known):
            raise ValueError(f"networks {unknown} are used but not in the topology")
        for what, values in (
            ("network id", [network.id for network in self.networks]),
            ("VNI", [network.vni for network in self.networks if network.vni]),
            ("sandbox id", [sandbox.id for sandbox in self.sandboxes]),
        ):
            if len(set(values)) < len(values):
                raise ValueError(f"a {what} stands twice in the topology: {sorted(values)}")

    @property
    def gateway_address(self) -> IPAddress:
        """This host's own address on the gateway subnet."""
        return self.gateway[1]

    @cached_property
    def ports(self) -> frozenset[tuple[str, int]]:
        """What is published here in either mode: (protocol, port)."""
        published: list[PublishedPort | HostPort] = [*self.published_ports, *self.host_ports]
        return frozenset((port.protocol.value, port.port) for port in published)

    @cached_property
    def ports_by_pool(self) -> Mapping[tuple[IPAddress, ...], list[PublishedPort]]:
        """The mesh's ports by their backends: the ten thousand of a range have the same."""
        found: dict[tuple[IPAddress, ...], list[PublishedPort]] = {}
        for pool, ports in groupby(self.published_ports, attrgetter("backends")):
            found.setdefault(pool, []).extend(ports)
        return found

    @cached_property
    def port_addresses(self) -> Mapping[SandboxId, IPAddress]:
        """Where the host's own ports lead, for each sandbox that has some and can be reached."""
        publishing = {port.sandbox for port in self.host_ports}
        return {
            sandbox.id: address
            for sandbox in self.sandboxes
            if sandbox.id in publishing and (address := self.outer_address(sandbox))
        }

    @cached_property
    def own_ingress(self) -> IngressGateway | None:
        """This host's own address on the ingress network, if it has one."""
        gateways = self.ingress.gateways if self.ingress else ()
        return next((g for g in gateways if g.vtep == self.underlay.address), None)

    @cached_property
    def ingress_subnets(self) -> Mapping[int, IPNetwork]:
        """Those of the ingress network, by the version of IP."""
        found = (n for n in self.networks if self.ingress and n.id == self.ingress.network)
        return {subnet.version: subnet for network in found for subnet in network.subnets}

    def ingress_address(self, gateway: IngressGateway, version: int) -> IPAddress:
        """Return that of a host, which has the same place in each of the ingress_subnets."""
        if version == 4:
            return gateway.address
        subnets = self.ingress_subnets
        return subnets[6][int(gateway.address) - int(subnets[4].network_address)]

    @property
    def enters_by_ipv6(self) -> bool:
        """Whether this host can take IPv6 clients into the ingress network."""
        return self.has_ipv6 and self.own_ingress is not None and 6 in self.ingress_subnets

    @property
    def forwards_ipv6(self) -> bool:
        return self.gateway_ipv6 is not None or self.enters_by_ipv6

    @cached_property
    def vtep_of(self) -> Mapping[tuple[NetworkId, IPAddress], IPAddress]:
        """The host of every address that is known, by network and address.

        Where the endpoint table and this host's own sandboxes disagree, the sandbox is right:
        it is here.
        """
        table = {(e.network, e.address): e.vtep for e in self.endpoints}
        if self.ingress:
            for gateway in self.ingress.gateways:
                table[self.ingress.network, gateway.address] = gateway.vtep
        for sandbox in self.sandboxes:
            for attachment in sandbox.attachments:
                table[attachment.network, attachment.address] = self.underlay.address
                if attachment.address_ipv6:
                    table[attachment.network, attachment.address_ipv6] = self.underlay.address
        return table

    @cached_property
    def mac_of(self) -> Mapping[tuple[NetworkId, IPAddress], str]:
        """The MAC of every address that is known, by network and address."""
        macs = {(e.network, e.address): e.mac for e in self.endpoints}
        for a in (a for sandbox in self.sandboxes for a in sandbox.attachments):
            macs[a.network, a.address] = a.mac
            if a.address_ipv6:
                macs[a.network, a.address_ipv6] = a.mac
        if ingress := self.ingress:
            macs |= {(ingress.network, one.address): one.mac for one in ingress.gateways}
        return macs

    @cached_property
    def addresses(self) -> frozenset[IPAddress]:
        """All that are known on networks, and those of sandboxes on the gateway's link."""
        ports = (sandbox.gateway for sandbox in self.sandboxes if sandbox.gateway)
        gateways = {one for port in ports for one in (port.address, port.address_ipv6) if one}
        return frozenset({address for _, address in self.mac_of} | gateways)

    @cached_property
    def attachments(self) -> Mapping[NetworkId, list[Attachment]]:
        """Those of this host's sandboxes, by their networks."""
        found: dict[NetworkId, list[Attachment]] = {network.id: [] for network in self.networks}
        for one in (a for sandbox in self.sandboxes for a in sandbox.attachments):
            found[one.network].append(one)
        return found

    @cached_property
    def local_macs(self) -> frozenset[str]:
        """Those that this host and its sandboxes have on networks."""
        own = (self.own_ingress.mac,) if self.own_ingress else ()
        return frozenset([*own, *(a.mac for s in self.sandboxes for a in s.attachments)])

    @cached_property
    def bridged(self) -> frozenset[IPAddress]:
        """Addresses on this host's own bridges. Its routes to them come before any to a subnet."""
        found: set[IPAddress] = set()
        bridges = {n.id for n in self.networks if n.id in self._with_host or n.internal_addresses}
        for one in self.networks:
            found.update(one.host_addresses, one.internal_addresses)
        there = (a for s in self.sandboxes for a in s.attachments if a.network in bridges)
        return frozenset(found.union(*(a.addresses.values() for a in there)))

    @cached_property
    def _with_host(self) -> Mapping[NetworkId, Network]:
        return {n.id: n for n in self.networks if n.host_addresses}

    @cached_property
    def named_links(self) -> tuple[str, ...]:
        """The host's interfaces on single networks, by any name, for whose members it forwards."""
        return tuple(sorted(n.link for n in self._with_host.values() if n.link))

    def outer_address(self, sandbox: Sandbox, version: int = 4) -> IPAddress | None:
        """Return the address that *sandbox* goes out with, and that its published ports lead to.

        That on its first network which the host is on: programs listen there alone, or tell others
        the address that their route has. Else, and on the default bridge, that of its gateway.
        A higher priority comes before all that.
        """
        if (gateway := sandbox.gateway) is None:
            return None
        with_host = (a for a in sandbox.attachments if a.network in self._with_host)
        first = max(with_host, key=attrgetter("priority"), default=None)
        if first and gateway.meets and first.priority <= gateway.priority:
            is_open = version in self._with_host[first.network].open
            first = first if is_open and first.priority == gateway.priority else None
        own = (first.address, first.address_ipv6) if first else ()
        addresses = *own, gateway.address, gateway.address_ipv6
        return next((one for one in addresses if one and one.version == version), None)

    def floods_arp(self, network: Network) -> bool:
        """Whether ARP and neighbour discovery go from host to host on *network*.

        Never on the ingress network, which the members of all others share.
        """
        is_ingress = self.ingress is not None and self.ingress.network == network.id
        return bool(network.vni) and network.multicast and not is_ingress

    def is_local(self, network: NetworkId, address: IPAddress) -> bool:
        return self.vtep_of.get((network, address)) == self.underlay.address

    def is_live(self, network: NetworkId, address: IPAddress) -> bool:
        """Whether *address* is known and on a host that is not masked. To send, ask live()."""
        vtep = self.vtep_of.get((network, address))
        return vtep is not None and (vtep == self.underlay.address or vtep not in self.masked)

    def live(self, network: NetworkId, addresses: Iterable[IPAddress]) -> tuple[IPAddress, ...]:
        """Return those of *addresses* to send to: known, and on a host that is not masked.

        If all their hosts are masked, all that are known: one of them may answer after all, and
        no other would.
        """
        known = [address for address in addresses if (network, address) in self.vtep_of]
        if not self.masked:
            return tuple(known)
        masked = self.masked - {self.underlay.address}
        live = tuple(a for a in known if self.vtep_of[network, a] not in masked)
        return live or tuple(known)


def goes_by_lan(lans: Iterable[int], by_host: Iterable[int]) -> bool:
    """Whether a LAN is a sandbox's way out, by the priorities of its *lans* that have a router and
    of its networks that lead out *by_host*. At equal priority it is the host."""
    highest = max(by_host, default=0)
    return any(priority > highest for priority in lans)
