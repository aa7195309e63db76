"""The flags of `run`, `create`, `update` and `exec`, and the API requests that they stand for."""

from __future__ import annotations

import os
from contextlib import contextmanager, suppress
lazy import json

from swarmlet.cli.app import Failure, Misuse
from swarmlet.cli.declare import Between, Choice, Option, Parsed
from swarmlet.cli.flags import (
    GENERAL,
    HEALTH,
    NETWORK,
    PAIR,
    RESOURCES,
    SECURITY,
    SHARED,
    STORAGE,
    find,
    last_of_each,
    put,
)
from swarmlet.docker.parsing import (
    complete_variable,
    parse_bandwidth,
    parse_binding,
    parse_cpus,
    parse_device,
    parse_endpoint,
    parse_env_file,
    parse_extra_host,
    parse_gpus,
    parse_huge_pages,
    parse_mode,
    parse_pair,
    parse_pairs,
    parse_rate,
    parse_restart,
    parse_swap,
    parse_weight,
)
from swarmlet.docker.units import parse_size
from swarmlet.files.bounded import read_file
from swarmlet.files.textfiles import decode
from swarmlet.util.numerals import parse_duration

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping
    from typing import Any

# The flags of `run`, `create`, `update` and `exec`, as a table, with Docker's names and meanings.
#
# What Docker has and we do not is refused by name, here or by the daemon, which says what to do
# instead.


#: What --help calls the value that each of these reads.
VALUES: Mapping[Any, str] = {
    parse_size: "size",
    parse_swap: "size",
    parse_duration: "duration",
    parse_pair: "key=value",
    parse_cpus: "number",
    parse_mode: "mode",
}


class Flag(Option):
    """One flag. *at* is the field of the call's body that gets its value as it is.

    *read* makes the value of its text, or raises ValueError.
    """

    def __init__(
        self,
        flags: str,
        help_: str,
        read: Callable[[str], Any] | Choice | Between | Parsed = str,
        at: str = "",
        *,
        many: bool = False,
        is_switch: bool = False,
    ) -> None:
        kind: Any = read
        if read not in (str, int) and not isinstance(read, Choice | Between | Parsed):
            kind = Parsed(read, VALUES.get(read, "value"))
        super().__init__(
            *flags.split(), help=help_, type=kind, multiple=many, is_flag=is_switch, metavar=""
        )
        self.at = at


def _group(name: str, *flags: Flag) -> tuple[Flag, ...]:
    for flag in flags:
        flag.group = name
    return flags


def _hidden(*flags: Flag) -> tuple[Flag, ...]:
    for flag in flags:
        flag.hidden = True
    return flags


def _shared(group: str) -> tuple[Flag, ...]:
    """The flags of *group* that services have, too."""
    found = (s for s in SHARED if s.group == group)
    return tuple(
        Flag(
            " ".join([*s.short, s.flag]),
            s.help,
            s.kind,
            s.run,
            many=s.key is not None,
            is_switch=s.is_switch,
        )
        for s in found
    )


