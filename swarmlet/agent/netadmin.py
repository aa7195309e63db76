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


def turns_ipv6_off(container: Rights) -> bool:
    """Whether its interfaces, also those that come later, can have no address of IPv6."""
    value = _sysctls(container).get("net.ipv6.conf.all.disable_ipv6", "0")
    return bool(value.strip().lstrip("0"))  # the kernel reads a number: 00 is 0


def manages_network(container: Rights) -> bool:
    added = {name.upper().removeprefix("CAP_") for name in container.capabilities_add}
    return (
        container.privileged
        or not added.isdisjoint(("NET_ADMIN", "ALL"))
        or any(name.startswith(OF_INTERFACES) for name in _sysctls(container))
    )


def _sysctls(container: Rights) -> dict[str, str]:
    return {name.replace("/", "."): value for name, value in container.sysctls.items()}
