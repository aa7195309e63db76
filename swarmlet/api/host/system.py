"""/_ping, /version, /info, /events: what this daemon is and sees."""

from __future__ import annotations

import os
import platform
import re
import time
from contextlib import suppress
from hashlib import sha256
from typing import Any

import trio

from swarmlet.api.backend import Event, LocalNode, LocalState
from swarmlet.api.containers.queries import container_counts
from swarmlet.api.convert.plugins import PLUGINS
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.filters import (
    Filters,
    matches_exactly,
    matches_labels,
    matches_prefix,
    parse_filters,
)
from swarmlet.api.http.forwarding import look_at_leader
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.api.http.router import API_VERSION, API_VERSION_MIN, DOCKER_VERSION
from swarmlet.docker.times import timestamp
from swarmlet.engine.cdifiles import FOLDERS as CDI_FOLDERS
from swarmlet.engine.cdifiles import read_registry
from swarmlet.engine.host import advice_for, disk_fault
from swarmlet.engine.networks.addressing import POOLS
from swarmlet.engine.taskids import LABEL_PREFIX, TASK_ID, dotted, is_by_key
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Response,
    Send,
    Streamed,
    as_json,
    json_response,
)
from swarmlet.images import proxies
from swarmlet.images.policy import RegistryPolicy
from swarmlet.images.reference import DEFAULT_REGISTRY
from swarmlet.model import ARCHITECTURES, Role
from swarmlet.network.interfaces import advice_for_lost
from swarmlet.runtime import mounttable
from swarmlet.runtime.mounttable import read_mountinfo
from swarmlet.util.hostmemory import memory_bytes
from swarmlet.util.waiting import wait_in_crowd
lazy from swarmlet.api.cluster.swarm import cluster_summary

#: The leader's time to send its counts for `info`, which must answer also without a leader.
SUMMARY_SECONDS = 2.0
SUMMARY_BYTES_MAX = 1 << 20
#: Kinds of things that events are about and that can be asked for by name.
EVENT_KINDS = (
    "config",
    "container",
    "daemon",
    "image",
    "network",
    "node",
    "plugin",
    "secret",
    "service",
    "volume",
)
EVENT_FILTERS = (*EVENT_KINDS, "event", "label", "scope", "type")
#: The forms in which events can be had, with what stands before each (RFC 7464).
EVENT_FORMS = {
    "application/json": b"",
    "application/jsonl": b"",
    "application/x-ndjson": b"",
    "application/json-seq": b"\x1e",
}


async def ping(call: Call) -> Answer:
    swarm = "inactive"
    here = call.node.status
    if here.in_swarm:
        role = "manager" if here.role is Role.MANAGER else "worker"
        swarm = f"{here.state}/{role}"
    headers = (
        ("Content-Type", "text/plain; charset=utf-8"),
        ("Cache-Control", "no-cache, no-store, must-revalidate"),
        ("Pragma", "no-cache"),
        ("Builder-Version", "1"),
        ("Swarm", swarm),
    )
    return Response(200, b"OK", headers)


async def version(call: Call) -> Answer:
    here = call.node.status
    newest, oldest = "{}.{}".format(*API_VERSION), "{}.{}".format(*API_VERSION_MIN)
    uname = os.uname()
    architecture = ARCHITECTURES.get(uname.machine, uname.machine)
    built, engine = _installed_at(), here.engine_version or DOCKER_VERSION
    details = {
        "ApiVersion": newest,
        "Arch": architecture,
        "BuildTime": built,
        "Experimental": "false",
        "GitCommit": "",
        "GoVersion": "",
        "KernelVersion": uname.release,
        "MinAPIVersion": oldest,
        "Os": "linux",
    }
    own = {"Python": platform.python_version()}
    return json_response(
        {
            "Platform": {"Name": "swarmlet"},
            "Components": [
                {"Name": "Engine", "Version": engine, "Details": details},
                {"Name": "swarmlet", "Version": here.version, "Details": own},
            ],
            "Version": engine,
            "ApiVersion": newest,
            "MinAPIVersion": oldest,
            "GitCommit": "",
            "GoVersion": "",
            "Os": "linux",
            "Arch": architecture,
            "KernelVersion": uname.release,
            "BuildTime": built,
        }
    )


def _installed_at() -> str:
    """Nothing is built, and clients read a time there: that of this file is the nearest to it."""
    try:
        return timestamp(os.stat(__file__).st_mtime)
    except OSError:  # an upgrade is under way
        return timestamp(0)


