"""config.json of a bundle as one frozen value; what is wrong in it is said by its path.

Pure. The words are those of the OCI runtime specification (config.md, config-linux.md), version
1.2. What this runtime cannot do is refused by name where it would change what the process may do,
and never passed over.
"""

from __future__ import annotations

from swarmlet.fields.reader import AnyCase, Field
from swarmlet.fields.values import plain_path
from swarmlet.runtime import defaults
from swarmlet.runtime.mounts import PROPAGATION, MountPoint
from swarmlet.runtime.oci.mounts import read_id, read_mappings, read_mount
from swarmlet.runtime.oci.resources import (
    ControlFile,
    check_resources,
    read_resources,
    read_rules,
)
from swarmlet.runtime.specparts import (
    Capabilities,
    Device,
    DeviceRule,
    IdMapping,
    Namespaces,
    Process,
    Resources,
    Rlimit,
    User,
)
from swarmlet.runtime.validation import (
    RLIMITS,
    validate_process,
    validate_sysctls,
)
from swarmlet.runtime.values import named_value, value
from swarmlet.util.plainjson import dumps

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping


#: Name in the document, name in a spec.
NAMESPACES = {
    "pid": "pid",
    "network": "network",
    "ipc": "ipc",
    "uts": "uts",
    "user": "user",
    "cgroup": "cgroup",
}
HOOKS = (
    "prestart",
    "createRuntime",
    "createContainer",
    "startContainer",
    "poststart",
    "poststop",
)
#: What is refused where it says something, since it would be silently missing.
UNSUPPORTED = (
    ("linux", "intelRdt"),
    ("linux", "personality"),
    ("process", "scheduler"),
    ("process", "ioPriority"),
    ("process", "execCPUAffinity"),
)


@value
class Hook:
    path: str
    args: tuple[str, ...]
    env: tuple[str, ...]
    timeout: int  # seconds; 0 for ever


@named_value
class Config:
    """What a bundle asks for. *seccomp* is the JSON text of the filter, "" for none."""

    root: str
    readonly: bool = False
    process: Process | None = None
    sets_oom_score: bool = False  # else the process has that of the engine
    hostname: str = ""
    domainname: str = ""
    mounts: tuple[MountPoint, ...] = ()
    namespaces: Namespaces = Namespaces()
    time: str = ""  # "private", or the path of a time namespace
    time_offsets: tuple[tuple[str, int, int], ...] = ()
    mount_namespace: str = "private"  # or "host", the runtime's own; or the path of one
    uid_mappings: tuple[IdMapping, ...] = ()
    gid_mappings: tuple[IdMapping, ...] = ()
    resources: Resources = Resources()
    control_files: tuple[ControlFile, ...] = ()
    devices: tuple[Device, ...] = ()
    #: indexes of those that a user namespace cannot bind from the same path of the host
    missing_devices: tuple[int, ...] = ()
    device_rules: tuple[DeviceRule, ...] = ()
    sysctls: Mapping[str, str] = frozendict()
    seccomp: str = ""
    masked_paths: tuple[str, ...] = ()
    readonly_paths: tuple[str, ...] = ()
    propagation: int = 0
    cgroups_path: str = ""
    hooks: Mapping[str, tuple[Hook, ...]] = frozendict()
    annotations: Mapping[str, str] = frozendict()


