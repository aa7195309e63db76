"""Services: Docker's JSON to a ServiceSpec and back, and the record of a Service as JSON.

Pure. What Docker's vocabulary has no word for travels in one more object, Spec.Swarmlet:

    "Swarmlet": {"Offline": "keep" | "pin" | "move", "ReplaceAfter": nanoseconds,
                 "PullPolicy": "...",
                 "DrainConnections": nanoseconds,
                 "Schedule": {"Cron", "TimeZone", "Overlap": "allow" | "forbid" | "replace",
                              "Suspended", "Deadline": nanoseconds, "History"},
                 "Autoscale": {"Min", "Max", "NanoCPUs", "MemoryBytes"}, of each task on average,
                 "NetworkIn": bits a second, "NetworkOut": bits a second,
                 "AppArmor": a profile, "Landlock": ["ro:/usr", "rw:/tmp"],
                 "Ports": [{"Target", "Published", "Protocol", "IP", "Interface"}],
                 "InnerPorts": [{"Port", "Target", "Protocol"}],
                 the sidecars of sidecars.py, and the options that options.py has there}

The stock docker client updates a service by sending back the spec it was shown, less what it
does not know. So in an update a spec without that object keeps what the service had.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_interface
from typing import Any

from swarmlet.api.convert.containerspec import (
    read_container,
    read_pull_policy,
    write_container,
    write_profile,
)
from swarmlet.api.convert.devices import read_generic, with_generic, write_generic, written_generic
from swarmlet.api.convert.limits import (
    read_bandwidth,
    read_swappiness,
    read_task_limit,
    write_task_limit,
)
from swarmlet.api.convert.localnetwork import name_of_built_in
from swarmlet.api.convert.network import addresses_on, read_driver_options
from swarmlet.api.convert.options import keep_options, read_options, write_options
from swarmlet.api.convert.sidecars import (
    keep_more,
    read_more,
    read_sidecars,
    write_more,
    write_sidecars,
)
from swarmlet.docker.placement import plain_constraint
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.engine.records import DEFAULT_NETWORK
from swarmlet.engine.volumes.options import is_masked, masked
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields, without_empty
from swarmlet.model import (
    ARCHITECTURES,
    Autoscale,
    EndpointMode,
    EndpointSpec,
    FailureAction,
    Global,
    GlobalJob,
    InnerPort,
    LogDriver,
    Mount,
    Network,
    NetworkAttachment,
    NetworkId,
    OfflinePolicy,
    Overlap,
    Placement,
    PortConfig,
    Protocol,
    PublishMode,
    Replicated,
    ReplicatedJob,
    Resources,
    RestartCondition,
    RestartPolicy,
    Schedule,
    Service,
    ServiceMode,
    ServiceSpec,
    TaskTemplate,
    UpdateConfig,
    UpdateOrder,
    UpdateStatus,
)
from swarmlet.model.networkoptions import NAME_OPTION

# When a job runs, and how many tasks a service has by what they use: of Spec.Swarmlet.


def read_schedule(fields: Fields | None) -> Schedule | None:
    """An empty text of cron takes the schedule away."""
    if fields is None:
        return None
    schedule = Schedule(
        cron=fields.text("Cron"),
        time_zone=fields.text("TimeZone"),
        overlap=fields.choice("Overlap", Overlap, Overlap.ALLOW),
        suspended=fields.flag("Suspended"),
        deadline=fields.seconds("Deadline"),
        history=fields.integer("History", least=0),
    )
    fields.done()
    return schedule if schedule.cron else None


def write_schedule(schedule: Schedule) -> dict[str, Any]:
    shown = {
        "TimeZone": schedule.time_zone,
        "Overlap": "" if schedule.overlap is Overlap.ALLOW else str(schedule.overlap),
        "Suspended": schedule.suspended,
        "Deadline": nanoseconds(schedule.deadline),
        "History": schedule.history,
    }
    return {"Cron": schedule.cron, **without_empty(shown)}


def read_autoscale(fields: Fields | None) -> Autoscale | None:
    """None or 0 as the most tasks takes it away."""
    if fields is None:
        return None
    scale = Autoscale(
        least=fields.integer("Min", 1),
        most=fields.integer("Max"),
        nano_cpus=fields.integer("NanoCPUs", least=0),
        memory_bytes=fields.integer("MemoryBytes", least=0),
    )
    fields.done()
    return scale if scale.most else None


def write_autoscale(scale: Autoscale) -> dict[str, Any]:
    amounts = {"NanoCPUs": scale.nano_cpus, "MemoryBytes": scale.memory_bytes}
    return {"Min": scale.least, "Max": scale.most, **without_empty(amounts)}


# `TaskTemplate.Resources` of a service: what its tasks may use, and what they reserve.


def read_resources(fields: Fields | None) -> tuple[Resources, Resources, tuple[str, ...]]:
    """Limits and reservations, and the devices among the latter."""
    if fields is None:
        return Resources(), Resources(), ()
    limits, reservations = fields.child("Limits"), fields.child("Reservations")
    is_said = fields.has("SwapBytes")
    swap = fields.integer("SwapBytes", least=-1)
    limit = read_task_limit(limits)
    # Cgroup v2 has no swappiness, but no swap at all is what 0 asks for.
    is_said |= read_swappiness(fields) == 0 and limit.memory_bytes > 0
    return (
        dataclasses.replace(limit, swap_bytes=swap if is_said else None),
        read_task_limit(reservations),
        read_generic(reservations),
    )


def with_swap_of(current: ServiceSpec, spec: ServiceSpec) -> ServiceSpec:
    """Return *spec* with the limit of swap of *current*, if it has none and can have one."""
    limits = spec.task.limits
    if limits.swap_bytes is not None or not limits.memory_bytes:
        return spec
    limits = dataclasses.replace(limits, swap_bytes=current.task.limits.swap_bytes)
    return dataclasses.replace(spec, task=dataclasses.replace(spec.task, limits=limits))


def discarded_of_service(body: Any) -> list[str]:
    """Warn of what the service that *body* writes is made without."""
    template = Fields(body).child("TaskTemplate")
    resources = template.child("Resources") if template else None
    if resources is None or (swappiness := read_swappiness(resources)) is None:
        return []
    if swappiness:
        return ["MemorySwappiness discarded: limit with --memory-swap"]
    if not read_task_limit(resources.child("Limits")).memory_bytes:
        return ["MemorySwappiness: 0 has no effect without a limit; add --limit-memory"]
    return []


def write_resources(task: TaskTemplate) -> dict[str, Any]:
    resources: dict[str, Any] = {
        "Limits": write_task_limit(task.limits),
        "Reservations": write_task_limit(task.reservations) | write_generic(task.container.devices),
    }
    if task.limits.swap_bytes is not None:
        resources["SwapBytes"] = task.limits.swap_bytes
    return resources


# Reading.


def read_service_spec(body: Any, current: ServiceSpec | None = None) -> ServiceSpec:
    """Return the spec that *body* writes; *current* is the one it replaces, in an update.

    Raises SpecError with the path to the first invalid field.
    """
    fields = Fields(body)
    template = fields.child("TaskTemplate")
    if template is None:
        raise SpecError("TaskTemplate", "is missing: it says what to run")
    task = _read_task(template)
    if current is not None:
        task = _with_passwords_of(current.task, task)
    mode = _read_mode(fields.child("Mode"))
    if isinstance(mode, ReplicatedJob | GlobalJob):
        task = _as_part_of_job(task)
        for name in ("UpdateConfig", "RollbackConfig"):
            fields.refuse(name, "a job is not updated task by task, it runs again; leave it out")
    # Networks beside the template is how clients before API 1.25 wrote them.
    older = _read_attachments(fields)
    spec = ServiceSpec(
        name=fields.text("Name"),
        labels=fields.text_map("Labels"),
        task=task if task.networks or not older else dataclasses.replace(task, networks=older),
        mode=mode,
        update=_read_update(fields.child("UpdateConfig")),
        rollback=_read_update(fields.child("RollbackConfig")),
        endpoint=_read_endpoint(fields.child("EndpointSpec")),
    )
    extension = fields.child("Swarmlet")
    generic, shown = task.container.devices, current.task.container.devices if current else ()
    # Spec.Swarmlet without Devices was not read from us, so each name in such a body counts.
    has_read = extension is None or extension.has("Devices")
    written = read_generic(Fields(written_generic(current))) if current and has_read else ()
    if extension is not None:
        spec = _read_extension(extension, spec)
    elif current is not None:
        spec = _keep_extension(spec, current, body)
    if extension is not None and not generic:  # our own clients name all devices there
        return spec
    devices = with_generic(spec.task.container.devices, generic, shown, written)
    container = dataclasses.replace(spec.task.container, devices=devices)
    return dataclasses.replace(spec, task=dataclasses.replace(spec.task, container=container))


def _as_part_of_job(task: TaskTemplate) -> TaskTemplate:
    """With Docker's default, to start a task again whenever it ends, no job would end."""
    if task.restart.condition is not RestartCondition.ANY:
        return task
    restart = dataclasses.replace(task.restart, condition=RestartCondition.ON_FAILURE)
    return dataclasses.replace(task, restart=restart)