HOST = "HostConfig."
#: The limits, which `update` has as well.
LIMITS = _group(
    RESOURCES,
    Flag("-m --memory", "Memory limit, such as 64m or 2g.", parse_size, f"{HOST}Memory"),
    Flag(
        "--memory-swap",
        "Limit of memory and swap together, such as 1g; -1 for unlimited swap.",
        parse_swap,
        f"{HOST}MemorySwap",
    ),
    Flag(
        "--memory-reservation",
        "Soft limit: memory kept for the container when the host runs short.",
        parse_size,
        f"{HOST}MemoryReservation",
    ),
    Flag("--cpus", "Number of CPUs it may use, such as 0.5.", parse_cpus, f"{HOST}NanoCpus"),
    Flag(
        "--cpu-period",
        "Length of a CFS scheduler period, in microseconds.",
        int,
        f"{HOST}CpuPeriod",
    ),
    Flag(
        "--cpu-quota",
        "CPU time it may use in each period, in microseconds.",
        int,
        f"{HOST}CpuQuota",
    ),
    Flag(
        "-c --cpu-shares",
        "Relative weight when CPUs are busy (default 1024).",
        int,
        f"{HOST}CpuShares",
    ),
    Flag("--cpuset-cpus", "CPUs it may run on, such as 0-3 or 0,1.", str, f"{HOST}CpusetCpus"),
    Flag("--cpuset-mems", "Memory nodes it may use, such as 0-3 or 0,1.", str, f"{HOST}CpusetMems"),
    Flag(
        "--pids-limit",
        "Maximum number of processes and threads; -1 for no limit.",
        int,
        f"{HOST}PidsLimit",
    ),
    Flag(
        "--device-read-bps",
        "Maximum bytes a second read from a device, such as /dev/sda:1mb.",
        parse_rate,
        f"{HOST}BlkioDeviceReadBps",
        many=True,
    ),
    Flag(
        "--device-write-bps",
        "Maximum bytes a second written to a device, such as /dev/sda:1mb.",
        parse_rate,
        f"{HOST}BlkioDeviceWriteBps",
        many=True,
    ),
    Flag(
        "--device-read-iops",
        "Maximum reads a second from a device, such as /dev/sda:100.",
        parse_rate,
        f"{HOST}BlkioDeviceReadIOps",
        many=True,
    ),
    Flag(
        "--device-write-iops",
        "Maximum writes a second to a device, such as /dev/sda:100.",
        parse_rate,
        f"{HOST}BlkioDeviceWriteIOps",
        many=True,
    ),
    Flag(
        "--memory-swappiness",
        "How readily the kernel swaps, 0 to 100; 0: not at all.",
        int,
        f"{HOST}MemorySwappiness",
    ),
    Flag(
        "--blkio-weight",
        "Relative weight when disks are busy, 10 to 1000.",
        int,
        f"{HOST}BlkioWeight",
    ),
    Flag(
        "--blkio-weight-device",
        "The same for one disk, such as /dev/sda:200.",
        parse_weight,
        f"{HOST}BlkioWeightDevice",
        many=True,
    ),
    Flag(
        "--cpu-rt-runtime",
        "CPU time for real-time threads in each period, in microseconds.",
        int,
        f"{HOST}CpuRealtimeRuntime",
    ),
    Flag(
        "--cpu-rt-period",
        "Length of that period, in microseconds.",
        int,
        f"{HOST}CpuRealtimePeriod",
    ),
    # What only swarmlet knows:
    Flag(
        "--limit-network-in",
        "Maximum rate of received traffic, such as 10mbit; -1 for no limit.",
        parse_bandwidth,
        f"{HOST}NetworkIn",
    ),
    Flag(
        "--limit-network-out",
        "Maximum rate of sent traffic, such as 10mbit; -1 for no limit.",
        parse_bandwidth,
        f"{HOST}NetworkOut",
    ),
    Flag(
        "--hugetlb",
        "Maximum memory in huge pages of a size, such as 2MB=64m.",
        parse_huge_pages,
        f"{HOST}HugePages",
        many=True,
    ),
)
#: All that make a container.
CREATE = (
    *_group(
        GENERAL,
        Flag("--name", "Name of the container (default: a random one)."),
        Flag("--rm", "Remove the container when it exits.", is_switch=True),
        Flag(
            "--restart",
            "When to restart it: no, always, unless-stopped or on-failure[:N].",
            parse_restart,
        ),
        Flag(
            "-e --env",
            "Set an environment variable: KEY=value, or KEY to have it as it is here, set or not.",
            many=True,
        ),
        Flag("--env-file", "Read environment variables from a file.", many=True),
        Flag("-i --interactive", "Keep stdin open.", is_switch=True),
        *_shared(GENERAL),
        Flag("-l --label", "Set a label, such as zone=north.", parse_pair, many=True),
        Flag("--label-file", "Read labels from a file.", many=True),
        Flag(
            "--stop-timeout",
            "Seconds to wait for the container to stop before it is killed.",
            int,
            "StopTimeout",
        ),
        Flag(
            "--umask", "Umask of its processes, in octal (default 022).", parse_mode, f"{HOST}Umask"
        ),
        Flag("-a --attach", "Attach to stdin, stdout or stderr.", many=True),
        Flag("--cidfile", "Write the container's id to a file."),
        Flag("--platform", "Platform of the image, such as linux/arm64."),
        Flag(
            "--pull",
            "Pull the image before creating: always, missing or never.",
            Choice("always", "missing", "never"),
        ),
        Flag("-q --quiet", "Do not show the progress of the pull.", is_switch=True),
        Flag(
            "--annotation",
            "Add an annotation for the OCI runtime, such as team=web.",
            parse_pair,
            many=True,
        ),
    ),
    *_group(
        NETWORK,
        Flag(
            "-p --publish",
            "Publish a port on the host, as [IP:]HOST_PORT:PORT[/udp], such as 8080:80.",
            parse_binding,
            many=True,
        ),
        Flag(
            "-P --publish-all",
            "Publish all exposed ports on free ports of the host.",
            is_switch=True,
        ),
        Flag("--expose", "Expose a port or a range of ports, without publishing it.", many=True),
        Flag(
            "--network --net",
            "Network to connect to; or host, none, container:NAME, ns:/PATH.",
            many=True,
        ),
        Flag(
            "--network-alias --net-alias",
            "Add another name for the container on that network.",
            many=True,
        ),
        Flag("--ip", "IPv4 address on that network, such as 172.30.0.5."),
        Flag("--ip6", "IPv6 address on that network, such as fd00:20::5."),
        Flag(
            "--link-local-ip",
            "Add a link-local address on that network, such as 169.254.34.68.",
            many=True,
        ),
        Flag("--mac-address", "MAC address on that network."),
        Flag(
            "--link",
            "Add a name for another container, as name:alias. Not needed on networks.",
            str,
            f"{HOST}Links",
            many=True,
        ),
        Flag("--domainname", "Domain name of the container.", str, "Domainname"),
        Flag(
            "--add-host",
            "Add a name to /etc/hosts, such as db:10.0.0.9.",
            parse_extra_host,
            f"{HOST}ExtraHosts",
            many=True,
        ),
        *_shared(NETWORK),
    ),
    *_group(
        STORAGE,
        Flag(
            "-v --volume",
            "Mount a directory or a volume, as /host/directory:/path[:ro] or name:/path[:ro].",
            many=True,
        ),
        Flag("--tmpfs", "Mount a tmpfs, as /path[:options], such as /run:size=64m.", many=True),
        Flag(
            "--volumes-from",
            "Mount the volumes of another container.",
            str,
            f"{HOST}VolumesFrom",
            many=True,
        ),
        Flag(
            "--storage-opt",
            "Storage option: size=10G limits what the container may write outside of volumes.",
            parse_pair,
            many=True,
        ),
        *_shared(STORAGE),
    ),
    *LIMITS,
    *_group(RESOURCES, *_shared(RESOURCES)),
    *_group(
        SECURITY,
        *_shared(SECURITY),
        Flag(
            "--group-add",
            "Add a group that the process belongs to.",
            str,
            f"{HOST}GroupAdd",
            many=True,
        ),
        Flag("--privileged", "Give it all capabilities and devices of the host.", is_switch=True),
        Flag(
            "--device",
            "Add a device of the host, as /dev/ttyUSB0[:/dev/name][:rwm], or nvidia.com/gpu=all.",
            parse_device,
            f"{HOST}Devices",
            many=True,
        ),
        Flag("--gpus", "Add GPUs: all, 2 or device=0,1.", parse_gpus, f"{HOST}DeviceRequests"),
        Flag(
            "--device-cgroup-rule",
            "Allow a range of devices, such as 'c 13:* rwm'.",
            str,
            f"{HOST}DeviceCgroupRules",
            many=True,
        ),
        Flag("--pid", "PID namespace: host, container:NAME or ns:/PATH.", str, f"{HOST}PidMode"),
        Flag(
            "--ipc",
            "IPC namespace: private, shareable, host, container:NAME or ns:/PATH.",
            str,
            f"{HOST}IpcMode",
        ),
        Flag("--uts", "UTS namespace: host.", str, f"{HOST}UTSMode"),
        Flag(
            "--time",
            "Time namespace: private (uptime starts at 0), host or container:NAME.",
            str,
            f"{HOST}TimeMode",
        ),
        Flag("--cgroupns", "Cgroup namespace: host or private.", str, f"{HOST}CgroupnsMode"),
        Flag(
            "--cgroup-parent",
            "Control group of the host in which to create the container's, such as /jobs.",
            str,
            f"{HOST}CgroupParent",
        ),
    ),
    *_group(HEALTH, *_shared(HEALTH)),
    # For Docker's scripts. The daemon takes the usual value, warns, or refuses.
    *_hidden(
        Flag("--isolation", "", str, f"{HOST}Isolation"),
        Flag("--volume-driver", "", str, f"{HOST}VolumeDriver"),
        Flag("--kernel-memory", "", parse_size, f"{HOST}KernelMemory"),
        Flag("--oom-kill-disable", "", str, f"{HOST}OomKillDisable", is_switch=True),
    ),
)
RUN = (
    Flag("-d --detach", "Run it in the background and print its id.", is_switch=True),
    *CREATE,
)
EXEC = (
    Flag("-d --detach", "Run the command in the background.", is_switch=True),
    Flag("-e --env", "Set an environment variable, such as MODE=test.", many=True),
    Flag("--env-file", "Read environment variables from a file.", many=True),
    Flag("-i --interactive", "Keep stdin open.", is_switch=True),
    Flag("-t --tty", "Allocate a pseudo-terminal.", is_switch=True),
    Flag("-u --user", "User to run as, by name or id: USER[:GROUP]."),
    Flag("-w --workdir", "Working directory inside the container."),
    Flag("--privileged", "Give the command all capabilities.", is_switch=True),
)
_WINDOWS = "exists on Windows only"
#: Docker's flags that are not flags here, and why.
REFUSED: Mapping[str, str] = {
    "--cpu-count": _WINDOWS,
    "--cpu-percent": _WINDOWS,
    "--io-maxbandwidth": _WINDOWS,
    "--io-maxiops": _WINDOWS,
}
REFUSED_SWITCHES: Mapping[str, str] = {
    "--use-api-socket": "no container gets the daemon's socket by a flag; bind it with --volume",
}


