"""The flags of `run`, `create`, `update` and `exec`, as a table, with Docker's names and meanings.

What Docker has and we do not is refused by name, here or by the daemon, which says what to do
instead. container_options.py makes the body of the API's call of what was given.
"""

from __future__ import annotations

from swarmlet.cli.declare import Between, Choice, Option, Parsed
from swarmlet.cli.flags import (
    GENERAL,
    HEALTH,
    NETWORK,
    RESOURCES,
    SECURITY,
    SHARED,
    STORAGE,
)
from swarmlet.cli.parsing import (
    parse_bandwidth,
    parse_binding,
    parse_cpus,
    parse_device,
    parse_duration,
    parse_extra_host,
    parse_gpus,
    parse_huge_pages,
    parse_mode,
    parse_pair,
    parse_rate,
    parse_restart,
    parse_swap,
    parse_weight,
)
from swarmlet.docker.sizes import parse_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any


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
            "Mount a folder or a volume, as /host/folder:/path[:ro] or name:/path[:ro].",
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
