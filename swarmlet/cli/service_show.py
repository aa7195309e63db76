"""`swarmlet service ls | ps | inspect`, and the rows of tasks that `node ps` shows, too."""

from __future__ import annotations

import time

from swarmlet.cli.app import App
from swarmlet.cli.common import (
    document_format_option,
    filter_option,
    filters_query,
    for_each,
    format_option,
    no_trunc_option,
    own_or,
    quiet_option,
    tasks_options,
)
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import (
    ago,
    facts,
    human_memory,
    inspect_each,
    parse_time,
    port_texts,
    short_error,
    short_id,
    short_image,
    show,
)
from swarmlet.docker.tasks import FILTER_IDS_MAX, place_of, remark_on

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence
    from typing import Any


JOBS = {"ReplicatedJob": "replicated job", "GlobalJob": "global job"}
LS_COLUMNS = (
    ("ID", "ID"),
    ("NAME", "Name"),
    ("MODE", "Mode"),
    ("REPLICAS", "Replicas"),
    ("IMAGE", "Image"),
    ("PORTS", "Ports"),
)
PS_COLUMNS = (
    ("ID", "ID"),
    ("NAME", "Name"),
    ("IMAGE", "Image"),
    ("NODE", "Node"),
    ("DESIRED STATE", "DesiredState"),
    ("CURRENT STATE", "CurrentState"),
    ("ERROR", "Error"),
    ("PORTS", "Ports"),
)


@command()
@filter_option
@format_option
@quiet_option
@no_trunc_option
@pass_app
def ls(app: App, filters: Any, format_: str, quiet: bool, no_trunc: bool) -> None:
    """List services.

    swarmlet service ls
    """
    services = app.client.get("/services", status=True, filters=filters_query(filters))
    show_services([service_row(s, no_trunc) for s in services], format_, quiet=quiet)


def show_services(rows: Sequence[Mapping[str, str]], format_: str, *, quiet: bool) -> None:
    """Docker's table, with one more column while there is something to explain."""
    has_status = any(row["Status"] for row in rows) or "Status" in format_
    columns = (*LS_COLUMNS, ("STATUS", "Status")) if has_status else LS_COLUMNS
    show(rows, columns, format_, quiet=quiet)


def service_row(service: Mapping[str, Any], no_trunc: bool) -> dict[str, str]:
    spec = service["Spec"]
    status = service.get("ServiceStatus") or {}
    limit = (spec["TaskTemplate"].get("Placement") or {}).get("MaxReplicas")
    running, desired = status.get("RunningTasks", 0), status.get("DesiredTasks", 0)
    replicas = f"{running}/{desired}"
    mode = next(iter(spec["Mode"]), "Replicated")
    if mode in JOBS:
        completed = status.get("CompletedTasks", 0)
        total = spec["Mode"][mode].get("TotalCompletions", desired + completed)
        failed = f", {count} failed" if (count := status.get("FailedTasks")) else ""
        replicas += f" ({completed}/{total} completed{failed})"
    return {
        "ID": short_id(service["ID"], no_trunc),
        "Name": spec["Name"],
        "Mode": JOBS.get(mode, mode.lower()),
        "Replicas": f"{replicas} (max {limit} per node)" if limit else replicas,
        "Image": short_image(spec["TaskTemplate"]["ContainerSpec"]["Image"], no_trunc),
        "Ports": _ports_of(service),
        "Status": _status_text(status),
    }


def _status_text(status: Mapping[str, Any]) -> str:
    """What passes by itself is left out, and so is a state that the replicas already show."""
    state, reason = status.get("State"), str(status.get("Reason", ""))
    if state in ("crash-loop", "update-paused"):
        return f"{state.replace('-', ' ')}: {reason}"
    return "" if status.get("Severity") == "note" else reason


def _ports_of(service: Mapping[str, Any]) -> str:
    """With the address or interface that a port is limited to, which only the spec has."""
    spec = service["Spec"]
    places = {
        (one["Published"], one["Target"], one["Protocol"]): one.get("IP") or one.get("Interface")
        for one in spec.get("Swarmlet", {}).get("Ports", ())
    }
    asked = spec.get("EndpointSpec", {}).get("Ports") or ()
    named = {(one.get("PublishedPort"), one["Protocol"]) for one in asked}
    ports = []
    for port in service.get("Endpoint", {}).get("Ports") or ():
        number, protocol = port["PublishedPort"], port["Protocol"]
        key = number if (number, protocol) in named else 0, port["TargetPort"], protocol
        ports.append({**port, "IP": places.get(key)})
    return _ports_text(ports)


