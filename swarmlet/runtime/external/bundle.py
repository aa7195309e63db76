"""Writes the config.json of an OCI bundle from a ContainerSpec, for an external runtime.

Pure, and the reverse of oci/config.py. The words are those of the OCI runtime specification 1.0.2,
the oldest that is in use. Left open is the user: only the image knows its number, and the child
that writes the file has it at hand. Limits are not in it: the groups have them already.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from typing import Any

from swarmlet.fields.errors import SpecError
from swarmlet.runtime import defaults, rootfs
from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.host import Host
from swarmlet.runtime.mounts import MountPoint, entry_of
from swarmlet.runtime.plan import Clone, device_rules, inner_sysctls
from swarmlet.runtime.plan import clone as own_clone
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.spec import ContainerSpec, IdMapping, Process, User
from swarmlet.runtime.steps import (
    AttachTree,
    BirthStep,
    EnterFolder,
    Mount,
    PlaceNamespace,
    WriteSecret,
)
from swarmlet.runtime.values import changed

# Users of its own for a container that another runtime makes.
#
# The runtime is the host's root and its container joins the user namespace by path, which is there
# before: the overlay has to belong to it. What our own child would keep as detached trees
# (rootfs.py) is attached in the mounts of the call, below one directory that the root of those
# users can reach, and config.json binds it from there. So on the disk owners count from 0 here as
# well.


#: The slot of the user namespace, and its file's name.
USERS = "users"


def clone(spec: ContainerSpec, place: Place) -> Clone:
    """Return the clone that becomes the runtime: nothing is its own but its mounts."""
    return changed(own_clone(spec, place), flags=linux.CLONE_NEWNS, outside=True)


def folder(place: Place) -> str:
    """Return where the mounts, texts, secrets and devices of a container are bound from."""
    return f"{place.workshop}/files"


def with_host_ids(spec: ContainerSpec, data: str) -> str:
    """Return the options *data* of a tmpfs with its owner as the host counts."""
    options = dict(word.split("=", 1) for word in data.split(","))
    options["uid"] = str(spec.host_uid(int(options.get("uid", 0))))
    options["gid"] = str(spec.host_gid(int(options.get("gid", 0))))
    return ",".join(f"{name}={value}" for name, value in options.items())


def birth(spec: ContainerSpec, place: Place) -> list[BirthStep]:
    """Mount what config.json names, and the root: in the workshop, as the directory `root`."""
    there = folder(place)
    size = sum(len(file.content) for file in spec.files) + rootfs.PAGE_BYTES * (len(spec.files) + 1)
    steps: list[BirthStep] = [
        # Open to all who are in this mount namespace: the files in it have rights of their own.
        Mount("tmpfs", there, "tmpfs", rootfs.FILES, f"mode=0711,size={size}"),
        PlaceNamespace(USERS, f"{there}/{USERS}"),
    ]
    for index, file in enumerate(spec.files):
        uid, gid = spec.host_uid(file.uid), spec.host_gid(file.gid)
        steps.append(WriteSecret(f"{there}/{index}", file.content, uid, gid, file.mode))
    layers = {step.slot for step in rootfs.placed(spec, place)}
    slots = [tree.slot for tree, _ in rootfs.held(spec, place)]
    slots += [slot for slot, _, _ in rootfs.made_by_zygote(spec)]
    steps += [AttachTree(slot, f"{there}/{slot}") for slot in slots if slot not in layers]
    steps += rootfs.placed(spec, place)
    steps.append(EnterFolder(place.workshop))
    overlay, _ = rootfs.root(spec, place)
    steps.append(changed(overlay, users=USERS))
    return steps


VERSION = "1.0.2"
#: Where an init is seen: in memory, so that no layer has a file of it.
INIT = "/dev/init"
#: Runtimes that can be told `rro` and the like, which are of version 1.1: their older releases pass
#: over a word of a bind that they do not know. Others may refuse it.
WITH_RRO = ("crun", "runc")


def check(spec: ContainerSpec) -> None:
    """Raise SpecError for what only swarmlet's own runtime can do."""
    own, namespaces = spec.own_users, spec.namespaces
    joined = own and namespaces.user not in ("private", "network")
    refused = [
        ("namespaces.user", joined, "joining another container's user namespace"),
        (
            "namespaces.pid",
            own and namespaces.pid != "private",
            "joining other processes with a user namespace",
        ),
        # It is written as a sysctl, which only the host's root may.
        ("domainname", own and bool(spec.domainname), "a domain name with a user namespace"),
        ("namespaces.time", namespaces.time != "host", "a time namespace"),
        ("process.landlock", bool(spec.process.landlock), "Landlock"),
    ]
    refused += [
        (f"mounts[{index}].propagation", mount.propagation == "shared", "a mount that is shared")
        for index, mount in enumerate(spec.mounts)
    ]
    refused += [
        (f"mounts[{index}].subpath", bool(mount.subpath) and not own, "a part of a volume")
        for index, mount in enumerate(spec.mounts)
    ]
    for path, asked, what in refused:
        if asked:
            raise SpecError(path, f"{what} needs swarmlet's own runtime, not {spec.runtime}")


