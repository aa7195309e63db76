"""Containers of this node, tasks' and those run by hand, as Docker shows them. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any

from swarmlet.api.convert.devices import write_devices
from swarmlet.api.convert.hostconfigspelling import DISABLED, write_bindings
from swarmlet.api.convert.images import write_graph_driver
from swarmlet.api.convert.mounts import write_binds, write_mounts, write_points, write_tmpfs
from swarmlet.api.convert.options import write_options
from swarmlet.docker.times import nanoseconds, nanoseconds_at, timestamp
from swarmlet.docker.units import human_age
from swarmlet.engine.container import Phase
from swarmlet.engine.lookup import Found
from swarmlet.engine.networks.addressing import names_of
from swarmlet.engine.networks.ports import parse_exposed, shown_ports
from swarmlet.engine.records import (
    BUILT_IN_IDS,
    DEFAULT_NETWORK,
    HOST_NETWORK,
    NO_NETWORK,
    Attachment,
    ContainerConfig,
    ContainerRecord,
    Health,
    LocalNetwork,
)
from swarmlet.fields.reader import without_empty
from swarmlet.model.networkoptions import IPVLAN
from swarmlet.model.subnets import length_of
from swarmlet.network.local import mac_of
from swarmlet.runtime.defaults import MASKED_PATHS, READONLY_PATHS, SHM_BYTES
from swarmlet.util.numerals import SHORT_ID
from swarmlet.util.records import dataclass

#: The order of Docker's fields.
_CONFIG = (
    "Hostname Domainname User AttachStdin AttachStdout AttachStderr ExposedPorts Tty OpenStdin "
    "StdinOnce Env Cmd Healthcheck Image Volumes WorkingDir Entrypoint NetworkDisabled OnBuild "
    "Labels"
)
CONFIG_ORDER = tuple(_CONFIG.split())
_HOST = (
    "Binds ContainerIDFile LogConfig NetworkMode PortBindings RestartPolicy AutoRemove "
    "VolumeDriver VolumesFrom ConsoleSize CapAdd CapDrop CgroupnsMode Dns DnsOptions DnsSearch "
    "ExtraHosts GroupAdd IpcMode Cgroup Links OomScoreAdj PidMode Privileged PublishAllPorts "
    "ReadonlyRootfs SecurityOpt UTSMode UsernsMode ShmSize Runtime Isolation"
)
HOST_ORDER = tuple(_HOST.split())


@dataclass(frozen=True, slots=True, kw_only=True)
class Around:
    """What a container's documents say of the host around it."""

    networks: Mapping[str, LocalNetwork]
    gateway: IPv4Network | IPv6Network
    volumes: str
    now: float
    image_of: Callable[[str], str]  # the digest of what a name means now; "": nothing
    #: the manifest that a container of the image with this digest is made of; None: it is gone
    manifest_of: Callable[[str], dict[str, Any] | None] = lambda _: None
    #: the ids of what a name means now, one for each platform
    ids_of: Callable[[str], Collection[str]] = lambda _: ()


def command_text(words: Iterable[str]) -> str:
    """A command as `docker ps` shows it."""
    return " ".join(f"'{word}'" if " " in word else word for word in words)


def write_row(container: Found, around: Around, aliases: Iterable[str] = ()) -> dict[str, Any]:
    """A row of `docker ps`. *aliases* are its names in containers with a `--link` to it."""
    record, config = container.record, container.config
    is_renamed = (
        not container.keeps_image_name
        and around.image_of(config.image) != record.image
        and record.image_id not in around.ids_of(config.image)
    )
    annotations = without_empty({"Annotations": dict(config.annotations)})
    return {
        "Id": record.id,
        "Names": [f"/{record.name}", *aliases],
        # A name that means another image by now would mislead.
        "Image": record.image_id if is_renamed else config.image,
        "ImageID": record.image_id,
        **without_empty({"ImageManifestDescriptor": around.manifest_of(record.image)}),
        "Command": command_text(config.argv),
        "Created": int(record.created_at),
        "CreatedNano": nanoseconds_at(record.created_at),  # not Docker's: a kubelet sorts by it
        "Ports": write_ports_row(container, around),
        "Labels": dict(config.labels),
        "State": str(container.phase),
        "Status": status_text(container, around.now),
        "Health": {"Status": health_of(container), "FailingStreak": container.health.failures},
        "HostConfig": {"NetworkMode": config.network, **annotations},
        "NetworkSettings": {"Networks": write_endpoints(container, around)},
        "Mounts": write_points(config.mounts, around.volumes),
    }


