"""Docker's driver options for a container's network interface, and for macvlan and ipvlan. Pure."""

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
    """Whether an interface with these *options* can have an IPv6 address.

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


# Networks that are a part of a LAN, by macvlan or ipvlan: Docker's words for them.


MACVLAN, IPVLAN, PARENT_OPTION = "macvlan", "ipvlan", "parent"
#: By driver the option that says how its containers are on the LAN, and its values: the first is
#: what it is without.
LAN_MODES = {
    MACVLAN: ("macvlan_mode", ("bridge", "private", "vepa", "passthru")),
    IPVLAN: ("ipvlan_mode", ("l2", "l3", "l3s")),
}
#: The option that says whether those on an ipvlan reach each other: directly, not at all, or by the
#: LAN's switch.
FLAG_OPTION, FLAGS = "ipvlan_flag", ("bridge", "private", "vepa")
#: 802.1Q has 12 bits for it, and keeps the last number for itself.
VLAN_END = 4095


def mode_of(driver: str, options: Mapping[str, str]) -> str:
    """Return how containers are on the LAN; "" for a *driver* of other networks."""
    option, modes = LAN_MODES.get(driver, ("", ("",)))
    return options.get(option) or modes[0]


def flag_of(driver: str, options: Mapping[str, str]) -> str:
    """Return the flag of an ipvlan; "" for `bridge`, which is none to the kernel."""
    flag = options.get(FLAG_OPTION, "")
    return flag if driver == IPVLAN and flag in FLAGS[1:] else ""


def wire_of(driver: str, options: Mapping[str, str]) -> str:
    """Return the way in which a network takes its parent: the kernel allows one at a time."""
    return wire_with(driver, mode_of(driver, options), flag_of(driver, options))


def wire_with(driver: str, mode: str, flag: str) -> str:
    """As wire_of(), where the options have been read."""
    return f"{IPVLAN} {mode} {flag}".rstrip() if driver == IPVLAN else driver


def split_parent(parent: str) -> tuple[str, int]:
    """Read eth0.50 as a VLAN of eth0; 0 if *parent* is not called so."""
    trunk, _, number = parent.rpartition(".")
    vlan = int(number) if trunk and number.isdecimal() and len(number) < 5 else 0
    return (trunk, vlan) if 0 < vlan < VLAN_END else (parent, 0)
