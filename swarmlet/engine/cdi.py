"""Devices as their vendors describe them, in files of the Container Device Interface. Pure.

`nvidia.com/gpu=0` is the device 0 of the kind nvidia.com/gpu: nodes of /dev, libraries of the
driver, and variables. Without the vendor, `gpu=0`, it is the host's first vendor of such devices.
`nvidia.com/gpu:2` are any two that no other task has.

Vendors' hooks are not run. What NVIDIA's do is done with mounts: a link to a library, and the name
by which programs look for one, are further mounts of its file. A device that needs an edit
that is not supported, such as netDevices, is refused when a container asks for it.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import pairwise

from swarmlet.engine.records import DeviceRequest
from swarmlet.fields.reader import Field
from swarmlet.model.devices import ALL, REQUEST, full_kind
from swarmlet.util.numerals import is_number
from swarmlet.util.records import dataclass

#: Of one host, as its leader hears of them.
NAMES_MAX = 500
#: Of a file or a device of it: builds get it without being allowed to, as BuildKit has it.
FOR_BUILDS = "org.mobyproject.buildkit.device.autoallow"
#: The supported fields of containerEdits, and of the entries of two of its lists.
EDIT_FIELDS = {"additionalGids", "deviceNodes", "env", "hooks", "mounts"}
ENTRY_FIELDS = {
    "deviceNodes": {
        *("fileMode", "gid", "hostPath", "major", "minor", "path", "permissions", "type", "uid")
    },
    "mounts": {"containerPath", "hostPath", "options", "type"},
}


@dataclass(frozen=True, slots=True)
class Ownership:
    """The owner and mode of the device node at *path*. None keeps that of the host's node."""

    path: str
    uid: int | None = None
    gid: int | None = None
    mode: int | None = None


@dataclass(frozen=True, slots=True)
class Mounted:
    source: str
    target: str
    options: tuple[str, ...] = ()
    is_tmpfs: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Edits:
    """What a container gets with a device."""

    nodes: tuple[DeviceRequest, ...] = ()
    mounts: tuple[Mounted, ...] = ()
    env: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    folders: tuple[str, ...] = ()  # of libraries, where programs are to look for them
    links: tuple[tuple[str, str], ...] = ()  # (path, what is meant)
    ownerships: tuple[Ownership, ...] = ()
    unsupported: tuple[str, ...] = ()  # the fields that ask for more than these
    for_builds: bool = False  # of a device: without `--allow`

    def __add__(self, other: Edits) -> Edits:
        """With what *other* has besides."""
        return Edits(
            nodes=_once((*self.nodes, *other.nodes)),
            mounts=_once((*self.mounts, *other.mounts)),
            env=_once((*self.env, *other.env)),
            groups=_once((*self.groups, *other.groups)),
            folders=_once((*self.folders, *other.folders)),
            links=_once((*self.links, *other.links)),
            ownerships=_once((*self.ownerships, *other.ownerships)),
            unsupported=_once((*self.unsupported, *other.unsupported)),
        )


def _once[T](found: Iterable[T]) -> tuple[T, ...]:
    return tuple(dict.fromkeys(found))


def read_document(document: object) -> tuple[str, dict[str, Edits]]:
    """The kind of a file, and its devices by name. Raises SpecError."""
    top = Field(document)
    kind = top["kind"].filled_text()
    if REQUEST.match(f"{kind}=x") is None or "/" not in kind:
        top["kind"].refuse("must be VENDOR/CLASS")
    shared = _read_edits(top["containerEdits"])
    every = top["annotations"][FOR_BUILDS].text("")
    found = {}
    for device in top["devices"].items():
        edits = _read_edits(device["containerEdits"]) + shared
        is_free = device["annotations"][FOR_BUILDS].text(every).lower() in ("1", "t", "true")
        found[device["name"].filled_text()] = replace(edits, for_builds=is_free)
    return kind, found


def _read_edits(edits: Field) -> Edits:
    nodes, ownerships = [], []
    for node in edits["deviceNodes"].items():
        path = node["path"].absolute_path()
        source = node["hostPath"].text("") or path
        nodes.append(DeviceRequest(source, path, node["permissions"].text("") or "rwm"))
        uid, gid, mode = (
            node[name].integer_or_none(least=0, most=2**32 - 1)
            for name in ("uid", "gid", "fileMode")
        )
        # Go's FileMode has the type of the file in its upper bits.
        ownerships.append(Ownership(path, uid, gid, mode and mode & 0o777))
    found = Edits(
        nodes=tuple(nodes),
        ownerships=tuple(ownerships),
        unsupported=tuple(_unsupported(edits)),
        mounts=tuple(_read_mount(one) for one in edits["mounts"].items() if _is_supported(one)),
        env=edits["env"].texts(),
        groups=tuple(str(gid.integer(least=0)) for gid in edits["additionalGids"].items()),
    )
    for hook in edits["hooks"].items():
        words = hook["args"].texts()
        pairs = list(pairwise(words))
        links = [value.partition("::") for flag, value in pairs if flag == "--link"]
        folders = tuple(value for flag, value in pairs if flag == "--folder")
        found += Edits(folders=folders, links=tuple((path, meant) for meant, _, path in links))
    return found