def health_of(container: Found) -> str:
    health = container.health.status
    return "none" if health is Health.NONE else health.value


def status_text(container: Found, now: float) -> str:
    """`Up 3 minutes (healthy)`, `Exited (1) 2 seconds ago`, `Restarting (1) ...`.

    What went wrong with it in the daemon follows in words.
    """
    status = _status(container, now)
    return f"{status}: {container.fault}" if container.fault else status


def _status(container: Found, now: float) -> str:
    ended = container.record.ended
    match container.phase:
        case Phase.RUNNING | Phase.PAUSED:
            up = f"Up {human_age(container.seconds_up)}"
            if container.phase is Phase.PAUSED:
                return f"{up} (Paused)"
            match container.health.status.value:
                case "starting":
                    return f"{up} (health: starting)"
                case "healthy" | "unhealthy" as health:
                    return f"{up} ({health})"
            return up
        case Phase.RESTARTING if ended is not None:
            return f"Restarting ({ended.code}) {human_age(now - ended.at)} ago"
        case Phase.EXITED if ended is not None:
            return f"Exited ({ended.code}) {human_age(now - ended.at)} ago"
        case Phase.REMOVING:
            return "Removal In Progress"
    return "Created" if container.phase is Phase.CREATED else str(container.phase).capitalize()


def write_container(
    container: Found,
    around: Around,
    *,
    log_path: str,
    execs: list[str],
    layers: Sequence[str] = (),
    work: str = "",
) -> dict[str, Any]:
    """What `docker inspect` shows."""
    record, config = container.record, container.config
    folder = log_path.rpartition("/")[0] if container.state is not None else ""
    has_log = folder or record.started_at  # else a bind of it would put a directory in its place
    return {
        "Id": record.id,
        "Created": timestamp(record.created_at),
        "Path": config.argv[0],
        "Args": list(config.argv[1:]),
        "State": _write_state(container),
        "Image": record.image_id,
        "ResolvConfPath": folder and f"{folder}/resolv.conf",
        "HostnamePath": folder and f"{folder}/hostname",
        "HostsPath": folder and f"{folder}/hosts",
        "LogPath": log_path if has_log and config.log_driver in ("", "json-file") else "",
        "Name": f"/{record.name}",
        "RestartCount": record.restarts,
        "Driver": "overlayfs",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": _profile_of(container),
        "ExecIDs": execs or None,
        "HostConfig": write_host_config(record),
        "GraphDriver": write_graph_driver(layers, work),
        "Mounts": write_points(config.mounts, around.volumes),
        "Config": _write_config(container),
        "NetworkSettings": _write_network_settings(container, around),
        **without_empty({"ImageManifestDescriptor": around.manifest_of(record.image)}),
    }


def _write_state(container: Found) -> dict[str, Any]:
    ended, health = container.record.ended, container.health
    phase = container.phase
    oom_kills = container.state.oom_kills if container.runs and container.state else 0
    # A start clears what is known of the last end but its time, as with Docker: it runs.
    document: dict[str, Any] = {
        "Status": str(phase),
        "Running": phase.runs or phase is Phase.RESTARTING,
        "Paused": phase is Phase.PAUSED,
        "Restarting": phase is Phase.RESTARTING,
        "OOMKilled": ended.oom_killed if ended is not None else oom_kills > 0,
        "Dead": False,
        "Pid": container.pid,
        "ExitCode": ended.code if ended is not None else 0,
        "Error": container.fault or container.error or (ended.error if ended is not None else ""),
        "StartedAt": timestamp(container.record.started_at),
        "FinishedAt": timestamp(ended.at if ended is not None else container.record.ended_before),
    }
    if health.status is not Health.NONE:
        document["Health"] = {
            "Status": health.status.value,
            "FailingStreak": health.failures,
            "Log": [
                {
                    "Start": timestamp(check.asked_at),
                    "End": timestamp(check.ended_at),
                    "ExitCode": check.code,
                    "Output": check.output,
                }
                for check in health.checks
            ],
        }
    return document


def _in_order(document: dict[str, Any], names: tuple[str, ...]) -> dict[str, Any]:
    """Return *document* with *names* first: people lay two answers side by side."""
    return {name: document[name] for name in names if name in document} | document


