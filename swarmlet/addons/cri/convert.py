"""Converts between CRI's pods, containers and statistics and those of the daemon's API. Pure.

The configuration that a client gave is kept in a label, without what may hold secrets: what it has
labels, annotations and names for is shown to it again as it was.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from google.protobuf.message import DecodeError

from swarmlet.addons.cri.messages import (
    LOCALHOST,
    MESSAGES,
    NOT_READY,
    PROPAGATIONS,
    PROTOCOLS,
    READY,
    SIGNALS,
    UNCONFINED,
    Namespaced,
    Running,
)
from swarmlet.addons.cri.pause import IMAGE
from swarmlet.docker.wellknown import CONFIG, KIND, LOGS, POD
from swarmlet.fields.errors import SpecError
from swarmlet.fields.values import plain_path
from swarmlet.util.numerals import is_number

#: The values of the label KIND.
SANDBOX, CONTAINER = "sandbox", "container"
#: A kubelet puts the values of secrets into these, and labels are in every list and event.
SECRET_FIELDS = ("envs", "command", "args")
NANOSECONDS = 1_000_000_000
#: Fields of LinuxContainerResources -> what Docker calls them.
LIMITS = {
    "cpu_period": "CpuPeriod",
    "cpu_quota": "CpuQuota",
    "cpu_shares": "CpuShares",
    "memory_limit_in_bytes": "Memory",
    "memory_swap_limit_in_bytes": "MemorySwap",
    "oom_score_adj": "OomScoreAdj",
    "cpuset_cpus": "CpusetCpus",
    "cpuset_mems": "CpusetMems",
}
#: The fields in which older kubelets name a profile, as text.
OLD_PROFILES = {"seccomp": "seccomp_profile_path", "apparmor": "apparmor_profile"}
#: Where waits what a container writes faster than it is copied for the kubelet: 200 MB at most.
LOG = {"Type": "local", "Config": {"max-size": "20m", "max-file": "10"}}
#: The exit code of a container that could not be started, as containerd gives it.
START_FAILED = 128
#: As containerd: killing a pod's own container frees no memory, and ends the whole pod.
SANDBOX_OOM_SCORE = -998
#: Of a name that any daemon takes, and of the hash that stands for the end of a longer one.
NAME_CHARACTERS_MAX, HASH_CHARACTERS = 128, 16


def write_sandbox(config: Any) -> tuple[str, dict[str, Any]]:
    """Return name and document of the container that keeps the namespaces of a pod.

    Raises SpecError.
    """
    meta = _named(config.metadata)
    security = config.linux.security_context
    spaces = security.namespace_options
    on_host = spaces.network == Namespaced.NODE
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in config.port_mappings:
        if port.host_port and not on_host:
            protocol = _word_for("port_mappings.protocol", port.protocol, PROTOCOLS)
            key = f"{port.container_port}/{protocol}"
            binding = {"HostIp": port.host_ip, "HostPort": str(port.host_port)}
            if binding not in bindings.setdefault(key, []):
                bindings[key].append(binding)
    document = {
        "Image": IMAGE,
        "Labels": {KIND: SANDBOX, CONFIG: _pack(config)},
        "ExposedPorts": {key: {} for key in bindings},
        "HostConfig": {
            "NetworkMode": "host" if on_host else "bridge",
            "UsernsMode": _users_of(spaces),
            "IpcMode": "host" if spaces.ipc == Namespaced.NODE else "shareable",
            "PidMode": "host" if spaces.pid == Namespaced.NODE else "",
            "PortBindings": bindings,
            **_write_dns(config.dns_config),
            "Sysctls": dict(config.linux.sysctls),
            "CgroupParent": config.linux.cgroup_parent,
            "LogConfig": {"Type": "none"},
            "OomScoreAdj": SANDBOX_OOM_SCORE,
        },
    }
    if not on_host:
        document["Hostname"] = config.hostname
    return _name_of("POD", meta, meta.attempt), document


def _write_dns(dns: Any) -> dict[str, list[str]]:
    """With servers it is the whole file: the daemon would fill an empty list from the host's."""
    no_search, no_options = (["."], ["ndots:1"]) if dns.servers else ([], [])
    return {
        "Dns": list(dns.servers),
        "DnsSearch": list(dns.searches) or no_search,
        "DnsOptions": list(dns.options) or no_options,
    }