def _with_passwords_of(before: TaskTemplate, task: TaskTemplate) -> TaskTemplate:
    """Clients send back what they were shown, in which the passwords of volumes are masked."""
    known = [mount.driver_options for one in before.containers for mount in one.mounts]

    def unmasked(mount: Mount) -> Mount:
        if not is_masked(options := mount.driver_options):
            return mount
        found = (one["o"] for one in known if masked(one).get("o") == options["o"])
        return dataclasses.replace(
            mount, driver_options={**options, "o": next(found, options["o"])}
        )

    return task.changed_containers(
        lambda one: dataclasses.replace(one, mounts=tuple(map(unmasked, one.mounts)))
    )


def _read_task(fields: Fields) -> TaskTemplate:
    container = fields.child("ContainerSpec")
    if container is None:
        raise SpecError(fields.at("ContainerSpec"), "is missing: only containers can run here")
    limits, reservations, devices = read_resources(fields.child("Resources"))
    task = TaskTemplate(
        container=dataclasses.replace(read_container(container), devices=devices),
        limits=limits,
        reservations=reservations,
        restart=_read_restart(fields.child("RestartPolicy")),
        placement=_read_placement(fields.child("Placement")),
        networks=_read_attachments(fields),
        log_driver=_read_log_driver(fields.child("LogDriver")),
        force_update=fields.integer("ForceUpdate", least=0),
    )
    runtime = fields.text("Runtime", "container")
    if runtime not in ("", "container"):
        raise SpecError(fields.at("Runtime"), f"{runtime!r}: only containers can run here")
    fields.refuse("PluginSpec", "Docker plugins are not supported")
    fields.refuse("NetworkAttachmentSpec", "is for the engine's own use")
    return task


