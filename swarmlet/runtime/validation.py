"""What is nonsense in a spec: one function for each part, one sentence for each error.

Pure. Each raises SpecError with the path of the first field that is invalid, or that the
kernel could not keep.
"""

from __future__ import annotations

from swarmlet.fields.errors import SpecError
from swarmlet.fields.values import ROOT_LAYERS_MAX, plain_path
from swarmlet.runtime import defaults
from swarmlet.runtime.ministdlib import LETTERS, consists_of, fits, signal
from swarmlet.runtime.specparts import File, IdMapping, Mount, Namespaces, Process, Resources, Root

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping


CONTAINER_ID_MAX = 128
#: Bytes of all secret and config files of one container.
FILES_BYTES_MAX = 8 << 20
_RLIMITS = (
    "AS CORE CPU DATA FSIZE LOCKS MEMLOCK MSGQUEUE NICE NOFILE NPROC RSS RTPRIO RTTIME SIGPENDING "
    "STACK"
)
RLIMITS = frozenset(f"RLIMIT_{name}" for name in _RLIMITS.split())
#: user_namespaces(7): extents of one map.
MAPPINGS_MAX = 340
#: PID_MAX_LIMIT of <linux/threads.h>, and the most that cpu.max takes (MAX_BW of the scheduler).
PIDS_MAX, CPU_QUOTA_MAX = 1 << 22, (1 << 44) - 1
#: 4294967295 means "no user" (chown(2)).
ID_MAX = (1 << 32) - 2
#: The least that a file of a log may hold before the next one begins.
LOG_BYTES_MIN = 4096
#: The most files that a log may have, with those that were rotated.
ROTATED_MAX = 1000
#: What a tmpfs may be told besides its size in bytes and its mode (tmpfs(5)).
TMPFS_DATA = (
    r"(?:uid|gid)=[0-9]{1,9}|nr_(?:inodes|blocks)=[0-9]{1,9}[kmgKMG]?|size=[0-9]{1,3}%"
    r"|mpol=(?:local|prefer|bind|interleave)(?:=static|=relative)?(?::[0-9]{1,4}(?:-[0-9]{1,4})?)?"
)
TMPFS_FLAGS = ("noatime", "nodiratime", "strictatime", "sync", "dirsync", "mand")

SYSTEM_FOLDERS = ("/proc", "/dev", "/sys")
#: Files that only tell how large the machine is; lxcfs has others for them, by the container's
#: limits. The runtime reads none of them.
PROC_VIEWS = ("cpuinfo", "diskstats", "loadavg", "meminfo", "slabinfo", "stat", "swaps", "uptime")
#: Directories about the host's hardware, which a tmpfs may hide. Nor does it read these.
PROC_HARDWARE = ("acpi", "asound", "scsi")


def is_container_id(text: str) -> bool:
    """Whether *text* may be the id of a container: letters, digits and after the first _ . -"""
    if not consists_of(text, f"{LETTERS}_.-") or text[0] in "_.-":
        return False
    return len(text) <= CONTAINER_ID_MAX