def read_fields(options: Mapping[str, Any], flags: tuple[Flag, ...]) -> dict[str, Any]:
    """The part of a call's body that is the flags' values as they are; without those not given."""
    body: dict[str, Any] = {}
    for flag in flags:
        value = options[flag.name]
        if flag.at and value not in (None, ()) and value is not False:
            is_map = flag.type is PAIR
            put(body, flag.at, dict(value) if is_map else list(value) if flag.many else value)
    return body


def create_body(options: Mapping[str, Any], image: str, command: tuple[str, ...]) -> dict[str, Any]:
    """The body of `POST /containers/create`. Raises Failure, Misuse."""
    if options["rm"] and (options["restart"] or {}).get("Name", "no") != "no":
        raise Misuse("conflicting options: cannot specify both --restart and --rm")
    if options.get("detach") and options["attach"]:
        raise Misuse("conflicting options: cannot specify both --attach and --detach")
    streams = _attached_streams(options)
    ports = [pair for pairs in options["publish"] for pair in pairs]
    given = read_fields(options, CREATE)
    body: dict[str, Any] = {
        **given,
        "Image": image,
        "Cmd": list(command) or None,
        "OpenStdin": options["interactive"],
        "StdinOnce": options["interactive"] and "stdin" in streams,
        "AttachStdin": "stdin" in streams,
        "AttachStdout": "stdout" in streams,
        "AttachStderr": "stderr" in streams,
        "Env": read_env(options["env"], options["env_file"]),
        "Labels": _labels(options),
        "Volumes": {text: {} for text in options["volume"] if ":" not in text},
        "ExposedPorts": {
            **{target: {} for target, _ in ports},
            **{text if "/" in text else f"{text}/tcp": {} for text in options["expose"]},
        },
        "HostConfig": _host_config(given.get("HostConfig", {}), options, ports),
    }
    if options["entrypoint"] is not None:
        body["Entrypoint"] = [options["entrypoint"]]
    if check := _healthcheck(options, given.get("Healthcheck", {})):
        body["Healthcheck"] = check
    return body | _networking(options, body["HostConfig"])


