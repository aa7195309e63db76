"""Builds the resources of one bridge, interface or veth pair, for desired.py. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from overlay import naming
from overlay.resources import (
    HOST,
    Bridge,
    InterfaceAddress,
    LinkSettings,
    Namespace,
    PortEntry,
    PortSettings,
    Resource,
    Shaper,
    Sysctl,
    Veth,
)
from overlay.topology import (
    IPV6_MTU_BYTES_MIN,
    Attachment,
    GatewayPort,
    IPAddress,
    Network,
    NetworkId,
    Sandbox,
)

#: By version of IP: of 169.254.0.0/16 (RFC 3927), and of fe80::/64 (RFC 4291).
LINK_LOCAL_LENGTHS = {4: 16, 6: 64}
#: The kernel cuts a route's down to this, and the route would never be found as it was set.
ROUTE_MTU_BYTES_MAX = 65_520
#: rp_filter that accepts an answer by another interface than the question came from: the client
#: of a published port is reached through the gateway, and asks through the ingress network.
LOOSE = "2"


def bridge_in(namespace: str, mtu_bytes: int) -> Iterator[Resource]:
    yield Namespace(namespace)
    # IP rules must not apply to bridged frames, and a bridge needs no address.
    yield Sysctl(namespace, "bridge/bridge-nf-call-iptables", "0")
    yield Sysctl(namespace, "bridge/bridge-nf-call-ip6tables", "0")
    yield Sysctl(namespace, "ipv6/conf/all/disable_ipv6", "1")
    yield Sysctl(namespace, "ipv6/conf/default/disable_ipv6", "1")
    yield Bridge(namespace, naming.BRIDGE)
    yield settings(namespace, naming.BRIDGE, mtu_bytes)


def tracking(namespace: str) -> Iterator[Resource]:
    """For a namespace that translates connections.

    A segment that conntrack disowns is not translated. It finds no socket then, and the reset that
    answers it ends the real connection. That happens to one outside of the window, and to all after
    a minute of silence on a connection that is half closed. And after five minutes on one whose
    last segment came four times, as an acknowledgement does when the line has stalled.
    """
    stem = "netfilter/nf_conntrack_tcp"
    yield Sysctl(namespace, f"{stem}_be_liberal", "1")
    yield Sysctl(namespace, f"{stem}_timeout_close_wait", "3600", default="60")
    yield Sysctl(namespace, f"{stem}_max_retrans", "255", default="3")


def pair(
    bridge: str,
    port: str,
    namespace: str,
    interface: str,
    mac: str,
    mtu_bytes: int,
    *,
    isolated: bool = False,
    has_ipv6: bool = False,
    broadcast: bool = True,
) -> Iterator[Resource]:
    """A veth from the bridge in the namespace *bridge* to *interface* in *namespace*."""
    yield Veth(bridge, port, namespace, interface)
    yield settings(bridge, port, mtu_bytes, naming.BRIDGE)
    yield LinkSettings(namespace=namespace, name=interface, mac=mac, mtu_bytes=mtu_bytes)
    yield sysctl_of(namespace, interface, "ipv4", "rp_filter", LOOSE)
    yield from ipv6_of(namespace, interface, has_ipv6)
    # Locked with its own MAC in the table: no task can speak as another one, or as an entry
    # host of the mesh, although it may open packet sockets.
    yield PortSettings(
        namespace=bridge,
        name=port,
        learning=False,
        flood=False,
        isolated=isolated,
        locked=True,
        broadcast=broadcast,
    )
    yield PortEntry(bridge, port, mac)


def answers_all(namespace: str, link: str) -> Sysctl:
    """For a link whose neighbours ask by ARP from other subnets than its own.

    With arp_ignore at 2, as some VPNs and hardened hosts have it for all interfaces and new
    namespaces, they would get no answer. The higher value counts, and 3 ignores only 127.0.0.0/8.
    """
    return sysctl_of(namespace, link, "ipv4", "arp_ignore", "3")


def host_address(link: str, address: IPAddress, length: int) -> InterfaceAddress:
    """One of the host on a link of ours, which must have sends_from_own() for one of IPv6.

    A router that loses its line deprecates its prefix, and Linux then prefers any other address,
    whatever its interface (RFC 6724, rule 3). No neighbour could answer to ours.
    """
    return InterfaceAddress(HOST, link, address, length, deprecated=address.version == 6)


def sends_from_own(link: str) -> Sysctl:
    """What the host sends by *link* has an address of that link, though they are deprecated."""
    return sysctl_of(HOST, link, "ipv6", "use_oif_addrs_only", "1")


def forwards(link: str) -> Sysctl:
    """For one of ours on the host, where the default for new interfaces may have been set to 0."""
    return sysctl_of(HOST, link, "ipv4", "forwarding", "1")


def answers_loopback(namespace: str, link: str) -> Sysctl:
    """Published ports answer 127.0.0.1 too, and the answers come back by this link."""
    return sysctl_of(namespace, link, "ipv4", "route_localnet", "1")


def uplink(
    network: NetworkId, macs: Iterable[str], host_mac: str, mtus_bytes: tuple[int, int]
) -> Iterator[Resource]:
    """A veth by which *macs* on a local network reach the host, as if it were on their bridge.

    *mtus_bytes* are those of that bridge and of the gateway's.
    """
    here = naming.overlay_namespace(network), naming.UPLINK
    # The host's ARP is for the gateway's link: a sandbox would answer it by both.
    port = naming.network_port(network)
    yield from _to_gateway(here, port, macs, host_mac, mtus_bytes, hears_host=False)


def way_out(sandbox: Sandbox, gateway: GatewayPort, mtu_bytes: int) -> Iterator[Resource]:
    """The interface by which *sandbox* reaches the host."""
    is_apart = not gateway.shares_link
    bridge = naming.GATEWAY_NAMESPACE if is_apart else naming.LINK_LOCAL_NAMESPACE
    namespace, port = str(sandbox.id), naming.sandbox_port(sandbox.id)
    yield from shapers(sandbox, bridge, port, gateway.interface)
    yield from pair(
        bridge,
        port,
        namespace,
        gateway.interface,
        gateway.mac,
        mtu_bytes,
        isolated=is_apart,
        has_ipv6=gateway.address_ipv6 is not None,
        broadcast=sandbox.manages_itself or not is_apart,
    )
    yield from own_settings(namespace, gateway, mtu_bytes)


def shared_link(sandboxes: Iterable[Sandbox], host_mac: str, mtu_bytes: int) -> Iterator[Resource]:
    """The bridge of those *sandboxes* that share a link, if there are any.

    On the gateway's own, a port that is not isolated would reach every sandbox of the host. There
    they are one isolated port together.
    """
    if macs := [s.gateway.mac for s in sandboxes if s.gateway and s.gateway.shares_link]:
        here, port = (naming.LINK_LOCAL_NAMESPACE, naming.UPLINK), naming.LINK_LOCAL_PORT
        yield from bridge_in(naming.LINK_LOCAL_NAMESPACE, mtu_bytes)
        yield from _to_gateway(here, port, macs, host_mac, (mtu_bytes, mtu_bytes), hears_host=True)


def _to_gateway(
    here: tuple[str, str],
    port: str,
    macs: Iterable[str],
    host_mac: str,
    mtus_bytes: tuple[int, int],
    *,
    hears_host: bool,
) -> Iterator[Resource]:
    """A veth from the bridge *here* to *port* of the gateway's. *hears_host*: its broadcasts."""
    there = naming.GATEWAY_NAMESPACE, port
    yield Veth(*here, *there)
    for (namespace, name), mtu_bytes in zip((here, there), mtus_bytes, strict=True):
        yield settings(namespace, name, mtu_bytes, naming.BRIDGE)
        is_gateway = (namespace, name) == there
        yield PortSettings(
            namespace=namespace,
            name=name,
            learning=False,
            flood=False,
            isolated=is_gateway,
            locked=True,
            broadcast=hears_host or not is_gateway,
        )
    yield PortEntry(*here, host_mac)
    yield from (PortEntry(*there, mac) for mac in macs)


