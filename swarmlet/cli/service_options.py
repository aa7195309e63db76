"""The flags of `service create` and `service update`, as tables, and what they do to a spec.

Pure but for the files that --env-file reads. A spec here is the JSON of the API: create starts
with an empty one, update with the one that the service has.

    Scalar   one flag, one field: the same in create and update
    Listed   --env in create; --env-add and --env-rm in update. *key* says which entries are the
             same thing: adding one replaces it, removing needs only its key
"""

from __future__ import annotations

import os
lazy import base64
lazy import json

from swarmlet.cli import flags as entries
from swarmlet.cli.app import Misuse
from swarmlet.cli.declare import Between, Choice, Parsed, option
from swarmlet.cli.flags import COUNT, DURATION, SHARED, SIZE, before_equals, find, itself, put
from swarmlet.docker.parsing import (
    complete_variable,
    device_text,
    parse_bandwidth,
    parse_cpus,
    parse_env_file,
    parse_file,
    parse_generic,
    parse_host,
    parse_network,
    parse_pair,
    parse_publish,
    parse_spread,
    parse_swap,
)
from swarmlet.docker.units import NO, YES
from swarmlet.files.bounded import read_file
from swarmlet.files.textfiles import decode
lazy from swarmlet.model import routes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from typing import Any

    from swarmlet.cli.flags import Shared


#: Docker's words for every capability, and for none of those that were given before.
ALL, RESET = "ALL", "RESET"


CONTAINER = "TaskTemplate.ContainerSpec"
RESOURCES = "TaskTemplate.Resources"
PLACEMENT = "TaskTemplate.Placement"
RESTART = "TaskTemplate.RestartPolicy"
READY = "Swarmlet.ReadyCheck"
PORTS = "EndpointSpec.Ports"
#: No field: _change() keeps this list as the text of a label.
ROUTES = "Routes"
SECRETS, CONFIGS = f"{CONTAINER}.Secrets", f"{CONTAINER}.Configs"
LOG_OPTIONS = "TaskTemplate.LogDriver.Options"
CAPABILITIES_ADD, CAPABILITIES_DROP = f"{CONTAINER}.CapabilityAdd", f"{CONTAINER}.CapabilityDrop"

CPUS = Parsed(parse_cpus, "cpus")
BANDWIDTH = Parsed(parse_bandwidth, "bandwidth")
RATIO = Between(0.0, 1.0)
TEXT = str


#: How --help groups them, by how a flag begins; the others are general.
GROUPS = {
    "Network options": (
        "--publish", "--route", "--network", "--hostname", "--host", "--dns", "--endpoint",
        "--limit-network",
    ),
    "Storage options": ("--mount", "--read-only", "--secret", "--config"),
    "Limits": ("--limit", "--memory", "--reserve", "--ulimit", "--oom"),
    "Placement options": (
        "--constraint", "--placement", "--replicas-max", "--offline", "--replace",
    ),
    "Security options": (
        "--privileged","--user", "--group", "--cap", "--security", "--sysctl"),
    "Health options": ("--health", "--no-health", "--ready"),
    "Restart options": ("--restart",),
    "Schedule of a job": ("--schedule",),
    "Number of tasks": ("--autoscale",),
    "Update options": ("--update",),
    "Rollback options": ("--rollback-",),
}  # fmt: skip


def _isolation(text: str) -> str:
    if text.lower() not in ("", "default"):
        raise ValueError(f"{text!r} is not 'default', the only isolation that Linux has")
    return text.lower()


def _shell_test(command: str) -> list[str]:
    return ["CMD-SHELL", command] if command else []


def group_of(flag: str) -> str:
    found = (name for name, heads in GROUPS.items() if flag.startswith(heads))
    return next(found, "")


class _Named:
    """What both kinds of flags have. (Dataclasses would take longer to load than a command.)"""

    def __init__(self, flag: str, path: str, text: str, short: str, group: str | None) -> None:
        self.flag = flag
        self.group = group_of(flag) if group is None else group
        self.path = path
        self.help = text
        self.short = short
        self.name = flag.removeprefix("--").replace("-", "_")