def validate_process(process: Process, path: str = "process") -> None:
    """Raise SpecError for the first thing in *process* that is invalid."""
    # The command "" fails at the start: `create IMAGE ""` is how files are got out of an image.
    require(bool(process.args), f"{path}.args", "must not be empty")
    for name, values in (("args", process.args), ("env", process.env)):
        for index, value in enumerate(values):
            require("\0" not in value, f"{path}.{name}[{index}]", "holds a NUL byte")
    for index, value in enumerate(process.env):
        require("=" in value[1:], f"{path}.env[{index}]", "must be NAME=VALUE")
    absolute(f"{path}.cwd", process.cwd)
    for name in ("bounding", "effective", "permitted", "inheritable", "ambient"):
        for capability in getattr(process.capabilities, name):
            require(
                capability in defaults.CAPABILITY_NUMBERS,
                f"{path}.capabilities.{name}",
                f"there is no {capability!r}",
            )
    for index, rlimit in enumerate(process.rlimits):
        require(
            rlimit.type in RLIMITS, f"{path}.rlimits[{index}].type", f"there is no {rlimit.type!r}"
        )
        require(
            rlimit.hard < 0 or 0 <= rlimit.soft <= rlimit.hard,
            f"{path}.rlimits[{index}]",
            f"the soft limit {rlimit.soft} is above the hard limit {rlimit.hard}",
        )
    require(
        -1000 <= process.oom_score_adj <= 1000, f"{path}.oom_score_adj", "must be -1000 to 1000"
    )
    for index, rule in enumerate(process.landlock):
        absolute(f"{path}.landlock[{index}].path", rule.path)
    require(
        not any(letter.isspace() or letter == "\0" for letter in process.apparmor),
        f"{path}.apparmor",
        f"{process.apparmor!r} is not the name of a profile",
    )
    user = process.user
    require(bool(user.user), f"{path}.user.user", "must not be empty")
    require("" not in user.additional_groups, f"{path}.user.additional_groups", "has an empty one")
    for name in (user.user, user.group, *user.additional_groups):
        require(
            not set(":\n\0") & set(name) and not (name.isdecimal() and int(name[:11]) > ID_MAX),
            f"{path}.user",
            f"{name!r} is not a user or group",
        )


def validate_resources(resources: Resources, path: str = "resources") -> None:
    """Raise SpecError for the first limit that the kernel could not keep."""
    memory, swap = resources.memory_bytes, resources.memory_swap_bytes
    for name in ("memory_bytes", "memory_reservation_bytes", "pids_max"):
        value = getattr(resources, name)
        require(value is None or value > 0, f"{path}.{name}", "must be above 0")
    require(
        (resources.pids_max or 0) <= PIDS_MAX,
        f"{path}.pids_max",
        f"is more than a kernel has: at most {PIDS_MAX}",
    )
    require(
        memory is None or memory >= 512 << 10,
        f"{path}.memory_bytes",
        "is below what a process needs to start: give at least 512 KiB",
    )
    require(
        swap is None or swap == -1 or (memory is not None and swap >= memory),
        f"{path}.memory_swap_bytes",
        "is memory and swap together: it must be -1 or at least memory_bytes",
    )
    require(
        resources.cpu_quota_us is None or resources.cpu_quota_us >= 1000,
        f"{path}.cpu_quota_us",
        "must be at least 1000 (one hundredth of a CPU)",
    )
    require(
        (resources.cpu_quota_us or 0) <= CPU_QUOTA_MAX,
        f"{path}.cpu_quota_us",
        "is more CPUs than a kernel can count",
    )
    require(
        1000 <= resources.cpu_period_us <= 1_000_000,
        f"{path}.cpu_period_us",
        "must be 1000 to 1000000",
    )
    require(
        resources.cpu_shares is None or 2 <= resources.cpu_shares <= 262144,
        f"{path}.cpu_shares",
        "must be 2 to 262144",
    )
    for name, least, most in (("io_weight", 10, 1000), ("swappiness", 0, 100)):
        value = getattr(resources, name)
        require(value is None or least <= value <= most, f"{path}.{name}", f"{least} to {most}")
    for name in ("cpuset_cpus", "cpuset_mems"):
        value = getattr(resources, name)
        require(
            value is None or fits(r"\d+(-\d+)?(,\d+(-\d+)?)*", value),
            f"{path}.{name}",
            f"must be like 0-2,4, not {value!r}",
        )
    for index, limit in enumerate(resources.io):
        require(
            fits(r"\d+:\d+", limit.device),
            f"{path}.io[{index}].device",
            f"must be MAJOR:MINOR, not {limit.device!r}",
        )
    for index, pages in enumerate(resources.hugetlb):
        require(
            fits(r"[1-9]\d*[KMG]B", pages.page_size),
            f"{path}.hugetlb[{index}].page_size",
            f"must be like 2MB, not {pages.page_size!r}",
        )
        require(
            pages.limit_bytes >= 0, f"{path}.hugetlb[{index}].limit_bytes", "must not be negative"
        )