def _ports_text(ports: Iterable[Mapping[str, Any]]) -> str:
    """`*:8080->80/tcp`, and of ports that only the tasks' nodes open `*:514->514/udp (host)`."""
    modes: dict[str, list[dict[str, Any]]] = {"": [], " (host)": []}
    for port in ports:
        modes[" (host)" if port.get("PublishMode") == "host" else ""].append(
            {
                "IP": port.get("IP") or port.get("Interface") or "*",
                "PublicPort": port["PublishedPort"],
                "PrivatePort": port["TargetPort"],
                "Type": port["Protocol"],
            }
        )
    return ", ".join(f"{text}{mode}" for mode, found in modes.items() for text in port_texts(found))


@command()
@tasks_options
@argument("services", metavar="SERVICE...", nargs=-1, required=True)
@pass_app
def ps(app: App, services: tuple[str, ...], **options: Any) -> None:
    """List the tasks of services, their nodes, and why a task does not run.

    swarmlet service ps web
    """
    show_tasks(app, "service", services, lambda name: f"/services/{name}", **options)


def show_tasks(
    app: App,
    kind: str,
    names: tuple[str, ...],
    path_of: Callable[[str], str],
    *,
    filters: Any,
    format_: str,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
) -> None:
    """Show the tasks of *names*, which are a service or a node each; also if some are not there."""
    found: list[Any] = []
    try:
        for_each(names, lambda name: found.append(app.client.get(path_of(name))))
    finally:
        if found:
            tasks = tasks_of(app, kind, [one["ID"] for one in found], filters)
            rows = task_rows(app, tasks, {kind: found}, no_trunc=no_trunc, no_resolve=no_resolve)
            show(rows, PS_COLUMNS, format_, quiet=quiet)


def tasks_of(app: App, kind: str, ids: list[str], filters: Any) -> list[Any]:
    """The tasks of the services or nodes with these *ids* that match the *filters* of flags."""
    query = filters_query(filters) or {}
    if "self" in query.get("node", ()):
        query["node"] = [own_or(app, name) for name in query["node"]]
    # Several values of one filter widen it, so one of this *kind* is not joined with the ids.
    narrow = {kind: ids} if len(ids) <= FILTER_IDS_MAX else {}
    tasks = app.client.get("/tasks", brief=True, filters={**narrow, **query})
    return [task for task in tasks if task.get(f"{kind.capitalize()}ID") in ids]


def task_rows(
    app: App,
    tasks: Sequence[Mapping[str, Any]],
    known: Mapping[str, list[Any]] | None = None,
    *,
    no_trunc: bool,
    no_resolve: bool,
) -> list[dict[str, str]]:
    """Rows of tasks, by service and slot; the past of a slot hangs below its present.

    *known*: under "service" or "node", those of the tasks if the caller has them already.
    """
    known = known or {}
    names: dict[str, str] = {}
    nodes: dict[str, str] = {}
    if tasks and not no_resolve:
        ids = sorted({task["ServiceID"] for task in tasks})
        filters = {"id": ids} if len(ids) <= FILTER_IDS_MAX else None
        services = known.get("service") or app.client.get("/services", filters=filters)
        names = {s["ID"]: s["Spec"]["Name"] for s in services}
        nodes = {
            n["ID"]: n["Description"]["Hostname"]
            for n in known.get("node") or app.client.get("/nodes")
        }
    # The younger of two tasks in a slot comes first.
    ordered = sorted(tasks, key=lambda task: str(task["CreatedAt"]), reverse=True)

    def place(task: Mapping[str, Any]) -> tuple[str, int, str]:
        name = place_of(task)
        return names.get(task["ServiceID"], task["ServiceID"]), len(name), name

    ordered.sort(key=place)
    now = time.time()
    rows = []
    before = ""
    for task in ordered:
        service = names.get(task["ServiceID"], task["ServiceID"])
        name = f"{service}.{place_of(task)}"
        is_past = name == before
        before = name
        rows.append(_task_row(task, f" \\_ {name}" if is_past else name, nodes, no_trunc, now))
    return rows