def _read_restart(fields: Fields | None) -> RestartPolicy:
    if fields is None:
        return RestartPolicy()
    policy = RestartPolicy(
        condition=fields.choice("Condition", RestartCondition, RestartCondition.ANY),
        delay=fields.seconds("Delay", RestartPolicy().delay),
        max_attempts=fields.integer("MaxAttempts", least=0),
        window=fields.seconds("Window"),
    )
    return policy


def _read_placement(fields: Fields | None) -> Placement:
    if fields is None:
        return Placement()
    spreads = []
    for preference in fields.children("Preferences"):
        spread = preference.child("Spread")
        if spread is None:
            raise SpecError(preference.at("Spread"), "is missing: spread is the only preference")
        spreads.append(spread.text("SpreadDescriptor"))
    placement = Placement(
        constraints=tuple(map(plain_constraint, fields.texts("Constraints"))),
        spread=tuple(spreads),
        max_replicas_per_node=fields.integer("MaxReplicas", least=0),
        platforms=tuple(_read_platform(platform) for platform in fields.children("Platforms")),
    )
    return placement


def _read_platform(fields: Fields) -> str:
    """`linux/arm64`; missing parts stay empty, uname's names become Go's."""
    architecture = fields.text("Architecture").lower()
    architecture = ARCHITECTURES.get(architecture, architecture)
    return f"{fields.text('OS').lower()}/{architecture}"


