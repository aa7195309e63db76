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
    added = {name.upper().removeprefix("CAP_") for name in container.capabilities_add}
    sysctls = {name.replace("/", "."): value for name, value in container.sysctls.items()}
    return (
        container.privileged
        or not added.isdisjoint(("NET_ADMIN", "ALL"))
        or any(name.startswith(HEALED) for name in sysctls)
        or sysctls.get("net.ipv4.ip_forward", "0") != "0"
    )