def _name_of(container: str, pod: Any, attempt: int) -> str:
    """The same for the same words: so the daemon refuses what a client asks for twice."""
    name = f"k8s_{container}_{pod.name}_{pod.namespace}_{pod.uid}_{attempt}"
    if len(name) <= NAME_CHARACTERS_MAX:
        return name
    end = f"_{hashlib.sha256(name.encode()).hexdigest()[:HASH_CHARACTERS]}"
    return name[: NAME_CHARACTERS_MAX - len(end)] + end


def _named(metadata: Any) -> Any:
    if not metadata.name:
        raise SpecError("config.metadata.name", "is missing")
    return metadata


def write_container(
    pod: str, config: Any, sandbox: Any, seccomp: str = ""
) -> tuple[str, dict[str, Any]]:
    """Return name and document of a container in *pod*, which *sandbox* configures.

    *seccomp* is what its seccomp_file() holds. Raises SpecError for what it must not silently lack.
    """
    meta = _named(config.metadata)
    security = config.linux.security_context
    if security.supplemental_groups_policy:
        raise SpecError("supplemental_groups_policy", "Strict is not supported; leave it out")
    if security.capabilities.add_ambient_capabilities:
        raise SpecError("add_ambient_capabilities", "is not supported; leave it out")
    own = f"container:{pod}"
    spaces = security.namespace_options
    kept = _pack(config, without=SECRET_FIELDS)
    labels = {KIND: CONTAINER, POD: pod, CONFIG: kept, LOGS: sandbox.log_directory}
    # Kubernetes lets /data, /data/ and data all be mounted; the last one is seen.
    mounts = {plain_path(f"/{mount.container_path}"): mount for mount in config.mounts}
    host: dict[str, Any] = {
        "NetworkMode": own,
        "LogConfig": LOG,
        "UsernsMode": _users_of(spaces),  # those that the pod's network belongs to
        "IpcMode": "host" if spaces.ipc == Namespaced.NODE else own,
        "PidMode": {
            Namespaced.POD: own,
            Namespaced.NODE: "host",
            Namespaced.TARGET: f"container:{spaces.target_id}",
        }.get(spaces.pid, ""),
        "Mounts": [_write_mount(target, mount) for target, mount in mounts.items()],
        "Devices": [
            {
                "PathOnHost": device.host_path,
                "PathInContainer": device.container_path,
                "CgroupPermissions": device.permissions,
            }
            for device in config.devices
        ],
        "DeviceRequests": [
            {"Driver": "cdi", "DeviceIDs": [device.name]} for device in config.CDI_devices
        ],
        "Privileged": security.privileged,
        "ReadonlyRootfs": security.readonly_rootfs,
        "CapAdd": _added(security.capabilities),
        "CapDrop": list(security.capabilities.drop_capabilities),
        "GroupAdd": [str(group) for group in security.supplemental_groups],
        "SecurityOpt": list(_security_options(security, seccomp)),
        "CgroupParent": sandbox.linux.cgroup_parent,
        **write_resources(config.linux.resources),
        # A kubelet names every size for every container, with 0, and limits the pod's group itself.
        "HugePages": [
            {"PageSize": pages.page_size, "Limit": pages.limit}
            for pages in config.linux.resources.hugepage_limits
            if pages.limit
        ],
    }
    for name, paths in (
        ("MaskedPaths", security.masked_paths),
        ("ReadonlyPaths", security.readonly_paths),
    ):
        # No paths is `procMount: Unmasked`, which Kubernetes allows only with users of its own.
        if (paths or host["UsernsMode"]) and not security.privileged:
            host[name] = list(paths)
    document = {
        "Image": config.image.image,
        "Labels": labels,
        "Entrypoint": list(config.command) or None,
        "Cmd": list(config.args) or None,
        "WorkingDir": config.working_dir,
        # Docker's API is JSON, which can only carry text.
        "Env": [f"{pair.key}={pair.value.decode(errors='replace')}" for pair in config.envs],
        "Tty": config.tty,
        "OpenStdin": config.stdin,
        "StdinOnce": config.stdin_once,
        "StopSignal": _word_for("stop_signal", config.stop_signal, SIGNALS),
        "User": _user_of(security),
        "Healthcheck": {"Test": ["NONE"]},  # the kubelet has probes of its own
        "HostConfig": host,
    }
    return _name_of(meta.name, sandbox.metadata, meta.attempt), document


def write_resources(resources: Any) -> dict[str, Any]:
    """Docker's limits: those that are given."""
    limits = {name: value for field, name in LIMITS.items() if (value := getattr(resources, field))}
    # So a kubelet says it on cgroup v2. Docker's number is memory and swap together.
    swap, memory = resources.unified.get("memory.swap.max", ""), resources.memory_limit_in_bytes
    if memory > 0 and swap == "max":
        limits["MemorySwap"] = -1
    elif memory > 0 and is_number(swap):
        limits["MemorySwap"] = memory + int(swap)
    elif memory > 0:
        limits.setdefault("MemorySwap", memory)  # no swap, as with containerd
    return limits