def config_of(
    spec: ContainerSpec,
    host: Host,
    place: Place,
    *,
    cgroup: str,
    seccomp: Mapping[str, Any] | None,
    init: str = "",
    nested: Sequence[str] = (),
) -> dict[str, Any]:
    """Return config.json, whose process has no user yet.

    *cgroup* is the container's group from the root of the hierarchies; *seccomp* is the filter in
    the specification's form; *init* is a program of the host's for the command to run under;
    *nested* are the sources of binds below which the host has mounted something.
    """
    namespaces = [{"type": "mount"}]
    for kind in ("pid", "network", "ipc", "uts", "cgroup"):
        found = getattr(spec.namespaces, kind)
        if found != "host":
            path = {"path": found} if found.startswith("/") else {}
            namespaces.append({"type": kind, **path})
    slaves = any(mount.propagation == "slave" for mount in spec.mounts)
    sysctls = inner_sysctls(spec)
    if spec.domainname and spec.namespaces.uts == "private":
        # As Docker: the field of its own came with version 1.1 of the specification.
        sysctls["kernel.domainname"] = spec.domainname
    confinement: dict[str, Any] = {
        "namespaces": namespaces,
        "cgroupsPath": f"/{cgroup}",
        "resources": {"devices": _device_rules(spec)},
        "devices": [
            {
                "path": device.path,
                "type": device.type,
                "major": device.major,
                "minor": device.minor,
                "fileMode": device.mode,
                "uid": device.uid,
                "gid": device.gid,
            }
            for device in (() if spec.own_users else spec.devices)
        ],
        "sysctl": sysctls,
        "maskedPaths": list(spec.masked_paths),
        "readonlyPaths": list(spec.readonly_paths),
        "rootfsPropagation": "rslave" if slaves else "rprivate",
    }
    if spec.own_users:
        namespaces.append({"type": "user", "path": f"{folder(place)}/{USERS}"})
        confinement["uidMappings"] = _mappings(spec.uid_mappings)
        confinement["gidMappings"] = _mappings(spec.gid_mappings)
    if seccomp is not None:
        confinement["seccomp"] = dict(seccomp)
    document: dict[str, Any] = {
        "ociVersion": VERSION,
        "process": process_of(spec.process, host),
        "root": {"path": f"{place.workshop}/root", "readonly": spec.root.readonly},
        "mounts": list(_mounts(spec, place, nested)),
        "annotations": dict(spec.annotations),
        "linux": confinement,
    }
    if init:
        document["process"]["args"][:0] = [INIT, "--"]
        flags = linux.MS_NOSUID | linux.MS_NODEV | linux.MS_RDONLY
        document["mounts"].append(entry_of(MountPoint(target=INIT, bind=True, flags=flags), init))
    if spec.namespaces.uts == "private" and spec.hostname:
        document["hostname"] = spec.hostname
    return document