def _write_platform(text: str) -> dict[str, str]:
    system, _, architecture = text.partition("/")
    return without_empty({"Architecture": architecture, "OS": system})


def _read_attachments(fields: Fields) -> tuple[NetworkAttachment, ...]:
    """All that `bridge` gives, the way out through the host, every task has without asking."""
    found = map(_read_attachment, fields.children("Networks"))
    return tuple(attachment for attachment in found if attachment.target != DEFAULT_NETWORK)


def _read_attachment(fields: Fields) -> NetworkAttachment:
    # Docker's client sends the id, also of `host` and `none`.
    target = name_of_built_in(fields.text("Target"))
    options = read_driver_options(fields)
    if NAME_OPTION in options:
        reason = "a task's interfaces are eth0, eth1 and so on; leave it out"
        raise SpecError(fields.at(f"DriverOpts.{NAME_OPTION}"), reason)
    return NetworkAttachment(target=target, aliases=fields.texts("Aliases"), options=options)


def _read_log_driver(fields: Fields | None) -> LogDriver | None:
    if fields is None:
        return None
    driver = LogDriver(name=fields.text("Name"), options=fields.text_map("Options"))
    return driver


def _read_mode(fields: Fields | None) -> ServiceMode:
    if fields is None:
        return Replicated()
    modes = {
        name: child
        for name in ("Replicated", "Global", "ReplicatedJob", "GlobalJob")
        if (child := fields.child(name)) is not None
    }
    if len(modes) > 1:
        raise SpecError(fields.path, f"has several modes, {' and '.join(modes)}; give one")
    mode: ServiceMode = Replicated()
    for name, child in modes.items():
        match name:
            case "Replicated":
                mode = Replicated(child.integer("Replicas", 1, least=0))
            case "Global":
                mode = Global()
            case "ReplicatedJob":
                concurrent = child.integer("MaxConcurrent", 1, least=0)
                completions = child.integer("TotalCompletions", concurrent, least=0)
                mode = ReplicatedJob(completions=completions, concurrent=concurrent)
            case "GlobalJob":
                mode = GlobalJob()
    return mode


def _read_update(fields: Fields | None) -> UpdateConfig:
    default = UpdateConfig()
    if fields is None:
        return default
    config = UpdateConfig(
        # As in Docker, parallelism 0 is "all at once", and so is a config that leaves it out.
        parallelism=fields.integer("Parallelism", least=0),
        delay=fields.seconds("Delay"),
        failure_action=fields.choice("FailureAction", FailureAction, default.failure_action),
        monitor=fields.seconds("Monitor", default.monitor),
        max_failure_ratio=fields.number("MaxFailureRatio"),
        order=fields.choice("Order", UpdateOrder, default.order),
    )
    return config


def _read_endpoint(fields: Fields | None) -> EndpointSpec:
    if fields is None:
        return EndpointSpec()
    endpoint = EndpointSpec(
        mode=fields.choice("Mode", EndpointMode, EndpointMode.VIP),
        ports=tuple(_read_port(port) for port in fields.children("Ports")),
    )
    return endpoint


def _read_port(fields: Fields) -> PortConfig:
    port = PortConfig(
        name=fields.text("Name"),
        protocol=fields.choice("Protocol", Protocol, Protocol.TCP),
        target=fields.integer("TargetPort", least=0),
        published=fields.integer("PublishedPort", least=0),
        mode=fields.choice("PublishMode", PublishMode, PublishMode.INGRESS),
    )
    return port