def signal_number(name: str, path: str = "signal") -> int:
    """Return the number of a signal given as SIGTERM, TERM, 15 or SIGRTMIN+3."""
    if name.isdecimal() and 1 <= int(name[:4]) <= signal.SIGRTMAX:
        return int(name)
    full = f"SIG{name.upper().removeprefix('SIG')}"
    # systemd in a container is stopped with SIGRTMIN+3, and only the ends of these have a name.
    if full.startswith(("SIGRTMIN+", "SIGRTMAX-")) and full[9:].isdecimal():
        offset = int(full[9:12])
        minimal = full.startswith("SIGRTMIN")
        number = signal.SIGRTMIN + offset if minimal else signal.SIGRTMAX - offset
        if signal.SIGRTMIN <= number <= signal.SIGRTMAX:
            return number
    elif full.isalnum() and full in vars(signal):
        return int(vars(signal)[full])
    raise SpecError(path, f"there is no signal {name!r}")


def validate_root(root: Root) -> None:
    require(bool(root.layers), "root.layers", "must not be empty")
    require(
        len(root.layers) <= ROOT_LAYERS_MAX,
        "root.layers",
        f"has more than {ROOT_LAYERS_MAX} layers",
    )
    for index, layer in enumerate(root.layers):
        absolute(f"root.layers[{index}]", layer)
    require(
        root.size_bytes is None or root.size_bytes >= 1 << 20,
        "root.size_bytes",
        "must be at least 1 MiB",
    )
    if root.upper is not None:
        absolute("root.upper", root.upper)


def validate_mount(path: str, mount: Mount) -> None:
    folder, _, name = mount.target.rpartition("/")
    may_cover = {"bind": PROC_VIEWS, "tmpfs": PROC_HARDWARE}.get(mount.type, ())
    if not (folder == "/proc" and name in may_cover) and not is_system_of_host(mount):
        _validate_place(f"{path}.target", mount.target)
    if mount.type == "tmpfs":
        require(not mount.source, f"{path}.source", "a tmpfs has none")
        require(
            mount.size_bytes is None or mount.size_bytes > 0,
            f"{path}.size_bytes",
            "must be above 0",
        )
        require(0 <= mount.mode <= 0o7777, f"{path}.mode", f"{mount.mode:o} is not a mode")
        for index, word in enumerate(mount.data):
            require(
                fits(TMPFS_DATA, word),
                f"{path}.data[{index}]",
                f"{word[:40]!r} is not uid=N, gid=N, nr_inodes=N, nr_blocks=N, mpol=… or size=N%",
            )
        for index, word in enumerate(mount.flags):
            require(word in TMPFS_FLAGS, f"{path}.flags[{index}]", f"{word[:40]!r} is not known")
    else:
        absolute(f"{path}.source", mount.source)
        require(
            is_subpath(mount.subpath),
            f"{path}.subpath",
            f"{mount.subpath!r} leads out of the source",
        )


def is_system_of_host(mount: Mount) -> bool:
    """Whether *mount* is the host's /dev, /sys or /proc, in the place of the container's own.

    Nothing else may be there: the runtime itself uses what it finds, such as /dev/null.
    """
    target = plain_path(mount.target)
    is_same = mount.source.rstrip("/") == target and not mount.subpath
    return mount.type == "bind" and is_same and target in SYSTEM_FOLDERS


def is_subpath(text: str) -> bool:
    """Whether *text* is the path of something below another one, or nothing."""
    return not text.startswith("/") and ".." not in text.split("/") and "\0" not in text


def _validate_place(path: str, place: str) -> None:
    """Refuse a mount or file where the runtime's own are."""
    absolute(path, place)
    target = plain_path(place)
    hint = f"; only the host's {target} can be bound there" if target in SYSTEM_FOLDERS else ""
    require(
        target not in ("/", *SYSTEM_FOLDERS) and not target.startswith("/proc/"),
        path,
        f"{target} belongs to the runtime{hint}",
    )