def _attached_streams(options: Mapping[str, Any]) -> set[str]:
    """What is attached to: what -a says, else both outputs; and its input with -i."""
    asked = {text.lower() for text in options["attach"]}
    if unknown := asked - {"stdin", "stdout", "stderr"}:
        raise Misuse(f"--attach: {min(unknown)!r} is not stdin, stdout or stderr")
    if options.get("detach"):
        return set()
    return (asked or {"stdout", "stderr"}) | ({"stdin"} if options["interactive"] else set())


def _host_config(
    given: Mapping[str, Any],
    options: Mapping[str, Any],
    ports: list[tuple[str, dict[str, str]]],
) -> dict[str, Any]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for target, binding in ports:
        bindings.setdefault(target, []).append(binding)
    volumes = (text.partition(":") for text in options["volume"])
    binds = (f"{_absolute(source)}:{rest}" for source, colon, rest in volumes if colon)
    host = {
        **given,
        "Binds": list(dict.fromkeys(binds)),  # scripts that collect flags repeat some
        "PortBindings": bindings,
        "PublishAllPorts": options["publish_all"],
        "AutoRemove": options["rm"],
        "ConsoleSize": console_size(),
        "Privileged": options["privileged"],
        "SecurityOpt": [_security(text) for text in options["security_opt"]],
        "StorageOpt": dict(options["storage_opt"]),
        "Annotations": dict(options["annotation"]),
        "Tmpfs": {path: more for path, _, more in (t.partition(":") for t in options["tmpfs"])},
    }
    for mount in host.get("Mounts", ()):
        if mount["Type"] == "bind":
            mount["Source"] = _absolute(mount.get("Source", ""))
    if limits := host.get("Ulimits"):  # set one after the other, a lower one would bar a higher
        host["Ulimits"] = last_of_each(limits, lambda limit: limit["Name"])
    for field, texts in (("CapAdd", options["cap_add"]), ("CapDrop", options["cap_drop"])):
        if texts:
            host[field] = sorted({_capability(text) for text in texts})
    if options["restart"] is not None:
        host["RestartPolicy"] = options["restart"]
    return host


