"""What a container has at its paths: `-v`, `--mount` and `--tmpfs`, in Docker's forms, and back.

Pure.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

from swarmlet.docker.units import parse_size
from swarmlet.engine.records import (
    BY_MOUNT,
    BY_OTHERS,
    BY_TMPFS,
    MODE_ZERO,
    MountKind,
    MountPoint,
)
from swarmlet.engine.volumes.options import check_driver, masked, read_options
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields, without_empty
from swarmlet.fields.values import plain_path
from swarmlet.model.validation import PROPAGATIONS
from swarmlet.runtime.validation import TMPFS_DATA, TMPFS_FLAGS, is_subpath
from swarmlet.util.unusable import BadVolume

#: Modes of `-v SRC:DST:MODE` without effect: z is for SELinux, consistent and the like for macOS.
MEANINGLESS = ("rw", "z", "Z", "consistent", "cached", "delegated", "volume-nocopy=false")
TMPFS_DEFAULTS = ("nosuid", "nodev", "noexec")
#: Words that take a flag of a tmpfs back, each with that flag.
TMPFS_UNDOING = {
    **{word: f"no{word}" for word in ("suid", "dev", "exec", "atime", "diratime")},
    **{f"no{word}": word for word in ("strictatime", "mand")},
    "async": "sync",
}
#: Taken and left out: they say what holds anyway, or are about binds of it.
TMPFS_NO_EFFECT = (
    *("defaults", "relatime", "norelatime", "mpol=default"),
    *("private", "rprivate", "unbindable", "runbindable"),
)
#: What a tmpfs is told by value, each with an example.
TMPFS_VALUES = {
    "size": "64m or 10%",
    "mode": "1777",
    "uid": "1000",
    "gid": "1000",
    "nr_inodes": "10k",
    "nr_blocks": "1024",
    "mpol": "interleave or bind:0-1",
}


def read_bind(text: str, path: str) -> MountPoint:
    """`/host:/in[:ro]`, `name:/in`, `/in`."""
    parts = text.split(":")
    if parts[2:] == [""]:  # programs join three parts, also without a mode
        parts.pop()
    if not 1 <= len(parts) <= 3 or not all(parts):
        raise SpecError(path, f"invalid volume specification: '{text[:120]}'")
    if len(parts) == 1:
        parts = ["", *parts]
    source, target = parts[0], parts[1]
    if not target.startswith("/"):
        raise SpecError(
            path,
            f"invalid volume specification: '{text[:120]}': the path in the container must be "
            "absolute",
        )
    is_path = source.startswith("/")
    point = MountPoint(
        kind=MountKind.BIND if is_path else MountKind.VOLUME,
        source=plain_path(source) if is_path else source,
        target=plain_path(target),
        make_source=is_path,
        asked=text,
    )
    for mode in parts[2].split(",") if len(parts) == 3 else ():
        if mode == "ro":
            point = replace(point, read_only=True)
        elif mode == "nocopy" and not is_path:
            point = replace(point, no_copy=True)
        elif mode in PROPAGATIONS and is_path:
            point = replace(point, propagation=mode)
        elif mode not in MEANINGLESS:
            raise SpecError(path, f"invalid mode: {mode[:40]} (in '{text[:80]}')")
    if not is_path and source.startswith((".", "~")):
        raise SpecError(path, f"{source!r} is neither an absolute path nor the name of a volume")
    return point


def read_mount(fields: Fields) -> MountPoint:
    """One of HostConfig.Mounts. Raises SpecError."""
    consistency, point = fields.text("Consistency"), read_point(fields)
    mode = point.mode and point.mode & 0o7777  # Docker's mount drops the flags of Go's FileMode
    return _with_plain_target(replace(point, consistency=consistency, mode=mode))


def _with_plain_target(point: MountPoint) -> MountPoint:
    plain = plain_path(point.target)
    return replace(point, target=plain, asked_target="" if plain == point.target else point.target)


def read_point(fields: Fields, usual: str = "") -> MountPoint:
    """A mount of a container or service, with its paths as they were written. Raises SpecError.

    *usual* is its type where none is given.
    """
    kind_text = fields.text("Type", usual).lower()
    if kind_text not in set(MountKind):
        reason = "is not supported; there are bind, volume and tmpfs, and for containers image"
        raise SpecError(fields.at("Type"), f"{kind_text!r} {reason}")
    kind = MountKind(kind_text)
    point = MountPoint(
        kind=kind,
        target=fields.text("Target"),
        source=fields.text("Source"),
        read_only=fields.flag("ReadOnly"),
        options=TMPFS_DEFAULTS if kind is MountKind.TMPFS else (),
        asked=BY_MOUNT,
    )
    point = _read_options(point, fields)
    fields.ignore("Consistency")
    fields.refuse("ClusterOptions", "cluster volumes are not supported")
    if not point.target.startswith("/"):
        raise SpecError(fields.at("Target"), f"{point.target[:80]!r} is not an absolute path")
    if kind is MountKind.BIND and not point.source.startswith("/"):
        raise SpecError(fields.at("Source"), f"{point.source[:80]!r} is not an absolute path")
    if kind is MountKind.TMPFS and point.source:
        raise SpecError(fields.at("Source"), "a tmpfs has none")
    if kind is MountKind.IMAGE and not point.source:
        raise SpecError(fields.at("Source"), "must name the image that is to be mounted")
    return point


def own_options(fields: Fields, kind: str) -> Fields:
    """Return the options of a mount of *kind*; refuse those of others, which would have no effect.

    Compose sends empty objects of the other kinds.
    """
    own = Fields({}, fields.at(f"{kind.capitalize()}Options"))
    for other in MountKind:
        options = fields.child(f"{other.capitalize()}Options")
        if options is None:
            continue
        if other == kind:
            own = options
        elif options.says_something():
            raise SpecError(options.path, f"does not go with a mount of type {kind}")
    return own


def _read_options(point: MountPoint, fields: Fields) -> MountPoint:
    options = own_options(fields, point.kind)
    match point.kind:
        case MountKind.BIND:
            point = _read_bind_options(point, options)
        case MountKind.VOLUME:
            point = _read_volume_options(point, options)
        case MountKind.TMPFS:
            point = _read_tmpfs_options(point, options)
        case MountKind.IMAGE:
            point = replace(point, subpath=read_subpath(options, point.kind))
    return point


def _read_bind_options(point: MountPoint, bind: Fields) -> MountPoint:
    propagation = bind.text("Propagation").lower()
    if propagation and propagation not in PROPAGATIONS:
        known = ", ".join(PROPAGATIONS)
        raise SpecError(bind.at("Propagation"), f"{propagation[:40]!r} is not one of {known}")
    writable_below = bind.flag("ReadOnlyNonRecursive")
    if bind.flag("ReadOnlyForceRecursive") and writable_below:  # alone it says what is so anyway
        raise SpecError(bind.at("ReadOnlyNonRecursive"), "contradicts ReadOnlyForceRecursive")
    return replace(
        point,
        propagation=propagation,
        recursive=not bind.flag("NonRecursive"),
        make_source=bind.flag("CreateMountpoint"),
        writable_below=writable_below,
    )


def _read_volume_options(point: MountPoint, volume: Fields) -> MountPoint:
    driver, options = read_driver(volume)
    return replace(
        point,
        subpath=read_subpath(volume, point.kind),
        no_copy=volume.flag("NoCopy"),
        labels=volume.text_map("Labels"),
        volume_options=options,
        driver=driver,
    )


def read_subpath(options: Fields, kind: MountKind) -> str:
    """The part of a volume or an image that is mounted; "" for all of it. Raises SpecError."""
    subpath = options.text("Subpath")
    if not is_subpath(subpath):
        reason = f"must be a relative path within the {kind}"
        raise SpecError(options.at("Subpath"), f"{subpath[:80]!r} {reason}")
    return plain_path(subpath) if subpath else ""


def read_driver(volume: Fields) -> tuple[str, dict[str, str]]:
    """DriverConfig of a volume: the driver's name, and its options. Raises SpecError."""
    config = volume.child("DriverConfig")
    if config is None:
        return "", {}
    name, options = config.text("Name"), config.text_map("Options")
    try:
        check_driver(name)
        read_options(options)
    except BadVolume as refused:
        raise SpecError(config.path, str(refused)) from None
    return name, options


