"""The part of the topology that is not assigned: local networks, sandboxes and the gateway bridge.
Pure.
"""

from __future__ import annotations

import hashlib
import typing
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import cached_property, lru_cache
from ipaddress import IPv6Address, IPv6Network

from overlay.naming import derived_mac
from overlay.topology import (
    Alias,
    Attachment,
    GatewayPort,
    HostPort,
    IPAddress,
    IPNetwork,
    Name,
    Network,
    Opening,
    Protocol,
    Sandbox,
    SandboxId,
    Settings,
    disables_ipv6,
    is_interface,
)
from swarmlet.model.subnets import SANDBOXES_MAX
from swarmlet.util.records import dataclass

# Places on the bridge between a host and its containers, which is their way out.


@lru_cache(1)
def ipv6_beyond(gateway: IPNetwork) -> IPv6Network:
    """Return the IPv6 subnet between a host and its containers, beside *gateway*.

    Unique local addresses (RFC 4193) that no other host hears of: what leaves has the host's own.
    """
    digest = hashlib.sha256(f"swarmlet gateway {gateway}".encode()).digest()
    return IPv6Network((bytes([0xFD]) + digest[:5] + bytes(10), 64))


def way_out_6(
    attachments: Iterable[Attachment], gateway: IPNetwork, offset: int
) -> IPv6Address | None:
    """The address there of a container that has IPv6 on one of its networks."""
    has_ipv6 = any(attachment.has_ipv6 for attachment in attachments)
    return ipv6_beyond(gateway)[offset] if has_ipv6 else None


def mac_of(address: IPAddress) -> str:
    """A MAC for a bridge that only this host has.

    Made from the address, so that the next container with that address is reached at once: the
    host's neighbour table outlives a container by minutes.
    """
    return derived_mac(str(address))


def ports_without_address(gateway: IPNetwork) -> int:
    """How many ports of the bridge stay unused because *gateway* is small."""
    return max(0, SANDBOXES_MAX - (gateway.num_addresses - 3))  # its two ends, and the host


def give_gateways(
    gateway: IPNetwork, known: Mapping[str, int], wanted: Mapping[str, str]
) -> tuple[dict[str, int], dict[str, str]]:
    """Return a place on the host's bridge for each sandbox, kept or the next free one; and of those
    that get none, why.

    *wanted* are the sandboxes with the MACs that they ask for; "": that of the place. Of two with
    one MAC the second would take the frames of the first.
    """
    given = {sandbox: offset for sandbox, offset in known.items() if sandbox in wanted}
    taken, asked = set(given.values()), set(filter(None, wanted.values()))
    free = (
        n
        for n in range(2, gateway.num_addresses - 1)
        if n not in taken and not (asked and mac_of(gateway[n]) in asked)
    )
    refused = {}
    for sandbox in sorted(wanted.keys() - given.keys()):
        mac = wanted[sandbox]
        if mac and any(mac == (wanted[id_] or mac_of(gateway[n])) for id_, n in given.items()):
            refused[sandbox] = f"MAC address {mac} is taken on network bridge"
        elif len(given) >= SANDBOXES_MAX:
            refused[sandbox] = (
                f"this host has {SANDBOXES_MAX:,} containers on networks, which is all that a "
                "Linux bridge has ports for"
            )
        elif (offset := next(free, None)) is None:
            refused[sandbox] = (
                f"this host's network for containers, {gateway}, has no free address: give the "
                "daemon a larger --gateway-subnet"
            )
        else:
            given[sandbox] = offset
    return given, refused


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalSandbox:
    """The network of a container that is not a task's. *interface* is its way out, or ""."""

    id: str
    attachments: tuple[Attachment, ...] = ()
    interface: str = "eth0"
    mac: str = ""
    settings: Settings = ()  # of that interface
    link_local: tuple[IPAddress, ...] = ()  # that it has besides
    is_on_bridge: bool = False  # on the default network, where all reach each other
    priority: int = 0  # of that network
    network_in: int = 0  # the most that each interface takes in, in bits a second; 0: no limit
    network_out: int = 0
    aliases: tuple[Alias, ...] = ()  # what it alone calls others
    name_servers: tuple[IPAddress, ...] = ()
    manages_itself: bool = False
    forwards: bool = False
    privileged: bool = False
    takes_ipv6: bool = True
    project: str = ""  # of Compose

    def __post_init__(self) -> None:
        names = ["lo", self.interface, *(attachment.interface for attachment in self.attachments)]
        for name in filter(None, names):
            # The last two are the kernel's words for the settings of many interfaces.
            if not is_interface(name) or names.count(name) > 1 or name in ("all", "default"):
                raise ValueError(
                    f"an interface cannot be called {name[:40]!r}: choose another name"
                )
        Sandbox(id=SandboxId(self.id), attachments=self.attachments)  # for what that refuses


