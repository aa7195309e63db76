"""What an id, a name, a MAC, an interface or a port of a topology may be. Pure.

Ids become file names and texts become nft rules, so topology.py checks each value with these.
"""

from __future__ import annotations

import re
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import NewType, TypeAlias

IPAddress: TypeAlias = IPv4Address | IPv6Address
IPNetwork: TypeAlias = IPv4Network | IPv6Network

NetworkId = NewType("NetworkId", str)
SandboxId = NewType("SandboxId", str)

#: An interface's own under /proc/sys/net: ("ipv4/conf", "log_martians", "1").
Settings: TypeAlias = tuple[tuple[str, str, str], ...]

PORT_MAX = 65535
#: A name and its network's, with a dot between, fit into the 253 characters of a DNS name.
NAME_LENGTH_MAX = 126
#: One that is never the answer to a reverse question.
ALIAS_LENGTH_MAX = 253

_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,127}")
_NAME = re.compile(r"[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*")
_DISABLE_IPV6 = "ipv6/conf", "disable_ipv6"
_MAC = re.compile(r"[0-9a-f]{2}(:[0-9a-f]{2}){5}")
#: As the kernel's dev_valid_name(), minus what would need quoting in a rule.
_INTERFACE = re.compile(r"[A-Za-z0-9_.-]{1,15}")
#: Where /proc/sys/net has folders for each interface, and what their files are called.
_SETTINGS = re.compile(r"(ipv4|ipv6)/(conf|neigh)|mpls/conf")
_SETTING = re.compile(r"[a-z0-9_]{1,60}")


def check_id(value: str) -> None:
    if not _ID.fullmatch(value):
        raise ValueError(f"{value!r} cannot be an id: it becomes a file name")


def is_name(value: str, most: int = ALIAS_LENGTH_MAX) -> bool:
    """Whether *value* can be that of a Name; a canonical one has NAME_LENGTH_MAX at *most*."""
    return len(value) <= most and _NAME.fullmatch(value) is not None


def check_name(value: str, most: int = NAME_LENGTH_MAX) -> None:
    if not is_name(value, most):
        raise ValueError(f"{value!r} cannot be asked for in DNS")


def check_mac(value: str) -> None:
    if not _MAC.fullmatch(value):
        raise ValueError(f"{value!r} is not a MAC address in lower case with colons")
    if int(value[:2], 16) & 1:
        raise ValueError(f"{value!r} is a group address: no interface can have it")


def is_interface(value: str) -> bool:
    """Whether *value* can be the name of one."""
    return _INTERFACE.fullmatch(value) is not None and value not in (".", "..")


def check_interface(value: str) -> None:
    if not is_interface(value):
        raise ValueError(f"{value!r} is not the name of an interface")


def disables_ipv6(settings: Settings) -> bool:
    said = [value for folder, name, value in settings if (folder, name) == _DISABLE_IPV6]
    return bool(said) and said[-1] != "0"


def check_settings(settings: Settings) -> None:
    for folder, name, value in settings:
        if not (_SETTINGS.fullmatch(folder) and _SETTING.fullmatch(name) and "\n" not in value):
            raise ValueError(f"{folder}/…/{name}={value!r} is not a setting of an interface")


def check_port(value: int) -> None:
    if not 0 < value <= PORT_MAX:
        raise ValueError(f"{value} is not a port (1 to {PORT_MAX})")


def packed_mac(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))