def _read_tmpfs_options(point: MountPoint, tmpfs: Fields) -> MountPoint:
    size, mode = tmpfs.integer("SizeBytes", least=0), tmpfs.integer("Mode", least=0)
    point = replace(point, size_bytes=size, mode=mode or point.mode)
    for word in _read_pairs(tmpfs):
        point = _tmpfs_option(point, word, tmpfs.at("Options"))
    return point


def _read_pairs(tmpfs: Fields) -> list[str]:
    """Docker's `[["noexec"], ["uid", "5"]]` as the words of a mount's options."""
    entries = tmpfs.take("Options") or []
    good = isinstance(entries, list) and all(
        isinstance(entry, list)
        and 1 <= len(entry) <= 2
        and all(isinstance(word, str) for word in entry)
        for entry in entries
    )
    if not good:
        raise SpecError(tmpfs.at("Options"), 'must be a list such as [["noexec"], ["uid", "5"]]')
    return ["=".join(entry) for entry in entries]


def read_tmpfs(target: str, text: str) -> MountPoint:
    """`--tmpfs /run:size=64m,mode=755`."""
    path = f"HostConfig.Tmpfs.{target}"
    if not target.startswith("/"):
        raise SpecError(path, "is not an absolute path")
    point = MountPoint(
        kind=MountKind.TMPFS,
        target=target,
        options=TMPFS_DEFAULTS,
        asked=BY_TMPFS + text,
    )
    point = _with_plain_target(point)
    for word in filter(None, text.split(",")):
        if word in PROPAGATIONS:
            point = replace(point, propagation=word if word.endswith("shared") else "")
        else:
            point = _tmpfs_option(point, word, path)
    return point