def read_config(document: object, bundle: str) -> Config:
    """Return the config of *bundle* (its absolute path) from what json.loads returned."""
    top = Field(document)
    if type(document) is not dict:
        Field(document, "config.json").required().of_type(dict)
    version = top["ociVersion"].text()
    if not version.startswith("1."):
        top["ociVersion"].refuse(f"{version!r} is not supported: this is a runtime for 1.x")
    linux = top["linux"]
    for parent, name in UNSUPPORTED:
        if top[parent][name].is_given:
            top[parent][name].refuse("is not supported")
    for name in ("windows", "solaris", "vm", "zos"):
        if top[name].is_given:
            top[name].refuse("this is a runtime for Linux")
    root = top["root"]["path"].filled_text()
    namespaces, time, mount_namespace = _namespaces(linux)
    uids, gids = (read_mappings(linux[name]) for name in ("uidMappings", "gidMappings"))
    if namespaces.user == "private" and not (uids and gids):
        linux["uidMappings"].refuse("a new user namespace needs uidMappings and gidMappings")
    # To write nothing changes nothing.
    sysctls = {name: value for name, value in linux["sysctl"].text_map().items() if value}
    validate_sysctls(sysctls, namespaces, "linux.sysctl")
    propagation = linux["rootfsPropagation"].text("")
    word = propagation.removeprefix("r")
    if propagation and word not in PROPAGATION:
        linux["rootfsPropagation"].refuse(f"there is no {propagation!r}")
    limits = AnyCase(linux["resources"].value, "linux.resources")
    resources, control_files = read_resources(limits)
    check_resources(resources, "linux.resources")
    for name, kind in (("hostname", "uts"), ("domainname", "uts")):
        if top[name].text("") and getattr(namespaces, kind) == "host":
            top[name].refuse("needs a UTS namespace of the container's own")
    own_users = namespaces.user != "host"
    mounts: tuple[MountPoint, ...] = ()
    for node in top["mounts"].items():
        mounts += (read_mount(node, bundle, uids, gids, own_users=own_users, earlier=mounts),)
    if mount_namespace != "private":
        _check_shared(linux["namespaces"], namespaces, mounts)
    return Config(
        root=root if root.startswith("/") else f"{bundle}/{root}",
        readonly=top["root"]["readonly"].flag(),
        process=read_process(top["process"]) if top["process"].is_given else None,
        sets_oom_score=top["process"]["oomScoreAdj"].is_given,
        hostname=top["hostname"].text(""),
        domainname=top["domainname"].text(""),
        mounts=mounts,
        namespaces=namespaces,
        time=time,
        mount_namespace=mount_namespace,
        time_offsets=tuple(_offsets(linux["timeOffsets"])),
        uid_mappings=uids,
        gid_mappings=gids,
        resources=resources,
        control_files=control_files,
        devices=tuple(_device(node) for node in linux["devices"].items()),
        device_rules=tuple(read_rules(limits["devices"])),
        sysctls=sysctls,
        seccomp=_seccomp(linux["seccomp"]),
        masked_paths=_paths(linux["maskedPaths"]),
        readonly_paths=_paths(linux["readonlyPaths"]),
        propagation=PROPAGATION[word] if propagation else 0,
        cgroups_path=_cgroups_path(linux["cgroupsPath"]),
        hooks={kind: tuple(_hooks(top["hooks"][kind])) for kind in HOOKS},
        annotations=top["annotations"].text_map(),
    )


def read_process(node: Field) -> Process:
    """Return the process at *node*: of a config.json, or a file of its own for an exec."""
    user, size = node["user"], node["consoleSize"]
    if node["selinuxLabel"].text("") not in ("", "unconfined"):
        node["selinuxLabel"].refuse("SELinux is not supported")
    umask = user["umask"].integer_or_none(least=0, most=0o777)
    groups = tuple(str(read_id(item)) for item in user["additionalGids"].items())
    score = node["oomScoreAdj"].integer_or_none(least=-1000, most=1000)
    process = Process(
        args=node["args"].texts(),
        env=node["env"].texts(),
        cwd=plain_path(node["cwd"].absolute_path()),  # engines pass on `-w /app/..` as typed
        user=User(
            user=str(read_id(user["uid"])),
            group=str(read_id(user["gid"])),
            additional_groups=groups,
            umask=0o022 if umask is None else umask,
        ),
        capabilities=_capabilities(node["capabilities"]),
        no_new_privileges=node["noNewPrivileges"].flag(),
        rlimits=tuple(_rlimits(node["rlimits"])),
        terminal=node["terminal"].flag(),
        console_rows=size["height"].integer(0, least=0, most=65535),
        console_columns=size["width"].integer(0, least=0, most=65535),
        oom_score_adj=score or 0,
        # Nothing said is none: only an engine has a default profile.
        apparmor=node["apparmorProfile"].text("") or defaults.UNCONFINED,
    )
    validate_process(process, node.path or "process")
    return process


def _capabilities(node: Field) -> Capabilities:
    sets = {}
    for name in ("bounding", "effective", "permitted", "inheritable", "ambient"):
        names = []
        for item in node[name].items():
            word = item.text()
            if word not in defaults.CAPABILITY_NUMBERS:
                item.refuse(f"there is no {word!r}")
            names.append(word)
        sets[name] = tuple(names)
    return Capabilities(**sets)


def _rlimits(node: Field) -> Iterator[Rlimit]:
    seen = set()
    for item in node.items():
        kind = item["type"].text()
        if kind not in RLIMITS:
            item["type"].refuse(f"there is no {kind!r}")
        if kind in seen:
            item["type"].refuse(f"{kind} is there twice")
        seen.add(kind)
        soft, hard = (_limit(item[name]) for name in ("soft", "hard"))
        if hard >= 0 and not 0 <= soft <= hard:
            item.refuse(f"the soft limit {soft} is above the hard limit {hard}")
        yield Rlimit(type=kind, soft=soft, hard=hard)


def _limit(node: Field) -> int:
    """A limit as setrlimit(2) counts: beyond what fits it is none, -1."""
    value = node.integer(least=-1)
    return -1 if value >= 2**63 - 1 else value


def _namespaces(linux: Field) -> tuple[Namespaces, str, str]:
    """Return them, and those of time and of mounts."""
    found = dict.fromkeys(NAMESPACES.values(), "host")
    seen = set()
    time, mount = "", "host"
    for item in linux["namespaces"].items():
        kind, path = item["type"].filled_text(), item["path"].text("")
        if kind in seen:
            item["type"].refuse(f"the {kind} namespace is there twice")
        seen.add(kind)
        if path and not path.startswith("/"):
            item["path"].refuse(f"must be an absolute path, not {path!r}")
        if kind == "mount":
            mount = path or "private"
        elif kind == "time":
            time = path or "private"
        elif kind in NAMESPACES:
            found[NAMESPACES[kind]] = path or "private"
        else:
            item["type"].refuse(f"there is no {kind!r}")
    return Namespaces(**found), time, mount


