"""Which containers set up their network themselves, and are left to it. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

#: The sysctls of interfaces, some of which the host would set back.
OF_INTERFACES = "net.ipv4.conf.", "net.ipv6.conf."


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
    return (
        container.privileged
        or not added.isdisjoint(("NET_ADMIN", "ALL"))
        or any(name.replace("/", ".").startswith(OF_INTERFACES) for name in container.sysctls)
    )