def _added(capabilities: Any) -> list[str]:
    """What is both added and dropped, also ALL, Docker gives and Kubernetes does not."""
    dropped = {name.upper().removeprefix("CAP_") for name in capabilities.drop_capabilities}
    added = capabilities.add_capabilities
    return [name for name in added if name.upper().removeprefix("CAP_") not in dropped]


def _users_of(spaces: Any) -> str:
    """Which ids they are on the host the daemon chooses, in place of the kubelet."""
    mode = spaces.userns_options.mode if spaces.HasField("userns_options") else Namespaced.NODE
    if mode not in (Namespaced.POD, Namespaced.NODE):
        raise SpecError("userns_options.mode", "must be POD or NODE")
    return "private" if mode == Namespaced.POD else ""


def _user_of(security: Any) -> str:
    user: str = security.run_as_username
    if security.HasField("run_as_user"):
        user = str(security.run_as_user.value)
    if security.HasField("run_as_group"):
        user = f"{user or 0}:{security.run_as_group.value}"
    return user


def seccomp_file(config: Any) -> str | None:
    """Return the path of a container's own seccomp profile, if it has one."""
    security = config.linux.security_context
    kind, path = _profile_of(security, "seccomp")
    return path if kind == LOCALHOST and not security.privileged else None


def _profile_of(security: Any, name: str) -> tuple[int, str]:
    """Return the kind of the profile for seccomp or apparmor, and its name on the host."""
    profile, text = getattr(security, name), getattr(security, OLD_PROFILES[name])
    if security.HasField(name) or text in ("", "runtime/default", "docker/default"):
        return profile.profile_type, profile.localhost_ref
    return (
        (UNCONFINED, "") if text == "unconfined" else (LOCALHOST, text.removeprefix("localhost/"))
    )


def _security_options(security: Any, seccomp: str) -> Iterable[str]:
    if security.no_new_privs:
        yield "no-new-privileges"
    if security.privileged:
        return
    for name in ("seccomp", "apparmor"):
        kind, own = _profile_of(security, name)
        if kind == UNCONFINED:
            yield f"{name}=unconfined"
        elif kind == LOCALHOST:
            yield f"{name}={seccomp if name == 'seccomp' else own}"


def _word_for(field: str, number: int, words: Sequence[str]) -> str:
    if not 0 <= number < len(words):
        raise SpecError(field, f"must be from 0 to {len(words) - 1}, not {number}")
    return words[number]


def _write_mount(target: str, mount: Any) -> dict[str, Any]:
    if mount.image.image:
        return {
            "Type": "image",
            "Source": mount.image.image,
            "Target": target,
            "ImageOptions": {"Subpath": mount.image_sub_path},
        }
    if mount.recursive_read_only and (mount.propagation or not mount.readonly):
        # What the host mounts later would be writable.
        raise SpecError("mounts.recursive_read_only", "needs readonly and private propagation")
    return {
        "Type": "bind",
        "Source": mount.host_path,
        "Target": target,
        "ReadOnly": mount.readonly,
        "BindOptions": {
            "Propagation": _word_for("mounts.propagation", mount.propagation, PROPAGATIONS),
            "CreateMountpoint": True,
            "ReadOnlyNonRecursive": mount.readonly and not mount.recursive_read_only,
        },
    }


def _pack(config: Any, without: Sequence[str] = ()) -> str:
    kept = type(config)()
    kept.CopyFrom(config)
    for field in without:
        kept.ClearField(field)
    return base64.b64encode(kept.SerializeToString()).decode()


def is_whole(labels: Mapping[str, str]) -> bool:
    """Whether the labels are ours, and not written by hand."""
    try:
        config_of(labels)
    except KeyError, ValueError, DecodeError:
        return False
    return labels[KIND] == SANDBOX or POD in labels


def config_of(labels: Mapping[str, str]) -> Any:
    """Return the configuration of a pod, or of a container, from its labels."""
    kind = "PodSandboxConfig" if labels[KIND] == SANDBOX else "ContainerConfig"
    return MESSAGES[kind].FromString(base64.b64decode(labels[CONFIG], validate=True))


# Back: what the daemon shows of its containers.