class Scalar(_Named):
    def __init__(
        self,
        flag: str,
        path: str,
        type: Any,  # noqa: A002 (as click calls them)
        help: str,  # noqa: A002
        short: str = "",
        is_flag: bool = False,
        *,
        group: str | None = None,
    ) -> None:
        super().__init__(flag, path, help, short, group)
        self.type = type
        self.is_flag = is_flag


class Listed(_Named):
    """*rm_key* is the key that --…-rm names; by default what *parse* and *key* make of it.

    Where a key cannot say it, *without* returns the list without what is named.
    """

    def __init__(
        self,
        flag: str,
        path: str,
        parse: Callable[[str], list[Any]],
        key: Callable[[Any], Any],
        help: str,  # noqa: A002
        short: str = "",
        rm_key: Callable[[str], Any] | None = None,
        is_map: bool = False,
        *,
        without: Callable[[list[Any], str], list[Any]] | None = None,
        group: str | None = None,
    ) -> None:
        super().__init__(flag, path, help, short, group)
        self.parse = parse
        self.key = key
        self.rm_key = rm_key
        self.without = without
        self.is_map = is_map


def _one(parse: Callable[[str], Any]) -> Callable[[str], list[Any]]:
    return lambda text: [parse(text)]


def _short(shared: Shared) -> str:
    """(`-h` is help here, as with Docker.)"""
    return next((flag for flag in shared.short if flag != "-h"), "")


def _update_scalars(prefix: str, path: str, verb: str) -> tuple[Scalar, ...]:
    actions = ("pause", "continue", "rollback") if prefix == "update" else ("pause", "continue")
    return (
        Scalar(f"--{prefix}-parallelism", f"{path}.Parallelism", COUNT,
               "Number of tasks to replace at the same time; 0 for all."),
        Scalar(f"--{prefix}-delay", f"{path}.Delay", DURATION,
               f"Time to wait between two {verb}s."),
        Scalar(f"--{prefix}-failure-action", f"{path}.FailureAction", Choice(*actions),
               "What to do when new tasks fail."),
        Scalar(f"--{prefix}-monitor", f"{path}.Monitor", DURATION,
               "Time to watch each new task for failure, such as 10s."),
        Scalar(f"--{prefix}-max-failure-ratio", f"{path}.MaxFailureRatio", RATIO,
               "Share of tasks that may fail before the failure action is taken, 0 to 1."),
        Scalar(f"--{prefix}-order", f"{path}.Order", Choice("start-first", "stop-first"),
               "Start the new task before or after the old one stops."),
    )  # fmt: skip