def _write_config(container: Found) -> dict[str, Any]:
    record, config, state = container.record, container.config, container.state
    hostname = config.hostname or record.id[:SHORT_ID]
    document: dict[str, Any] = {
        **write_options(config, "run"),
        # The host's, or that of the container whose network it shares, is known when it runs.
        "Hostname": state.spec.hostname if state is not None else hostname,
        "Domainname": config.domainname,
        "AttachStdin": config.attach_stdin,
        "AttachStdout": config.attach_stdout,
        "AttachStderr": config.attach_stderr,
        "ExposedPorts": {port: {} for port in config.exposed},  # never null in Docker
        "StdinOnce": config.stdin_once,
        "Env": list(config.env),
        "Cmd": list(config.command) if config.command is not None else None,
        "Image": config.image,
        "Volumes": {target: {} for target in config.volumes} or None,
        "Entrypoint": list(config.entrypoint) if config.entrypoint is not None else None,
        "OnBuild": None,
    }
    if DISABLED in config.as_written:
        document[DISABLED] = True
    if not config.stop_signal:
        del document["StopSignal"]
    if config.stop_grace is not None:
        document["StopTimeout"] = -1 if config.stop_grace == float("inf") else config.stop_grace
        document["StopTimeout"] = int(document["StopTimeout"])
    if (check := config.healthcheck) is not None:
        document["Healthcheck"] = without_empty(
            {
                "Test": list(check.test),
                "Interval": nanoseconds(check.interval),
                "Timeout": nanoseconds(check.timeout),
                "StartPeriod": nanoseconds(check.start_period),
                "StartInterval": nanoseconds(check.start_interval),
                "Retries": check.retries,
            }
        )
    return _in_order(document, CONFIG_ORDER)


def on_main_network(config: ContainerConfig) -> Attachment | None:
    """The one that its NetworkMode names, by name or by the beginning of the id."""
    named = (a for a in config.attachments if a.name == config.network)
    by_id = (a for a in config.attachments if a.network.startswith(config.network))
    return next(named, None) or next(by_id, None)


def write_host_config(record: ContainerRecord) -> dict[str, Any]:
    config = record.config
    limits = config.limits
    masked = config.masked_paths if config.masked_paths is not None else MASKED_PATHS
    readonly = config.readonly_paths if config.readonly_paths is not None else READONLY_PATHS
    security = ["no-new-privileges"] if config.no_new_privileges else []
    security += [f"seccomp={config.seccomp}"] if config.seccomp else []
    security += [f"apparmor={config.apparmor}"] if config.apparmor else []
    security += [f"landlock={','.join(config.landlock)}"] if config.landlock else []
    document = {
        **write_options(config, "run", "HostConfig"),
        "Binds": write_binds(config.mounts),
        "ContainerIDFile": "",
        "LogConfig": {
            "Type": config.log_driver or "json-file",
            "Config": dict(config.log_options),
        },
        "NetworkMode": config.network,
        "PortBindings": write_bindings(config.ports),
        "RestartPolicy": {
            "Name": str(config.restart.name),
            "MaximumRetryCount": config.restart.attempts_max,
        },
        "AutoRemove": config.auto_remove,
        "VolumeDriver": "",
        "VolumesFrom": list(config.volumes_from) or None,
        "ConsoleSize": list(config.console) if config.tty else [0, 0],
        "Annotations": dict(config.annotations) or None,
        "CgroupnsMode": config.cgroup or "private",
        "Dns": list(config.dns),
        "ExtraHosts": [one.replace("\t", " ") for one in config.hosts] or None,  # a task has tabs
        "IpcMode": config.ipc or "private",
        "Cgroup": "",
        "Links": _write_links(record) or None,
        "PidMode": config.pid,
        "Privileged": config.privileged,
        "PublishAllPorts": config.publish_all,
        "SecurityOpt": security or None,
        "Tmpfs": write_tmpfs(config.mounts),
        **({"Mounts": mounts} if (mounts := write_mounts(config.mounts)) else {}),
        **({} if config.umask is None else {"Umask": config.umask}),
        "UTSMode": config.uts,
        "TimeMode": config.time or "host",
        "ShmSize": config.shm_bytes or SHM_BYTES,
        "Runtime": config.runtime or "swarmlet",
        "StorageOpt": {"size": str(config.storage_bytes)} if config.storage_bytes else None,
        "Isolation": "",
        "CpuShares": limits.cpu_shares,
        "Memory": limits.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "CgroupParent": config.cgroup_parent,
        "BlkioWeight": limits.io_weight,
        "BlkioWeightDevice": [
            {"Path": limit.path, "Weight": limit.weight} for limit in limits.io if limit.weight
        ],
        "BlkioDeviceReadBps": _rates(record, "read_bytes"),
        "BlkioDeviceWriteBps": _rates(record, "write_bytes"),
        "BlkioDeviceReadIOps": _rates(record, "read_operations"),
        "BlkioDeviceWriteIOps": _rates(record, "write_operations"),
        "CpuPeriod": limits.cpu_period_us,
        "CpuQuota": limits.cpu_quota_us,
        "CpuRealtimePeriod": limits.realtime_period_us,
        "CpuRealtimeRuntime": limits.realtime_us,
        "CpusetCpus": limits.cpuset_cpus,
        "CpusetMems": limits.cpuset_mems,
        **write_devices(config.devices),
        "DeviceCgroupRules": list(config.device_rules) or None,
        "MemoryReservation": limits.memory_reservation_bytes,
        # What the kernel gets: as much swap as memory, if nothing was said.
        "MemorySwap": limits.memory_swap_bytes or 2 * max(limits.memory_bytes, 0),
        "MemorySwappiness": limits.swappiness,
        "OomKillDisable": limits.oom_kill_disable,
        "PidsLimit": max(limits.pids, 0) if limits.pids else None,  # 0: an update lifted it
        **dict.fromkeys(("CpuCount", "CpuPercent", "IOMaximumIOps", "IOMaximumBandwidth"), 0),
        "NetworkIn": max(limits.network_in, 0),
        "NetworkOut": max(limits.network_out, 0),
        "HugePages": [{"PageSize": s, "Limit": n} for s, n in limits.huge_pages.items()],
        # Not []: a copy that is made without Privileged would then ask for no masks at all.
        "MaskedPaths": None if config.privileged else list(masked),
        "ReadonlyPaths": None if config.privileged else list(readonly),
    }
    for name, text in config.as_written.items():
        # What was empty may have entries by now: an update gives limits to block devices.
        if (value := json.loads(text)) or not document.get(name):
            document[name] = value
    document.pop(DISABLED, None)
    return _in_order(document, HOST_ORDER)