def _check_shared(node: Field, namespaces: Namespaces, mounts: tuple[MountPoint, ...]) -> None:
    """Refuse what needs a mount namespace of the container's own."""
    if namespaces.user != "host":
        node.refuse("a user namespace needs a mount namespace of its own")
    for mount in mounts:
        if mount.of_host:
            text = f"{mount.fstype} at {mount.target} needs a mount namespace of its own"
            Field(None, mount.path or node.path).refuse(text)


def _offsets(node: Field) -> Iterator[tuple[str, int, int]]:
    for clock in ("monotonic", "boottime"):
        if node[clock].is_given:
            seconds = node[clock]["secs"].integer(0)
            yield clock, seconds, node[clock]["nanosecs"].integer(0, least=0, most=999_999_999)


def _device(node: Field) -> Device:
    kind = node["type"].filled_text()
    if kind not in ("c", "u", "b", "p"):
        node["type"].refuse(f"must be c, u, b or p, not {kind!r}")
    mode = node["fileMode"].integer_or_none(least=0, most=0o177777)
    return Device(
        path=node["path"].absolute_path().rstrip("/") or "/",
        # "u" is an unbuffered character device (mknod(1)).
        type="b" if kind == "b" else "p" if kind == "p" else "c",
        major=0 if kind == "p" else node["major"].integer(least=0, most=2**12 - 1),
        minor=0 if kind == "p" else node["minor"].integer(least=0, most=2**20 - 1),
        mode=(0o666 if mode is None else mode) & 0o7777,
        uid=read_id(node["uid"]),
        gid=read_id(node["gid"]),
    )


#: After SCMP_ARCH_ and SECCOMP_FILTER_FLAG_ (config-linux.md, "Seccomp").
_ARCHITECTURES = (
    "X86 X86_64 X32 ARM AARCH64 MIPS MIPS64 MIPS64N32 MIPSEL MIPSEL64 MIPSEL64N32 PPC PPC64 PPC64LE"
    " S390 S390X PARISC PARISC64 RISCV64 LOONGARCH64 M68K SH SHEB"
)
ARCHITECTURES = _ARCHITECTURES.split()
FILTER_FLAGS = ("TSYNC", "LOG", "SPEC_ALLOW", "WAIT_KILLABLE_RECV")


def _seccomp(node: Field) -> str:
    if not node.is_given:
        return ""
    node["defaultAction"].filled_text()
    for name in ("listenerPath", "listenerMetadata"):
        if node[name].text(""):
            node[name].refuse("notifications are not supported")
    for name, prefix, known in (
        ("architectures", "SCMP_ARCH_", ARCHITECTURES),
        ("flags", "SECCOMP_FILTER_FLAG_", FILTER_FLAGS),
    ):
        for item in node[name].items():
            word = item.text()
            if not (word.startswith(prefix) and word.removeprefix(prefix) in known):
                item.refuse(f"there is no {word!r}")
    # The hundreds of calls are read when a filter is made, and most profiles have one (filters.py).
    return dumps(node.value)


def _paths(node: Field) -> tuple[str, ...]:
    return tuple(item.absolute_path() for item in node.items())


def _cgroups_path(node: Field) -> str:
    """Return the group from the root of the hierarchies, without a slash in front; "" for none.

    systemd's form `SLICE:PREFIX:NAME` becomes the path that systemd would give it.
    """
    text = node.text("")
    if not text.startswith("/") and text.count(":") == 2:
        slice_, prefix, name = text.split(":")
        unit = name if name.endswith(".slice") else f"{prefix}-{name}.scope" if prefix else name
        text = f"{_slice_path(slice_)}/{unit}"
    path = "/".join(part for part in text.split("/") if part not in ("", "."))
    if ".." in path.split("/"):
        node.refuse(f"{text!r} leads out of the hierarchy")
    return path


def _slice_path(name: str) -> str:
    """a-b.slice is below a.slice (systemd.slice(5))."""
    stem = name.removesuffix(".slice")
    if stem in ("", "-"):
        return "system.slice" if not stem else ""
    parts = stem.split("-")
    return "/".join(f"{'-'.join(parts[: n + 1])}.slice" for n in range(len(parts)))


def _hooks(node: Field) -> Iterator[Hook]:
    for item in node.items():
        timeout = item["timeout"].integer_or_none(least=1)
        env = item["env"].texts()
        for index, entry in enumerate(env):
            if "=" not in entry:
                Field(entry, f"{item.path}.env[{index}]").refuse("must be NAME=VALUE")
        yield Hook(item["path"].absolute_path(), item["args"].texts(), env, timeout or 0)
