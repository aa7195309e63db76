"""The flags that `run`, `create`, `service create` and `service update` have in common: a row each.

A new one is a row here, and one in api/convert/options.py. What only one side has, or has with
another meaning, is in container_flags.py and service_options.py. Docker's names and meanings.
"""

from __future__ import annotations

from swarmlet.cli.declare import Between, Choice, Parsed
from swarmlet.cli.entries import path_key
from swarmlet.cli.parsing import (
    parse_duration,
    parse_mount,
    parse_pair,
    parse_ulimit,
)
from swarmlet.docker.sizes import parse_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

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
    Shared(SECURITY, "--userns", "User namespace: private (users of its own) or host.",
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
