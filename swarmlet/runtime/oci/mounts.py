"""The mounts of a config.json: their options, as mount(8) names them. Pure."""

from __future__ import annotations

from swarmlet.fields.reader import Field
from swarmlet.runtime import syscalls as linux
from swarmlet.runtime.mounts import ATTRIBUTES, PROPAGATION, SAFE, SETS, MountPoint
from swarmlet.runtime.overlayfs import completed
from swarmlet.runtime.specparts import IdMapping
from swarmlet.runtime.validation import MAPPINGS_MAX

#: Option: flag to take back.
CLEARS = {
    "rw": linux.MS_RDONLY,
    "suid": linux.MS_NOSUID,
    "dev": linux.MS_NODEV,
    "exec": linux.MS_NOEXEC,
    "symfollow": linux.MS_NOSYMFOLLOW,
    "atime": linux.MS_NOATIME,
    "diratime": linux.MS_NODIRATIME,
    "norelatime": linux.MS_RELATIME,
    "nostrictatime": linux.MS_STRICTATIME,
    "async": linux.MS_SYNCHRONOUS,
    "nomand": linux.MS_MANDLOCK,
    "loud": linux.MS_SILENT,
    "nolazytime": linux.MS_LAZYTIME,
    "noiversion": linux.MS_I_VERSION,
}
#: Options that are also for what is mounted below, as "rro" is for "ro".
RECURSIVE = frozenset(
    f"r{word}" for words in (SETS, CLEARS) for word, flag in words.items() if flag in ATTRIBUTES
) | {"rrelatime", "rnorelatime"}
#: Words that mean nothing here, and harm nothing.
IGNORED = frozenset({"defaults", "norro"})
#: Words for a bind that buildah has seen to, and leaves in the bundle.
OF_ENGINES = frozenset({"z", "Z", "U", "cached", "delegated", "consistent", "copy", "nocopy"})
#: File systems of which a user namespace gets a view of its own, made before the pivot.
VIEWS = frozenset({"proc", "sysfs"})


def read_id(node: Field) -> int:
    return node.integer(0, least=0, most=2**32 - 2)


def read_mappings(node: Field) -> tuple[IdMapping, ...]:
    found = []
    for item in node.items():
        first, host = (read_id(item[name]) for name in ("containerID", "hostID"))
        size = item["size"].integer(least=1, most=2**32 - 1)
        found.append(IdMapping(container_id=first, host_id=host, size=size))
    if len(found) > MAPPINGS_MAX:
        node.refuse(f"the kernel takes {MAPPINGS_MAX} at most")
    return tuple(found)


def changed_by(word: str, flags: tuple[int, int]) -> tuple[int, int]:
    """Return the flags that are set and those that are cleared, after one more option."""
    given, cleared = flags
    if word == "relatime":  # mount_setattr(2) has no bit for it: it is what is left without these
        others = linux.MS_NOATIME | linux.MS_STRICTATIME
        given, cleared = given & ~others, cleared | others
    if word in SETS:
        return given | SETS[word], cleared & ~SETS[word]
    return given & ~CLEARS[word], cleared | CLEARS[word]


def read_mount(
    node: Field,
    bundle: str,
    uids: tuple[IdMapping, ...] = (),
    gids: tuple[IdMapping, ...] = (),
    *,
    own_users: bool = False,
    earlier: tuple[MountPoint, ...] = (),
) -> MountPoint:
    """Return the mount at *node*; a relative source counts from *bundle*.

    *uids* and *gids* are the container's, for a mapped mount that has none of its own.
    `remount` changes the last of the *earlier* mounts at its place; without one it is passed over.
    """
    # A relative destination is one from the root, as engines of old wrote it.
    target = node["destination"].filled_text()
    target = target if target.startswith("/") else f"/{target}"
    fstype, source = node["type"].text(""), node["source"].text("")
    own_uids, own_gids = (read_mappings(node[name]) for name in ("uidMappings", "gidMappings"))
    mapped = bool(own_uids or own_gids)
    maps_below = False
    propagation = 0
    own = below = (0, 0)
    data: list[str] = []
    bind = recursive = copy_up = copies_link = False
    covered: list[MountPoint] = []
    for option in node["options"].items():
        word = option.text()
        depth = word[:1] == "r" and word[1:] in (*PROPAGATION, "bind")
        plain = word[1:] if depth else word
        if plain == "bind":
            bind, recursive = True, recursive or depth
        elif plain in PROPAGATION:
            propagation = PROPAGATION[plain] | (linux.MS_REC if depth else 0)
        elif word in SETS or word in CLEARS:
            own = changed_by(word, own)
        elif word in RECURSIVE:
            below = changed_by(word[1:], below)
        elif word in ("idmap", "ridmap"):
            mapped, maps_below = True, word == "ridmap"
        elif word == "tmpcopyup":
            copy_up = True
        elif word == "copy-symlink":
            copies_link = True
        elif word == "remount":
            covered = [one for one in earlier if one.target.rstrip("/") == target.rstrip("/")]
        elif word not in IGNORED:
            data.append(word)
    if bind := bind or fstype == "bind":
        data = [word for word in data if word not in OF_ENGINES]
    if covered:
        # Any other file system may be the host's as well.
        is_tmpfs = covered[-1].fstype == "tmpfs" and not (bind or covered[-1].bind)
        if data and not is_tmpfs:
            node["options"].refuse(f"only a tmpfs can be remounted with {data[0]!r}")
        return MountPoint(
            path=node.path,
            target=target,
            fstype="tmpfs" if is_tmpfs else "",
            flags=own[0] | linux.MS_REMOUNT,
            data=",".join(data),
            all_flags=below[0],
            cleared=own[1] & SAFE,
        )
    if bind:
        if not source:
            node["source"].refuse("is required of a bind mount")
        if data:
            node["options"].refuse(f"a bind mount has no option {data[0]!r}")
        source = source if source.startswith("/") else f"{bundle}/{source}"
    elif not fstype:
        node["type"].refuse("is required of a mount that is not a bind")
    if mapped:
        if not (own_uids or own_gids):
            own_uids, own_gids = uids, gids
        if not bind:
            node.refuse("only a bind mount can map owners")
        if not (own_uids and own_gids):
            node["uidMappings"].refuse("to map owners, uidMappings and gidMappings are needed")
    if copy_up and fstype != "tmpfs":
        node["options"].refuse("tmpcopyup is for a tmpfs only")
    of_host = bind or fstype == "overlay" or source.startswith("/")
    return MountPoint(
        path=node.path,
        slot=node.path if of_host or (own_users and fstype in VIEWS) else "",
        target=target,
        source=source or fstype,
        fstype=fstype,
        # Nothing is below a new file system.
        flags=own[0] if bind else (own[0] | below[0]) & ~below[1],
        data=completed(",".join(data)) if fstype == "overlay" else ",".join(data),
        bind=bind,
        recursive=recursive,
        all_flags=below[0],
        all_cleared=below[1],
        propagation=propagation,
        copy_up=copy_up,
        copies_link=copies_link and bind,
        # Not `rw`: engines write it unasked, and it must not open what the host has read-only.
        cleared=own[1] & SAFE & ~below[0],
        uid_mappings=own_uids,
        gid_mappings=own_gids,
        maps_below=maps_below,
    )
