"""What a container shall be: one frozen value, its file form, and what is nonsense in it.

Pure. `ContainerSpec` is what a caller writes, of the parts in specparts.py; `from_json` and
`to_json` are its file form, and `validate` (validation.py) says what is nonsense in it, by path:
`SpecError("process.args", "must not be empty")`.
"""

from __future__ import annotations

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import defaults, validation
from swarmlet.runtime.specparts import (
    Capabilities,
    Device,
    DeviceRule,
    File,
    HugetlbLimit,
    IdMapping,
    IoLimit,
    LogConfig,
    LogServer,
    Mount,
    Namespace,
    Namespaces,
    PathRule,
    Process,
    Resources,
    Rlimit,
    Root,
    Seccomp,
    User,
)
from swarmlet.runtime.validation import (
    FILES_BYTES_MAX,
    RLIMITS,
    signal_number,
    validate_process,
    validate_resources,
)
from swarmlet.runtime.values import changed, named_value
lazy from swarmlet.fields.records import (
    decode,  # swarmlet-oci has no such files
    encode,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

__all__ = [
    "FILES_BYTES_MAX",
    "RLIMITS",
    "Capabilities",
    "ContainerSpec",
    "Device",
    "DeviceRule",
    "File",
    "HugetlbLimit",
    "IdMapping",
    "IoLimit",
    "LogConfig",
    "LogServer",
    "Mount",
    "Namespace",
    "Namespaces",
    "PathRule",
    "Process",
    "Resources",
    "Rlimit",
    "Root",
    "Seccomp",
    "SpecError",
    "User",
    "signal_number",
    "validate",
    "validate_process",
    "validate_resources",
]


@named_value
class ContainerSpec:
    process: Process
    root: Root
    hostname: str = ""
    domainname: str = ""
    mounts: tuple[Mount, ...] = ()
    files: tuple[File, ...] = ()
    hosts: str | None = None  # the text of /etc/hosts; None leaves the image's
    resolv_conf: str | None = None
    namespaces: Namespaces = Namespaces()
    #: of a private user namespace; without any the supervisor picks a free range
    uid_mappings: tuple[IdMapping, ...] = ()
    gid_mappings: tuple[IdMapping, ...] = ()
    resources: Resources = Resources()
    devices: tuple[Device, ...] = ()
    device_rules: tuple[DeviceRule, ...] = ()  # after the defaults, the last that fits decides
    sysctls: Mapping[str, str] = frozendict()
    joins_network: bool = False  # another container's, whose sysctls stay as they are
    seccomp: Seccomp = Seccomp()
    masked_paths: tuple[str, ...] = defaults.MASKED_PATHS
    readonly_paths: tuple[str, ...] = defaults.READONLY_PATHS
    #: /sys and its own cgroups can be written, as docker, systemd and k3s inside of it need
    writable_system: bool = False
    writable_cgroups: bool | None = None  # its own cgroups alone; None: as *writable_system*
    shm_bytes: int = defaults.SHM_BYTES  # 0: there is no /dev/shm
    #: file of a mount namespace whose /dev/shm it shares, with the IPC namespace that is joined
    shm_of: str = ""
    stop_signal: str = defaults.STOP_SIGNAL
    stop_grace: float = defaults.STOP_GRACE
    log: LogConfig = LogConfig()
    annotations: Mapping[str, str] = frozendict()
    #: the path of another OCI runtime that makes it, "vm" or "vm-emulated"; "" for our own
    runtime: str = ""
    cgroup_parent: str = ""  # where its control groups are; "": below the supervisor's
    mtab: bool = False  # /etc/mtab leads to /proc/mounts, unless the image has one
    udp_ports: tuple[int, ...] = ()  # of a virtual machine: those that are published or exposed

    @classmethod
    def from_json(cls, value: object, *, strict: bool = True) -> ContainerSpec:
        """Build and validate a spec from what json.loads returned.

        Not *strict*, it is taken as another release wrote it: `decode`, and no rule of today's.
        """
        spec = decode(cls, value, strict=strict)
        if strict:
            validate(spec)
        return spec

    def to_json(self) -> Any:
        return encode(self)

    @property
    def own_users(self) -> bool:
        """Whether the container is in another user namespace than the host."""
        return self.namespaces.user != "host"

    @property
    def is_machine(self) -> bool:
        return self.runtime in defaults.MACHINES

    def host_uid(self, uid: int) -> int:
        """Return the host's number of the container's user *uid*; itself where nothing is said."""
        return host_id(self.uid_mappings, uid)

    def host_gid(self, gid: int) -> int:
        return host_id(self.gid_mappings, gid)

    def maps_group(self, gid: int) -> bool:
        """Whether the container has a group of that number."""
        mappings = self.gid_mappings
        return not mappings or any(0 <= gid - m.container_id < m.size for m in mappings)

    def with_resources(self, resources: Resources) -> ContainerSpec:
        return changed(self, resources=resources)

    def without_secrets(self) -> ContainerSpec:
        """Return the spec as it may be written to a disk: the files' contents are left out."""
        return changed(self, files=tuple(changed(file, content=b"") for file in self.files))

    def without_host_names(self) -> ContainerSpec:
        """Return the spec without its copy of the host's /etc/hosts, which may have megabytes.

        Once the container is made, the file in its directory has the text.
        """
        return changed(self, hosts="") if self.hosts and self.namespaces.network == "host" else self


def host_id(mappings: tuple[IdMapping, ...], number: int) -> int:
    found = (m for m in mappings if 0 <= number - m.container_id < m.size)
    mapping = next(found, None)
    return number if mapping is None else mapping.host_id + number - mapping.container_id


def validate(spec: ContainerSpec) -> None:
    """Raise SpecError for the first thing in *spec* that is invalid."""
    validate_process(spec.process)
    validation.validate_root(spec.root)
    for path, name in (("hostname", spec.hostname), ("domainname", spec.domainname)):
        validation.require(len(name.encode()) <= 64, path, "is longer than 64 bytes")
        # It gets a line in /etc/hosts.
        good = name.isprintable() and " " not in name
        validation.require(good, path, f"{name!r} is not a name of a host")
    for index, mount in enumerate(spec.mounts):
        validation.validate_mount(f"mounts[{index}]", mount)
    validation.validate_files(spec.files)
    validation.validate_namespaces(spec.namespaces)
    for name in ("uid_mappings", "gid_mappings"):
        validation.validate_mappings(name, spec.namespaces, getattr(spec, name))
    validate_resources(spec.resources)
    for index, device in enumerate(spec.devices):
        validation.absolute(f"devices[{index}].path", device.path)
        validation.validate_access(f"devices[{index}].access", device.access)
    for index, rule in enumerate(spec.device_rules):
        validation.validate_access(f"device_rules[{index}].access", rule.access)
        for name in ("major", "minor"):
            good = 0 <= (getattr(rule, name) or 0) < 1 << 32
            validation.require(good, f"device_rules[{index}].{name}", "is more than 32 bits")
    validation.validate_sysctls(spec.sysctls, spec.namespaces)
    if spec.runtime and not spec.is_machine:
        validation.absolute("runtime", spec.runtime)
    for path in ("masked_paths", "readonly_paths"):
        for index, value in enumerate(getattr(spec, path)):
            validation.absolute(f"{path}[{index}]", value)
    validation.require(spec.shm_bytes >= 0, "shm_bytes", "must not be below 0")
    if spec.shm_of:
        validation.absolute("shm_of", spec.shm_of)
    signal_number(spec.stop_signal, "stop_signal")
    validation.require(spec.stop_grace >= 0, "stop_grace", "must not be negative")
    validation.require(
        spec.log.file_bytes_max >= validation.LOG_BYTES_MIN,
        "log.file_bytes_max",
        f"must be at least {validation.LOG_BYTES_MIN}",
    )
    most = validation.ROTATED_MAX
    validation.require(1 <= spec.log.files_max <= most, "log.files_max", f"must be 1 to {most}")
    validation.require(
        (spec.seccomp.profile == "custom") == bool(spec.seccomp.document),
        "seccomp.document",
        "goes with the profile custom, and only with it",
    )
