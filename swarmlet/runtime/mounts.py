"""One mount of a container, for every way to make it: by our child, from a bundle, by others.

Pure. rootfs.py lists what our containers have, oci/mounts.py reads the list of a config.json, and
external/bundle.py writes one. The words for options are those of mount(8).
"""

from __future__ import annotations

from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.host import Hierarchy, Host
from swarmlet.runtime.specparts import IdMapping
from swarmlet.runtime.steps import (
    AttachTree,
    BirthStep,
    CloneTree,
    EnsureDirectory,
    HoldTree,
    MakeFolder,
    MakeLink,
    Mount,
    PlaceTree,
    SetTree,
)
from swarmlet.runtime.values import named_value, value

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: Option: flag to set.
SETS = {
    "ro": linux.MS_RDONLY,
    "nosuid": linux.MS_NOSUID,
    "nodev": linux.MS_NODEV,
    "noexec": linux.MS_NOEXEC,
    "nosymfollow": linux.MS_NOSYMFOLLOW,
    "noatime": linux.MS_NOATIME,
    "nodiratime": linux.MS_NODIRATIME,
    "relatime": linux.MS_RELATIME,
    "strictatime": linux.MS_STRICTATIME,
    "sync": linux.MS_SYNCHRONOUS,
    "dirsync": linux.MS_DIRSYNC,
    "mand": linux.MS_MANDLOCK,
    "silent": linux.MS_SILENT,
    "lazytime": linux.MS_LAZYTIME,
    "iversion": linux.MS_I_VERSION,
}
PROPAGATION = {
    "private": linux.MS_PRIVATE,
    "shared": linux.MS_SHARED,
    "slave": linux.MS_SLAVE,
    "unbindable": linux.MS_UNBINDABLE,
}
#: Flag of mount(2), attribute of mount_setattr(2).
ATTRIBUTES = {
    linux.MS_RDONLY: linux.MOUNT_ATTR_RDONLY,
    linux.MS_NOSUID: linux.MOUNT_ATTR_NOSUID,
    linux.MS_NODEV: linux.MOUNT_ATTR_NODEV,
    linux.MS_NOEXEC: linux.MOUNT_ATTR_NOEXEC,
    linux.MS_NOSYMFOLLOW: linux.MOUNT_ATTR_NOSYMFOLLOW,
    linux.MS_NODIRATIME: linux.MOUNT_ATTR_NODIRATIME,
    linux.MS_NOATIME: linux.MOUNT_ATTR_NOATIME,
    linux.MS_STRICTATIME: linux.MOUNT_ATTR_STRICTATIME,
}
SAFE = linux.MS_NOSUID | linux.MS_NODEV | linux.MS_NOEXEC
CGROUPS = frozenset({"cgroup", "cgroup2"})


@named_value
class MountPoint:
    """One mount: a tree of the host's (*bind*), or a file system with *flags* of mount(2).

    *slot* names the tree that is attached, which was taken hold of while the host's files were
    there; "" is a file system that is made in its place.
    """

    target: str
    source: str = ""
    fstype: str = ""
    flags: int = 0
    data: str = ""
    slot: str = ""
    bind: bool = False
    recursive: bool = False
    #: flags that everything mounted below a bind gets, and loses, too
    all_flags: int = 0
    all_cleared: int = 0
    propagation: int = 0  # 0 where nothing is said
    subpath: str = ""  # what there is to see of *source*
    covers_link: bool = False  # a link at *target* is not followed
    # Of bundles:
    path: str = ""  # where it stands in the document
    copy_up: bool = False
    copies_link: bool = False  # if *source* is a symbolic link
    link: str = ""  # where that link leads: it is made at *target*, and nothing is mounted
    cleared: int = 0  # flags of the host's mount that a bind loses
    #: how it shows the owners of files; none are shown as they are
    uid_mappings: tuple[IdMapping, ...] = ()
    gid_mappings: tuple[IdMapping, ...] = ()
    maps_below: bool = False

    @property
    def of_host(self) -> bool:
        """Whether it is mounted from paths of the host, as podman's `--volume …:O` is."""
        return not self.bind and (self.fstype == "overlay" or self.source.startswith("/"))


def attributes_of(flags: int) -> int:
    """Return *flags* of mount(2) as mount_setattr(2) counts them."""
    flags = flags & ~linux.MS_STRICTATIME if flags & linux.MS_NOATIME else flags
    return sum(value for flag, value in ATTRIBUTES.items() if flags & flag)


def hold(mount: MountPoint) -> HoldTree:
    """Return what takes hold of the bind *mount* on the host, for the slot that it names."""
    return HoldTree(
        mount.slot,
        mount.source,
        mount.recursive,
        attributes_of(mount.all_flags),
        mount.propagation & ~linux.MS_REC or linux.MS_PRIVATE,
        mount.subpath,
        attributes_of(mount.all_cleared),
        attributes_of(mount.flags),
        attributes_of(mount.cleared),
    )


