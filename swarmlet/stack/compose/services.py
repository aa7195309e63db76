"""Translates a Compose service to the body of `POST /services/create`.

For the same file Docker's `stack deploy` writes the same: tests/stack compares the two. Beyond it
are keys that Docker only knows on one host, where the swarm can keep them.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase
from typing import Any

from swarmlet.docker.parsing import device_text, parse_bandwidth, parse_cpus, parse_restart
from swarmlet.docker.units import parse_size
from swarmlet.model import OUTSIDE
from swarmlet.model.localvolumes import MOVABLE_MOUNTS, SHARE_VOLUMES, START_EMPTY
from swarmlet.stack.compose import routes
from swarmlet.stack.compose.container import (
    duration,
    gpus_of,
    profile,
    read_command,
    write_check,
    write_container,
)
from swarmlet.stack.document import Map, Spot, names_text, text_of
from swarmlet.stack.labels import DEFAULT, IMAGE, labelled, real_name, scoped, tagged
from swarmlet.stack.sidecars import CONTAINER, SERVICE, SHARED

# Warnings for a service that means its own container by its name.
#
# That is right on one host. In a swarm the name is a virtual address: no program can listen there,
# and it leads to a task only after the task's health check has passed.


#: What stands before a host that has no port behind it.
_BEFORE_HOST = r"(?:://|(?<!\S)(?:-h|-z|--host|--bind(?:[_-]\w+)?)[ =]?)"
#: Where a name is not looked up: as a user, in a header, or in a URL that curl sends elsewhere.
_NO_HOST = re.compile(
    r"(?<=//)[^\s/@]*@|(?<!\S)(?:-u|--user)[ =]?[^\s/]+(?!\S)|\bHost: ?\S+"
    r"|^.*--(?:unix-socket|resolve|connect-to)\b.*"
)
_BIND_FLAG = re.compile(r"--(?:bind|listen)[\w-]*[ =]\S+")
#: With LDAP, to bind is to log in.
_BIND_VARIABLE = re.compile(
    r"(?!\w*(?:ADVERTISE|LDAP\w*_BIND))(?:\w*_)?(?:LISTEN|LISTENERS|BIND)(?:_\w*)?="
)


def tell_own_name(spot: Spot, spec: Mapping[str, Any]) -> None:
    """Remark on the service at *spot*, which is written as *spec*."""
    task = spec["TaskTemplate"]
    container = task["ContainerSpec"]
    names = {alias for network in task["Networks"] for alias in network.get("Aliases", ())}
    # These are in its /etc/hosts.
    names -= {name for name in names if _may_be(container.get("Hostname", ""), name, spec["Name"])}
    names -= set(" ".join(container.get("Hosts", ())).split())
    check = " ".join(container.get("Healthcheck", {}).get("Test", ())[1:])
    binds = _BIND_FLAG.findall(
        " ".join((*container.get("Command", ()), *container.get("Args", ())))
    )
    binds += filter(_BIND_VARIABLE.match, container.get("Env", ()))
    finds_itself = spec["EndpointSpec"]["Mode"] == "dnsrr" and not check
    asked, bound = _NO_HOST.sub("", check), _NO_HOST.sub("", " ".join(binds))
    for name in sorted(names):
        if _names_host(asked, name):
            spot.at("healthcheck", "test").remark(
                f"asks {name}, which in a swarm leads only to tasks that are healthy already; "
                f"write localhost, or give the service `hostname: {name}`"
            )
        if not finds_itself and _names_host(bound, name):
            spot.remark(
                f"listens at {name}, which in a swarm is not the task's own address; "
                f"write 0.0.0.0, or give the service `hostname: {name}`"
            )


def _may_be(hostname: str, name: str, service: str) -> bool:
    """Whether *hostname*, or its first part, can be *name* once its templates are filled in."""
    known = re.sub(r"\{\{ *\.Service\.Name *\}\}", lambda _: service, hostname)
    pattern = re.sub(r"\{\{[^{}]*\}\}", "?*", known)
    # A template alone, such as {{.Node.Hostname}}, would fit every name.
    patterns = (one for one in (pattern, pattern.partition(".")[0]) if one.strip("?*.-_"))
    return any(fnmatchcase(name, one) for one in patterns)


def _names_host(text: str, name: str) -> bool:
    if name not in text:  # far cheaper than compiling a pattern for each name
        return False
    host = re.escape(name)
    # Next to a template or a variable it is only a part of a name.
    return bool(re.search(rf"{_BEFORE_HOST}{host}(?![\w.${{-])|(?<![\w.}}-]){host}:\d+\b", text))


# Keys of a Compose file that the swarm cannot keep, with what to write in their place. Data.


_ADDRESSES = "is left out: the swarm gives out the addresses; use the name of the service"
_DEVICES = "name the devices themselves in devices"
_WEIGHT = "only limits are kept; write deploy.resources.limits.cpus"
_HOOKS = "write post_start, or do it in the entrypoint"
_SHARED = "write host, or the same as network_mode: service:NAME"

#: Keys of a service. Values without effect (an empty list, false) are ignored.
REFUSED = {
    "annotations": "is not kept; write labels",
    "blkio_config": "services have no limits of disk throughput; leave it out",
    "cpu_count": "exists on Windows only; write cpus",
    "cpu_percent": "exists on Windows only; write cpus",
    "cpu_period": "write cpus, which is the quota divided by the period",
    "cpu_quota": "write cpus, which is the quota divided by the period",
    "cpu_rt_period": _WEIGHT,
    "cpu_rt_runtime": _WEIGHT,
    "cpu_shares": _WEIGHT,
    "cpuset": "tasks are not pinned to CPUs; write cpus",
    "credential_spec": "exists on Windows only",
    "device_cgroup_rules": _DEVICES,
    "ipc": _SHARED,
    "isolation": "exists on Windows only",
    "mem_swappiness": "write memswap_limit",
    "models": "models are not run here; run the server of the model as a service",
    "oom_kill_disable": "this is impossible for a task; write oom_score_adj",
    "pid": _SHARED,
    "pre_start": _HOOKS,
    "provider": "other programs are not called; write a service with an image",
    "storage_opt": "the file system of a task has no options; leave it out",
    "umask": "set it in the command, as `sh -c 'umask 027; exec …'`",
    "use_api_socket": "mount the socket as a volume: /var/run/docker.sock:/var/run/docker.sock",
    "uts": "each task has a name of its own; leave it out",
    "volumes_from": "name the volumes in both services",
}
#: Keys of a service's attachment to a network.
REFUSED_ATTACHED = {
    "interface_name": "interfaces have the swarm's names; leave it out",
    "link_local_ips": "the swarm gives out the addresses; leave it out",
    "mac_address": "the swarm gives out the addresses; leave it out",
}
#: Top-level sections.
#: The values of `restart`, which Compose also takes as a `restart_policy.condition`.
RESTART_CONDITIONS = {
    "always": "any",
    "unless-stopped": "any",
    "on-failure": "on-failure",
    "no": "none",
}
REFUSED_SECTIONS = {
    "jobs": "not supported; a service that runs once has deploy.mode: replicated-job",
    "models": REFUSED["models"],
}
#: Keys without effect in a swarm that do no harm: a laptop's file may have them, and so may one
#: that runs on Docker's swarm, which leaves them out.
REMARKED = {
    "cgroup_parent": "is left out: each task has a cgroup of its own",
    "develop": "a stack watches no files; use `swarmlet compose watch` on one host",
    "external_links": "is left out: a service is found by its name in the networks that it has",
    "mac_address": "is left out: the swarm gives out the addresses",
}
#: The same, of a service's attachment to a network.
REMARKED_ATTACHED = {
    "gw_priority": "has no effect on a service; `swarmlet compose` has it on one host",
    "ipv4_address": _ADDRESSES,
    "ipv6_address": _ADDRESSES,
}
#: Values that ask for what every task has.
AS_IT_IS = {"ipc": ("private", "shareable"), "isolation": ("default",)}


def asks_for_the_usual(key: str, value: object) -> bool:
    return isinstance(value, str) and value.lower() in AS_IT_IS.get(key, ())


HOST = "host"
#: network_mode: what the swarm has as networks.
MODES = {"host": "host", "none": "none"}
JOBS = {"replicated-job": "ReplicatedJob", "global-job": "GlobalJob"}
PULL = {"if_not_present": "missing", "build": ""}
#: `x-swarmlet:` of a service -> Spec.Swarmlet of the API, and how its text is read.
OWN = {
    "offline": "Offline",
    "replace_after": "ReplaceAfter",
    "drain_connections": "DrainConnections",
    "network_in": "NetworkIn",
    "network_out": "NetworkOut",
    "landlock": "Landlock",
    "schedule": "Schedule",
    "autoscale": "Autoscale",
    "inner_ports": "InnerPorts",
    "init": "Init",
    "start_check": "StartCheck",
    "ready_check": "ReadyCheck",
}
#: In there too: how many tasks of a job run at a time, if not all.
CONCURRENT = "max_concurrent"
#: In there too, and kept as labels of the service: what it may do with its data.
DATA = {
    "share_volumes": SHARE_VOLUMES,
    "start_empty": START_EMPTY,
    "movable_mounts": MOVABLE_MOUNTS,
}
#: Of the two checks in there.
CHECK = ("test", "interval", "timeout", "retries", "start_period")
#: `autoscale:` in there.
AUTOSCALE = ("min", "max", "cpu", "memory")
#: `schedule:` in there, if it is more than the text of cron.
SCHEDULE = {
    "cron": "Cron",
    "time_zone": "TimeZone",
    "overlap": "Overlap",
    "suspended": "Suspended",
    "deadline": "Deadline",
    "history": "History",
}


def write_service(
    stack: str, name: str, spot: Spot, root: Spot, environment: Mapping[str, str | None]
) -> dict[str, Any]:
    """The spec of the service at *spot*; *root* is the whole file."""
    _find_unsupported(spot)
    image = spot.at("image").text() or (scoped(stack, name) if spot.at("build") else "")
    if not image:
        spot.refuse("has neither image nor build; write image: NAME")
    deploy = spot.at("deploy")
    container = write_container(stack, spot, root, environment)
    task: dict[str, Any] = {
        "ContainerSpec": {"Image": tagged(image), **container},
        "Resources": _resources(spot, deploy.at("resources")),
        "Placement": _placement(spot, deploy.at("placement")),
        "Networks": _networks(stack, name, spot, root.at("networks")),
    }
    if restart := _restart(spot, deploy.at("restart_policy")):
        task["RestartPolicy"] = restart
    if logging := spot.at("logging"):
        task["LogDriver"] = {
            "Name": logging.at("driver").text(),
            "Options": logging.at("options").pairs(),
        }
    ports = _publishable(spot.at("ports"), {one["Target"] for one in task["Networks"]})
    spec: dict[str, Any] = {
        "Name": scoped(stack, name),
        "Labels": {**labelled(stack, deploy.at("labels").pairs()), IMAGE: image},
        "TaskTemplate": task,
        "Mode": _mode(spot, deploy),
        "EndpointSpec": {
            "Mode": deploy.at("endpoint_mode").text().lower(),
            "Ports": _ports(ports),
        },
    }
    for key, field in (("update_config", "UpdateConfig"), ("rollback_config", "RollbackConfig")):
        if deploy.at(key).is_given:
            spec[field] = _update(deploy.at(key))
    if own := _extension(spot, ports):
        spec["Swarmlet"] = own
    spec["Labels"] |= _data_labels(spot.at("x-swarmlet"), container)
    routes.add_routes(spec, stack, spot, root)
    tell_own_name(spot, spec)
    return spec


def _find_unsupported(spot: Spot) -> None:
    mode = spot.at("network_mode").text()
    for key, advice in REFUSED.items():
        shared = spot.at(key).text() if key in SHARED else ""
        if shared and (shared == HOST or (shared == mode and mode.startswith(SERVICE))):
            continue
        if asks_for_the_usual(key, spot.at(key).value):
            continue
        if spot.at(key) and spot.at(key).value not in (False, "false"):
            spot.at(key).refuse(advice)
    for key, remark in REMARKED.items():
        if spot.at(key):
            spot.at(key).remark(remark)


def _mode(spot: Spot, deploy: Spot) -> dict[str, Any]:
    usual = "replicated-job" if spot.at("x-swarmlet", "schedule") else "replicated"
    mode, replicas = deploy.at("mode").text(usual), deploy.at("replicas")
    if not replicas.is_given:
        replicas = spot.at("scale")
    if mode != "replicated-job" and (most := spot.at("x-swarmlet", CONCURRENT)).is_given:
        most.refuse("is for a job; write deploy.mode: replicated-job")
    if mode.startswith("global") and replicas.is_given:
        replicas.refuse(f"does not go with the mode {mode}, which has a task on every node")
    count = replicas.number(1) if replicas.is_given else None
    match mode:
        case "replicated":
            return {"Replicated": {} if count is None else {"Replicas": count}}
        case "global":
            return {"Global": {}}
        case "replicated-job":
            counts = {} if count is None else {"MaxConcurrent": count, "TotalCompletions": count}
            if (most := spot.at("x-swarmlet", CONCURRENT)).is_given:
                counts = {"TotalCompletions": 1, **counts, "MaxConcurrent": most.number()}
            return {"ReplicatedJob": counts}
        case "global-job":
            return {"GlobalJob": {}}
    known = "replicated, global, replicated-job and global-job"
    deploy.at("mode").refuse(f"{mode!r} is not known; there are {known}")
    return {}


def _restart(spot: Spot, policy: Spot) -> dict[str, Any]:
    if policy:
        condition = policy.at("condition")
        known = {**RESTART_CONDITIONS, "any": "any", "none": "none"}
        if condition and condition.text() not in known:
            condition.refuse(f"{condition.text()!r} is not one of {', '.join(known)}")
        written: dict[str, Any] = {"Condition": known.get(condition.text(), "")}
        for key, field in (("delay", "Delay"), ("window", "Window")):
            if policy.at(key):
                written[field] = duration(policy.at(key))
        if policy.at("max_attempts").is_given:
            written["MaxAttempts"] = policy.at("max_attempts").number()
        return {key: value for key, value in written.items() if value != ""}
    restart = spot.at("restart")
    if not restart.text():
        return {}  # the swarm keeps its services running
    asked: dict[str, Any] = restart.read(parse_restart, {"Name": "no", "MaximumRetryCount": 0})
    if asked["Name"] not in RESTART_CONDITIONS:
        restart.refuse(f"{asked['Name']!r} is not one of {', '.join(RESTART_CONDITIONS)}")
        return {}
    written = {"Condition": RESTART_CONDITIONS[asked["Name"]]}
    attempts = asked["MaximumRetryCount"]
    return {**written, **({"MaxAttempts": attempts} if attempts else {})}


def _update(spot: Spot) -> dict[str, Any]:
    parallelism = spot.at("parallelism")
    written: dict[str, Any] = {
        "Parallelism": parallelism.number() if parallelism.is_given else 1,
        "Delay": duration(spot.at("delay")),
        "FailureAction": spot.at("failure_action").text(),
        "Monitor": duration(spot.at("monitor")),
        "MaxFailureRatio": spot.at("max_failure_ratio").read(float, 0.0),
        "Order": spot.at("order").text(),
    }
    return {key: value for key, value in written.items() if value or key == "Parallelism"}


def _resources(spot: Spot, given: Spot) -> dict[str, Any]:
    """deploy.resources, and the words of one host where it says nothing."""

    def first(*spots: Spot) -> Spot:
        return next((one for one in spots if one), spots[0])

    limits, reservations = given.at("limits"), given.at("reservations")
    memory = first(limits.at("memory"), spot.at("mem_limit")).read(parse_size, 0)
    pids = first(limits.at("pids"), spot.at("pids_limit"))
    written: dict[str, Any] = {
        "Limits": {
            "NanoCPUs": first(limits.at("cpus"), spot.at("cpus")).read(parse_cpus, 0),
            "MemoryBytes": memory,
            "Pids": max(pids.number(), 0),
        },
        "Reservations": {
            "NanoCPUs": reservations.at("cpus").read(parse_cpus, 0),
            "MemoryBytes": first(reservations.at("memory"), spot.at("mem_reservation")).read(
                parse_size, 0
            ),
        },
    }
    written = {
        name: {key: value for key, value in part.items() if value} for name, part in written.items()
    }
    if spot.at("memswap_limit"):
        written["SwapBytes"] = _swap(spot.at("memswap_limit"), memory)
    return {name: part for name, part in written.items() if part != {}}


def _swap(spot: Spot, memory: int) -> int:
    """Compose counts the memory in, the swarm does not."""
    if spot.text() == "-1":
        return -1
    both = spot.read(parse_size, 0)
    if both < memory:
        spot.refuse("counts the memory in: write at least as much as mem_limit")
    return both - memory


def _placement(spot: Spot, given: Spot) -> dict[str, Any]:
    preferences = [
        {"Spread": {"SpreadDescriptor": one.at("spread").text()}}
        for one in given.at("preferences").each()
    ]
    system, _, architecture = spot.at("platform").text().partition("/")
    platforms = [{"OS": system, "Architecture": architecture}] if system else []
    written = {
        "Constraints": given.at("constraints").texts(),
        "Preferences": preferences,
        "MaxReplicas": given.at("max_replicas_per_node").number(),
        "Platforms": platforms,
    }
    return {key: value for key, value in written.items() if value}


def _networks(stack: str, name: str, spot: Spot, networks: Spot) -> list[dict[str, Any]]:
    mode = spot.at("network_mode")
    if mode and mode.text() not in ("bridge", "default"):
        if mode.text().startswith((SERVICE, CONTAINER)):
            return []  # it has the network of that one
        if mode.text() not in MODES:
            there = "host, none and service:NAME"
            mode.refuse(f"{mode.text()!r} is not possible in a swarm; there are {there}")
        return [{"Target": MODES.get(mode.text(), "")}]
    attached = spot.at("networks")
    given = dict(attached.entries()) or {DEFAULT: Spot(None, spot.findings)}
    found = []
    for network, own in given.items():
        known = networks.at(network)
        if known.value is None and network != DEFAULT:
            there = names_text(networks.value)
            own.refuse(f"there is no network {network!r} in the file; there are {there}")
        for key, advice in REFUSED_ATTACHED.items():
            if own.at(key):
                own.at(key).refuse(advice)
        for key, remark in REMARKED_ATTACHED.items():
            if own.at(key):
                own.at(key).remark(remark)
        target = real_name(stack, network, known)
        aliases = [*own.at("aliases").texts(), *spot.at("container_name").texts()]
        if not any(alias.startswith(f"{name}{OUTSIDE}") for alias in aliases):
            aliases.append(name)
        entry: dict[str, Any] = {"Target": target}
        if target not in ("host", "none", "bridge"):
            entry["Aliases"] = list(dict.fromkeys(aliases))
        if options := own.at("driver_opts").pairs():
            entry["DriverOpts"] = options
        found.append(entry)
    return sorted(found, key=lambda entry: str(entry["Target"]))


def _publishable(ports: Spot, networks: Collection[str]) -> list[Spot]:
    """The ports that can be published on *networks*. As on one host, the others are left out."""
    if HOST not in networks and "none" not in networks:
        return list(ports.each())

    def only_reserves(port: Spot) -> bool:
        """Such a port keeps two tasks that listen at it on different nodes."""
        is_same = port.at("published").number() in (0, port.at("target").number())
        return port.at("mode").text() == HOST and is_same and not port.at("host_ip")

    kept = [port for port in ports.each() if HOST in networks and only_reserves(port)]
    if len(kept) < len(ports.value or ()):
        ports.remark(
            "is left out: on the host's network the ports that the program listens at are open"
            if HOST in networks
            else "is left out: a task without a network has no ports"
        )
    return kept


def _ports(ports: list[Spot]) -> list[dict[str, Any]]:
    found = []
    for port in ports:
        written = {
            "Name": port.at("name").text(),
            "Protocol": port.at("protocol").text("tcp"),
            "TargetPort": port.at("target").number(),
            "PublishedPort": port.at("published").number(),
            "PublishMode": port.at("mode").text("ingress"),
        }
        found.append({key: value for key, value in written.items() if value})
    return sorted(
        found,
        key=lambda p: (
            p.get("PublishedPort", 0),
            p.get("TargetPort", 0),
            p["Protocol"],
            p["PublishMode"],
        ),
    )


def _extension(spot: Spot, ports: list[Spot]) -> dict[str, Any]:
    """What Docker's swarm has no word for."""
    policy = spot.at("pull_policy").text()
    policy = PULL.get(policy, policy)
    if policy not in ("", "always", "missing", "never"):
        spot.at("pull_policy").refuse(
            f"{policy!r} is not supported; write always, missing or never"
        )
    userns = spot.at("userns_mode").text()
    if userns not in ("", "host", "private"):
        spot.at("userns_mode").refuse(f"{userns!r} is not known; write host, or leave it out")
    bound = [
        {
            "Target": port.at("target").number(),
            "Published": port.at("published").number(),
            "Protocol": port.at("protocol").text("tcp"),
            "IP": port.at("host_ip").text(),
        }
        for port in ports
        if port.at("host_ip").text() not in ("", "0.0.0.0")
    ]
    written: dict[str, Any] = {
        "Privileged": spot.at("privileged").flag(),
        **{key.capitalize(): HOST for key in SHARED if spot.at(key).text() == HOST},
        "Devices": [
            *(_device(one) for one in spot.at("devices").each()),
            *(gpus_of(spot) if spot.at("runtime").text() != "nvidia" else ()),
            *map(
                _counted, spot.at("deploy", "resources", "reservations", "generic_resources").each()
            ),
        ],
        "PostStart": [_hook(one) for one in spot.at("post_start").each()],
        "PreStop": [_hook(one) for one in spot.at("pre_stop").each()],
        "PullPolicy": policy,
        "Userns": userns,
        "Runtime": spot.at("runtime").text(),
        "ShmSize": spot.at("shm_size").read(parse_size, 0),
        "AppArmor": profile(spot.at("security_opt")),
        "Ports": bound,
        **_own_words(spot.at("x-swarmlet")),
    }
    return {key: value for key, value in written.items() if value}


