"""Docker's options for the interface of a container on one network (`--driver-opt`). Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from swarmlet.numerals import is_number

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