# fmt: off
SCALARS: tuple[Scalar, ...] = (
    *(Scalar(s.flag, s.service, s.kind, s.help, _short(s), is_flag=s.is_switch, group=s.group)
      for s in SHARED if s.service and s.key is None),
    Scalar("--stop-grace-period", f"{CONTAINER}.StopGracePeriod", DURATION,
           "Time to wait for a container to stop before it is killed, such as 30s."),
    Scalar("--limit-cpu", f"{RESOURCES}.Limits.NanoCPUs", CPUS,
           "Number of CPUs a task may use, such as 0.5."),
    Scalar("--limit-memory", f"{RESOURCES}.Limits.MemoryBytes", SIZE,
           "Memory limit of a task, such as 64m or 2g."),
    Scalar("--memory-swap", f"{RESOURCES}.SwapBytes", Parsed(parse_swap, "size"),
           "Swap of a task in addition to memory; -1 for no limit (default: as much)."),
    Scalar("--memory-swappiness", f"{RESOURCES}.MemorySwappiness", Between(-1, 100),
           "With 0 and --limit-memory, a task does not swap; other values have no effect."),
    Scalar("--isolation", f"{CONTAINER}.Isolation", Parsed(_isolation, "default"),
           "Isolation of the containers; Linux has only default."),
    Scalar("--limit-pids", f"{RESOURCES}.Limits.Pids", Between(-1),
           "Maximum number of processes and threads of a task; 0 or -1 for no limit."),
    Scalar("--limit-network-in", "Swarmlet.NetworkIn", BANDWIDTH,
           "Maximum rate of received traffic on each interface, such as 10mbit; 0 for no limit."),
    Scalar("--limit-network-out", "Swarmlet.NetworkOut", BANDWIDTH,
           "Maximum rate of sent traffic on each interface, such as 10mbit; 0 for no limit."),
    Scalar("--reserve-cpu", f"{RESOURCES}.Reservations.NanoCPUs", CPUS,
           "Number of CPUs that a node must have free for a task, such as 0.5."),
    Scalar("--reserve-memory", f"{RESOURCES}.Reservations.MemoryBytes", SIZE,
           "Memory that a node must have free for a task, such as 128m."),
    Scalar("--restart-condition", f"{RESTART}.Condition", Choice("none", "on-failure", "any"),
           "When to restart a task: none, on-failure or any."),
    Scalar("--restart-delay", f"{RESTART}.Delay", DURATION,
           "Time to wait before a restart, such as 5s."),
    Scalar("--restart-max-attempts", f"{RESTART}.MaxAttempts", COUNT,
           "Number of restarts before a task is given up; 0 for no limit."),
    Scalar("--restart-window", f"{RESTART}.Window", DURATION,
           "Time within which restarts count as attempts, such as 2m."),
    Scalar("--replicas-max-per-node", f"{PLACEMENT}.MaxReplicas", COUNT,
           "Maximum number of tasks on one node; 0 for no limit."),
    Scalar("--endpoint-mode", "EndpointSpec.Mode", Choice("vip", "dnsrr"),
           "Address of the service's name: one virtual IP (vip), or each task's (dnsrr)."),
    *_update_scalars("update", "UpdateConfig", "update"),
    *_update_scalars("rollback", "RollbackConfig", "rollback"),
    # What only swarmlet knows:
    Scalar("--offline", "Swarmlet.Offline", Choice("keep", "pin", "move"),
           "When a node is lost: tasks with data on it wait and others move (keep), all wait "
           "(pin), or all move because their volumes are caches (move)."),
    Scalar("--replace-after", "Swarmlet.ReplaceAfter", DURATION,
           "How long a node must be lost before its tasks run elsewhere, such as 1m."),
    Scalar("--drain-connections", "Swarmlet.DrainConnections", DURATION,
           "Time that open connections get to end before a task is stopped, such as 30s."),
    Scalar("--ready-cmd", f"{READY}.Test", Parsed(_shell_test, "text"),
           "Command or URL that has to succeed for a task to get connections; '' for none."),
    Scalar("--ready-interval", f"{READY}.Interval", DURATION,
           "Time between two runs of --ready-cmd, such as 5s."),
    Scalar("--ready-timeout", f"{READY}.Timeout", DURATION,
           "Time after which a run of --ready-cmd counts as failed, such as 5s."),
    Scalar("--ready-retries", f"{READY}.Retries", COUNT,
           "Number of failed runs of --ready-cmd in a row after which connections stop."),
    Scalar("--schedule", "Swarmlet.Schedule.Cron", TEXT,
           "When to run a job, as in a crontab, such as '0 3 * * *' for every night at 3."),
    Scalar("--schedule-time-zone", "Swarmlet.Schedule.TimeZone", TEXT,
           "Time zone of --schedule, such as Europe/Berlin; default UTC."),
    Scalar("--schedule-overlap", "Swarmlet.Schedule.Overlap", Choice("allow", "forbid", "replace"),
           "What to do when a run is due and the last one has not ended."),
    Scalar("--schedule-suspended", "Swarmlet.Schedule.Suspended", None,
           "Start no runs until --no-schedule-suspended.", is_flag=True),
    Scalar("--autoscale-max", "Swarmlet.Autoscale.Max", COUNT,
           "Let the swarm choose the number of tasks, up to so many; 0 to choose it yourself."),
    Scalar("--autoscale-min", "Swarmlet.Autoscale.Min", COUNT,
           "Fewest tasks with --autoscale-max; default 1."),
    Scalar("--autoscale-cpu", "Swarmlet.Autoscale.NanoCPUs", CPUS,
           "CPUs that a task should use on average, such as 0.5."),
    Scalar("--autoscale-memory", "Swarmlet.Autoscale.MemoryBytes", SIZE,
           "Memory that a task should use on average, such as 200m."),
    Scalar("--privileged", "Swarmlet.Privileged", None,
           "Give it all capabilities and devices of its node.", is_flag=True),
    Scalar("--pull", "Swarmlet.PullPolicy", Choice("always", "missing", "never"),
           "With never, nodes get the image from each other only, and ask no registry."),
)

