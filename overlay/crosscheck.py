"""Reads the kernel with pyroute2, as a second opinion that shares no code with netlink.py.

The reconciler believes its own parser. Where that is wrong, it finds nothing to do while packets
are lost. So those who look for a fault ask here: `swarmlet net check`, and the tests.

pyroute2 costs 12 MB, so a daemon asks a short process: `python -m overlay.crosscheck FILE...`
prints what the namespaces in these files hold, one resource a line, as repr() writes it.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any

lazy from pyroute2 import IPRoute
lazy from pyroute2.netlink.rtnl.ifinfmsg import IFF_UP
lazy from pyroute2.netlink.rtnl.ndmsg import NUD_NOARP, NUD_PERMANENT

from overlay.netns import run_in_netns
from overlay.resources import (
    Bridge,
    FdbEntry,
    InterfaceAddress,
    LinkSettings,
    Neighbour,
    PortEntry,
    Resource,
    Route,
    Rule,
    Vxlan,
)

NO_PREFIX_ROUTE = 0x200  # IFA_F_NOPREFIXROUTE
#: The kinds of resources that are read here.
KINDS = (Bridge, Vxlan, LinkSettings, InterfaceAddress, Route, Rule, FdbEntry, PortEntry, Neighbour)
#: Kinds of links whose MAC is that of another link.
BORROW_MAC = ("ipvlan", "vlan")


def read(path: Path, namespace: str) -> frozenset[Resource]:
    """Return what the namespace in the file *path* holds, ours or not, under the name *namespace*.

    Blocks. Raises OSError if it cannot be entered.
    """

    def look() -> frozenset[Resource]:
        with IPRoute() as kernel:
            links = list(kernel.get_links())
            names = {link["index"]: link.get("ifname") for link in links}
            return frozenset(
                [
                    *(found for link in links for found in _of_link(namespace, link, names)),
                    *_addresses(namespace, kernel, names),
                    *_routes(namespace, kernel, names),
                    *_entries(namespace, kernel, names),
                ]
            )

    return run_in_netns(path, look)


def _of_link(namespace: str, link: Any, names: Mapping[int, str]) -> Iterator[Resource]:
    name, kind = link.get("ifname"), link.get(("linkinfo", "kind"))
    yield LinkSettings(
        namespace=namespace,
        name=name,
        mac="" if kind in BORROW_MAC else link.get("address") or "",
        mtu_bytes=link.get("mtu"),
        master=names.get(link.get("master"), ""),
        up=bool(link["flags"] & IFF_UP),
    )
    if kind == "bridge":
        yield Bridge(namespace, name)
    elif kind == "vxlan":
        data = link.get(("linkinfo", "data"))
        yield Vxlan(
            namespace,
            name,
            vni=data.get("vxlan_id"),
            local=ip_address(data.get("vxlan_local") or data.get("vxlan_local6") or 0),
            port=data.get("vxlan_port"),
            learning=bool(data.get("vxlan_learning")),
            proxy=bool(data.get("vxlan_proxy")),
            checksums=bool(data.get("vxlan_udp_csum")),
        )


def _addresses(namespace: str, kernel: Any, names: Mapping[int, str]) -> Iterator[Resource]:
    for found in kernel.get_addr():
        if found["index"] in names:
            address = ip_address(found.get("local") or found.get("address"))
            is_routed = not found.get("IFA_FLAGS", 0) & NO_PREFIX_ROUTE
            length = found["prefixlen"] if is_routed else address.max_prefixlen
            yield InterfaceAddress(namespace, names[found["index"]], address, length)


def _routes(namespace: str, kernel: Any, names: Mapping[int, str]) -> Iterator[Resource]:
    for family, anywhere in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
        for route in kernel.route("dump", family=family):
            if route["family"] == family:  # a kernel without IPv6 answers with what it has
                source = route.get("prefsrc")
                yield Route(
                    namespace,
                    route.get_attr("RTA_TABLE"),
                    ip_network((route.get("dst") or anywhere, route["dst_len"])),
                    ip_address(route.get("gateway") or anywhere),
                    names.get(route.get("oif"), ""),
                    ip_address(source) if source else None,
                    route.get_nested("RTA_METRICS", "RTAX_MTU") or 0,
                )
    for rule in kernel.get_rules(family=socket.AF_UNSPEC):
        if mark := rule.get_attr("FRA_FWMARK"):
            version = 6 if rule["family"] == socket.AF_INET6 else 4
            yield Rule(namespace, mark, rule.get_attr("FRA_TABLE"), version)


def _entries(namespace: str, kernel: Any, names: Mapping[int, str]) -> Iterator[Resource]:
    """Those that were set: not what the kernel has learned, or keeps for a port's own MAC."""
    for entry in kernel.fdb("dump"):
        link, mac = names.get(entry["ifindex"], ""), entry.get("lladdr")
        if remote := entry.get("dst"):
            yield FdbEntry(namespace, link, mac, ip_address(remote))
        elif entry.get("master") and entry["state"] & NUD_NOARP:
            yield PortEntry(namespace, link, mac)
    for entry in kernel.get_neighbours():
        if entry["state"] & NUD_PERMANENT:
            link = names.get(entry["ifindex"], "")
            yield Neighbour(namespace, link, ip_address(entry.get("dst")), entry.get("lladdr"))


def main() -> None:
    for path in map(Path, sys.argv[1:]):
        with suppress(OSError):  # a namespace that is gone holds nothing
            for resource in read(path, path.name):
                print(repr(resource))


if __name__ == "__main__":
    main()
