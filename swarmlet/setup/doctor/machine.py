"""Checks the machine: privileges, libraries, tools, ports, clock, disk, memory and the daemon."""

from __future__ import annotations

import ctypes
import errno
import math
import os
import shutil
import socket
import statistics
import tempfile
import time
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

from overlay import netlink, netns
from overlay.naming import VXLAN, holds_bridge
from overlay.rtnetlink import NetlinkSocket
from swarmlet.client.sync import Client, ClientError
from swarmlet.engine.volumes.replicated import FOLDER, REQUIREMENTS, missing_requirements
from swarmlet.model.nodefacts import storage_port
from swarmlet.model.proxies import HTTP2_LIBRARY
from swarmlet.runtime.mounttable import file_system_of, read_mountinfo
from swarmlet.setup.doctor import traffic
from swarmlet.setup.doctor.findings import NOT_TRIED, Finding, Status, feature
from swarmlet.setup.doctor.firewalls import firewall, split_parent, tunnel_ports
from swarmlet.util.records import dataclass

# What is known of the daemon that runs here, and of the networks that it has made.


#: For an answer. The daemon itself waits a few for a leader that is away.
ANSWER_SECONDS = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Daemon:
    """What it says of itself; where none runs, nothing."""

    silence: str | None = None  # why it has said nothing, although it is there
    in_swarm: bool = False
    address: str = ""  # by which other nodes reach it
    data_path_port: int | None = None  # of its swarm: only a manager tells
    warnings: tuple[str, ...] = ()  # about the addresses of its networks
    encrypts: bool = True  # its swarm does, or a new one would
    encryption_fault: str = ""


def ask(run_dir: Path) -> Daemon:
    path = str(run_dir / "swarmlet.sock")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except PermissionError:
            return Daemon(silence=NOT_TRIED)
        except BlockingIOError:
            return Daemon(silence="it accepts no connections")
        except OSError:
            return Daemon()
    with closing(Client(path, seconds=ANSWER_SECONDS)) as client:
        try:
            swarm = client.get("/info")["Swarm"]
        except ClientError as error:
            return Daemon(silence=str(error).partition(";")[0])  # its advice is for other commands
        networks = []
        with suppress(ClientError):
            networks = client.get("/networks")
        encryption = {}
        with suppress(ClientError):
            encryption = client.get("/swarmlet/encryption")
    return Daemon(
        in_swarm=swarm["LocalNodeState"] != "inactive",
        encrypts=bool(encryption.get("Ports")) or swarm["LocalNodeState"] != "active",
        encryption_fault=encryption.get("Error", ""),
        address=swarm.get("NodeAddr") or "",
        data_path_port=(swarm.get("Cluster") or {}).get("DataPathPort"),
        warnings=tuple(text for network in networks for text in network.get("Warnings") or ()),
    )


def vxlan_port(run_dir: Path) -> int | None:
    """The UDP port that this node's overlay networks have open, if it has any.

    They outlive the daemon, and a node of a swarm may have none. Raises OSError without the right
    to look.
    """
    folder = run_dir / "netns"
    for name, is_namespace in netns.listing(folder).items():
        if is_namespace and holds_bridge(name):
            with suppress(FileNotFoundError):  # removed meanwhile
                link = netns.run_in_netns(folder / name, _links).get(VXLAN)
                if link and link.vxlan and link.settings.up:
                    return link.vxlan.port
    return None


def _links() -> dict[str, netlink.Link]:
    with NetlinkSocket() as sock:
        return netlink.read_links(sock, "")


