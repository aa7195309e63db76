"""Which containers set up their network themselves, and are left to it. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

#: Sysctls that the host may set back.
HEALED = "net.ipv4.conf.", "net.ipv6.conf.", "net.netfilter.nf_conntrack_tcp_be_liberal"


class Rights(Protocol):
    """Of a task's container, or of one that is run by hand."""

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

    The switch of IPv6 counts for IPv4, too: with Docker a router of both needs no other.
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