def _tmpfs_option(point: MountPoint, word: str, path: str) -> MountPoint:
    key, _, value = word.partition("=")
    if key == "size" and not value.endswith("%"):
        try:
            return replace(point, size_bytes=parse_size(value))
        except ValueError as refused:
            raise SpecError(path, f"tmpfs option size: {refused}") from None
    if key == "mode" and re.fullmatch(r"0*[0-7]{1,4}", value):
        mode, others = int(value, 8), tuple(o for o in point.options if o != MODE_ZERO)
        return replace(point, mode=mode, options=others if mode else (*others, MODE_ZERO))
    if word in ("ro", "rw"):
        return replace(point, read_only=word == "ro")
    if word in (*TMPFS_DEFAULTS, *TMPFS_FLAGS) or re.fullmatch(TMPFS_DATA, word):
        return replace(point, options=tuple(dict.fromkeys((*point.options, word))))
    if word in TMPFS_UNDOING:
        return replace(point, options=tuple(o for o in point.options if o != TMPFS_UNDOING[word]))
    if word in TMPFS_NO_EFFECT:
        return point
    if key in TMPFS_VALUES:
        raise SpecError(
            path, f"{value[:40]!r} is not a {key}; write for example {TMPFS_VALUES[key]}"
        )
    known = ", ".join((*TMPFS_VALUES, *TMPFS_FLAGS, "ro", "exec", "dev"))
    raise SpecError(path, f"{word[:40]!r} is not supported; there are {known} and suid")


# Back to Docker's JSON.


def write_points(mounts: Iterable[MountPoint], volumes: str) -> list[dict[str, Any]]:
    """What `inspect` shows at Mounts; *volumes* is the directory of the named ones.

    By target: Docker's client sends them in another order each time.
    """
    shown = []
    for point in sorted(mounts, key=lambda mount: mount.target):
        if point.kind is MountKind.TMPFS and point.asked != BY_MOUNT:
            continue  # Docker shows those of --tmpfs in HostConfig only
        entry: dict[str, Any] = {"Type": str(point.kind)}
        if point.kind is MountKind.VOLUME:
            entry |= {
                "Name": point.source,
                "Source": f"{volumes}/{point.source}/_data",
                "Destination": point.target,
                "Driver": "local",
            }
        elif point.kind is MountKind.IMAGE:
            entry |= {"Name": point.source, "Source": point.image, "Destination": point.target}
        else:
            source = point.source and plain_path(point.source)
            entry |= {"Source": source, "Destination": point.target}
        private = "rprivate" if point.kind is MountKind.BIND else ""
        propagation = point.propagation_beside(volumes) or private
        writable = not point.read_only and point.kind is not MountKind.IMAGE
        entry |= {"Mode": _mode_of(point), "RW": writable, "Propagation": propagation}
        shown.append(entry)
    return shown