RIGHTS, TOOLS, NETWORK, DISK, CLOCK, MEMORY = (
    "rights",
    "tools",
    "network",
    "disk",
    "clock",
    "memory",
)
#: linux/capability.h: bits of the capabilities that are looked at.
CAPABILITIES = {"CAP_NET_ADMIN": 12, "CAP_SYS_ADMIN": 21, "CAP_SYS_RESOURCE": 24}
LIBRARIES = {
    "libnftables.so.1": ("rules for VIPs and published ports", "apt-get install libnftables1"),
    "libseccomp.so.2": ("the seccomp filter of containers", "apt-get install libseccomp2"),
    HTTP2_LIBRARY: ("HTTP/2 and gRPC at the ingress", "apt-get install libnghttp2-14"),
}
#: program -> (what for, how to get it); swarmlet itself calls none but wireguard-go.
PROGRAMS = {
    "docker": (
        "the stock client at swarmlet's socket",
        "apt-get install docker-cli (from Debian 13 on), or Docker's own package docker-ce-cli",
    ),
    "wireguard-go": (
        "overlay networks, if the kernel has no WireGuard to encrypt them",
        "apt-get install wireguard-go",
    ),
    "git": ("`stack follow`, on managers", "apt-get install git openssh-client"),
    "restic": ("scheduled backups, on managers", "apt-get install restic"),
}
GIB = 1 << 30
#: Free bytes: less than the first and images hardly fit, less than the second and the log does not.
DISK_GOOD_BYTES, DISK_MIN_BYTES = 2 * GIB, GIB // 5
#: Seconds for a flush: above, every change of the cluster's state waits for this disk.
FLUSH_GOOD_SECONDS = 0.05
FLUSHES = 5
MEMORY_GOOD_BYTES = GIB // 4
#: Where an overlay cannot have its upper layer, or the state does not outlive a reboot.
BAD_FILE_SYSTEMS = {"nfs", "nfs4", "overlay", "cifs", "vfat", "9p", "fuseblk", "ramfs"}
EPHEMERAL_FILE_SYSTEMS = {"tmpfs"}
#: A clock that is before this was never set: the year of this program.
YEAR_MIN = 2025
STA_UNSYNC = 0x40  # <sys/timex.h>
IN_USE = "in use"


def rights() -> list[Finding]:
    root = os.geteuid() == 0
    status = Path("/proc/self/status").read_text()
    mask = int(
        next(line for line in status.splitlines() if line.startswith("CapEff")).split()[1], 16
    )
    found = [
        feature(
            RIGHTS,
            "root",
            None if root else f"user {os.geteuid()}",
            why="the namespaces, mounts and links that the daemon makes",
            fix="run the daemon as root: swarmlet install",
            optional=not root,  # this command is not the daemon
            detail="yes",
        )
    ]
    if root:
        found += [capability(name, bool(mask >> bit & 1)) for name, bit in CAPABILITIES.items()]
    return found


def capability(name: str, there: bool) -> Finding:
    return feature(
        RIGHTS,
        name,
        None if there else "taken away",
        why="limits above the daemon's own" if name == "CAP_SYS_RESOURCE" else "containers",
        fix="a machine or container that gives root all capabilities",
        optional=name == "CAP_SYS_RESOURCE",
        detail="there",
    )


def tools() -> list[Finding]:
    found = []
    for name, (why, fix) in LIBRARIES.items():
        try:
            ctypes.CDLL(name)
            error = None
        except OSError as failure:
            error = str(failure)
        optional = name == HTTP2_LIBRARY
        found.append(
            feature(TOOLS, name, error, why=why, fix=fix, optional=optional, detail="loads")
        )
    for name, (why, fix) in PROGRAMS.items():
        path = shutil.which(name)
        error = None if path else "not on the PATH"
        found.append(
            feature(TOOLS, name, error, why=why, fix=fix, optional=True, detail=path or "")
        )
    return found


def answering(daemon: Daemon) -> list[Finding]:
    """A finding if a daemon is there and does not answer."""
    fix = "see `journalctl -u swarmlet`, then `systemctl restart swarmlet`; containers keep running"
    if daemon.silence in (None, NOT_TRIED):
        return []
    return [feature(NETWORK, "daemon", daemon.silence, why="every command", fix=fix)]


def node_ports(port: int, daemon: Daemon) -> list[Finding]:
    """Whether the node's own port is free, or ours already: only in a swarm is it opened."""
    found = []
    for kind, why in (
        (socket.SOCK_STREAM, "all streams between nodes"),
        (socket.SOCK_DGRAM, "gossip"),
    ):
        one = _port(kind, port, why, "--listen")
        if one.detail == IN_USE and daemon.in_swarm:
            one = _ours(one)
        elif one.detail == IN_USE and daemon.silence:
            detail = "in use, perhaps by the daemon that runs here"
            fix = "run it as root" if daemon.silence == NOT_TRIED else "ask again when that answers"
            one = replace(one, status=Status.UNKNOWN, detail=detail, fix=fix)
        found.append(one)
    return found


