"""What a container asks of its interface on one network, by `--driver-opt` and `--sysctl`. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress

from swarmlet.util.numerals import is_number

SYSCTLS_OPTION = "com.docker.network.endpoint.sysctls"
NAME_OPTION = "com.docker.network.endpoint.ifname"
#: Docker's client writes the option in small letters, whatever one types.
_SYSCTL = re.compile(r"net\.(ipv4|ipv6|mpls)\.(conf|neigh)\.(?:IFNAME|ifname)\.([a-z0-9_]{1,60})")


def endpoint_settings(options: Mapping[str, str]) -> tuple[tuple[str, str, str], ...]:
    """What Docker's option for one endpoint sets of its interface. Raises ValueError."""
    found = []
    for text in filter(None, options.get(SYSCTLS_OPTION, "").split(",")):
        name, _, value = text.partition("=")
        match = _SYSCTL.fullmatch(name.strip())
        if match is None or not is_number(value.strip().removeprefix("-")):
            raise ValueError(f"{text[:60]!r} is not such as net.ipv4.conf.IFNAME.log_martians=1")
        found.append((f"{match[1]}/{match[2]}", match[3], str(int(value))))  # as read back
    return tuple(found)


def takes_ipv6(sysctls: Iterable[Mapping[str, str]], options: Mapping[str, str]) -> bool:
    """Whether an interface with these *options* can have an address of IPv6.

    *sysctls* are those of each container that shares it.
    """
    of_all = (
        value
        for one in sysctls
        for name, value in one.items()
        if name.replace("/", ".") == "net.ipv6.conf.all.disable_ipv6"
    )
    own: dict[tuple[str, str], str] = {}
    with suppress(ValueError):  # it is refused where the interface is made
        own = {(folder, name): value for folder, name, value in endpoint_settings(options)}
    said = (*of_all, own.get(("ipv6/conf", "disable_ipv6"), ""))
    return not any(value.strip().lstrip("0") for value in said)  # the kernel reads 00 as 0


def needs_ipv6(network: str, member: str) -> str:
    return f"network {network} has only IPv6, which {member} turns off with the sysctl disable_ipv6"
