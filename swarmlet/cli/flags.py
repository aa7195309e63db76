"""The flags that `run`, `create`, `service create` and `service update` have in common.

A new one is a row here, and one in api/convert/options.py. What only one side has, or has with
another meaning, is in container_options.py and service_options.py. Docker's names and meanings.
"""

from __future__ import annotations

from swarmlet.cli.declare import Between, Choice, Parsed
from swarmlet.docker.parsing import (
    parse_host,
    parse_mount,
    parse_pair,
    parse_publish,
    parse_ulimit,
)
from swarmlet.docker.units import parse_size
from swarmlet.util.numerals import is_number, parse_duration
lazy from swarmlet.docker.placement import tight_constraint
lazy from swarmlet.fields.values import plain_path

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

# Which entries of a service's lists the flags of `service update` mean.
#
# Users write one thing in several ways, and the daemon shows it in one of its own. So entries are
# compared by a key, or by a function that returns the list without what --…-rm names. Such a
# function raises ValueError for a text that names nothing of its kind.


def with_added(entries: list[Any], added: list[Any], key: Callable[[Any], Any]) -> list[Any]:
    """What replaces an entry takes its place: another order alone would replace all tasks."""
    if not entries:
        return added
    new: dict[Any, list[Any]] = {}
    for entry in added:
        new.setdefault(key(entry), []).append(entry)
    replaced = set(new)
    kept: list[Any] = []
    for entry in entries:
        kept += new.pop(key(entry), []) if key(entry) in replaced else [entry]
    return kept + [entry for entry in added if key(entry) in new]


def last_of_each(entries: list[Any], key: Callable[[Any], Any]) -> list[Any]:
    return list({key(entry): entry for entry in entries}.values())


def path_key(path: str) -> str:
    return plain_path(path)


def constraint_key(text: str) -> str:
    return tight_constraint(text)


def device_key(text: str) -> str:
    """Without its place in the container, or its count. A colon in a name is part of that."""
    return text if "=" in text and not text.startswith("/") else text.partition(":")[0]


def spread_key(text: str) -> str:
    """Any descriptor: Docker's client also stores those that we refuse to add."""
    strategy, _, descriptor = text.partition("=")
    if strategy != "spread" or not descriptor:
        raise ValueError(f"{text!r} is not a preference; write spread=node.labels.zone")
    return descriptor


def file_key(reference: dict[str, Any]) -> str:
    """A secret or config may be at several places, each an entry of its own."""
    is_secret = "SecretName" in reference
    name, folder = ("SecretName", "/run/secrets") if is_secret else ("ConfigName", "")
    place = reference["File"]["Name"]
    return f"{reference[name]} {path_key(place if place.startswith('/') else f'{folder}/{place}')}"


def without_file(references: list[Any], text: str) -> list[Any]:
    """*text* is the name or the id of a secret or config."""
    fields = ("SecretName", "SecretID", "ConfigName", "ConfigID")
    return [one for one in references if text not in map(one.get, fields)]


def without_host(lines: list[str], text: str) -> list[str]:
    """*text* is a name, with an address or for all of them. Other names of its line stay."""
    only, name = parse_host(text).split(" ", 1) if {":", "="} & set(text) else ("", text)
    kept = []
    for line in lines:
        address, *names = line.split()
        if name not in names or only not in ("", address):
            kept.append(line)
        elif others := [one for one in names if one != name]:
            kept.append(" ".join([address, *others]))
    return kept


def port_key(port: dict[str, Any]) -> tuple[int, str]:
    return port["TargetPort"], port["Protocol"]


def without_ports(ports: list[Any], text: str) -> list[Any]:
    """A number alone is a target of any protocol; the mode counts where it is written."""
    if is_number(text):
        return [port for port in ports if port["TargetPort"] != int(text)]
    named = parse_publish(text)
    keys = set(map(port_key, named))
    modes = (named[0]["PublishMode"],) if "mode=" in text.lower() else ("ingress", "host")
    return [
        port for port in ports if port_key(port) not in keys or port["PublishMode"] not in modes
    ]


#: How --help groups them.
GENERAL, NETWORK, STORAGE = "", "Network options", "Storage options"
RESOURCES, SECURITY, HEALTH = "Limits", "Security options", "Health options"

DURATION = Parsed(parse_duration, "duration")
SIZE = Parsed(parse_size, "size")
PAIR = Parsed(parse_pair, "key=value")
COUNT = Between(0)


def itself(item: Any) -> Any:
    return item


def before_equals(text: str) -> str:
    return text.partition("=")[0]


class Shared:
    """One flag, by all its names.

    *run* and *service* are the fields that get its value, in the body that makes a container and in
    a service's spec (below ContainerSpec, if it does not begin with another object's name). Where
    they are "", the commands make more of it than that.

    A list has a *key*, which says what entries are the same thing: in `service update` adding one
    replaces it. *rm_key* reads the key that --…-rm is given, if not *key* of the whole entry.
    """

    def __init__(
        self,
        group: str,
        flags: str,
        help_: str,
        kind: Any = str,
        run: str = "",
        service: str = "",
        *,
        key: Callable[[Any], Any] | None = None,
        rm_key: Callable[[str], Any] | None = None,
        is_map: bool = False,
        is_switch: bool = False,
    ) -> None:
        *self.short, self.flag = flags.split()
        self.group = group
        self.help = help_
        self.kind = kind
        self.run = run
        is_ours = service.startswith(("Swarmlet.", "TaskTemplate."))
        self.service = (
            service if is_ours or not service else f"TaskTemplate.ContainerSpec.{service}"
        )
        self.key = key
        self.rm_key = rm_key
        self.is_map = is_map
        self.is_switch = is_switch