def data_port(port: int, daemon: Daemon, run_dir: Path) -> Finding:
    """Whether the port of VXLAN is free, or ours already. Docker's swarm has the same one."""
    found = _port(socket.SOCK_DGRAM, port, "overlay networks (VXLAN)", "--data-path-port")
    if found.detail != IN_USE:
        return found
    try:
        opened = vxlan_port(run_dir)
    except OSError:
        return replace(found, status=Status.UNKNOWN, detail=f"{IN_USE}; by whom is {NOT_TRIED}")
    if opened == port:
        return _ours(found)
    if daemon.in_swarm and (opened or daemon.data_path_port) != port:
        detail = "in use by another program; no harm if the swarm has another data-path-port"
        return replace(found, status=Status.DEGRADED, detail=detail)
    return found


def encryption(port: int, daemon: Daemon) -> list[Finding]:
    """What a node lacks for its swarm's encrypted networks; outside of one, their ports."""
    why = "encrypted networks (WireGuard)"
    if daemon.encryption_fault:
        fix = "see to that, or `swarmlet update --encrypt-networks=false` on a manager"
        return [feature(NETWORK, "encryption", daemon.encryption_fault, why=why, fix=fix)]
    if daemon.in_swarm or daemon.silence:
        return []
    return [_port(socket.SOCK_DGRAM, one, why, "--listen") for one in tunnel_ports(port)]


def replicated_volumes(port: int, run_dir: Path) -> list[Finding]:
    """What a node needs to hold copies. Without it, the node does all else."""
    why, missing = "replicated volumes", missing_requirements()
    found = [
        feature(
            TOOLS,
            name,
            "not found" if name in missing else None,
            why=why,
            fix=missing.get(name, ""),
            optional=True,
            detail="found",
        )
        for name in REQUIREMENTS
    ]
    listening = _port(socket.SOCK_STREAM, storage_port(port), why, "--listen")
    if listening.detail == IN_USE and os.path.exists(run_dir / FOLDER):
        listening = _ours(listening)
    elif listening.status is Status.MISSING:
        listening = replace(listening, status=Status.DEGRADED)
    return [*found, listening]


def _port(kind: int, number: int, why: str, option: str) -> Finding:
    name = f"port {number}/{'TCP' if kind == socket.SOCK_STREAM else 'UDP'}"
    fix = f"stop what uses it, or choose another one with {option}"
    return feature(NETWORK, name, try_port(kind, number), why=why, fix=fix, detail="free")


def _ours(port: Finding) -> Finding:
    return replace(port, status=Status.FOUND, detail="in use by the daemon that runs here", fix="")


def try_port(kind: int, number: int) -> str | None:
    with socket.socket(socket.AF_INET, kind) as bound:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(kind == socket.SOCK_STREAM))
        try:
            bound.bind(("", number))
            if kind == socket.SOCK_STREAM:
                bound.listen(1)
        except OSError as error:
            return IN_USE if error.errno == errno.EADDRINUSE else str(error)
    return None


def addresses(daemon: Daemon) -> list[Finding]:
    """Whether networks have addresses that the host uses: the daemon that runs here knows."""
    if daemon.silence:
        return []
    return [
        feature(
            NETWORK,
            "addresses",
            warning,
            why="the way from containers to the hosts on this machine's other networks",
            fix="other addresses for one of the two",
            optional=True,
            detail="no network of containers overlaps one of this machine",
        )
        for warning in daemon.warnings or [None]
    ]


def host_name(name: str) -> Finding:
    error = "every machine is called that" if name in ("", "localhost", "(none)") else None
    return feature(
        NETWORK,
        "host name",
        error,
        why="the name under which the node is shown",
        fix="hostnamectl set-hostname NAME, or swarmlet install --name NAME",
        optional=True,
        detail=name,
    )


def clock(now: float, synchronised: bool | None) -> Finding:
    """Judge the clock: *synchronised* is what the kernel believes, None if it does not say."""
    year = time.gmtime(now).tm_year
    error = None
    if year < YEAR_MIN:
        error = f"it is {year} here: the clock was never set"
    elif synchronised is False:
        error = "not synchronised: no program corrects it"
    return feature(
        CLOCK,
        "clock",
        error,
        why="times in logs, cron services, the lives of certificates and tokens",
        fix="apt-get install systemd-timesyncd, or chrony",
        optional=True,
        detail="set" if synchronised is None else "synchronised",
    )


def is_synchronised() -> bool | None:
    """adjtimex(2): the kernel's own belief."""
    buffer = ctypes.create_string_buffer(512)  # struct timex has 208 bytes on 64 bits
    state = ctypes.CDLL(None).adjtimex(buffer)
    if state < 0:
        return None
    long_size = ctypes.sizeof(ctypes.c_long)
    # modes is an int, padded to a long; offset, freq, maxerror, esterror are longs; then status.
    offset = 5 * long_size
    status = int.from_bytes(buffer.raw[offset : offset + 4], "little")
    return not status & STA_UNSYNC