LISTED: tuple[Listed, ...] = (
    *(Listed(s.flag, s.service, _one(getattr(s.kind, "read", s.kind)), s.key, s.help, _short(s),
             s.rm_key, is_map=s.is_map, group=s.group)
      for s in SHARED if s.service and s.key is not None),
    Listed("--label", "Labels", _one(parse_pair), itself,
           "Set a label of the service, such as team=web.", "-l",
           before_equals, is_map=True),
    Listed("--container-label", f"{CONTAINER}.Labels", _one(parse_pair), itself,
           "Set a label of its containers, such as team=web.", "", before_equals, is_map=True),
    Listed("--env", f"{CONTAINER}.Env", lambda text: [complete_variable(text, dict(os.environ))],
           before_equals, "Set an environment variable, such as MODE=test.", "-e", before_equals),
    Listed("--group", f"{CONTAINER}.Groups", _one(str), itself,
           "Add a group that the process belongs to."),
    Listed("--secret", SECRETS, _one(lambda text: parse_file(text, "Secret")), entries.file_key,
           "Make a secret available in /run/secrets, as NAME or source=NAME,target=FILE.",
           without=entries.without_file),
    Listed("--config", CONFIGS, _one(lambda text: parse_file(text, "Config")), entries.file_key,
           "Make a config available as a file, as NAME or source=NAME,target=/PATH.",
           without=entries.without_file),
    Listed("--host", f"{CONTAINER}.Hosts", _one(parse_host), itself,
           "Add a name to /etc/hosts, such as db:10.0.0.9.", without=entries.without_host),
    Listed("--constraint", f"{PLACEMENT}.Constraints", _one(str), entries.constraint_key,
           "Run only on nodes that match, such as node.role==worker."),
    Listed("--device", "Swarmlet.Devices", _one(device_text), entries.device_key,
           "Give it a device of its node, as /dev/ttyUSB0[:/dev/name][:rwm], nvidia.com/gpu=all, "
           "or gpu:2 for two that no other task has."),
    Listed("--generic-resource", "Swarmlet.Devices", _one(parse_generic), entries.device_key,
           "Docker's form of --device gpu:2, as gpu=2.", rm_key=before_equals),
    Listed("--placement-pref", f"{PLACEMENT}.Preferences", _one(parse_spread),
           lambda preference: preference["Spread"]["SpreadDescriptor"],
           "Spread tasks over the values of a label, such as spread=node.labels.zone.", "",
           entries.spread_key),
    Listed("--network", "TaskTemplate.Networks", _one(parse_network), lambda net: net["Target"],
           "Connect to a network, as NAME or name=NAME,alias=ALIAS."),
    Listed("--publish", PORTS, parse_publish, entries.port_key,
           "Publish a port, as 8080:80 or published=8080,target=80,mode=host,ip=….", "-p",
           without=entries.without_ports),
    Listed("--route", ROUTES, lambda text: routes.parse_route(text),
           lambda text: routes.route_key(text),
           "Serve it through the ingress, as HOST:PORT, 'HOST/PATH PORT OPTION…' or "
           "host=HOST,path=PATH,port=PORT,OPTION…. PORT is the container's. The options are "
           "http, h2c, backend-tls, strip, sticky, allow=SUBNET, auth=SECRET, "
           "forward-auth=SERVICE/PATH, auth-header=NAME, rate-limit=100/m, max-body=SIZE, "
           "timeout=30s, idle-timeout=10m, redirect=HOST, header=NAME:VALUE and weight=N."),
)