def _open_files() -> int:
    """Of the daemon; -1, as with Docker, if there is none left to count them with."""
    try:
        return len(os.listdir("/proc/self/fd")) - 1
    except OSError:
        return -1


async def info(call: Call) -> Answer:
    node = call.node
    here = node.status
    uname = os.uname()
    document: dict[str, Any] = {
        "ID": here.node_id or _engine_id(here.state_dir),
        "Name": here.name,
        "ServerVersion": here.engine_version or DOCKER_VERSION,
        "Swarmlet": {"Version": here.version},
        "Driver": "overlayfs",
        "DriverStatus": [
            ["Backing Filesystem", await trio.to_thread.run_sync(file_system_of, here.state_dir)],
            ["Supports d_type", "true"],  # an overlay needs it
        ],
        "Plugins": {**PLUGINS, "Authorization": None},
        "MemoryLimit": True,
        "SwapLimit": node.supervisor.host.swap_accounting,
        "CpuCfsPeriod": True,
        "CpuCfsQuota": True,
        "CPUShares": True,
        "CPUSet": True,
        "PidsLimit": True,
        "IPv4Forwarding": True,
        "BridgeNfIptables": True,
        "BridgeNfIp6tables": True,
        "OomKillDisable": "memory.oom_control" in node.supervisor.host.controls,
        "Debug": False,
        "NGoroutines": trio.lowlevel.current_statistics().tasks_living,
        "NFd": await trio.to_thread.run_sync(_open_files),
        "NEventsListener": node.events.listeners,
        "SystemTime": timestamp(time.time()),
        "LoggingDriver": "json-file",
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": str(here.cgroup_version),
        "KernelVersion": uname.release,
        "OperatingSystem": _of_system("PRETTY_NAME") or "Linux",
        "OSVersion": _of_system("VERSION_ID"),
        "OSType": "linux",
        "Architecture": uname.machine,
        "NCPU": len(os.sched_getaffinity(0)),
        "MemTotal": memory_bytes(),
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": write_registries(call.node.images.registries),
        "DockerRootDir": here.state_dir,
        "HttpProxy": proxies.shown("HTTP_PROXY", os.environ),
        "HttpsProxy": proxies.shown("HTTPS_PROXY", os.environ),
        "NoProxy": proxies.setting("NO_PROXY", os.environ),
        "Labels": [f"{key}={value}" for key, value in here.labels.items()],
        "ExperimentalBuild": False,
        "Runtimes": {
            "swarmlet": {"path": "swarmlet-zygote"},
            **{name: {"path": path} for name, path in node.supervisor.programs.all().items()},
        },
        "DefaultRuntime": "swarmlet",
        "LiveRestoreEnabled": True,
        "Isolation": "",
        "InitBinary": "swarmlet-init",
        # None of these programs is used; templates of `docker info` ask for them all the same.
        **{f"{part}Commit": {"ID": "", "Expected": ""} for part in ("Containerd", "Runc", "Init")},
        "CDISpecDirs": [str(folder) for folder in CDI_FOLDERS],
        "SecurityOptions": _security(node),
        "FirewallBackend": {"Driver": "nftables"},
        "GenericResources": None,
    }
    if (pools := node.engine.networks.pools) != POOLS:  # Docker shows those that were set
        document["DefaultAddressPools"] = [{"Base": str(net), "Size": size} for net, size in pools]
    kinds = (await trio.to_thread.run_sync(read_registry)).kinds
    names = [f"{kind}={name}" for kind, devices in kinds.items() for name in devices]
    document["DiscoveredDevices"] = [{"Source": "cdi", "ID": name} for name in names]
    disk = await trio.to_thread.run_sync(disk_fault, here.state_dir)
    faults = [f"the disk of {here.state_dir} is {disk}: {advice_for(disk)}"] if disk else []
    if node.engine.network.observer.view.lacks_address and here.in_swarm:
        faults.append(advice_for_lost(here.address))
    faults += filter(None, (node.engine.network.encryption_fault,))
    faults += filter(None, (here.registry_fault, node.engine.networks.damage))
    containers = node.engine.containers.values()
    faults += (f"container {one.name} cannot run: {one.damage}" for one in containers if one.damage)
    document["Warnings"] = [f"WARNING: {text}" for text in faults] or None
    document |= container_counts(node)
    document["Images"] = len(node.images.catalog.images)
    document["Swarm"] = await _swarm_info(node)
    return json_response(document)