def disk(folder: Path, kind: str, free_bytes: int, free_inodes: int, flush: float) -> list[Finding]:
    """Judge the file system that *folder* is on."""
    good, minimum = DISK_GOOD_BYTES / GIB, DISK_MIN_BYTES / GIB
    space = feature(
        DISK,
        "space",
        None if free_bytes >= DISK_GOOD_BYTES and free_inodes else f"{size(free_bytes)} free",
        why="images, volumes and the log",
        fix=f"free some: {good:.0f} GB are good, below {minimum:.1f} GB nothing works",
        optional=free_bytes >= DISK_MIN_BYTES and free_inodes > 0,
        detail=f"{size(free_bytes)} free at {folder}",
    )
    error = None
    if kind in BAD_FILE_SYSTEMS:
        error = f"{folder} is on {kind}, over which the kernel lays no overlay"
    elif kind in EPHEMERAL_FILE_SYSTEMS:
        error = f"{folder} is on {kind}: this node forgets its swarm when it reboots"
    if math.isinf(flush):
        error = f"{folder} is read-only, as the kernel makes it after an error: see `dmesg`"
    lasting = feature(
        DISK,
        "file system",
        error,
        why="containers' layers and the node's identity",
        fix="another --state-dir, on ext4, xfs or btrfs",
        optional=kind in EPHEMERAL_FILE_SYSTEMS,
        detail=kind,
    )
    speed = feature(
        DISK,
        "flush",
        None if flush <= FLUSH_GOOD_SECONDS else f"{flush * 1000:.0f} ms",
        why="a manager's answers, which wait until its log is on the disk",
        fix="let this node be a worker, or give it a better disk or SD card",
        optional=True,
        detail=f"{flush * 1000:.1f} ms",
    )
    return [space, lasting, *([] if math.isinf(flush) else [speed])]


def size(number: int) -> str:
    return f"{number / GIB:.1f} GB"


def existing(folder: Path) -> Path:
    """*folder*, or the nearest of its parents that is there and that this user may see."""
    return next(path for path in (folder, *folder.parents) if os.path.exists(path))


def flush_seconds(folder: Path) -> float:
    """The median time of a small append and fdatasync; 0 where we may not write, and without end
    where nobody can."""
    times = []
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            for _ in range(FLUSHES):
                began = time.perf_counter()
                file.write(b"x" * 512)
                file.flush()
                os.fdatasync(file.fileno())
                times.append(time.perf_counter() - began)
    except OSError as failure:
        return math.inf if failure.errno == errno.EROFS else 0.0
    return statistics.median(times)


def memory(meminfo: str) -> Finding:
    total = int(meminfo.split("MemTotal:")[1].split()[0]) * 1024
    return feature(
        MEMORY,
        "memory",
        None if total >= MEMORY_GOOD_BYTES else f"{size(total)} in all",
        why="a manager (70 MB) and containers (3 MB each, and what their programs take)",
        fix="let this node be a worker with few tasks",
        optional=True,
        detail=f"{size(total)} in all",
    )


def examine(state_dir: Path, run_dir: Path, port: int, data_path_port: int) -> list[Finding]:
    folder = existing(state_dir)
    room = os.statvfs(folder)
    daemon = ask(run_dir)
    return [
        *rights(),
        *tools(),
        *replicated_volumes(port, run_dir),
        *answering(daemon),
        *node_ports(port, daemon),
        data_port(data_path_port, daemon, run_dir),
        *addresses(daemon),
        host_name(socket.gethostname()),
        firewall(
            NETWORK,
            port,
            data_path_port,
            daemon.address,
            encrypts=daemon.encrypts,
            replicates=os.path.exists(run_dir / FOLDER),
        ),
        *encryption(port, daemon),
        *traffic.settings(NETWORK),
        *traffic.routing(NETWORK),
        *traffic.forwarding(NETWORK, split_parent(daemon.address)),
        traffic.name_servers(NETWORK),
        *traffic.examine(NETWORK),
        clock(time.time(), is_synchronised()),
        *disk(
            folder,
            file_system_of(str(folder.resolve()), read_mountinfo()) or "unknown",
            room.f_bavail * room.f_frsize,
            room.f_favail or int(room.f_files == 0),  # btrfs counts none
            flush_seconds(folder),
        ),
        memory(Path("/proc/meminfo").read_text()),
    ]