#: Parts of a spec that say nothing without one field, which the daemon takes for "have none".
NEEDS = (
    (READY, "Test", "--ready-interval, --ready-timeout and --ready-retries need --ready-cmd"),
    ("Swarmlet.Schedule", "Cron", "the flags --schedule-… need --schedule"),
    ("Swarmlet.Autoscale", "Max",
     "--autoscale-min, --autoscale-cpu and --autoscale-memory need --autoscale-max"),
)
# fmt: on

#: Docker's flags whose features are not there, and why.
REFUSED = {"--credential-spec": "it exists on Windows only"}


def scalar_options[F: Callable[..., Any]](function: F) -> F:
    for scalar in reversed(SCALARS):
        more: dict[str, Any] = {"help": scalar.help, "group": scalar.group}
        flags = [scalar.flag, scalar.short] if scalar.short else [scalar.flag]
        if scalar.is_flag:
            flags[0] = f"{scalar.flag}/--no-{scalar.flag.removeprefix('--')}"
            more["default"] = None
        else:
            more["type"] = scalar.type
        function = option(*flags, **more)(function)
    return function


def _listed_option[F: Callable[..., Any]](listed: Listed, *flags: str) -> Callable[[F], F]:
    return option(
        *flags,
        type=Parsed(listed.parse, listed.name),
        multiple=True,
        help=listed.help,
        group=listed.group,
        metavar="KEY=VALUE" if listed.is_map else "VALUE",
    )


def listed_options[F: Callable[..., Any]](function: F) -> F:
    for listed in reversed(LISTED):
        flags = [listed.flag, listed.short] if listed.short else [listed.flag]
        function = _listed_option(listed, *flags)(function)
    return function


#: What --…-rm takes where it is not plain.
REMOVED_BY = {
    "--host": "Remove a name from /etc/hosts, such as db, or db:10.0.0.9 for one address.",
    "--mount": "Remove a mount, by its target.",
    "--network": "Disconnect from a network, by its name or id.",
    "--publish": "Remove a port, by its number in the container, such as 80 or 53/udp.",
    "--route": "Remove a route, by its host and path, such as shop.example.com/api.",
}


def change_options[F: Callable[..., Any]](function: F) -> F:
    """--…-add and --…-rm of every list, for update."""
    for listed in reversed(LISTED):
        rm_help = REMOVED_BY.get(listed.flag, f"Remove what {listed.flag} has set, by its key.")
        rm = option(
            f"{listed.flag}-rm",
            multiple=True,
            help=rm_help,
            group=listed.group,
            metavar="KEY",
        )
        flags = [f"{listed.flag}-add"]
        if listed.path == LOG_OPTIONS:  # Docker's update has the one name
            flags.append(listed.flag)
        function = _listed_option(listed, *flags)(rm(function))
    return function


def apply_scalars(spec: dict[str, Any], options: Mapping[str, Any]) -> None:
    for scalar in SCALARS:
        if (value := options.get(scalar.name)) is not None:
            put(spec, scalar.path, value)


def apply_lists(spec: dict[str, Any], options: Mapping[str, Any]) -> None:
    """What create's flags give: each list as a whole."""
    for listed in LISTED:
        _change(spec, listed, _flat(options.get(listed.name)), ())


def apply_list_changes(spec: dict[str, Any], options: Mapping[str, Any]) -> list[tuple[str, str]]:
    """What update's --…-rm and --…-add give, in this order.

    Return each --…-rm that names nothing, with its value.
    """
    if options.get("log_driver"):  # another driver does not know the options of the one before
        put(spec, LOG_OPTIONS, {})
    missed = []
    for listed in LISTED:
        texts = _change(spec, listed, [], options.get(f"{listed.name}_rm") or ())
        missed += [(f"{listed.flag}-rm", text) for text in texts]
    # Only a port that is removed loses its address: to add it again must not open it to all.
    _split_ports(spec)
    for listed in LISTED:
        _change(spec, listed, _flat(options.get(f"{listed.name}_add")), ())
    return missed


