"""What loses packets on a host that has all it needs: other programs, full tables, some cards."""

from __future__ import annotations

import ctypes
import fcntl
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from overlay.forwarding import ACROSS
from overlay.naming import Naming
from overlay.nftables import open_nft
from overlay.upstream import RESOLV_CONF, named_servers
from swarmlet.setup import netmanagers
from swarmlet.setup.doctor.findings import Finding, feature

PROC, INTERFACES = Path("/proc"), Path("/sys/class/net")
NEARLY_FULL = 0.8
#: Drivers whose interfaces, in some versions, give packets within VXLAN a wrong checksum.
BAD_CHECKSUMS = {"vmxnet3"}
SIOCETHTOOL, ETHTOOL_GTXCSUM = 0x8946, 0x16  # linux/sockios.h, linux/ethtool.h
IFREQ_BYTES = 40


def examine(group: str) -> list[Finding]:
    return [*managers(group), *tables(group), *interfaces(group)]


def routing(group: str) -> Iterator[Finding]:
    """Nothing is amiss, but `sysctl` shows forwarding as on, and somebody may expect routing."""
    names = Naming()
    for version, own in (4, names.table), (6, names.table_6):
        for table in own, names.guard_table(version):
            with suppress(OSError):  # there is no such chain, or no right to read it
                open_nft()(f"list chain {table} {ACROSS}\n")
                detail = (
                    "none between the host's own interfaces, since forwarding was found off; "
                    "for a router, switch forwarding on in /etc/sysctl.d and reboot"
                )
                why = "keeping the host's networks apart"
                yield feature(group, f"IPv{version} routing", None, why=why, fix="", detail=detail)
                break


def settings(group: str) -> Iterator[Finding]:
    with suppress(OSError):
        if os.statvfs(PROC / "sys/net").f_flag & os.ST_RDONLY:
            yield feature(
                group,
                "sysctls",
                "/proc/sys is read-only",
                why="the networks of containers",
                fix="mount -o remount,rw /proc/sys; in a container, make that privileged",
            )


def forwarding(group: str, interface: str) -> Iterator[Finding]:
    """Of the node's own *interface*. The daemon sees to the switch for all, but not to this one."""
    with suppress(OSError):
        own = PROC / "sys/net/ipv4/conf" / interface / "forwarding"
        if interface and _sysctl("net.ipv4.ip_forward") and not int(own.read_text()):
            yield feature(
                group,
                f"interface {interface}",
                "forwarding is switched off for it",
                why="outbound traffic of containers, and published ports",
                fix=f"sysctl -w net/ipv4/conf/{interface}/forwarding=1, and find what set it to 0",
                optional=True,
            )


def name_servers(group: str) -> Finding:
    """They are not asked: a host may be offline just now."""
    servers = [str(address) for address, _ in named_servers(RESOLV_CONF)]
    return feature(
        group,
        "name servers",
        None if servers else f"none in {RESOLV_CONF}, so 127.0.0.1 is asked",
        why="names outside the swarm, in containers and to pull images",
        fix=f"a line `nameserver ADDRESS` in {RESOLV_CONF}; a host that is offline needs none",
        optional=True,
        detail=", ".join(servers),
    )


def managers(group: str) -> Iterator[Finding]:
    conflicts: list[tuple[str | None, str]] = [*netmanagers.conflicts()]
    for error, fix in conflicts or [(None, "")]:
        yield feature(
            group,
            "interfaces",
            error,
            why="the gateway of containers, and the host's default route",
            fix=fix,
            optional=True,
            detail=f"no other program takes {netmanagers.PREFIX}*",
        )


def tables(group: str) -> Iterator[Finding]:
    """Those that are shown: a module may not be loaded, and a container sees no neighbours."""
    with suppress(OSError):
        used = _sysctl("net.netfilter.nf_conntrack_count")
        yield _table(group, "connections", used, "net.netfilter.nf_conntrack_max")
    for version, file in ((4, "arp_cache"), (6, "ndisc_cache")):
        with suppress(OSError):
            heading, *rows = map(str.split, (PROC / "net/stat" / file).read_text().splitlines())
            # The count includes permanent entries, as ours are, and the limit does not. That there
            # are many others shows in that a processor had to make room.
            crowded = any(int(row[heading.index("forced_gc_runs")], 16) for row in rows)
            name, sysctl = f"IPv{version} neighbours", f"net.ipv{version}.neigh.default.gc_thresh3"
            yield _table(group, name, int(rows[0][0], 16), sysctl, may_be_full=crowded)


def _table(group: str, name: str, used: int, sysctl: str, *, may_be_full: bool = True) -> Finding:
    limit = _sysctl(sysctl)
    detail = f"{used:,} of {limit:,} entries"
    return feature(
        group,
        name,
        f"nearly full: {detail}" if may_be_full and 0 < limit * NEARLY_FULL <= used else None,
        why="new packets, which the kernel drops when this table is full",
        fix=f"sysctl -w {sysctl}={4 * limit}, and the same in /etc/sysctl.d",
        optional=True,
        detail=detail,
    )


def _sysctl(name: str) -> int:
    return int((PROC / "sys" / name.replace(".", "/")).read_text())


def interfaces(group: str) -> Iterator[Finding]:
    for link in sorted(INTERFACES.glob("*/device/driver")):
        name, driver = link.parent.parent.name, link.resolve().name
        if driver in BAD_CHECKSUMS and offloads_checksums(name):
            yield feature(
                group,
                f"interface {name}",
                f"{driver} computes checksums, which some versions get wrong for VXLAN",
                why="TCP and UDP between containers on different hosts",
                fix=f"if only pings get through: `ethtool -K {name} tx off`, at every boot",
                optional=True,
            )


def offloads_checksums(interface: str) -> bool:
    """Whether the kernel leaves the checksums of what it sends to the interface."""
    value = (ctypes.c_uint32 * 2)(ETHTOOL_GTXCSUM, 0)  # struct ethtool_value
    request = struct.pack("16sP", interface.encode(), ctypes.addressof(value))
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            fcntl.ioctl(sock, SIOCETHTOOL, request.ljust(IFREQ_BYTES, b"\0"))
    except OSError:
        return False  # it is gone
    return bool(value[1])