def console_size() -> list[int]:
    """Rows and columns of this terminal, with which the container's begins; zeros for none."""
    try:
        size = os.get_terminal_size()
    except OSError:
        return [0, 0]
    return [size.lines, size.columns]


def _capability(text: str) -> str:
    """`net_admin` as the kernel calls it."""
    text = text.upper()
    return text if text == "ALL" or text.startswith("CAP_") else f"CAP_{text}"


def _absolute(source: str) -> str:
    """`./here` with the whole path, as a person at a shell means it."""
    return os.path.abspath(source) if source.startswith(".") else source


def _security(text: str) -> str:
    """A seccomp profile is a file of this side."""
    name, _, value = text.partition("=" if "=" in text else ":")
    if name != "seccomp" or value in ("", "unconfined", "builtin"):
        return text

    try:
        return f"seccomp={json.dumps(json.loads(_read(value)))}"
    except OSError as exc:
        raise Failure(f"--security-opt: {value}: {exc.strerror}", 125) from None
    except ValueError as exc:
        raise Failure(f"--security-opt: {value} is not JSON: {exc}", 125) from None


def read_env(given: tuple[str, ...], files: tuple[str, ...]) -> list[str]:
    """Of files first, then of flags. Raises Misuse."""
    environment = dict(os.environ)
    found = []
    for path in files:
        with _named(f"--env-file {path}"):
            found += parse_env_file(_read_lines(path), environment)
    for text in given:
        with _named("--env"):
            found.append(complete_variable(text, environment))
    return found