def ipv6_of(namespace: str, interface: str, has_ipv6: bool) -> Iterator[Resource]:
    yield sysctl_of(namespace, interface, "ipv6", "disable_ipv6", "0" if has_ipv6 else "1")
    if has_ipv6:
        # The address is unique, so it can be used at once; and the way out is known.
        yield sysctl_of(namespace, interface, "ipv6", "accept_dad", "0")
        yield sysctl_of(namespace, interface, "ipv6", "accept_ra", "0")


def own_settings(
    namespace: str, port: Attachment | GatewayPort, mtu_bytes: int
) -> Iterator[Resource]:
    """What its user asks of an interface; it takes the place of what was said before.

    A link-local IPv6 address needs no subnet, so it turns IPv6 on where the network has none.
    But the kernel has no IPv6 on an interface with a small MTU.
    """
    link_local = [a for a in port.link_local if a.version == 4 or mtu_bytes >= IPV6_MTU_BYTES_MIN]
    if any(address.version == 6 for address in link_local):
        yield from ipv6_of(namespace, port.interface, has_ipv6=True)
    for address in link_local:
        length = LINK_LOCAL_LENGTHS[address.version]
        yield InterfaceAddress(namespace, port.interface, address, length)
    for folder, name, value in port.settings:
        yield Sysctl(namespace, f"{folder}/{port.interface}/{name}", value, port.interface)


def outer_mtu_bytes(networks: Iterable[Network], source: IPAddress | None, usual: int) -> int:
    """Return the MTU of the network that a sandbox goes out by, as *source*; 0 unless that is less
    than *usual*. People set it for a narrow way out, such as a VPN that drops what is too large.

    It is for routes: an interface with it would drop larger packets that come in, and tell nobody.
    """
    for network in networks:
        if source and network.host_address and any(source in one for one in network.subnets):
            asked = network.mtu_bytes or usual
            return min(asked, ROUTE_MTU_BYTES_MAX) if asked < usual else 0
    return 0


def shapers(sandbox: Sandbox, bridge: str, port: str, interface: str) -> Iterator[Resource]:
    """Each end of the veth shapes what it sends: the bridge's what comes in, its own what goes."""
    if sandbox.bytes_in:
        yield Shaper(bridge, port, sandbox.bytes_in)
    if sandbox.bytes_out:
        yield Shaper(str(sandbox.id), interface, sandbox.bytes_out)


def settings(namespace: str, name: str, mtu_bytes: int, master: str = "") -> LinkSettings:
    """The settings of an interface that no frame is sent to: its MAC only has to stay the same."""
    mac = naming.derived_mac(namespace, name)
    return LinkSettings(namespace=namespace, name=name, mac=mac, mtu_bytes=mtu_bytes, master=master)


def sysctl_of(namespace: str, link: str, family: str, name: str, value: str) -> Sysctl:
    return Sysctl(namespace, f"{family}/conf/{link}/{name}", value, link)