def _read_extension(fields: Fields, spec: ServiceSpec) -> ServiceSpec:
    bindings = {}
    for binding in fields.children("Ports"):
        target, published = binding.integer("Target"), binding.integer("Published")
        protocol = binding.choice("Protocol", Protocol, Protocol.TCP)
        key = (target, published, protocol)
        if key not in {_port_key(port) for port in spec.endpoint.ports}:
            raise SpecError(binding.path, "binds a port that EndpointSpec.Ports does not publish")
        bindings[key] = (binding.text("IP"), binding.text("Interface"))
        binding.done()
    spec = dataclasses.replace(
        spec,
        offline=fields.choice("Offline", OfflinePolicy, OfflinePolicy.KEEP),
        replace_after=fields.seconds("ReplaceAfter"),
        schedule=read_schedule(fields.child("Schedule")),
        autoscale=read_autoscale(fields.child("Autoscale")),
        task=_with_extension(
            dataclasses.replace(
                spec.task, drain=fields.seconds("DrainConnections"), **read_sidecars(fields)
            ),
            pull_policy=read_pull_policy(fields),
            **read_options(fields, "service", "Swarmlet"),
            apparmor=fields.text("AppArmor") or spec.task.container.apparmor,
            **read_more(fields),
            network=(read_bandwidth(fields, "NetworkIn"), read_bandwidth(fields, "NetworkOut")),
        ),
        endpoint=dataclasses.replace(
            _bind(spec.endpoint, bindings),
            inner=tuple(_read_inner_port(one) for one in fields.children("InnerPorts")),
        ),
    )
    fields.done()
    return spec


def _keep_extension(spec: ServiceSpec, current: ServiceSpec, body: Any) -> ServiceSpec:
    """Keep what the client that wrote *body*, which has been read, may not know."""
    # Docker's clients of before version 25 know nothing of these two.
    said = Fields(body).within("TaskTemplate", "ContainerSpec", "Privileges")
    known = {
        field: getattr(current.task.container, field)
        for name, field in (("Seccomp", "seccomp"), ("NoNewPrivileges", "no_new_privileges"))
        if not said.has(name)
    }
    bindings = {_port_key(port): (port.ip, port.iface) for port in current.endpoint.ports}
    kept = current.task.container
    return dataclasses.replace(
        spec,
        offline=current.offline,
        replace_after=current.replace_after,
        schedule=current.schedule if spec.is_job else None,
        autoscale=current.autoscale if isinstance(spec.mode, Replicated) else None,
        task=_with_extension(
            dataclasses.replace(
                spec.task,
                drain=current.task.drain,
                sidecars=current.task.sidecars,
                shares=current.task.shares,
            ),
            pull_policy=kept.pull_policy,
            **keep_options(kept, "Swarmlet"),
            apparmor=write_profile(kept) or spec.task.container.apparmor,
            **keep_more(kept),
            **known,
            network=(current.task.limits.network_in, current.task.limits.network_out),
        ),
        endpoint=dataclasses.replace(_bind(spec.endpoint, bindings), inner=current.endpoint.inner),
    )


def _read_inner_port(fields: Fields) -> InnerPort:
    port = InnerPort(
        port=fields.integer("Port"),
        target=fields.integer("Target"),
        protocol=fields.choice("Protocol", Protocol, Protocol.TCP),
    )
    fields.done()
    return port


def _port_key(port: PortConfig) -> tuple[int, int, Protocol]:
    return (port.target, port.published, port.protocol)


def _with_extension(task: TaskTemplate, *, network: tuple[int, int], **words: Any) -> TaskTemplate:
    """*network* is the most that comes in and goes out, in bits a second."""
    inward, outward = (max(rate, 0) for rate in network)
    limits = dataclasses.replace(task.limits, network_in=inward, network_out=outward)
    task = dataclasses.replace(task, limits=limits)
    container = dataclasses.replace(task.container, **words)
    return dataclasses.replace(task, container=container)


def _bind(
    endpoint: EndpointSpec, bindings: Mapping[tuple[int, int, Protocol], tuple[str, str]]
) -> EndpointSpec:
    ports = []
    for port in endpoint.ports:
        ip, iface = bindings.get(_port_key(port), ("", ""))
        ports.append(dataclasses.replace(port, ip=ip, iface=iface))
    return dataclasses.replace(endpoint, ports=tuple(ports))


# Writing.