def _labels(options: Mapping[str, Any]) -> dict[str, str]:
    found: dict[str, str] = {}
    for path in options["label_file"]:
        lines = [line.strip() for line in _read_lines(path)]
        with _named(f"--label-file {path}"):
            found |= parse_pairs(line for line in lines if line and not line.startswith("#"))
    return found | dict(options["label"])


@contextmanager
def _named(flag: str) -> Iterator[None]:
    """What cannot be read is a Misuse that says where it stands."""
    try:
        yield
    except ValueError as exc:
        raise Misuse(f"{flag}: {exc}") from None


def _read_lines(path: str) -> list[str]:
    try:
        return _read(path).split("\n")
    except OSError as exc:
        raise Failure(f"{path}: {exc.strerror}", 125) from None
    except ValueError as exc:
        raise Failure(f"{path}: {exc}", 125) from None


def _read(path: str) -> str:
    return decode(read_file(path))


def _healthcheck(options: Mapping[str, Any], timing: dict[str, Any]) -> dict[str, Any]:
    if options["no_healthcheck"]:
        if options["health_cmd"] or any(timing.values()):
            raise Misuse("--no-healthcheck conflicts with --health-* options")
        return {"Test": ["NONE"]}
    if options["health_cmd"]:
        return {"Test": ["CMD-SHELL", options["health_cmd"]], **timing}
    return timing


def _networking(options: Mapping[str, Any], host: dict[str, Any]) -> dict[str, Any]:
    with _named("--network"):
        asked = [parse_endpoint(text) for text in options["network"]]
    names = [name for name, _ in asked]
    if len(set(names)) < len(names):
        raise Misuse("--network: one network is named twice")
    modes = [n for n in names if n in ("host", "none") or n.startswith(("container:", "ns:"))]
    if modes and len(names) > 1:
        raise Misuse(f"conflicting options: --network {modes[0]} goes with no other network")
    first, endpoint = asked[0] if asked else ("default", {})
    if options["network_alias"]:
        aliases = [*endpoint.get("Aliases", ()), *options["network_alias"]]
        endpoint["Aliases"] = aliases
    if options["link_local_ip"]:
        addresses = endpoint.setdefault("IPAMConfig", {}).setdefault("LinkLocalIPs", [])
        addresses += options["link_local_ip"]
    for flag, path in (
        ("ip", "IPAMConfig.IPv4Address"),
        ("ip6", "IPAMConfig.IPv6Address"),
        ("mac-address", "MacAddress"),
    ):
        if address := options[flag.replace("-", "_")]:
            if find(endpoint, path) not in (None, "", address):
                raise Misuse(f"conflicting options: --{flag} and {flag}= of --network")
            put(endpoint, path, address)
    host["NetworkMode"] = first
    endpoints = {first: endpoint, **dict(asked[1:])} if asked or endpoint else {}
    return {"NetworkingConfig": {"EndpointsConfig": endpoints}}


@contextmanager
def cidfile(path: str | None) -> Iterator[Callable[[str], Any]]:
    """Yield what writes the id to a new file, which is gone again if no container was made.

    It is there before the container: one whose id nobody learns would be left over.

    Raises:
        Failure: it cannot be written, or is there already, perhaps for a container that runs.
    """
    if not path:
        yield lambda _: None
        return

    def write(id_: str) -> None:
        try:
            with open(path, "w") as file:
                file.write(id_)
        except OSError as exc:
            raise Failure(f"--cidfile: {path}: {exc.strerror}; the id is {id_}", 125) from None

    try:
        open(path, "x").close()
    except FileExistsError:
        text = "container ID file found, make sure the other container isn't running or delete"
        raise Failure(f"{text} {path}", 125) from None
    except OSError as exc:
        raise Failure(f"--cidfile: {path}: {exc.strerror}", 125) from None
    try:
        yield write
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(path)
        raise