def _task_row(
    task: Mapping[str, Any], name: str, nodes: Mapping[str, str], no_trunc: bool, now: float
) -> dict[str, str]:
    status = task["Status"]
    node = task.get("NodeID", "")
    image = task.get("Spec", {}).get("ContainerSpec", {}).get("Image", "")
    since = ago(parse_time(status["Timestamp"]), now)
    state = f"{status['State'].capitalize()} {since[:1].lower()}{since[1:]}".strip()
    ports = (status.get("PortStatus") or {}).get("Ports") or ()
    error = status.get("Err", "")
    return {
        "ID": short_id(task["ID"], no_trunc),
        "Name": name,
        "Image": short_image(image, no_trunc),
        "Node": nodes.get(node, node),
        "DesiredState": task["DesiredState"].capitalize(),
        "CurrentState": f"{state}, {remark}" if (remark := remark_on(task)) else state,
        # Cut short, the reason why a replica waits would lack its volume and its node.
        "Error": short_error(error, no_trunc or error.startswith("waits for volume")),
        "Ports": _ports_text(ports),
    }


@command()
@document_format_option
@option("--pretty", is_flag=True, help="Show text instead of JSON.")
@argument("services", metavar="SERVICE...", nargs=-1, required=True)
@pass_app
def inspect(app: App, services: tuple[str, ...], format_: str, pretty: bool) -> None:
    """Show details of services, as JSON.

    swarmlet service inspect --pretty web
    """

    def describe(service: Mapping[str, Any]) -> list[str]:
        return pretty_service(service, {n["Id"]: n["Name"] for n in app.client.get("/networks")})

    inspect_each(
        services,
        lambda name: app.client.get(f"/services/{name}"),
        format_,
        describe=describe if pretty else None,
    )


def pretty_service(service: Mapping[str, Any], networks: Mapping[str, str]) -> list[str]:
    """The service as lines for people."""
    spec = service["Spec"]
    template = spec["TaskTemplate"]
    container = template["ContainerSpec"]
    ours = spec.get("Swarmlet") or {}
    placement, log = template.get("Placement") or {}, template.get("LogDriver") or {}
    spread, sidecars = placement.get("Preferences") or (), ours.get("Containers") or ()
    ulimits = {
        one["Name"]: f"{one['Soft']}:{one['Hard']}" for one in container.get("Ulimits") or ()
    }
    endpoint_mode = (spec.get("EndpointSpec") or {}).get("Mode", "")
    rows: list[tuple[str, str]] = [
        ("ID", service["ID"]),
        ("Name", spec["Name"]),
        ("Labels", _pairs(spec.get("Labels"))),
        ("Mode", _mode_text(spec["Mode"])),
        ("Autoscale", _autoscale_text(ours.get("Autoscale") or {})),
        ("Schedule", _schedule_text(ours.get("Schedule") or {})),
        ("Error", service.get("Error", "")),
        *(("Warning", text) for text in service.get("Warnings") or ()),
        ("Update status", _update_text(service.get("UpdateStatus"))),
        ("Image", container["Image"]),
        ("Entrypoint", " ".join(container.get("Command", ()))),
        ("Args", " ".join(container.get("Args", ()))),
        ("Env", " ".join(container.get("Env", ()))),
        ("User", container.get("User", "")),
        ("Folder", container.get("Dir", "")),
        ("Init", "yes" if container.get("Init") else ""),
        ("Mounts", ", ".join(_mount_text(m) for m in container.get("Mounts", ()))),
        ("Secrets", _files_text(container, "Secret")),
        ("Configs", _files_text(container, "Config")),
        ("Devices", " ".join(ours.get("Devices") or ())),
        ("Privileged", "yes" if ours.get("Privileged") else ""),
        ("Capabilities added", " ".join(container.get("CapabilityAdd") or ())),
        ("Capabilities dropped", " ".join(container.get("CapabilityDrop") or ())),
        ("Sysctls", _pairs(container.get("Sysctls"))),
        ("Ulimits", _pairs(ulimits)),
        ("Health check", " ".join((container.get("Healthcheck") or {}).get("Test") or ())),
        ("Log driver", f"{log.get('Name', '')} {_pairs(log.get('Options'))}".strip()),
        *(("Container", f"{one['Name']}: {one['ContainerSpec']['Image']}") for one in sidecars),
        ("Limits", _resources(template.get("Resources", {}).get("Limits"))),
        ("Reservations", _resources(template.get("Resources", {}).get("Reservations"))),
        ("Constraints", ", ".join(placement.get("Constraints", ()))),
        ("Spread over", ", ".join(one["Spread"]["SpreadDescriptor"] for one in spread)),
        ("Tasks per node", f"at most {most}" if (most := placement.get("MaxReplicas")) else ""),
        ("Restart", _restart_text(template.get("RestartPolicy") or {})),
        ("Update", _config_text(spec.get("UpdateConfig"))),
        ("Rollback", _config_text(spec.get("RollbackConfig"))),
        (
            "Networks",
            " ".join(networks.get(n["Target"], n["Target"]) for n in template.get("Networks", ())),
        ),
        ("Endpoint mode", "" if endpoint_mode == "vip" else endpoint_mode),
        ("Addresses", " ".join(v["Addr"] for v in service["Endpoint"].get("VirtualIPs", ()))),
        ("Ports", _ports_of(service)),
        *(
            ("Bound", f"{spec['Name']}.{one['Slot']} to {one['Hostname']}")
            for one in service.get("Bindings") or ()
        ),
        ("When a node is lost", ours.get("Offline", "")),
        ("Network", _bandwidth(ours)),
        ("Runtime", ours.get("Runtime", "")),
        ("AppArmor", ours.get("AppArmor", "")),
        ("Landlock", " ".join(ours.get("Landlock") or ())),
    ]
    return facts(rows)