def write_service(
    service: Service,
    networks: Mapping[NetworkId, Network] = {},
    warnings: Sequence[str] = (),
    write_spec: Callable[[ServiceSpec], dict[str, Any]] | None = None,
) -> dict[str, Any]:
    """The record of *service* as Docker shows it, and beside that what is wrong with it."""
    write_spec = write_spec or write_service_spec
    document: dict[str, Any] = {
        "ID": service.id,
        "Version": {"Index": service.version},
        "CreatedAt": timestamp(service.created_at),
        "UpdatedAt": timestamp(service.updated_at),
        "Spec": write_spec(service.spec),
        "Endpoint": _write_endpoint_of(service, networks),
    }
    if service.previous_spec is not None:
        document["PreviousSpec"] = write_spec(service.previous_spec)
    if service.spec.is_job:
        document["JobStatus"] = {
            "JobIteration": {"Index": service.due_version},
            "LastExecution": timestamp(service.spec_version_at or service.created_at),
        }
        if service.completed_earlier:
            document["JobStatus"]["CompletedEarlier"] = True
    if service.update is not None:
        document["UpdateStatus"] = _write_update_status(service.update)
    if warnings:
        document["Warnings"] = list(warnings)
    return document


def write_service_spec(spec: ServiceSpec) -> dict[str, Any]:
    document: dict[str, Any] = {
        "Name": spec.name,
        "Labels": dict(spec.labels),
        "TaskTemplate": write_task_template(spec.task),
        "Mode": _write_mode(spec.mode),
        "EndpointSpec": _write_endpoint(spec.endpoint),
    }
    # To every client: one that did not see a named device would take it away with its next update.
    document["TaskTemplate"]["Resources"]["Reservations"] |= written_generic(spec)
    # Empty options of a mount are no default of ours, so they are shown wherever they were given.
    for place, mount in enumerate(document["TaskTemplate"]["ContainerSpec"].get("Mounts", ())):
        name = f"{mount['Type'].capitalize()}Options"
        path = f"TaskTemplate.ContainerSpec.Mounts.{place}.{name}"
        if path in spec.as_written:
            mount[name] = {}
        if f"{path}.DriverConfig" in spec.as_written:
            mount.setdefault(name, {}).setdefault("DriverConfig", {})
    # Nor are these: to Ansible a window of 0 differs from none.
    for part, name in (("RestartPolicy", "Window"), ("Resources", "MemorySwappiness")):
        if text := spec.as_written.get(f"TaskTemplate.{part}.{name}"):
            document["TaskTemplate"][part].setdefault(name, json.loads(text))
    # Nor are a platform's spelling and an SELinux context, which Docker returns as it stored them.
    for index, platform in enumerate(document["TaskTemplate"]["Placement"].get("Platforms", ())):
        for name in ("Architecture", "OS"):
            if text := spec.as_written.get(f"TaskTemplate.Placement.Platforms.{index}.{name}"):
                platform[name] = json.loads(text) or ""
    if text := spec.as_written.get("TaskTemplate.ContainerSpec.Privileges.SELinuxContext"):
        container = document["TaskTemplate"]["ContainerSpec"]
        privileges = container.setdefault("Privileges", {"NoNewPrivileges": True})
        privileges["SELinuxContext"] = json.loads(text)
    if not spec.is_job:
        document["UpdateConfig"] = _write_update(spec.update)
        document["RollbackConfig"] = _write_update(spec.rollback)
    if extension := _write_extension(spec):
        document["Swarmlet"] = extension
    return document


def write_task_template(task: TaskTemplate) -> dict[str, Any]:
    placement = {
        "Constraints": list(task.placement.constraints),
        "Preferences": [{"Spread": {"SpreadDescriptor": s}} for s in task.placement.spread],
        "MaxReplicas": task.placement.max_replicas_per_node,
        "Platforms": [_write_platform(text) for text in task.placement.platforms],
    }
    document: dict[str, Any] = {
        "ContainerSpec": write_container(task.container),
        "Resources": write_resources(task),
        "RestartPolicy": {
            "Condition": str(task.restart.condition),
            "Delay": nanoseconds(task.restart.delay),
            "MaxAttempts": task.restart.max_attempts,
            **without_empty({"Window": nanoseconds(task.restart.window)}),
        },
        "Placement": without_empty(placement),
        "Networks": [
            {"Target": n.target}
            | without_empty({"Aliases": list(n.aliases), "DriverOpts": dict(n.options)})
            for n in task.networks
        ],
        "ForceUpdate": task.force_update,
        "Runtime": "container",
    }
    if not document["Networks"]:
        del document["Networks"]
    if task.log_driver is not None:
        options = dict(task.log_driver.options)
        document["LogDriver"] = {"Name": task.log_driver.name, "Options": options}
    return document