@dataclass(frozen=True, kw_only=True)
class LocalTopology:
    """What this host's own containers need beside the assignment.

    *faults* say why containers are left out of it, by their ids. *of_tasks* are the networks
    that users have connected tasks to. Containers that are *renewed* have no sandbox for a
    moment, and keep their addresses on the host's bridge.
    """

    networks: tuple[Network, ...] = ()
    sandboxes: tuple[LocalSandbox, ...] = ()
    host_ports: tuple[HostPort, ...] = ()
    openings: tuple[Opening, ...] = ()
    names: tuple[Name, ...] = ()
    faults: Mapping[str, str] = frozendict()
    of_tasks: Mapping[str, LocalSandbox] = frozendict()
    renewed: frozenset[str] = frozenset()

    def with_tasks(self, ids: Collection[str]) -> LocalTopology:
        """Take the sandboxes with those *ids* for what tasks have beside their own networks."""
        of_tasks = {sandbox.id: sandbox for sandbox in self.sandboxes if sandbox.id in ids}
        return replace(self.without(ids), of_tasks=of_tasks) if ids else self

    def without(self, ids: Collection[str]) -> LocalTopology:
        sandboxes = tuple(sandbox for sandbox in self.sandboxes if sandbox.id not in ids)
        ports = tuple(port for port in self.host_ports if port.sandbox not in ids)
        return replace(self, sandboxes=sandboxes, host_ports=ports)

    @cached_property
    def empty_networks(self) -> list[Network]:
        """Those that are there for the host's interface alone."""
        members = *self.sandboxes, *self.of_tasks.values()
        used = {attachment.network for one in members for attachment in one.attachments}
        return [network for network in self.networks if network.id not in used]

    @cached_property
    def host_ports_by_number(self) -> Mapping[tuple[Protocol, int], list[HostPort]]:
        found: dict[tuple[Protocol, int], list[HostPort]] = {}
        for port in self.host_ports:
            found.setdefault((port.protocol, port.port), []).append(port)
        return found


NOTHING_LOCAL = LocalTopology()


def local_sandbox(
    sandbox: LocalSandbox, attachments: tuple[Attachment, ...], gateway: IPNetwork, offset: int
) -> Sandbox:
    port = None
    if sandbox.interface:
        place = gateway[offset]
        mac = sandbox.mac or mac_of(place)
        may_have_ipv6 = not disables_ipv6(sandbox.settings)
        port = GatewayPort(
            address=place,
            mac=mac,
            address_ipv6=way_out_6(attachments, gateway, offset) if may_have_ipv6 else None,
            interface=sandbox.interface,
            settings=sandbox.settings,
            meets=sandbox.is_on_bridge,
            priority=sandbox.priority,
            link_local=sandbox.link_local,
        )
    return Sandbox(
        id=SandboxId(sandbox.id),
        attachments=attachments,
        gateway=port,
        bytes_in=sandbox.network_in // 8,
        bytes_out=sandbox.network_out // 8,
        name_servers=sandbox.name_servers,
        aliases=sandbox.aliases,
        manages_itself=sandbox.manages_itself,
        forwards=sandbox.forwards,
        privileged=sandbox.privileged,
        stack=sandbox.project,
    )


def connected(task: Sandbox, more: LocalSandbox, gateway: IPNetwork, offset: int) -> Sandbox:
    """Return the sandbox of a *task* with the networks of *more*, too."""
    attachments, port = (*task.attachments, *more.attachments), task.gateway
    if port is not None:
        port = replace(port, address_ipv6=way_out_6(attachments, gateway, offset))
    else:  # its service's networks are internal, but one of these may lead out
        port = local_sandbox(more, attachments, gateway, offset).gateway
    return replace(task, attachments=attachments, gateway=port, aliases=more.aliases)


# Which containers set up their network themselves, and are left to it.


#: Sysctls that the host may set back.
HEALED = "net.ipv4.conf.", "net.ipv6.conf.", "net.netfilter.nf_conntrack_tcp_be_liberal"


class Rights(typing.Protocol):
    """Of a task's container, or of a standalone one."""

    @property
    def privileged(self) -> bool: ...

    @property
    def capabilities_add(self) -> tuple[str, ...]: ...

    @property
    def sysctls(self) -> Mapping[str, str]: ...


def manages_network(container: Rights) -> bool:
    return is_router(container) or any(name.startswith(HEALED) for name in _sysctls(container))


def is_router(container: Rights) -> bool:
    """Whether it may forward between its networks.

    The IPv6 switch counts for IPv4, too: with Docker a router of both needs no other.
    """
    added = {name.upper().removeprefix("CAP_") for name in container.capabilities_add}
    switched_on = (name for name, value in _sysctls(container).items() if value != "0")
    return (
        container.privileged
        or not added.isdisjoint(("NET_ADMIN", "ALL"))
        or any(name.endswith((".ip_forward", ".forwarding")) for name in switched_on)
    )


def _sysctls(container: Rights) -> dict[str, str]:
    return {name.replace("/", "."): value for name, value in container.sysctls.items()}