def _counted(spot: Spot) -> str:
    """One of `generic_resources`: so many devices of a kind, for each task alone."""
    asked = spot.at("discrete_resource_spec")
    if not asked.at("kind").text() or asked.at("value").number() < 1:
        spot.refuse(
            "needs a discrete_resource_spec with a kind, such as gpu, and a value from 1 on"
        )
    return f"{asked.at('kind').text()}:{asked.at('value').number()}"


def _device(spot: Spot) -> str:
    """`/dev/ttyUSB0:/dev/modem:rw`, also in the long form."""
    if isinstance(spot.value, Map):
        parts = [spot.at(key).text() for key in ("source", "target", "permissions")]
        text = ":".join(filter(None, parts))
    else:
        text = spot.text()
    return spot.read(lambda _: device_text(text), "")


def _hook(spot: Spot) -> dict[str, Any]:
    if spot.at("privileged").flag():
        spot.at("privileged").refuse("no command has more rights than its service; leave it out")
    environment = spot.at("environment").value or {}
    pairs = environment.items() if isinstance(environment, Map) else ()
    written = {
        "Command": read_command(spot.at("command")),
        "User": spot.at("user").text(),
        "Dir": spot.at("working_dir").text(),
        "Env": [f"{key}={text_of(value)}" for key, value in pairs],
    }
    return {key: value for key, value in written.items() if value}