def _engine_id(state_dir: str) -> str:
    """The same at each start, and another for each daemon, in the form of Docker's."""
    try:
        with open("/etc/machine-id") as file:
            machine = file.read().strip()
    except OSError:
        machine = platform.node()
    digest = sha256(f"{machine} {state_dir}".encode()).hexdigest()
    return "-".join((digest[:8], digest[8:12], digest[12:16], digest[16:20], digest[20:32]))


def _security(node: LocalNode) -> list[str]:
    """What can confine a container here, in Docker's form."""
    supervisor = node.supervisor
    found = ["name=seccomp,profile=builtin"]
    if supervisor.host.apparmor:
        found.append("name=apparmor")
    if supervisor.host.landlock:
        found.append("name=landlock")
    # Not name=userns, by which tools know a dockerd that remaps the users of all containers.
    return found


def file_system_of(folder: str) -> str:
    """What the kernel calls the file system that *folder* is on, in Docker's word for ext4."""
    try:
        found = mounttable.file_system_of(os.path.realpath(folder, strict=True), read_mountinfo())
    except OSError:
        return "unknown"
    return "extfs" if found in ("ext2", "ext3", "ext4") else found or "unknown"


def write_registries(policy: RegistryPolicy) -> dict[str, Any]:
    """The settings for registries, as `docker info` shows them."""
    places = policy.mirrors.get(DEFAULT_REGISTRY, ())
    mirrors = [f"{place}/" if "://" in place else f"https://{place}/" for place in places]
    hub = {"Name": "docker.io", "Mirrors": mirrors, "Secure": True, "Official": True}
    hosts = sorted(text for text in policy.insecure if "/" not in text)
    insecure = {
        host: {"Name": host, "Mirrors": [], "Secure": False, "Official": False} for host in hosts
    }
    return {
        "InsecureRegistryCIDRs": sorted({"127.0.0.0/8", *(policy.insecure - {*hosts})}),
        "IndexConfigs": {"docker.io": hub, **insecure},
        "Mirrors": mirrors,
    }


async def encryption(call: Call) -> Answer:
    """The UDP ports of this node's encrypted networks, if any, and what it lacks for them."""
    network = call.node.engine.network
    with trio.move_on_after(SUMMARY_SECONDS):  # `init` and `join` ask at once
        await network.wait_assigned()
    network.observer.look_at_ports()
    return json_response({"Ports": list(network.tunnel_ports), "Error": network.encryption_fault})


async def _swarm_info(node: LocalNode) -> dict[str, Any]:
    here = node.status
    document: dict[str, Any] = {
        "NodeID": here.node_id,
        "NodeAddr": here.address if here.in_swarm else "",
        "LocalNodeState": str(here.state),
        "ControlAvailable": here.state is LocalState.ACTIVE and here.role is Role.MANAGER,
        "Error": here.error,
        "RemoteManagers": [
            {"NodeID": manager.node, "Addr": str(manager)} for manager in here.managers
        ]
        or None,
    }
    if here.domain:
        document["NodeDomain"] = here.domain
    if document["ControlAvailable"]:
        document |= await _summary(node)
        view = node.own_view
        if view is not None and (own := view.state.nodes.get(here.node_id)) and own.witness:
            document["Witness"] = True
    elif here.role is Role.WORKER and here.cluster_id:
        document["Cluster"] = {"ID": here.cluster_id}  # unlike Docker, also on a worker
    return document


async def _summary(node: LocalNode) -> dict[str, Any]:
    """The leader's counts; this manager's own when that cannot be reached in time."""
    if node.control is None and (asked := await _ask_leader(node)) is not None:
        return asked
    view = node.own_view
    return cluster_summary(view) if view is not None else {}


async def _ask_leader(node: LocalNode) -> dict[str, Any] | None:
    status, document = await look_at_leader(
        node, "/swarmlet/cluster", seconds=SUMMARY_SECONDS, bytes_max=SUMMARY_BYTES_MAX
    )
    if status == 200 and isinstance(document, dict) and "Cluster" in document:
        return document
    return None


