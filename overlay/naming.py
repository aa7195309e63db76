"""What our kernel objects are called. Pure.

Every interface of ours carries an alias that begins with the prefix: by that, not by its
name alone, an interface is known to be ours.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from overlay.tables import FAMILY, Chain
from overlay.topology import IPAddress, IPNetwork, NetworkId, SandboxId, packed_mac

#: Interfaces within the namespaces that hold our bridges: no other program makes any there.
BRIDGE = "br0"
VXLAN = "vx0"
#: The same of an encrypted network. The name says in which namespace its UDP socket is.
ENCRYPTED_VXLAN = "vx1"
#: Where DHCP clients get their answers, by version of IP.
DHCP_CLIENT_PORTS = {4: 68, 6: 546}
HOST_PORT = "host"
#: Of a local network's bridge, to that of the gateway.
UPLINK = "uplink"

#: Longest prefix: an interface name has 15 characters, of which 11 are ours.
PREFIX_LENGTH_MAX = 4
#: In the name of every namespace that holds a bridge; no id of a sandbox contains it.
_BRIDGE_MARK = "@"
#: The namespace of the bridge between the sandboxes and the host.
GATEWAY_NAMESPACE = f"gateway{_BRIDGE_MARK}"
#: That of a second one behind it, for those of the default network with link-local addresses.
LINK_LOCAL_NAMESPACE = f"link-local{_BRIDGE_MARK}"
#: The gateway's end of that one's UPLINK.
LINK_LOCAL_PORT = "link-local"
#: The namespace of the WireGuard device, and of the sockets whose packets it is to encrypt.
TUNNEL_NAMESPACE = f"wireguard{_BRIDGE_MARK}"
#: Addresses on the NAT tunnel, which reaches hosts that can only dial out (network/natpeers.py).
#: No network has them: they were kept for later (RFC 1112).
NAT_TUNNEL_SUBNET = IPv4Network("240.0.0.0/4")
#: 'S' in the top byte of connection marks, packet marks and routing tables that lead back to
#: an entry host; below it, the entry host's place in the ingress subnet.
MARK_BASE = 0x53000000
MARK_MASK = 0xFF000000
#: No host has the first place. It stands for a sandbox's own host, by its way out (lans.py).
HOST_MARK = MARK_BASE
#: Of a sandbox's connection whose backend has left before it answered (staleflows.py).
STRANDED_MARK = 0x52000000
#: The ingress subnet must fit below the top byte.
INGRESS_PREFIX_LENGTH_MIN = 8
#: Sets in the host's tables.
GATEWAY_LINKS, INNER_LINKS = "gateway_links", "inner_links"


@dataclass(frozen=True, slots=True)
class Naming:
    """Names under one *prefix*; two daemons in one namespace need two prefixes."""

    prefix: str = "swl"

    def __post_init__(self) -> None:
        if not (self.prefix.isascii() and self.prefix.isalnum() and self.prefix[0].isalpha()):
            raise ValueError(f"prefix {self.prefix!r} is not a word of ASCII letters and digits")
        if len(self.prefix) > PREFIX_LENGTH_MAX:
            raise ValueError(f"prefix {self.prefix!r} is longer than {PREFIX_LENGTH_MAX}")

    @property
    def gateway_link(self) -> str:
        """The host's own interface to the sandboxes: their default gateway."""
        return f"{self.prefix}-gw"

    @property
    def ingress_link(self) -> str:
        """The host's own interface on the ingress network."""
        return f"{self.prefix}-ingress"

    def gateway_links(self, named: Collection[str]) -> str:
        """The first of those and the ones of single networks, *named*, as nft matches them.

        With any of the latter it is a set of the table, so that one more changes no rule.
        """
        return f"@{GATEWAY_LINKS}" if named else _any_of(self.gateway_link)

    def inner_links(self, named: Collection[str]) -> str:
        """The same with the one on the ingress network."""
        return f"@{INNER_LINKS}" if named else _any_of(self.gateway_link, self.ingress_link)

    def link_sets(self, named: Collection[str]) -> Iterator[Chain]:
        """Return the sets that those two stand for."""
        if named:
            links = tuple(f'"{link}"' for link in (self.gateway_link, *named))
            yield Chain(GATEWAY_LINKS, (), links=links)
            yield Chain(INNER_LINKS, (), links=(f'"{self.ingress_link}"', *links))

    def internal_link(self, network: str) -> str:
        """The host's own interface on an internal network."""
        return f"{self.prefix}-n{short_digest(network)[1:]}"

    @property
    def internal_links(self) -> str:
        """All of those, as nft matches them."""
        return f"{self.prefix}-n*"

    def bridge_link(self, network: str) -> str:
        """The host's own interface on another network of its own, if no user has named it."""
        return f"{self.prefix}-b{short_digest(network)[1:]}"

    def is_own(self, link: str) -> bool:
        """Whether that name is one that we choose."""
        return link.startswith(f"{self.prefix}-")

    def plug(self, owner: str) -> str:
        """The port that a sandbox has on a bridge of the host."""
        return f"{self.prefix}-v{short_digest(owner)[1:]}"

    @property
    def tunnel_link(self) -> str:
        """The WireGuard device, which is in the host's own namespace for a moment only."""
        return f"{self.prefix}-wg"

    @property
    def nat_tunnel_link(self) -> str:
        """The WireGuard device that stays in the host's own namespace."""
        return f"{self.prefix}-detour"

    @property
    def links(self) -> str:
        """What both are called, as nft matches it."""
        return f"{self.prefix}-*"

    @property
    def table(self) -> str:
        """The one nft table that we have in a namespace, with its family."""
        return f"ip {self.prefix}"

    @property
    def table_6(self) -> str:
        """And the one for IPv6, where there is any."""
        return f"ip6 {self.prefix}"

    @property
    def bridge_table(self) -> str:
        """The one in the namespace of a bridge."""
        return f"bridge {self.prefix}"

    def guard_table(self, version: int) -> str:
        """The one that we leave behind on a host whose forwarding has to stay on."""
        return f"{FAMILY[version]} {self.prefix}-guard"

    @property
    def alias(self) -> str:
        """What the alias of every interface of ours begins with."""
        return f"{self.prefix}:"

    @property
    def second_end(self) -> str:
        """The alias of a veth's second end; that of the first names the second."""
        return f"{self.alias}veth"

    @property
    def lasting(self) -> str:
        """What the alias of a bridge begins with that stays without sandboxes (hostbridges.py)."""
        return f"{self.alias}network "