def _read_mount(mount: Field) -> Mounted:
    is_tmpfs = mount["type"].text("") == "tmpfs"
    source = "" if is_tmpfs else mount["hostPath"].absolute_path()
    return Mounted(
        source, mount["containerPath"].absolute_path(), mount["options"].texts(), is_tmpfs
    )


def _is_supported(mount: Field) -> bool:
    return mount["type"].text("") in ("", "bind", "rbind", "none", "tmpfs")


def _unsupported(edits: Field) -> Iterator[str]:
    """Yield the paths of the fields that have a value and cannot be honored."""
    parts = [(edits, EDIT_FIELDS)]
    parts += [(one, known) for key, known in ENTRY_FIELDS.items() for one in edits[key].items()]
    for part, known in parts:
        yield from (
            one.path for key, one in part.members().items() if one.value and key not in known
        )
    yield from (one["type"].path for one in edits["mounts"].items() if not _is_supported(one))


def with_libraries(edits: Edits, names: Mapping[str, str]) -> Edits:
    """Have each library under all the names by which it is looked for.

    *names* are those that the files of the host have in themselves, by path (cdifiles.py).
    """
    mounts = {one.target: one for one in edits.mounts}
    for one in edits.mounts:
        folder = posixpath.dirname(one.target)
        if folder in edits.folders and (name := names.get(one.source)):
            path = f"{folder}/{name}"
            mounts.setdefault(path, replace(one, target=path))
    for path, meant in edits.links:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), meant))
        if target in mounts:
            mounts.setdefault(path, replace(mounts[target], target=path))
    return replace(edits, mounts=tuple(mounts.values()))


class NoDevice(Exception):
    """The text says what is asked for, and what there is."""


@dataclass(frozen=True, slots=True)
class Registry:
    """The devices of a host by kind and name. *faults*: files that cannot be read, and why."""

    kinds: Mapping[str, Mapping[str, Edits]] = frozendict()
    faults: Mapping[str, str] = frozendict()

    @property
    def names(self) -> tuple[str, ...]:
        """All that may be asked for, and how many there are of each kind."""
        return tuple(
            text
            for kind, devices in self.kinds.items()
            for text in (
                f"{kind}:{len(self.singles(kind))}",
                *(f"{kind}={name}" for name in devices),
            )
        )[:NAMES_MAX]

    def singles(self, kind: str) -> list[str]:
        """Each device of *kind* by one of its names: files have them by number and by UUID."""
        found: dict[object, str] = {}
        for name, edits in self.kinds[kind].items():
            if name != ALL:
                found.setdefault(edits.nodes or name, name)
        return list(found.values())

    def choose(
        self,
        request: str,
        taken: Collection[str] = (),
        rank: Callable[[str, Edits], int] = lambda *_: 0,
        reserved: Collection[str] = (),
    ) -> Iterator[tuple[str, Edits]]:
        """The devices that *request* means, by full names. Raises NoDevice.

        Where any will do, those of the lowest *rank* are chosen. Those that are *reserved* are
        given only to a request that names them: not for a count, nor as a part of `all`.
        """
        match = REQUEST.match(request)
        kind = full_kind(match["kind"], self.kinds) if match is not None else ""
        if match is None or kind not in self.kinds:
            there = ", ".join(self.kinds) or "none; vendors' tools write them to /etc/cdi"
            broken = "".join(f"; {path} cannot be read: {why}" for path, why in self.faults.items())
            raise NoDevice(
                f"could not select device driver for {request}: this host has no such kind of "
                f"device; there are {there}{broken}"
            )
        devices, singles = self.kinds[kind], self.singles(kind)
        open_ = [name for name in singles if f"{kind}={name}" not in reserved]
        if match["count"]:
            free = [name for name in open_ if f"{kind}={name}" not in taken]
            free.sort(key=lambda name: rank(f"{kind}={name}", devices[name]))
            wanted = free[: int(match["count"])]
            if len(wanted) < int(match["count"]):
                raise NoDevice(f"{request}: {len(free)} of {len(singles)} are free on this host")
        elif match["name"] == ALL and len(open_) < len(singles):
            if not (wanted := open_):
                raise NoDevice(f"{request}: tasks have reserved all of them on this host")
        elif match["name"] in devices:
            wanted = [match["name"]]
        elif match["name"] == ALL:
            wanted = singles
        elif is_number(match["name"]) and int(match["name"]) < len(singles):
            wanted = [singles[int(match["name"])]]
        else:
            raise NoDevice(
                f"{request}: this host has {', '.join(f'{kind}={one}' for one in devices)}"
            )
        for name in wanted:
            if fields := ", ".join(devices[name].unsupported):
                raise NoDevice(f"{kind}={name}: its CDI file needs what is not supported: {fields}")
        return ((f"{kind}={name}", devices[name]) for name in wanted)