async def events(call: Call) -> Answer:
    query = call.request.query
    # Here alone Docker passes over a filter that it does not know. Our client wants to be told.
    filters = parse_filters(query, EVENT_FILTERS, strict=query.flag("strict"))
    since, until = query.moment("since"), query.moment("until")
    if since and until and until < since:
        raise ApiError(400, "until: is before since")
    asks_for_past = bool(query.text("since") or until)  # since=0 is all of it
    until = until or float("inf")
    first = query.nanoseconds("since")  # a client goes on at the nanosecond after its last event
    happened = call.node.events
    accepted = re.findall(r"application/[\w-]+", call.request.headers.get("accept", ""))
    form = next((name for name in accepted if name in EVENT_FORMS), "application/json")
    is_old = call.request.is_before(1, 57)

    async def produce(send: Send) -> None:
        async def show(event: Event) -> None:
            if _event_matches(event, filters):
                document = write_event(event)
                if is_old and event.action == "die":
                    document["Actor"]["Attributes"].pop("restarting", None)
                await send(EVENT_FORMS[form] + as_json(document) + b"\n")

        # Also in the middle of a send, or each stalled client would keep its own old events.
        with trio.CancelScope() as time_limit:
            async with happened.subscribe(time_limit.cancel) as stream:
                # No event is lost between the two: what is not past yet is in the stream.
                for event in happened.past(0, until) if asks_for_past else ():
                    if _time_nano(event) >= first:
                        await show(event)
                deadline = trio.current_time() + until - time.time()
                with call.projects.listening(filters.get("label", ())):
                    while (new := await _next_event(stream, deadline)) and new.at <= until:
                        await show(new)
        if time_limit.cancel_called:
            raise ApiError(503, "the client reads events too slowly")

    return Streamed(200, produce, (("Content-Type", form),))


async def _next_event(stream: trio.MemoryReceiveChannel[Event], deadline: float) -> Event | None:
    """None if none comes before *deadline*; those that wait come after it, too."""
    event = None
    with suppress(trio.WouldBlock, trio.EndOfChannel):
        if not stream.statistics().current_buffer_used:
            with trio.move_on_at(deadline):
                event = await stream.receive()
        event = event or stream.receive_nowait()
        await wait_in_crowd()  # each event wakes all listeners
    return event


def _time_nano(event: Event) -> int:
    return round(event.at * 1e9)


def write_event(event: Event) -> dict[str, Any]:
    document: dict[str, Any] = {
        "Type": event.type,
        "Action": event.action,
        "Actor": {"ID": event.id, "Attributes": dict(sorted(event.attributes.items()))},
        "scope": event.scope,
        "time": int(event.at),
        "timeNano": _time_nano(event),
    }
    if event.type in ("container", "image"):  # as clients before API 1.22 read it
        document |= {"status": event.action, "id": event.id}
        if event.type == "container" and "image" in event.attributes:
            document["from"] = event.attributes["image"]
    return document


def _event_matches(event: Event, filters: Filters) -> bool:
    """A client that asks for one thing by its name hears of nothing else."""
    return (
        all(_is_about(event, kind, filters) for kind in EVENT_KINDS if kind in filters)
        and matches_prefix(filters, "event", event.action)
        and matches_prefix(filters, "type", event.type)
        and matches_exactly(filters, "scope", event.scope)
        and matches_labels(filters, "label", event.attributes)
    )


def _is_about(event: Event, kind: str, filters: Filters) -> bool:
    if kind == "image":
        return not _images_of(event).isdisjoint(filters[kind])
    if kind == "service" and event.type == "container":
        # Docker shows these, too: their names begin with the service's.
        of_task = (event.attributes.get(f"{LABEL_PREFIX}service.{k}", "") for k in ("id", "name"))
        return matches_prefix(filters, kind, *of_task)
    names = (event.id, dotted(event.id), event.attributes.get("name", ""))
    is_of_task = kind == "container" and TASK_ID in event.attributes
    if is_of_task and any(is_by_key(one, event.id) for one in filters[kind]):
        return True  # the id by which `ps -a` lists it once it is replaced
    return event.type == kind and matches_prefix(filters, kind, *names)


def _images_of(event: Event) -> set[str]:
    """What the event's image, or that of its container, is called: with its tag and without."""
    if event.type == "image":
        names = {event.id, event.attributes.get("name", "")}
    else:
        names = {event.attributes.get("image", "")}
    return (names | {re.sub(r":[^:/]*$", "", name) for name in names}) - {""}


def _of_system(key: str) -> str:
    try:
        return platform.freedesktop_os_release().get(key, "")
    except OSError:
        return ""


ROUTES = (
    Route("GET", "/_ping", ping, Right.PUBLIC, VIEWER),
    Route("GET", "/version", version, Right.PUBLIC, VIEWER),
    Route("GET", "/info", info, Right.NODE, VIEWER),
    Route("GET", "/swarmlet/encryption", encryption, Right.NODE, VIEWER),
    Route("GET", "/events", events, Right.NODE, VIEWER),
)
