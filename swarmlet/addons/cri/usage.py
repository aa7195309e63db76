"""What pods and their containers use, in Kubernetes' words. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.addons.cri.records import config_of

#: Of an interface: Kubernetes' names are Docker's.
COUNTERS = ("rx_bytes", "rx_errors", "tx_bytes", "tx_errors")


def read_stats(
    row: Mapping[str, Any], stats: Mapping[str, Any], info: Mapping[str, Any], now: int
) -> Any:
    """ContainerStats of a row of `/containers/json` with its size, and of Docker's stats.

    *info* is the daemon's `/info`.
    """
    used = _usage([stats], now)
    # Docker's limit of a container that has none is the host's memory.
    if 0 < (limit := stats["memory_stats"].get("limit", 0)) < info["MemTotal"]:
        left = limit - used["memory"]["working_set_bytes"]["value"]
        used["memory"]["available_bytes"] = {"value": max(0, left)}
    layer = {
        "timestamp": now,
        "fs_id": {"mountpoint": info["DockerRootDir"]},
        "used_bytes": {"value": row.get("SizeRw") or 0},
        "inodes_used": {"value": row.get("InodesRw") or 0},
    }
    return MESSAGES["ContainerStats"](attributes=_attributes(row), **used, writable_layer=layer)


def read_pod_stats(
    row: Mapping[str, Any], containers: list[Any], stats: list[Mapping[str, Any]], now: int
) -> Any:
    """PodSandboxStats; *stats* are Docker's of all its containers, beginning with its own."""
    processes = sum(one["pids_stats"].get("current", 0) for one in stats)
    return MESSAGES["PodSandboxStats"](
        attributes=_attributes(row),
        linux={
            **_usage(stats, now),
            "network": _network(stats[0].get("networks") or {}, now),
            "process": {"timestamp": now, "process_count": {"value": processes}},
            "containers": containers,
        },
    )


def _attributes(row: Mapping[str, Any]) -> dict[str, Any]:
    config = config_of(row["Labels"])
    return {
        "id": row["Id"],
        "metadata": config.metadata,
        "labels": dict(config.labels),
        "annotations": dict(config.annotations),
    }


def _usage(stats: list[Mapping[str, Any]], now: int) -> dict[str, Any]:
    """The processor time and the memory of several containers together."""
    nanoseconds = 0
    memory = dict.fromkeys(
        ("usage_bytes", "working_set_bytes", "rss_bytes", "page_faults", "major_page_faults"), 0
    )
    for one in stats:
        nanoseconds += (one["cpu_stats"].get("cpu_usage") or {}).get("total_usage", 0)
        used = one["memory_stats"].get("usage", 0)
        more = one["memory_stats"].get("stats") or {}
        memory["usage_bytes"] += used
        memory["working_set_bytes"] += max(0, used - more.get("inactive_file", 0))
        memory["rss_bytes"] += more.get("anon", 0)
        memory["page_faults"] += more.get("pgfault", 0)
        memory["major_page_faults"] += more.get("pgmajfault", 0)
    return {
        "cpu": {"timestamp": now, "usage_core_nano_seconds": {"value": nanoseconds}},
        "memory": {"timestamp": now, **{name: {"value": n} for name, n in memory.items()}},
    }


def _network(interfaces: Mapping[str, Mapping[str, int]], now: int) -> dict[str, Any]:
    rows = [
        {"name": name, **{field: {"value": one[field]} for field in COUNTERS}}
        for name, one in interfaces.items()
    ]
    return {
        "timestamp": now,
        "interfaces": rows,
        **({"default_interface": rows[0]} if rows else {}),
    }