def validate_files(files: tuple[File, ...]) -> None:
    for index, file in enumerate(files):
        _validate_place(f"files[{index}].path", file.path)
        for name in ("uid", "gid"):
            good = 0 <= getattr(file, name) <= ID_MAX
            require(good, f"files[{index}].{name}", f"must be 0 to {ID_MAX}")
    total = sum(len(file.content) for file in files)
    require(total <= FILES_BYTES_MAX, "files", f"hold {total} bytes, more than {FILES_BYTES_MAX}")


def validate_namespaces(namespaces: Namespaces) -> None:
    for name in ("pid", "network", "ipc", "uts", "cgroup", "user", "time"):
        value = getattr(namespaces, name)
        allowed = ("private", "host", "network") if name == "user" else ("private", "host")
        require(
            value in allowed or value.startswith("/"),
            f"namespaces.{name}",
            f"must be {', '.join(allowed)} or an absolute path, not {value!r}",
        )
    require(
        namespaces.user != "network" or namespaces.network.startswith("/"),
        "namespaces.user",
        "is that of a network, but none is joined",
    )
    # proc(5): only the owner of a PID namespace may mount its /proc. One process has both from one.
    folder, _, _ = namespaces.pid.rpartition("/")
    is_owner = namespaces.user == "network" and namespaces.network == f"{folder}/net"
    require(
        namespaces.user not in ("private", "network") or not folder or is_owner,
        "namespaces.pid",
        "is another container's: join its user namespace too, or use --userns host",
    )


def validate_mappings(path: str, namespaces: Namespaces, mappings: tuple[IdMapping, ...]) -> None:
    require(not mappings or namespaces.user != "host", path, "go with a user namespace of its own")
    require(len(mappings) <= MAPPINGS_MAX, path, f"are more than {MAPPINGS_MAX}")
    for index, mapping in enumerate(mappings):
        numbers = (mapping.container_id, mapping.host_id, mapping.size)
        good = min(numbers) >= 0 and mapping.size > 0
        good = good and max(numbers[:2]) + mapping.size < 1 << 32
        require(good, f"{path}[{index}]", "must lie within 0 to 4294967294 and hold something")
    require(
        not mappings or any(m.container_id == 0 for m in mappings),
        path,
        "must map the container's root (container_id 0)",
    )


def validate_sysctls(
    sysctls: Mapping[str, str], namespaces: Namespaces, field: str = "sysctls"
) -> None:
    for name, value in sysctls.items():
        path = f"{field}.{name}"
        good = bool(value) and value.replace("\t", " ").isprintable()
        require(good, path, f"{value[:40]!r} is not a value")
        first, *others = name.replace("/", ".").split(".")
        clean = bool(others) and consists_of(first, f"{LETTERS}_-")
        clean = clean and all(consists_of(part, f"{LETTERS}_:-") for part in others)
        require(clean, path, "is not the name of a sysctl")
        if name in defaults.IPC_SYSCTLS or name.startswith("fs.mqueue."):
            require(namespaces.ipc != "host", path, "would change the host's: ipc is host")
        elif name.startswith("net."):
            require(namespaces.network != "host", path, "would change the host's: network is host")
        elif name == "kernel.domainname":
            # How engines give a domain to a runtime of before version 1.1 of the specification.
            require(namespaces.uts != "host", path, "would change the host's: uts is host")
        else:
            raise SpecError(path, "belongs to the whole host, not to a container")


def validate_access(path: str, access: str) -> None:
    require(bool(access) and set(access) <= set("rwm"), path, f"must be of r, w, m, not {access!r}")


def absolute(path: str, value: str) -> None:
    require(
        value.startswith("/") and "\0" not in value,
        path,
        f"must be an absolute path, not {value!r}",
    )
    require(".." not in value.split("/"), path, f"must not climb with '..': {value!r}")


def require(condition: bool, path: str, problem: str) -> None:
    if not condition:
        raise SpecError(path, problem)