def write_port(port: PortConfig) -> dict[str, Any]:
    named = {"Name": port.name} if port.name else {}
    return {
        **named,
        "Protocol": str(port.protocol),
        "TargetPort": port.target,
        "PublishedPort": port.published,
        "PublishMode": str(port.mode),
    }


def _write_mode(mode: ServiceMode) -> dict[str, Any]:
    match mode:
        case Replicated(replicas):
            return {"Replicated": {"Replicas": replicas}}
        case Global():
            return {"Global": {}}
        case ReplicatedJob(completions=completions, concurrent=concurrent):
            counts = {"MaxConcurrent": concurrent, "TotalCompletions": completions}
            return {"ReplicatedJob": counts}
        case GlobalJob():
            return {"GlobalJob": {}}


def _write_update(config: UpdateConfig) -> dict[str, Any]:
    return {
        "Parallelism": config.parallelism,
        "Delay": nanoseconds(config.delay),
        "FailureAction": str(config.failure_action),
        "Monitor": nanoseconds(config.monitor),
        "MaxFailureRatio": config.max_failure_ratio,
        "Order": str(config.order),
    }


def _write_endpoint(endpoint: EndpointSpec) -> dict[str, Any]:
    # Without a PublishedPort of 0, as in Docker: to Ansible that differs from none.
    ports = [without_empty(write_port(port)) for port in endpoint.ports]
    return {"Mode": str(endpoint.mode), **({"Ports": ports} if ports else {})}


def _write_endpoint_of(service: Service, networks: Mapping[NetworkId, Network]) -> dict[str, Any]:
    # Docker's VirtualIPs carry the prefix; a client takes what stands before the slash. One that
    # expects a single address of a network keeps the last: the IPv4 one.
    addresses = [
        {"NetworkID": vip.network, "Addr": address}
        for vip in service.virtual_addresses
        if vip.network in networks or not networks
        for address in (
            reversed(addresses_on(networks[vip.network], vip))
            if networks
            else [ip_interface(vip.address).with_prefixlen]
        )
    ]
    endpoint = {
        "Spec": _write_endpoint(service.spec.endpoint),
        "Ports": [write_port(port) for port in service.ports],
        "VirtualIPs": addresses,
    }
    return {name: value for name, value in endpoint.items() if value}


def _write_extension(spec: ServiceSpec) -> dict[str, Any]:
    """Nothing, when a spec says no more than Docker could."""
    ports = [
        {
            "Target": port.target,
            "Published": port.published,
            "Protocol": str(port.protocol),
            **without_empty({"IP": port.ip, "Interface": port.iface}),
        }
        for port in spec.endpoint.ports
        if port.ip or port.iface
    ]
    shown = {
        "Offline": "" if spec.offline is OfflinePolicy.KEEP else str(spec.offline),
        "ReplaceAfter": nanoseconds(spec.replace_after),
        "Schedule": write_schedule(spec.schedule) if spec.schedule is not None else {},
        "Autoscale": write_autoscale(spec.autoscale) if spec.autoscale is not None else {},
        "DrainConnections": nanoseconds(spec.task.drain),
        "PullPolicy": spec.task.container.pull_policy,
        **write_options(spec.task.container, "service", "Swarmlet"),
        "AppArmor": write_profile(spec.task.container),
        **write_more(spec.task.container),
        "NetworkIn": spec.task.limits.network_in,
        "NetworkOut": spec.task.limits.network_out,
        "Ports": ports,
        "InnerPorts": [
            {"Port": one.port, "Target": one.target, "Protocol": str(one.protocol)}
            for one in spec.endpoint.inner
        ],
        **write_sidecars(spec.task),
    }
    return without_empty(shown)


def _write_update_status(status: UpdateStatus) -> dict[str, Any]:
    document: dict[str, Any] = {"State": str(status.phase), "Message": status.message}
    if status.started_at:
        document["StartedAt"] = timestamp(status.started_at)
    if status.completed_at:
        document["CompletedAt"] = timestamp(status.completed_at)
    return document