def other_options[F: Callable[..., Any]](function: F) -> F:
    """Those of both sides that are more than a field: apply_capabilities() and the others below."""
    for shared in reversed(SHARED):
        if not shared.service:
            more: dict[str, Any] = {"is_flag": True} if shared.is_switch else {"type": shared.kind}
            function = option(
                shared.flag,
                multiple=shared.key is not None,
                help=shared.help,
                group=shared.group,
                **more,
            )(function)
    return function


def apply_capabilities(
    spec: dict[str, Any], added: tuple[str, ...], dropped: tuple[str, ...]
) -> None:
    """What is added is dropped no more, and the other way round; RESET forgets a list."""
    if not added and not dropped:
        return
    add, drop = _capabilities(added), _capabilities(dropped)
    for path, given, other in ((CAPABILITIES_ADD, add, drop), (CAPABILITIES_DROP, drop, add)):
        kept = set() if RESET in given else _capabilities(find(spec, path) or ())
        put(spec, path, sorted((kept - other | given) - {RESET}))


def _capabilities(names: Iterable[str]) -> set[str]:
    """In the one form that Docker shows: CAP_NET_ADMIN, ALL."""
    found = {name.strip().upper() for name in names}
    return {n if n in (ALL, RESET) or n.startswith("CAP_") else f"CAP_{n}" for n in found}


def apply_health(spec: dict[str, Any], options: Mapping[str, Any]) -> None:
    check, command = f"{CONTAINER}.Healthcheck", options["health_cmd"]
    given = [k for k, v in options.items() if k.startswith("health_") and v not in (None, "")]
    if options["no_healthcheck"]:
        if command:
            raise Misuse("--no-healthcheck and --health-cmd exclude each other")
        put(spec, check, {"Test": ["NONE"]})
    elif command is not None:
        put(spec, f"{check}.Test", _shell_test(command))
    elif given and find(spec, f"{check}.Test") == ["NONE"]:
        put(spec, f"{check}.Test", [])  # as with Docker, the image's check runs again


def apply_security(spec: dict[str, Any], options: tuple[str, ...]) -> None:
    """--security-opt, as `run` has it; with an empty value it is as if it was never said."""
    privileges = f"{CONTAINER}.Privileges"
    for text in options:
        name, _, value = text.partition("=" if "=" in text else ":")
        value = "" if value in ("default", "builtin", "docker-default") else value
        match name:
            case "seccomp":
                put(spec, f"{privileges}.Seccomp", _seccomp(value or "default"))
            case "apparmor":
                disabled = {"Mode": "disabled"} if value == "unconfined" else None
                put(spec, f"{privileges}.AppArmor", disabled)
                put(spec, "Swarmlet.AppArmor", "" if disabled else value)
            case "landlock":
                put(spec, "Swarmlet.Landlock", value.split(",") if value else [])
            case "no-new-privileges" if value in ("", *YES, *NO):
                put(spec, f"{privileges}.NoNewPrivileges", value not in NO)
            case _:
                raise Misuse(
                    f"--security-opt: {text!r} is not supported; there are seccomp=FILE, "
                    "apparmor=PROFILE, landlock=RULES and no-new-privileges=false"
                )


def _seccomp(value: str) -> dict[str, str]:
    if value in ("default", "unconfined"):
        return {"Mode": value}

    try:
        text = decode(read_file(value))
        json.loads(text)
    except OSError as exc:
        raise Misuse(f"--security-opt: {value}: {exc.strerror}") from None
    except ValueError as exc:
        raise Misuse(f"--security-opt: {value} is not JSON: {exc}") from None
    return {"Mode": "custom", "Profile": base64.b64encode(text.encode()).decode()}


def read_env_files(paths: tuple[str, ...]) -> list[str]:
    found: list[str] = []
    for path in paths:
        try:
            found += parse_env_file(decode(read_file(path)).split("\n"), dict(os.environ))
        except OSError as exc:
            raise Misuse(f"--env-file {path}: {exc.strerror}") from None
        except ValueError as exc:
            raise Misuse(f"--env-file {path}: {exc}") from None
    return found