def moment(text: str) -> int:
    """Return the nanoseconds since 1970 of a time as Docker writes it; 0 for none."""
    if not text or text.startswith("0001"):
        return 0
    whole, _, rest = text.rstrip("Z").partition(".")
    seconds = int(datetime.fromisoformat(f"{whole}+00:00").timestamp())
    return seconds * NANOSECONDS + int(rest.ljust(9, "0")[:9] or 0)


def _created_at(row: Mapping[str, Any]) -> int:
    """Of a row of `/containers/json`."""
    return int(row.get("CreatedNano") or row["Created"] * NANOSECONDS)


def state_of(word: str, error: str = "") -> int:
    """ContainerState of Docker's word. With an *error* it was to start, and will never."""
    if word == "created":
        return Running.EXITED if error else Running.CREATED
    return Running.RUNNING if word in ("running", "paused", "restarting") else Running.EXITED


def read_sandbox(row: Mapping[str, Any]) -> Any:
    """PodSandbox, of a row of `/containers/json`."""
    config = config_of(row["Labels"])
    return MESSAGES["PodSandbox"](
        id=row["Id"],
        metadata=config.metadata,
        state=READY if row["State"] == "running" else NOT_READY,
        created_at=_created_at(row),
        labels=dict(config.labels),
        annotations=dict(config.annotations),
    )


def read_sandbox_status(found: Mapping[str, Any]) -> Any:
    """PodSandboxStatus, of what `inspect` shows."""
    config = config_of(found["Config"]["Labels"])
    networks = found["NetworkSettings"].get("Networks") or {}
    addresses = [network.get("IPAddress") for network in networks.values()]
    return MESSAGES["PodSandboxStatus"](
        id=found["Id"],
        metadata=config.metadata,
        state=READY if found["State"]["Running"] else NOT_READY,
        created_at=moment(found["Created"]),
        network={"ip": next(filter(None, addresses), "")},
        linux={"namespaces": {"options": config.linux.security_context.namespace_options}},
        labels=dict(config.labels),
        annotations=dict(config.annotations),
    )


def read_container(row: Mapping[str, Any], error: str = "") -> Any:
    """Container, of a row of `/containers/json`, and of why it did not start."""
    config = config_of(row["Labels"])
    return MESSAGES["Container"](
        id=row["Id"],
        pod_sandbox_id=row["Labels"][POD],
        metadata=config.metadata,
        image=config.image,
        image_ref=row["ImageID"],
        image_id=row["ImageID"],
        state=state_of(row["State"], error),
        created_at=_created_at(row),
        labels=dict(config.labels),
        annotations=dict(config.annotations),
    )


def read_container_status(found: Mapping[str, Any], image: Mapping[str, Any]) -> Any:
    """ContainerStatus, of what `inspect` shows of it and of its image."""
    labels, state = found["Config"]["Labels"], found["State"]
    config = config_of(labels)
    error = state.get("Error", "")
    running = state_of(state["Status"], error)
    exited = running == Running.EXITED
    reason, code = "", state["ExitCode"] if exited else 0
    if exited:
        reason = "OOMKilled" if state["OOMKilled"] else "Error" if code else "Completed"
    if exited and not moment(state["StartedAt"]):  # also while it is being removed
        reason, code = "StartError", START_FAILED
    names, digests = image.get("RepoTags") or (), image.get("RepoDigests") or ()
    return MESSAGES["ContainerStatus"](
        id=found["Id"],
        metadata=config.metadata,
        state=running,
        created_at=moment(found["Created"]),
        started_at=moment(state["StartedAt"]),
        finished_at=moment(state["FinishedAt"]) if exited else 0,
        exit_code=code,
        image={"image": next(iter(names), config.image.image)},
        image_ref=next(iter(digests), found["Image"]),
        image_id=found["Image"],
        reason=reason,
        message=error,
        labels=dict(config.labels),
        annotations=dict(config.annotations),
        mounts=config.mounts,
        log_path=log_path(labels),
        resources={"linux": read_resources(found["HostConfig"], config.linux.resources)},
    )


def read_resources(host: Mapping[str, Any], given: Any) -> Any:
    """LinuxContainerResources: as they were *given*, and changed since."""
    resources = type(given)()
    resources.CopyFrom(given)
    for field, name in LIMITS.items():
        setattr(resources, field, host.get(name) or type(getattr(given, field))())
    return resources


def log_path(labels: Mapping[str, str]) -> str:
    """Where the client wants the log; "" for nowhere."""
    folder, path = labels.get(LOGS, ""), config_of(labels).log_path
    return f"{folder.rstrip('/')}/{path}" if folder and path else ""


# What pods and their containers use, in Kubernetes' words.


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
