"""What there is in the kernel: one value for each thing that can be there or be missing.

Pure. A resource is a value: everything that distinguishes it is a field, and equal values
are equal kernels. Interface indexes are not fields, they are looked up when applying. MACs
are in lower case. A *namespace* is a file under the run directory, HOST the host's own.

Identity and settings are resources of their own: a Veth that exists with a wrong MTU is the
right Veth with a wrong LinkSettings, and is set right without being torn down under its
container. `key` says what a resource occupies: two values with one key cannot both exist.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TypeAlias

from overlay.tables import Chain
from overlay.topology import IPAddress, IPNetwork

#: The namespace that the daemon itself lives in.
HOST = ""

#: The MAC under which a VXLAN device keeps where multicast and broadcast go.
EVERYBODY = "00:00:00:00:00:00"

Key: TypeAlias = tuple[object, ...]


@dataclass(frozen=True, slots=True)
class Namespace:
    """A network namespace that a file keeps alive; not *mounted*: a file that keeps nothing."""

    namespace: str
    mounted: bool = True

    @property
    def key(self) -> Key:
        return ("namespace", self.namespace)


@dataclass(frozen=True, slots=True)
class Sysctl:
    """net.*name* of one namespace. *link* names the interface that it is about, if it is.

    With the kernel's *default*, any third value is somebody's choice, and stays.
    """

    namespace: str
    name: str
    value: str
    link: str = ""
    default: str = field(default="", repr=False)  # as Route.mtu_bytes

    @property
    def key(self) -> Key:
        return ("sysctl", self.namespace, self.name)


@dataclass(frozen=True, slots=True)
class Bridge:
    namespace: str
    name: str

    @property
    def key(self) -> Key:
        return ("link", self.namespace, self.name)


@dataclass(frozen=True, slots=True)
class Vxlan:
    """The VTEP of one overlay network (RFC 7348): no learning. A *proxy* answers ARP from its
    neighbours, and passes none on.

    Its UDP socket stays in the host's namespace, whatever namespace it is in; that of an encrypted
    network's, which naming.ENCRYPTED_VXLAN tells, in the namespace of the tunnel.
    """

    namespace: str
    name: str
    vni: int
    local: IPAddress
    port: int
    learning: bool = False
    proxy: bool = True
    checksums: bool = True  # of the outer UDP, over IPv4

    @property
    def key(self) -> Key:
        return ("link", self.namespace, self.name)


@dataclass(frozen=True, slots=True)
class Veth:
    """A pair of interfaces: *name* here, *peer_name* in *peer_namespace*."""

    namespace: str
    name: str
    peer_namespace: str
    peer_name: str

    @property
    def key(self) -> Key:
        return ("link", self.namespace, self.name)


@dataclass(frozen=True, slots=True)
class Sublink:
    """An interface on the wire of the host's interface *parent*.

    By *kind* macvlan it has a MAC of its own, by ipvlan that of the parent. *mode* is one of
    sublinks.MODES[kind]. An ipvlan has a *flag*, one of sublinks.FLAGS. The other end of a veth is
    a port of *parent*, which is a bridge.
    """

    namespace: str
    name: str
    parent: str
    kind: str = "macvlan"
    mode: str = "bridge"
    flag: str = ""

    @property
    def key(self) -> Key:
        return ("link", self.namespace, self.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkSettings:
    """*mac* is "" where it is another interface's, and not to be set."""

    namespace: str
    name: str
    mac: str
    mtu_bytes: int
    master: str = ""
    up: bool = True

    @property
    def key(self) -> Key:
        return ("settings", self.namespace, self.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class PortSettings:
    """How a bridge treats its port *name*.

    *isolated* ports talk to the bridge only, not to each other. *locked* ports accept only
    frames whose source is in the bridge's table (None: the kernel is older than 5.18). *flood* is
    about frames for unknown MACs, *broadcast* about those for all.
    """

    namespace: str
    name: str
    learning: bool
    flood: bool
    isolated: bool = False
    locked: bool | None = False
    broadcast: bool = True

    @property
    def key(self) -> Key:
        return ("port", self.namespace, self.name)


@dataclass(frozen=True, slots=True)
class Shaper:
    """Frames leave *link* at *bytes_per_second* at most; they wait, and too many are dropped."""

    namespace: str
    link: str
    bytes_per_second: int

    @property
    def key(self) -> Key:
        return ("shaper", self.namespace, self.link)


@dataclass(frozen=True, slots=True)
class InterfaceAddress:
    """One that has lost a route that the kernel made for it is another one, and is made again.

    With a *shown_length*, programs see that subnet and can broadcast to it, but it has no route.
    One that a release before 1.0.0 has set without it counts as the same: to replace it would take
    the routes of a running container away. So does one that is to be *deprecated*, and is not.
    """

    namespace: str
    link: str
    address: IPAddress
    prefix_length: int
    # Not in its text, as with Route.
    has_route: bool = field(default=True, repr=False)
    shown_length: int = field(default=0, repr=False, compare=False)
    deprecated: bool = field(default=False, repr=False, compare=False)

    @property
    def key(self) -> Key:
        return ("address", self.namespace, self.link, self.address, self.prefix_length)


@dataclass(frozen=True, slots=True)
class Route:
    """*destination* is reached by *gateway*, which is taken to be on *link*. With 0.0.0.0 in its
    place *destination* itself is there. Packets come from the address *source*, if there is one,
    unless their program has chosen another. They have at most *mtu_bytes*; 0: as *link* allows."""

    namespace: str
    table: int
    destination: IPNetwork
    gateway: IPAddress
    link: str
    source: IPAddress | None = None
    # Not in its text, by which selfmanaged.py knows the routes that releases before 1.0.0 have set.
    mtu_bytes: int = field(default=0, repr=False)
    # The link's subnet has the gateway, so the kernel need not be told that it is there.
    is_in_subnet: bool = field(default=False, repr=False, compare=False)

    @property
    def key(self) -> Key:
        return ("route", self.namespace, self.table, self.destination)


@dataclass(frozen=True, slots=True)
class Rule:
    """Packets of that *version* of IP with *mark* are routed by *table*."""

    namespace: str
    mark: int
    table: int
    version: int = 4

    @property
    def key(self) -> Key:
        return ("rule", self.namespace, self.mark, self.table, self.version)


@dataclass(frozen=True, slots=True)
class FdbEntry:
    """Frames for *mac* leave through the VXLAN device *link* to the VTEP at *remote*.

    Those for EVERYBODY, which stands for all MACs that have no entry, to several.
    """

    namespace: str
    link: str
    mac: str
    remote: IPAddress

    @property
    def key(self) -> Key:
        remote = self.remote if self.mac == EVERYBODY else None
        return ("fdb", self.namespace, self.link, self.mac, remote)


@dataclass(frozen=True, slots=True)
class PortEntry:
    """Frames for *mac* leave the bridge through its port *link*."""

    namespace: str
    link: str
    mac: str

    @property
    def key(self) -> Key:
        return ("port entry", self.namespace, self.link, self.mac)


@dataclass(frozen=True, slots=True)
class ShortcutPort:
    """What arrives at *link* meets the ShortcutProgram of its namespace, before the bridge."""

    namespace: str
    link: str

    @property
    def key(self) -> Key:
        return ("shortcut port", self.namespace, self.link)


@dataclass(frozen=True, slots=True)
class ShortcutProgram:
    """What takes frames past the bridge (fastpath.py), with its table; *edition* tells which."""

    namespace: str
    edition: str

    @property
    def key(self) -> Key:
        return ("shortcut program", self.namespace)


@dataclass(frozen=True, slots=True)
class Shortcut:
    """That table says that *mac* is behind *port*, which may be *isolated* as in PortSettings.

    Frames for a *queued* one are sent by the port; others appear at the far end of its veth. Unlike
    a PortEntry, it does not go when its port does.
    """

    namespace: str
    mac: str
    port: str
    isolated: bool = False
    queued: bool = False

    @property
    def key(self) -> Key:
        return ("shortcut", self.namespace, self.mac)


@dataclass(frozen=True, slots=True)
class Neighbour:
    """*address* has *mac* on *link*: what ARP would find out."""

    namespace: str
    link: str
    address: IPAddress
    mac: str

    @property
    def key(self) -> Key:
        return ("neighbour", self.namespace, self.link, self.address)


@dataclass(frozen=True, slots=True)
class Passage:
    """Interfaces that are called *links* may forward, although Docker drops all other forwarding.

    So may those that users have *named*. On a host without Docker it is always there: nothing is
    dropped.
    """

    namespace: str
    links: str
    named: tuple[str, ...] = ()

    @property
    def key(self) -> Key:
        return ("passage", self.namespace, self.links)


@dataclass(frozen=True, slots=True)
class Ruleset:
    """The nft table *table*, whole."""

    namespace: str
    table: str
    chains: tuple[Chain, ...]

    @property
    def key(self) -> Key:
        return ("ruleset", self.namespace, self.table)

    def __hash__(self) -> int:
        # Not by the chains: there are thousands of them in each of hundreds of tables.
        return hash(self.key)


Link: TypeAlias = Bridge | Vxlan | Veth | Sublink
Resource: TypeAlias = (
    Namespace
    | Sysctl
    | Link
    | LinkSettings
    | PortSettings
    | Shaper
    | InterfaceAddress
    | Route
    | Rule
    | FdbEntry
    | PortEntry
    | ShortcutPort
    | ShortcutProgram
    | Shortcut
    | Neighbour
    | Passage
    | Ruleset
)
#: What must exist before what; deletion goes the other way.
BUILD_ORDER: tuple[type[Resource], ...] = (
    Namespace,
    Sysctl,
    Bridge,
    Vxlan,
    Veth,
    Sublink,
    LinkSettings,
    PortSettings,
    Shaper,
    InterfaceAddress,
    Route,
    Rule,
    FdbEntry,
    PortEntry,
    ShortcutPort,
    ShortcutProgram,
    Shortcut,
    Neighbour,
    Passage,
    Ruleset,
)
#: Setting the new value replaces the old one, without a moment in which there is none.
REPLACED_IN_PLACE = (
    Sysctl,
    LinkSettings,
    PortSettings,
    Shaper,
    Route,
    FdbEntry,
    Shortcut,
    Neighbour,
    Passage,
    Ruleset,
)
#: Settings of something else: they have no existence of their own to end.
NEVER_DELETED = (Sysctl, LinkSettings, PortSettings)