def _write_links(record: ContainerRecord) -> list[str]:
    """Those on the default bridge with the container's own name, and others as they were given."""
    pairs = (link.split(":") for link in record.config.links)
    main = on_main_network(record.config)
    own = main.links if main else ()
    return [f"/{name}:/{record.name}/{alias}" for name, alias in pairs] or list(own)


def _profile_of(container: Found) -> str:
    """What it is confined by, or was; what it shall be before its first start."""
    if container.state is not None:
        return container.state.spec.process.apparmor
    return container.config.apparmor


def _rates(record: ContainerRecord, field: str) -> list[dict[str, Any]]:
    return [
        {"Path": limit.path, "Rate": getattr(limit, field)}
        for limit in record.config.limits.io
        if getattr(limit, field)
    ]


# Networks and ports.


def _write_network_settings(container: Found, around: Around) -> dict[str, Any]:
    endpoints = write_endpoints(container, around)
    default = endpoints.get(DEFAULT_NETWORK, {})
    return {
        "Bridge": "",
        "SandboxID": container.id if container.is_up else "",
        # For scripts that enter the network: `nsenter --net=$(docker inspect -f …SandboxKey…)`.
        "SandboxKey": f"/proc/{container.pid}/ns/net" if container.pid else "",
        "Ports": write_ports(container, around),
        "EndpointID": default.get("EndpointID", ""),
        "Gateway": default.get("Gateway", ""),
        "HairpinMode": False,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": None,
        "SecondaryIPv6Addresses": None,
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "IPAddress": default.get("IPAddress", ""),
        "IPPrefixLen": default.get("IPPrefixLen", 0),
        "IPv6Gateway": "",
        "MacAddress": default.get("MacAddress", ""),
        "Networks": endpoints,
    }


def write_endpoints(container: Found, around: Around) -> dict[str, Any]:
    found = {}
    for attachment in container.config.attachments:
        network = around.networks.get(attachment.network)
        name, has = _name_of(attachment, around), attachment
        if attachment in container.lost:
            has = replace(attachment, address="", address_ipv6="", mac="")
        found[name] = _write_endpoint(container, has, network, around)
    return found


def _name_of(attachment: Attachment, around: Around) -> str:
    network = around.networks.get(attachment.network)
    return network.name if network is not None else attachment.name or attachment.network


def mac_on_bridge(container: Found, attachment: Attachment) -> str:
    """Its record has none for the default bridge: it follows from the address there."""
    address = container.address
    return attachment.asked_mac or (mac_of(ip_address(address)) if address else "")