def _mode_text(mode: Mapping[str, Any]) -> str:
    match mode:
        case {"Replicated": {"Replicas": replicas}}:
            return f"Replicated, {replicas} {'task' if replicas == 1 else 'tasks'}"
        case {"ReplicatedJob": {"TotalCompletions": total, "MaxConcurrent": concurrent}}:
            tasks = "task" if total == 1 else "tasks"
            return f"Replicated job, {total} {tasks}, {concurrent or 'all'} at a time"
    return "Global job" if "GlobalJob" in mode else "Global"


def _autoscale_text(scale: Mapping[str, Any]) -> str:
    return (
        f"{scale['Min']} to {scale['Max']} tasks, each using {_resources(scale)}" if scale else ""
    )


def _files_text(container: Mapping[str, Any], kind: str) -> str:
    """Of its secrets or configs."""
    given = container.get(f"{kind}s") or ()
    names = ((one[f"{kind}Name"], (one.get("File") or {}).get("Name", "")) for one in given)
    return ", ".join(name if file in ("", name) else f"{name} -> {file}" for name, file in names)


def _schedule_text(schedule: Mapping[str, Any]) -> str:
    if not schedule:
        return ""
    suspended = ", suspended" if schedule.get("Suspended") else ""
    return f"{schedule['Cron']} {schedule.get('TimeZone', 'UTC')}{suspended}"


def _pairs(labels: Mapping[str, str] | None) -> str:
    return " ".join(f"{key}={value}" for key, value in sorted((labels or {}).items()))


def _update_text(status: Mapping[str, Any] | None) -> str:
    return f"{status['State']}: {status.get('Message', '')}" if status else ""


def _mount_text(mount: Mapping[str, Any]) -> str:
    source = f"{mount['Source']} -> " if mount.get("Source") else ""
    read_only = " (read-only)" if mount.get("ReadOnly") else ""
    return f"{mount['Type']} {source}{mount['Target']}{read_only}"


def _resources(resources: Mapping[str, int] | None) -> str:
    shown = []
    for key, amount in (resources or {}).items():
        match key:
            case "NanoCPUs":
                shown.append(f"{amount / 1e9:g} cpus")
            case "MemoryBytes":
                shown.append(f"{human_memory(amount)} memory")
            case "Pids":
                shown.append(f"{amount} processes")
    return ", ".join(shown)


def _bandwidth(ours: Mapping[str, Any]) -> str:
    """What each interface takes in and sends at most."""
    rates = ((ours.get("NetworkIn", 0), "in"), (ours.get("NetworkOut", 0), "out"))
    return ", ".join(f"{rate / 1e6:g} Mbit/s {way}" for rate, way in rates if rate)


def _restart_text(policy: Mapping[str, Any]) -> str:
    times = f", at most {policy['MaxAttempts']} times" if policy.get("MaxAttempts") else ""
    return f"{policy.get('Condition')}, after {policy.get('Delay', 0) / 1e9:g}s{times}"


def _config_text(config: Mapping[str, Any] | None) -> str:
    if config is None:
        return ""
    return (
        f"{config.get('Parallelism') or 'all'} at once, {config.get('Order')}, "
        f"{config.get('Delay', 0) / 1e9:g}s apart, on failure {config.get('FailureAction')}"
    )