def finish(spec: dict[str, Any]) -> None:
    """What depends on several flags, when all of them are in *spec*."""
    # Options of a log driver mean nothing without its name; Docker's default is json-file.
    driver = find(spec, "TaskTemplate.LogDriver")
    if driver and not driver.get("Name"):
        driver["Name"] = "json-file"
    for path, first, fault in NEEDS:
        part = find(spec, path) or {}
        # A switch that is off asks for nothing.
        if first not in part and any(value is not False for value in part.values()):
            raise Misuse(fault)
    if (ready := find(spec, READY)) and not ready["Test"]:
        del spec["Swarmlet"]["ReadyCheck"]
    _split_ports(spec)


def add_file_ids(spec: dict[str, Any], find_id: Callable[[str, str], str]) -> None:
    """Let *find_id* tell the ids of secrets and configs that were given by name alone.

    It is asked with "Secret" or "Config" and the name.
    """
    for path, kind in ((SECRETS, "Secret"), (CONFIGS, "Config")):
        for reference in find(spec, path) or ():
            if f"{kind}ID" not in reference:
                reference[f"{kind}ID"] = find_id(kind, reference[f"{kind}Name"])


def new_logins(options: Mapping[str, Any]) -> list[str]:
    """The names of the secrets that the routes in *options* take their logins from."""
    texts = _flat(options.get("route") or options.get("route_add"))
    return [one.logins for text in texts for one in routes.valid_routes(text) if one.logins]


def _split_ports(spec: dict[str, Any]) -> None:
    """Move IP and Interface, which are swarmlet's own, to where the API takes them."""
    ports = find(spec, PORTS) or []
    bound = find(spec, "Swarmlet.Ports") or []
    kept = {
        (port["TargetPort"], port.get("PublishedPort", 0), port["Protocol"])
        for port in ports
        if not (port.get("IP") or port.get("Interface"))
    }
    bindings = [b for b in bound if (b["Target"], b["Published"], b["Protocol"]) in kept]
    for port in ports:
        address, interface = port.pop("IP", ""), port.pop("Interface", "")
        if address or interface:
            bindings.append(
                {
                    "Target": port["TargetPort"],
                    "Published": port.get("PublishedPort", 0),
                    "Protocol": port["Protocol"],
                    "IP": address,
                    "Interface": interface,
                }
            )
    if bindings or bound:
        put(spec, "Swarmlet.Ports", bindings)


def _flat(groups: Any) -> list[Any]:
    return [item for group in groups or () for item in group]


def _change(
    spec: dict[str, Any], listed: Listed, added: list[Any], removed: tuple[str, ...]
) -> list[str]:
    """Return those of *removed* that name nothing."""
    if not added and not removed:
        return []
    if listed.flag in ("--env", "--ulimit"):  # a name has one value; as with Docker, the last
        added = entries.last_of_each(added, listed.key)
    current = find(spec, listed.path) or []  # of a map, its keys are the entries
    if listed.path == ROUTES:
        current = routes.split_routes(spec.setdefault("Labels", {}).pop(routes.LABEL, ""))
        added = entries.last_of_each(added, listed.key)
    missed = [text for text in removed if _without(listed, list(current), text) == list(current)]
    kept = list(current)
    for text in removed:
        kept = _without(listed, kept, text)
    if listed.is_map:
        put(spec, listed.path, {key: current[key] for key in kept} | dict(added))
    elif listed.path == ROUTES:
        if texts := entries.with_added(kept, added, listed.key):
            spec["Labels"][routes.LABEL] = routes.join_routes(texts)
    else:
        put(spec, listed.path, entries.with_added(kept, added, listed.key))
    return missed


def _without(listed: Listed, items: list[Any], text: str) -> list[Any]:
    try:
        if listed.without is not None:
            return listed.without(items, text)
        keys = [listed.rm_key(text)] if listed.rm_key else list(map(listed.key, listed.parse(text)))
    except ValueError as exc:
        raise Misuse(f"{listed.flag}-rm: {exc}") from None
    return [item for item in items if listed.key(item) not in keys]