def process_of(process: Process, host: Host) -> dict[str, Any]:
    """Return the object `process`, of a config.json or of an exec, without its user's ids."""
    capabilities = process.capabilities
    has_path = any(entry.startswith("PATH=") for entry in process.env)
    document: dict[str, Any] = {
        "terminal": process.terminal,
        "args": list(process.args),
        "env": [*(() if has_path else (f"PATH={defaults.PATH}",)), *process.env],
        "cwd": process.cwd,
        "capabilities": {
            name: _permitted(getattr(capabilities, name), host)
            for name in ("bounding", "effective", "permitted", "inheritable", "ambient")
        },
        "rlimits": [
            {"type": limit.type, "soft": _unsigned(limit.soft), "hard": _unsigned(limit.hard)}
            for limit in process.rlimits
        ],
        "noNewPrivileges": process.no_new_privileges,
    }
    if process.terminal:
        size = {"height": process.console_rows, "width": process.console_columns}
        document["consoleSize"] = size
    if process.apparmor and process.apparmor != defaults.UNCONFINED:
        document["apparmorProfile"] = process.apparmor
    if process.user.umask != User().umask:
        document["user"] = {"umask": process.user.umask}
    if process.oom_score_adj:
        document["oomScoreAdj"] = process.oom_score_adj
    return document


def _permitted(names: Sequence[str], host: Host) -> list[str]:
    """Of *names* those that the daemon has itself to give: a runtime fails at the others."""
    return [n for n in names if host.capabilities >> defaults.CAPABILITY_NUMBERS[n] & 1]


def _unsigned(limit: int) -> int:
    """RLIM_INFINITY of <sys/resource.h>: the specification counts without a sign."""
    return limit if limit >= 0 else 2**64 - 1


def _mappings(mappings: Sequence[IdMapping]) -> list[dict[str, int]]:
    return [{"containerID": m.container_id, "hostID": m.host_id, "size": m.size} for m in mappings]


def _device_rules(spec: ContainerSpec) -> list[dict[str, Any]]:
    rules: list[dict[str, Any]] = [{"allow": False, "access": "rwm"}]
    for rule in device_rules(spec.devices, spec.device_rules):
        numbers = {"major": rule.major, "minor": rule.minor}
        known = {name: number for name, number in numbers.items() if number is not None}
        kind = {"allow": rule.allow, "type": rule.type, "access": rule.access}
        rules.append({**kind, **known})
    return rules


def mounted_before(spec: ContainerSpec, place: Place) -> dict[MountPoint, str]:
    """Return each tmpfs that the call mounts for the runtime to bind, and where.

    runc 1.1.5 gives a tmpfs the mode of the directory below it, whatever `mode=` says: from the
    second start on there always is one. It binds nothing in /proc, and needs to write to a
    read-only tmpfs for the mounts in it.
    """
    if posixpath.basename(spec.runtime) != "runc":
        return {}
    return {
        rootfs.tmpfs_of(mount): f"{place.workshop}/tmpfs{index}"
        for index, mount in enumerate(spec.mounts)
        if mount.type == "tmpfs" and not mount.readonly and not mount.target.startswith("/proc/")
    }


def _mounts(spec: ContainerSpec, place: Place, nested: Sequence[str]) -> list[dict[str, Any]]:
    """Return the mounts in the order in which they are made."""
    trees: dict[str, str] = {}  # that are there to be bound, with their options and owners
    if spec.own_users:
        held = [tree.slot for tree, _ in rootfs.held(spec, place)]
        held += [slot for slot, _, _ in rootfs.made_by_zygote(spec)]
        trees = {slot: f"{folder(place)}/{slot}" for slot in held}
    mounts = [*rootfs.system_mounts(spec), *rootfs.user_mounts(spec, place)]
    before = mounted_before(spec, place)
    mounts = [
        changed(m, bind=True, source=before[m], data="") if m in before else m for m in mounts
    ]
    # Only where it is needed: with `rro` crun 1.8 cannot bind a file, nor make a mount point in it.
    if spec.own_users or posixpath.basename(spec.runtime) not in WITH_RRO:
        nested = ()
    found = [entry_of(m, trees.get(m.slot, ""), below=m.source in nested) for m in mounts]
    for index, device in enumerate(spec.devices):
        if source := trees.get(f"device{index}"):
            found.append(entry_of(MountPoint(target=device.path), source))
    return found