def _any_of(*links: str) -> str:
    quoted = ", ".join(f'"{link}"' for link in links)
    return f"{{ {quoted} }}" if len(links) > 1 else quoted


def sandbox_port(sandbox: SandboxId) -> str:
    """The bridge's end of a sandbox's interface, whatever bridge it is."""
    return f"p-{short_digest(sandbox)}"


def network_port(network: NetworkId) -> str:
    """The gateway's end of a network's UPLINK."""
    return f"n-{short_digest(network)}"


def overlay_namespace(network: NetworkId) -> str:
    return f"overlay{_BRIDGE_MARK}{network}"


def tunnel_address(vtep: IPAddress, number: int) -> IPAddress:
    """Return the address in the tunnel of the host at *vtep*, for its key *number* 0 or 1.

    The first is its own again. Nothing but the tunnel's namespace knows of either. They are of
    IPv4 in any case: of a host with IPv6 alone they are made from its address.
    """
    if vtep.version == 6:
        digest = hashlib.sha256(vtep.packed).digest()
        vtep = IPv4Address(bytes([10 + digest[0] % 100]) + digest[1:4])
    first = vtep.packed[0]
    other = first ^ 1 if first != 1 else 2  # 0.0.0.0/8 is nobody's
    return ip_address(bytes([other if number else first]) + vtep.packed[1:])


def holds_bridge(namespace: str) -> bool:
    """Whether *namespace* is one of those where every interface is ours."""
    return _BRIDGE_MARK in namespace


def is_return_mark(number: int) -> bool:
    """Whether a mark, or the routing table of that number, is one of return_mark()."""
    return number & MARK_MASK == MARK_BASE


def return_mark(gateway: IPAddress, subnet: IPNetwork) -> int:
    """Return the mark of connections that came in through the host with *gateway*.

    The same on every host and at every time, so nothing has to be allocated or remembered.
    """
    assert subnet.prefixlen >= INGRESS_PREFIX_LENGTH_MIN
    return MARK_BASE | (int(gateway) - int(subnet.network_address))


def derived_mac(*words: str) -> str:
    """Return a locally administered MAC for an interface that no endpoint table names."""
    digest = hashlib.sha256("\0".join(words).encode()).digest()
    return ":".join(f"{byte:02x}" for byte in (0x02, *digest[:5]))


def short_digest(text: str) -> str:
    """Return ten hexadecimal digits that stand for *text* where a name has no room for it."""
    return hashlib.sha256(text.encode()).hexdigest()[:10]


def link_local_of(mac: str) -> IPv6Address:
    """Return the address that the kernel gives an interface with *mac* (RFC 4291, appendix A)."""
    first, *rest = packed_mac(mac)
    return IPv6Address(
        b"\xfe\x80" + bytes(6) + bytes([first ^ 2, *rest[:2], 0xFF, 0xFE, *rest[2:]])
    )