def _own_words(spot: Spot) -> dict[str, Any]:
    written: dict[str, Any] = {}
    for key in spot.value or ():
        one = spot.at(key)
        if key in (CONCURRENT, routes.KEY, *DATA):
            continue
        if key not in OWN:
            one.refuse(
                f"is not known; there are {', '.join((*OWN, CONCURRENT, routes.KEY, *DATA))}"
            )
        elif key == "schedule":
            written[OWN[key]] = _schedule(one)
        elif key == "autoscale":
            written[OWN[key]] = _autoscale(one)
        elif key == "inner_ports":
            written[OWN[key]] = [_inner_port(port) for port in one.each()]
        elif key.endswith("_check"):
            written[OWN[key]] = _check(one)
        elif key == "init":
            written[OWN[key]] = one.flag()
        elif key == "landlock":
            written[OWN[key]] = one.texts()
        elif key in ("replace_after", "drain_connections"):
            written[OWN[key]] = duration(one)
        else:
            written[OWN[key]] = one.read(parse_bandwidth, 0) if "network" in key else one.text()
    return written


def _data_labels(spot: Spot, container: Mapping[str, Any]) -> dict[str, str]:
    binds = {one["Target"] for one in container.get("Mounts", ()) if one["Type"] == "bind"}
    for target in spot.at("movable_mounts").texts():
        if target.rstrip("/") not in {one.rstrip("/") for one in binds}:
            spot.at("movable_mounts").refuse(f"no bind mount has the target {target!r}")
    if isinstance(spot.at("start_empty").value, bool):
        spot.at("start_empty").refuse("must name the old volume, as in start_empty: [data]")
    values = {key: ",".join(spot.at(key).texts()) for key in ("start_empty", "movable_mounts")}
    values["share_volumes"] = "true" * spot.at("share_volumes").flag()
    return {DATA[key]: value for key, value in values.items() if value}


