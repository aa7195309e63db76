"""The ports of a topology: what the host publishes, and what it leaves to its programs. Pure."""

from __future__ import annotations

import enum
from dataclasses import dataclass
from ipaddress import IPv6Address

from overlay.values import IPAddress, IPNetwork, SandboxId, check_interface, check_port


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
    """A published port for clients of IPv6: what listens at *to* on this host answers them.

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

    Whatever is published there does not take it away. `::` is all addresses of IPv6 alone.
    """

    protocol: Protocol
    port: int
    address: IPAddress | None = None
