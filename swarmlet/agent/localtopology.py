"""What this host's network must have beside the assignment: for what users did here. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import field, replace
from functools import cached_property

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
from swarmlet.agent.gateways import mac_of, way_out_6
from swarmlet.util.records import dataclass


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
    that tasks were connected to by hand. Containers that are *renewed* have no sandbox for a
    moment, and keep their addresses on the host's bridge.
    """

    networks: tuple[Network, ...] = ()
    sandboxes: tuple[LocalSandbox, ...] = ()
    host_ports: tuple[HostPort, ...] = ()
    openings: tuple[Opening, ...] = ()
    names: tuple[Name, ...] = ()
    faults: Mapping[str, str] = field(default_factory=dict)
    of_tasks: Mapping[str, LocalSandbox] = field(default_factory=dict)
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
