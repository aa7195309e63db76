"""What `features`, `spec` and `events` print. Pure, but for the figures of a group."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from swarmlet.runtime import defaults
from swarmlet.runtime.failures import UsageError
from swarmlet.runtime.host import Host
from swarmlet.runtime.mounts import PROPAGATION, SETS, entry_of
from swarmlet.runtime.oci.config import HOOKS
from swarmlet.runtime.oci.mounts import CLEARS, RECURSIVE
from swarmlet.runtime.oci.records import VERSION
from swarmlet.runtime.rootfs import system_mounts
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.statistics import CgroupStats


def features(host: Host, seccomp_actions: list[str], operators: list[str]) -> dict[str, Any]:
    """Return what this runtime can do on this host (features.md, features-linux.md)."""
    words = [word for kind in PROPAGATION for word in (kind, f"r{kind}")]
    options = sorted(
        {*SETS, *CLEARS, *RECURSIVE, *words, "bind", "rbind", "tmpcopyup", "idmap", "ridmap"}
        | {"remount", "copy-symlink"}
    )
    namespaces = ["cgroup", "ipc", "mount", "network", "pid", "time", "user", "uts"]
    return {
        "ociVersionMin": "1.0.0",
        "ociVersionMax": VERSION,
        "hooks": list(HOOKS),
        "mountOptions": options,
        "linux": {
            "namespaces": namespaces,
            "capabilities": list(defaults.CAPABILITIES[: host.last_capability + 1]),
            "cgroup": {
                "v1": host.hybrid,
                "v2": True,
                "systemd": False,
                "systemdUser": False,
                "rdma": False,
            },
            "seccomp": {
                "enabled": True,
                "actions": seccomp_actions,
                "operators": operators,
                "archs": ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM", "SCMP_ARCH_X86_64"],
            },
            "apparmor": {"enabled": True},
            "selinux": {"enabled": False},
            "intelRdt": {"enabled": False},
            "mountExtensions": {"idmap": {"enabled": True}},
        },
        "annotations": {"org.opencontainers.runc.checkpoint.enabled": "false"},
    }


def template() -> dict[str, Any]:
    """Return a config.json to begin with: a shell in the directory rootfs, well confined."""
    held = ["CAP_AUDIT_WRITE", "CAP_KILL", "CAP_NET_BIND_SERVICE"]
    usual = ContainerSpec(process=Process(args=("sh",)), root=Root(layers=()))
    return {
        "ociVersion": VERSION,
        "process": {
            "terminal": True,
            "user": {"uid": 0, "gid": 0},
            "args": ["sh"],
            "env": [f"PATH={defaults.PATH}", "TERM=xterm"],
            "cwd": "/",
            "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), held),
            "rlimits": [{"type": "RLIMIT_NOFILE", "hard": 1024, "soft": 1024}],
            "noNewPrivileges": True,
        },
        "root": {"path": "rootfs", "readonly": True},
        "hostname": "swarmlet",
        "mounts": [entry_of(mount) for mount in system_mounts(usual)],
        "linux": {
            "resources": {"devices": [{"allow": False, "access": "rwm"}]},
            "namespaces": [
                {"type": kind} for kind in ("pid", "network", "ipc", "uts", "cgroup", "mount")
            ],
            "maskedPaths": list(defaults.MASKED_PATHS),
            "readonlyPaths": list(defaults.READONLY_PATHS),
        },
    }


def lines_of(pids: Collection[int], table: str) -> list[str]:
    """Return the title of a *table* by ps(1), and the lines on *pids*. Raises UsageError."""
    title, *lines = table.splitlines() or [""]
    if "PID" not in title.split():
        raise UsageError(
            "ps: these options show no PID, by which to find the container's processes"
        )
    place = title.split().index("PID")
    wanted = {str(pid) for pid in pids}
    return [title, *(line for line in lines if wanted & {*line.split()[place : place + 1]})]


def stats_event(container_id: str, stats: CgroupStats) -> dict[str, Any]:
    """Return an event of type stats, in the form that runc prints and engines read."""
    memory = {"limit": stats.memory_limit_bytes or 0, "usage": stats.memory_usage_bytes}
    data = {
        "cpu": {
            "usage": {
                "total": stats.cpu_usage_us * 1000,
                "user": stats.cpu_user_us * 1000,
                "kernel": stats.cpu_system_us * 1000,
            },
            "throttling": {
                "periods": stats.cpu_periods,
                "throttledPeriods": stats.throttled_periods,
                "throttledTime": stats.throttled_us * 1000,
            },
        },
        "memory": {"usage": memory, "cache": stats.memory_inactive_file_bytes},
        "pids": {"current": stats.pids, "limit": stats.pids_limit or 0},
        "blkio": {
            "ioServiceBytesRecursive": [
                {"op": "Read", "value": stats.read_bytes},
                {"op": "Write", "value": stats.written_bytes},
            ]
        },
    }
    return {"type": "stats", "id": container_id, "data": data}