def taken(mount: MountPoint) -> list[BirthStep]:
    """Return what does the same in the child, which is the host's root."""
    steps: list[BirthStep] = [CloneTree(mount.slot, mount.source, mount.recursive, mount.subpath)]
    if mount.all_flags or mount.propagation:
        attributes = attributes_of(mount.all_flags)
        steps.append(SetTree(mount.slot, attributes, mount.propagation, mount.recursive))
    if mount.flags:
        steps.append(SetTree(mount.slot, attributes_of(mount.flags), 0, recursive=False))
    return steps


def entry_of(mount: MountPoint, source: str = "", *, below: bool = False) -> dict[str, Any]:
    """Return *mount* as config.json has it (config.md, "Mounts"); a tree may be at *source*.

    With *below* it has the words for what is mounted below it, such as `rro`.
    """
    words = [word for word, flag in SETS.items() if (mount.flags | mount.all_flags) & flag]
    if below and mount.recursive:
        words += [f"r{word}" for word, flag in SETS.items() if mount.all_flags & flag]
    words += mount.data.split(",") if mount.data else []
    if mount.bind or source:
        kind = mount.propagation or linux.MS_PRIVATE
        spread = next(f"r{word}" for word, flag in PROPAGATION.items() if kind & flag)
        words = ["rbind" if mount.recursive else "bind", spread, *words]
    elif mount.propagation & linux.MS_SHARED:
        words.append("shared")
    return {
        "destination": mount.target,
        "type": "bind" if mount.bind or source else mount.fstype,
        "source": source or mount.source or mount.fstype,
        "options": words,
    }


@value
class Groups:
    """What a container is shown of its control groups, mostly to read: programs size themselves.

    *joined* are its groups of cgroup v1; *private* is a namespace of groups, whose root they are.
    """

    host: Host
    joined: tuple[str, ...]
    private: bool
    own_users: bool

    def _hierarchies(self) -> list[tuple[Hierarchy, str]]:
        found = []
        for path in self.joined:
            hierarchy = next(h for h in self.host.hierarchies if path.startswith(f"{h.path}/"))
            found.append((hierarchy, path))
        return found

    def _bound(self) -> dict[str, tuple[str, str]]:
        """Return slot and path of what is bound, by its name.

        Without a namespace of groups a mount of them would show the host's, all of them, and only
        the host's root may make it.
        """
        if self.private:
            return {}
        if self.host.hybrid:
            found = enumerate(self._hierarchies())
            return {one.name: (f"group{index}", path) for index, (one, path) in found}
        return {"": ("cgroup", self.host.unified)} if self.own_users else {}

    def held(self, mount: MountPoint) -> list[BirthStep]:
        """Return what takes hold of them for *mount*, while the host's files are there."""
        steps: list[BirthStep] = []
        for slot, path in self._bound().values():
            steps.append(CloneTree(slot, path, recursive=False))
            attributes = attributes_of(mount.flags)
            steps.append(SetTree(slot, attributes, linux.MS_PRIVATE, recursive=False))
        return steps

    def shown(self, mount: MountPoint) -> list[BirthStep]:
        """Return what shows them at the target of *mount*, which is there."""
        target, bound = mount.target, self._bound()
        if not self.host.hybrid:
            if bound:
                return [AttachTree("cgroup", target)]
            return [Mount("cgroup", target, "cgroup2", mount.flags)]
        steps: list[BirthStep] = [Mount("tmpfs", target, "tmpfs", SAFE, "mode=755,size=4k")]
        for hierarchy, _ in self._hierarchies():
            name, folder = hierarchy.name, f"{target}/{hierarchy.name}"
            steps.append(MakeFolder(folder, 0o755))
            if bound:
                steps.append(PlaceTree(bound[name][0], folder))
            else:
                steps.append(Mount("cgroup", folder, "cgroup", mount.flags, hierarchy.options))
            steps += [MakeLink(f"{target}/{one}", name) for one in other_names(name)]
        if self.private:
            steps.append(MakeFolder(f"{target}/unified", 0o755))
            steps.append(Mount("cgroup", f"{target}/unified", "cgroup2", mount.flags))
        return steps


def other_names(hierarchy: str) -> list[str]:
    """Programs look for `cpu,cpuacct` as `cpu` and as `cpuacct`, where hosts have links to it."""
    return hierarchy.split(",") if "," in hierarchy else []


def mounted(mount: MountPoint, groups: Groups) -> list[BirthStep]:
    """Return what puts *mount* in its place, inside the root."""
    if mount.slot:
        return [AttachTree(mount.slot, mount.target, mount.covers_link)]
    folder = EnsureDirectory(mount.target, 0o755)
    if mount.fstype in CGROUPS:
        return [folder, *groups.shown(mount)]
    source = mount.source or mount.fstype
    steps: list[BirthStep] = [
        folder,
        Mount(source, mount.target, mount.fstype, mount.flags, mount.data),
    ]
    if mount.propagation & linux.MS_SHARED:
        steps.append(Mount("", mount.target, "", linux.MS_SHARED))
    return steps