# fmt: off
SHARED = (
    Shared(GENERAL, "-t --tty", "Allocate a pseudo-terminal.", str, "Tty", "TTY", is_switch=True),
    Shared(GENERAL, "--entrypoint", "Override the entrypoint of the image."),
    Shared(GENERAL, "-w --workdir", "Working directory inside the container.",
           str, "WorkingDir", "Dir"),
    Shared(GENERAL, "--init",
           "Run an init in the container that forwards signals and reaps processes.",
           str, "HostConfig.Init", "Init", is_switch=True),
    Shared(GENERAL, "--stop-signal", "Signal that stops the container, such as SIGINT.",
           str, "StopSignal", "StopSignal"),
    Shared(GENERAL, "--runtime", "Runtime to use: vm (a virtual machine), crun, runc or a path.",
           str, "HostConfig.Runtime", "Swarmlet.Runtime"),
    Shared(GENERAL, "--log-driver",
           "Logging driver: json-file, local, journald, syslog, gelf, fluentd or none.",
           str, "HostConfig.LogConfig.Type", "TaskTemplate.LogDriver.Name"),
    Shared(GENERAL, "--log-opt", "Option of the logging driver, such as max-size=1m.",
           PAIR, "HostConfig.LogConfig.Config", "TaskTemplate.LogDriver.Options",
           key=itself, rm_key=before_equals, is_map=True),

    Shared(NETWORK, "-h --hostname", "Host name of the container.", str, "Hostname", "Hostname"),
    Shared(NETWORK, "--dns", "Set a DNS server.",
           str, "HostConfig.Dns", "DNSConfig.Nameservers", key=itself),
    Shared(NETWORK, "--dns-search", "Set a DNS search domain.",
           str, "HostConfig.DnsSearch", "DNSConfig.Search", key=itself),
    Shared(NETWORK, "--dns-opt --dns-option", "Set a DNS option, as in resolv.conf.",
           str, "HostConfig.DnsOptions", "DNSConfig.Options", key=itself),

    Shared(STORAGE, "--mount",
           "Attach a file system, as type=bind|volume|tmpfs,source=/a,target=/b. "
           "Containers also have type=image.",
           Parsed(parse_mount, "value"), "HostConfig.Mounts", "Mounts",
           key=lambda mount: path_key(mount["Target"]), rm_key=path_key),
    Shared(STORAGE, "--read-only", "Mount the container's root file system read-only.",
           str, "HostConfig.ReadonlyRootfs", "ReadOnly", is_switch=True),
    Shared(STORAGE, "--shm-size", "Size of /dev/shm, such as 256m (default 64m).",
           SIZE, "HostConfig.ShmSize", "Swarmlet.ShmSize"),

    Shared(RESOURCES, "--ulimit", "Set a ulimit, such as nofile=1024:2048.",
           Parsed(parse_ulimit, "value"), "HostConfig.Ulimits", "Ulimits",
           key=lambda limit: limit["Name"], rm_key=before_equals),
    Shared(RESOURCES, "--oom-score-adj",
           "Whether to be killed when the host runs out of memory: -1000 never to 1000 first.",
           Between(-1000, 1000), "HostConfig.OomScoreAdj", "OomScoreAdj"),

    Shared(SECURITY, "-u --user", "User to run as, by name or id: USER[:GROUP].",
           str, "User", "User"),
    Shared(SECURITY, "--cap-add", "Add a Linux capability, such as NET_ADMIN.", key=itself),
    Shared(SECURITY, "--cap-drop", "Drop a Linux capability, or ALL.", key=itself),
    Shared(SECURITY, "--security-opt",
           "Security option: seccomp=FILE, apparmor=PROFILE, landlock=ro:/usr,rw:/tmp or "
           "no-new-privileges[=false].", key=itself),
    Shared(SECURITY, "--sysctl", "Set a kernel parameter, such as net.core.somaxconn=1024.",
           PAIR, "HostConfig.Sysctls", "Sysctls", key=itself, rm_key=before_equals, is_map=True),
    Shared(SECURITY, "--userns", "User namespace: private (its own) or host.",
           Choice("private", "host", or_empty=True), "HostConfig.UsernsMode", "Swarmlet.Userns"),

    Shared(HEALTH, "--health-cmd", "Command that checks the health, or a URL to request."),
    Shared(HEALTH, "--health-interval", "Time between two checks, such as 30s.",
           DURATION, "Healthcheck.Interval", "Healthcheck.Interval"),
    Shared(HEALTH, "--health-timeout", "Time after which a check counts as failed, such as 5s.",
           DURATION, "Healthcheck.Timeout", "Healthcheck.Timeout"),
    Shared(HEALTH, "--health-retries",
           "Number of failed checks in a row that make the container unhealthy.",
           COUNT, "Healthcheck.Retries", "Healthcheck.Retries"),
    Shared(HEALTH, "--health-start-period",
           "Time to start up, such as 1m: failed checks do not count meanwhile.",
           DURATION, "Healthcheck.StartPeriod", "Healthcheck.StartPeriod"),
    Shared(HEALTH, "--health-start-interval",
           "Time between two checks while the container starts up.",
           DURATION, "Healthcheck.StartInterval", "Healthcheck.StartInterval"),
    Shared(HEALTH, "--no-healthcheck", "Disable the image's health check.", is_switch=True),
)
# fmt: on


def find(spec: Mapping[str, Any], path: str) -> Any:
    value: Any = spec
    for name in path.split("."):
        value = (value or {}).get(name)
    return value


def put(spec: dict[str, Any], path: str, value: Any) -> None:
    *parents, last = path.split(".")
    for name in parents:
        if spec.get(name) is None:
            spec[name] = {}
        spec = spec[name]
    spec[last] = value