def _write_endpoint(
    container: Found,
    attachment: Attachment,
    network: LocalNetwork | None,
    around: Around,
) -> dict[str, Any]:
    own, gateway, prefix, mac = "", "", 0, attachment.asked_mac
    if network is not None and attachment.address:
        own, pool = attachment.address, network.pool_of(attachment.address)
        gateway, prefix = pool.gateway, ip_network(pool.subnet).prefixlen
        mac = attachment.mac if network.driver != IPVLAN else ""  # there it is the host's
    elif attachment.address and attachment.swarm:
        own, mac = attachment.address, attachment.mac
        prefix = length_of(own, attachment.swarm.subnet, *attachment.swarm.more_subnets)
    elif attachment.address:  # of the swarm's networks the agent knows the length of the prefix
        own, _, length = attachment.address.partition("/")
        prefix, mac = int(length or 0), attachment.mac  # none: its network of this host is lost
    elif attachment.network == DEFAULT_NETWORK and container.is_up:
        own, gateway, prefix = container.address, str(around.gateway[1]), around.gateway.prefixlen
        mac = mac_on_bridge(container, attachment)
    asked = {
        "IPv4Address": attachment.asked_address,
        "IPv6Address": attachment.asked_ipv6,
        "LinkLocalIPs": list(attachment.link_local),
    }
    own_ipv6, _, length_ipv6 = attachment.address_ipv6.partition("/")
    ipv6 = network.pool_of(own_ipv6) if network is not None and own_ipv6 else None
    if ipv6:
        length_ipv6 = ipv6.subnet.partition("/")[2]
    elif own_ipv6 and (swarm := attachment.swarm) and swarm.subnet_ipv6:
        length_ipv6 = str(length_of(own_ipv6, swarm.subnet_ipv6, *swarm.more_subnets))
    gateway_ipv6 = ipv6.gateway if ipv6 else ""
    if ":" in own:
        own_ipv6, length_ipv6, gateway_ipv6 = own, str(prefix), gateway
        own, prefix, gateway = "", 0, ""
    is_on_built_in = container.is_up and attachment.network in BUILT_IN_IDS
    return {
        "IPAMConfig": {name: value for name, value in asked.items() if value} or None,
        "Links": list(attachment.links) or None,
        "Aliases": list(attachment.aliases) or None,
        "MacAddress": mac,
        "DriverOpts": dict(attachment.options) or None,
        "GwPriority": attachment.priority,
        "NetworkID": ""
        if attachment.is_awaited
        else BUILT_IN_IDS.get(attachment.network, attachment.network),
        "EndpointID": container.id if own or own_ipv6 or is_on_built_in else "",
        "Gateway": gateway,
        "IPAddress": own,
        "IPPrefixLen": prefix,
        "IPv6Gateway": gateway_ipv6,
        "GlobalIPv6Address": own_ipv6,
        "GlobalIPv6PrefixLen": int(length_ipv6 or 0) if own_ipv6 else 0,
        "DNSNames": list(names_of(container.record, attachment))
        if network or attachment.swarm
        else (attachment.address and list(container.service_names)) or None,
    }


def write_ports(container: Found, around: Around) -> dict[str, Any]:
    """NetworkSettings.Ports: what is exposed, and where it is published."""
    record = container.record
    has_none = record.config.network in (HOST_NETWORK, NO_NETWORK)
    if not container.is_up or has_none or container.has_left_networks:
        return {}
    found: dict[str, Any] = dict.fromkeys(record.config.exposed)
    for port in shown_ports(record, around.networks):
        entry = {"HostIp": port.address or "0.0.0.0", "HostPort": str(port.port or "")}
        key = f"{port.target}/{port.protocol}"
        found[key] = [*(found.get(key) or []), entry]
    return found


#: Ports that a list shows of a range that an image exposes: it may have all there are.
ROWS_OF_A_RANGE = 100


def write_ports_row(container: Found, around: Around) -> list[dict[str, Any]]:
    record = container.record
    if not (container.address or record.ports) or container.has_left_networks:
        return []
    rows: list[dict[str, Any]] = []
    published = set()
    for port in shown_ports(record, around.networks):
        published.add((port.target, port.protocol))
        rows.append(
            {
                "IP": port.address or "0.0.0.0",
                "PrivatePort": port.target,
                **({"PublicPort": port.port} if port.port else {}),
                "Type": port.protocol,
            }
        )
    for text in record.config.exposed:
        with suppress(ValueError):  # an older daemon kept whatever the image said
            targets, protocol = parse_exposed(text)
            rows += (
                {"PrivatePort": target, "Type": protocol}
                for target in targets[:ROWS_OF_A_RANGE]
                if (target, protocol) not in published
            )
    return rows