def _mode_of(point: MountPoint) -> str:
    """The last part of its `-v`, as in Docker: whether it can be written to is said by RW."""
    if given := point.asked.split(":")[2:]:
        return given[0]
    if point.read_only and point.asked in ("", BY_OTHERS):  # its `-v` is not known
        return "ro"
    of_image = point.anonymous and point.asked != BY_MOUNT  # or of `-v /data`
    return "z" if point.kind is MountKind.VOLUME and not of_image else ""


def write_binds(mounts: Iterable[MountPoint]) -> list[str] | None:
    """HostConfig.Binds: what `-v` says, as it was written, for clients compare the two."""
    binds = []
    for point in mounts:
        if point.asked and point.kind is not MountKind.TMPFS:
            binds += [] if point.asked in (BY_MOUNT, BY_OTHERS) else [point.asked]
            continue
        if point.kind is MountKind.TMPFS or point.anonymous:
            continue
        modes = (["ro"] if point.read_only else []) + (["nocopy"] if point.no_copy else [])
        modes += [point.propagation] if point.propagation else []
        text = f"{point.source}:{point.target}"
        binds.append(f"{text}:{','.join(modes)}" if modes else text)
    return binds or None


def write_mounts(mounts: Iterable[MountPoint]) -> list[dict[str, Any]] | None:
    """HostConfig.Mounts: what `--mount` says."""
    shown = [write_mount(point) for point in mounts if point.asked == BY_MOUNT]
    return shown or None


def write_mount(point: MountPoint) -> dict[str, Any]:
    """The opposite of read_point."""
    driver = without_empty({"Name": point.driver, "Options": masked(point.volume_options)})
    bind = {
        "Propagation": point.propagation,
        "NonRecursive": not point.recursive,
        "CreateMountpoint": point.make_source,
        "ReadOnlyNonRecursive": point.writable_below,
    }
    volume = {
        "NoCopy": point.no_copy,
        "Labels": dict(point.labels),
        "Subpath": point.subpath,
        "DriverConfig": driver,
    }
    words = [word for word in point.options if word not in TMPFS_DEFAULTS]
    words += [word.removeprefix("no") for word in TMPFS_DEFAULTS if word not in point.options]
    tmpfs = {
        "SizeBytes": point.size_bytes,
        "Mode": point.mode,
        "Options": [word.split("=", 1) for word in words],
    }
    image: dict[str, Any] = {"Subpath": point.subpath}
    options = {
        MountKind.BIND: bind,
        MountKind.VOLUME: volume,
        MountKind.TMPFS: tmpfs,
        MountKind.IMAGE: image,
    }[point.kind]
    return {
        "Type": str(point.kind),
        "Target": point.asked_target or point.target,
        **without_empty(
            {
                "Consistency": point.consistency,
                "Source": "" if point.anonymous else point.source,
                "ReadOnly": point.read_only,
                f"{point.kind.capitalize()}Options": without_empty(options),
            }
        ),
    }


def write_tmpfs(mounts: Iterable[MountPoint]) -> dict[str, str] | None:
    found = {}
    for point in mounts:
        if point.asked.startswith(BY_TMPFS):
            found[point.asked_target or point.target] = point.asked.removeprefix(BY_TMPFS)
        elif point.kind is MountKind.TMPFS and not point.asked:
            words = [*point.options]
            words += [f"size={point.size_bytes}"] if point.size_bytes else []
            words += [f"mode={point.mode:o}"] if point.mode else []
            found[point.asked_target or point.target] = ",".join(words)
    return found or None