def _refuse_others(spot: Spot, known: Collection[str]) -> None:
    for key in spot.value.keys() - set(known) if isinstance(spot.value, Map) else ():
        spot.at(key).refuse(f"is not known; there are {', '.join(known)}")


def _check(spot: Spot) -> dict[str, Any] | None:
    _refuse_others(spot, CHECK)
    if not spot.at("test"):
        spot.refuse("has no test; write it as a healthcheck is written")
    return write_check(spot)


def _autoscale(spot: Spot) -> dict[str, Any]:
    """`{min: 1, max: 5, cpu: 0.5, memory: 100m}`: what a task should use on average."""
    _refuse_others(spot, AUTOSCALE)
    found = {
        "Min": spot.at("min").number(1),
        "Max": spot.at("max").number(),
        "NanoCPUs": spot.at("cpu").read(parse_cpus, 0),
        "MemoryBytes": spot.at("memory").read(parse_size, 0),
    }
    return {key: value for key, value in found.items() if value}


def _inner_port(spot: Spot) -> dict[str, Any]:
    """`80:8080`: clients in the swarm connect to 80 where the container listens at 8080."""
    match = re.fullmatch(r"(\d{1,5}):(\d{1,5})(?:/(tcp|udp))?", spot.text())
    if match is None:
        spot.refuse("is not a port; write 80:8080, or 53:5353/udp")
        return {}
    return {"Port": int(match[1]), "Target": int(match[2]), "Protocol": match[3] or "tcp"}


def _schedule(spot: Spot) -> dict[str, Any]:
    """`schedule: 0 3 * * *`, or with a time zone and the rest."""
    if not isinstance(spot.value, Map):
        return {"Cron": spot.text()}
    _refuse_others(spot, SCHEDULE)
    found = {SCHEDULE[key]: spot.at(key).text() for key in spot.value if key in SCHEDULE}
    return found | {
        "Suspended": spot.at("suspended").flag(),
        "Deadline": duration(spot.at("deadline")),
        "History": spot.at("history").number(),
    }
