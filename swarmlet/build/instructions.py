"""What the instructions mean that begin a stage or make a layer.

Pure. The others alter the configuration alone (images/changes).
"""

from __future__ import annotations

import csv
import enum
import re
from collections.abc import Collection, Iterator
from dataclasses import replace

from swarmlet.build.errors import DockerfileError
from swarmlet.build.modes import is_mode
from swarmlet.build.parser import Flag, Heredoc, Instruction
from swarmlet.docker.units import parse_size
from swarmlet.images.changes import json_list
from swarmlet.images.errors import BadChange
from swarmlet.images.shellwords import Words
from swarmlet.model.devices import ALL, REQUEST
from swarmlet.util.records import dataclass

_STAGE_NAME = re.compile(r"[a-z][a-z0-9-_.]*")


class MountKind(enum.StrEnum):
    BIND = "bind"
    CACHE = "cache"
    SECRET = "secret"
    SSH = "ssh"
    TMPFS = "tmpfs"


@dataclass(frozen=True, slots=True, kw_only=True)
class Mount:
    """`RUN --mount`. *origin* is a stage or an image; "" is the context."""

    kind: MountKind = MountKind.BIND
    target: str = ""
    source: str = ""
    origin: str = ""
    read_only: bool = False
    id: str = ""
    variable: str = ""  # of a secret that is one
    required: bool = False
    sharing: str = "shared"
    mode: int | None = None
    uid: int = 0
    gid: int = 0
    size: int = 0


@dataclass(frozen=True, slots=True)
class Device:
    """`RUN --device`: VENDOR/CLASS=NAME, as the host's vendors call it."""

    name: str
    required: bool = False


@dataclass(frozen=True, slots=True)
class From:
    image: str
    name: str
    platform: str
    source: Instruction


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """*command* is the exec form; None: *line* is for the shell, or is a script with its own #!."""

    command: tuple[str, ...] | None
    line: str
    is_script: bool = False
    mounts: tuple[Mount, ...] = ()
    devices: tuple[Device, ...] = ()
    network: str = "default"
    security: str = "sandbox"
    source: Instruction


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """COPY and ADD. *origin* is a stage or an image; "" is the context."""

    sources: tuple[str, ...]
    target: str
    has_empty_source: bool = False  # as of a variable that is not set; it means all, as with Docker
    heredocs: tuple[Heredoc, ...] = ()
    is_add: bool = False
    origin: str = ""
    owner: str = ""
    mode: str = ""
    link: bool = False
    parents: bool = False
    exclude: tuple[str, ...] = ()
    checksum: str = ""
    keep_git_dir: bool = False
    unpack: bool | None = None
    source: Instruction


COPY_FLAGS = frozenset({"from", "chown", "chmod", "link", "parents", "exclude"})
ADD_FLAGS = frozenset({"chown", "chmod", "link", "exclude", "checksum", "keep-git-dir", "unpack"})
RUN_FLAGS = frozenset({"device", "mount", "network", "security"})
RUN_LISTS = frozenset({"device", "mount"})


def read_from(instruction: Instruction) -> From:
    """Raises DockerfileError."""
    flags = _flags(instruction, {"platform"})
    match instruction.rest.split():
        case [image]:
            return From(image, "", flags.get("platform", ""), instruction)
        case [image, word, name] if word.lower() == "as":
            name = name.lower()
            if not _STAGE_NAME.fullmatch(name):
                raise instruction.fail(
                    f"invalid name for build stage: {name!r}, name can't start with a number or "
                    "contain symbols",
                    instruction.place_of(name),
                )
            return From(image, name, flags.get("platform", ""), instruction)
    raise instruction.fail("FROM requires either one or three arguments: FROM IMAGE [AS NAME]")


def read_run(instruction: Instruction, words: Words) -> Run:
    """Return the command, with the variables of *words* in its mounts. Raises DockerfileError."""
    flags = _flags(instruction, RUN_FLAGS, many=RUN_LISTS)
    mounts = tuple(
        _read_mount(instruction, flag.value, flag.place, words)
        for flag in instruction.flags
        if flag.name == "mount"
    )
    network, security = flags.get("network", "default"), flags.get("security", "sandbox")
    if network not in ("default", "none", "host"):
        raise instruction.fail(f"--network={network}: default, none and host are understood")
    if security not in ("sandbox", "insecure"):
        raise instruction.fail(f"--security={security}: sandbox and insecure are understood")
    if not instruction.rest:
        raise instruction.fail("RUN requires a command")
    line = _with_heredocs(instruction)
    return Run(
        command=json_list(instruction.rest),
        line=line,
        is_script=bool(instruction.heredocs) and line.startswith("#!"),
        mounts=mounts,
        devices=tuple(
            _read_device(instruction, flag) for flag in instruction.flags if flag.name == "device"
        ),
        network=network,
        security=security,
        source=instruction,
    )


def _with_heredocs(instruction: Instruction) -> str:
    """The line for the shell. A heredoc alone is the script itself."""
    heredocs = instruction.heredocs
    if len(heredocs) == 1 and re.fullmatch(r"<<-?\S+", instruction.rest):
        return heredocs[0].content
    ends = "".join(f"\n{heredoc.content}{heredoc.name}" for heredoc in heredocs)
    # Tabs are gone already where <<- asked for that, so the shell finds the end with both forms.
    return instruction.rest + ends


def _read_mount(instruction: Instruction, text: str, place: tuple[int, int], words: Words) -> Mount:
    def fail(why: str) -> DockerfileError:
        return instruction.fail(f"--mount={text}: {why}", place)

    mount = Mount()
    access = ""
    try:
        fields = next(csv.reader([text], strict=True), [])
    except csv.Error as error:
        raise fail(str(error)) from None
    for item in fields:
        key, equals, value = item.partition("=")
        key = key.strip().lower()
        if key != "from":
            value = _expanded(instruction, value, words, place)
        if key in ("type", "sharing"):
            value = value.lower()
        match key:
            case "type":
                if value not in list(MountKind):
                    raise fail(f"{value!r} is not bind, cache, secret, ssh or tmpfs")
                mount = replace(mount, kind=MountKind(value))
            case "target" | "dst" | "destination":
                mount = replace(mount, target=value)
            case "source" | "src":
                mount = replace(mount, source=value)
            case "from":
                mount = replace(mount, origin=value)
            case "id":
                mount = replace(mount, id=value)
            case "env":
                mount = replace(mount, variable=value)
            case "ro" | "readonly":
                access = "ro" if not equals or _truth(value) else "rw"
            case "rw" | "readwrite":
                access = "rw" if not equals or _truth(value) else "ro"
            case "required":
                mount = replace(mount, required=_truth(value) if equals else True)
            case "sharing" if value in ("shared", "private", "locked"):
                mount = replace(mount, sharing=value)
            case "mode" if re.fullmatch(r"[0-7]{1,5}", value):
                mount = replace(mount, mode=int(value, 8))
            case "uid" if value.isdecimal() and len(value) < 11:
                mount = replace(mount, uid=int(value))
            case "gid" if value.isdecimal() and len(value) < 11:
                mount = replace(mount, gid=int(value))
            case "size":
                try:
                    mount = replace(mount, size=parse_size(value))
                except ValueError as refused:
                    raise fail(f"size: {refused}") from None
            case "sharing" | "mode" | "uid" | "gid":
                raise fail(f"{key}={value} is invalid")
            case _:
                raise fail(f"{key!r} is not an option of a mount")
    if not mount.target and mount.kind not in (MountKind.SECRET, MountKind.SSH):
        mount = replace(mount, target=".")  # as with BuildKit
    if mount.variable and mount.kind is not MountKind.SECRET:
        raise fail("env= is for secrets")
    if mount.kind is MountKind.SECRET and not (mount.id or mount.source or mount.target):
        raise fail("a secret needs an id=")
    # What a bind writes is thrown away, and it may write only where that is asked for.
    read_only = access == "ro" or (access == "" and mount.kind is MountKind.BIND)
    return replace(mount, read_only=read_only)


def _read_device(instruction: Instruction, flag: Flag) -> Device:
    """`NAME`, `NAME,required` or `name=NAME,required=true`. A kind alone means its first device."""

    def fail(why: str) -> DockerfileError:
        return instruction.fail(f"--device={flag.value}: {why}", flag.place)

    device = Device("")
    for place, item in enumerate(flag.value.split(",")):
        key, equals, value = item.partition("=")
        if key == "required":
            device = replace(device, required=_truth(value) if equals else True)
        elif (key == "name" or place == 0) and not device.name:
            device = replace(device, name=value if key == "name" else item)
        else:
            raise fail(f"{item!r} is not an option of a device; required is one")
    kind, equals, name = device.name.partition("=")
    name = {"": "0", "*": ALL}.get(name, name) if not equals or name else ""
    device = replace(device, name=f"{kind}={name}")
    if "/" not in kind or not REQUEST.match(device.name):
        raise fail("it needs the name of a device, such as nvidia.com/gpu=0 or nvidia.com/gpu=all")
    return device


def _truth(text: str) -> bool:
    return text.lower() in ("1", "t", "true")


def read_copy(instruction: Instruction, words: Words) -> Copy:
    """Return what goes where, with the variables of *words* put in. Raises DockerfileError."""
    is_add = instruction.word == "ADD"
    flags = _flags(instruction, ADD_FLAGS if is_add else COPY_FLAGS, many={"exclude"})
    listed = json_list(instruction.rest)
    try:
        if listed is not None:
            paths = [words.whole(item) for item in listed]
        else:
            paths = list(words.split(instruction.rest))
        given = {key: words.whole(value) for key, value in flags.items() if key != "from"}
        exclude = tuple(
            words.whole(flag.value) for flag in instruction.flags if flag.name == "exclude"
        )
        heredocs = tuple(
            replace(item, content=words.content(item.content)) if item.expands else item
            for item in instruction.heredocs
        )
    except BadChange as error:
        raise instruction.fail(str(error)) from None
    inline = {f"<<{item.name}" for item in heredocs} | {f"<<-{item.name}" for item in heredocs}
    sources = tuple(path for path in paths[:-1] if path not in inline)
    if len(paths) < 2:
        raise instruction.fail(
            f"{instruction.word} requires at least two arguments: what, and where to"
        )
    mode = given.get("chmod", "")
    if mode and not is_mode(mode):
        raise instruction.fail(f"--chmod={mode} is not a mode such as 755 or u+x,go=r")
    # As in Docker: --chmod turns --link off, and names of owners need the image below.
    may_link = not mode and bool(re.fullmatch(r"[0-9:]*", given.get("chown", "")))
    return Copy(
        sources=tuple(path or "." for path in sources),
        has_empty_source="" in sources,
        target=paths[-1] or ".",
        heredocs=heredocs,
        is_add=is_add,
        origin=flags.get("from", ""),
        owner=given.get("chown", "").removesuffix(":"),  # `3000:` is `3000`
        mode=mode,
        link=may_link and _is_on(given, "link"),
        parents=_is_on(given, "parents"),
        exclude=exclude,
        checksum=given.get("checksum", ""),
        keep_git_dir=_is_on(given, "keep-git-dir"),
        unpack=_is_on(given, "unpack") if "unpack" in given else None,
        source=instruction,
    )


def _is_on(given: dict[str, str], name: str) -> bool:
    return name in given and given[name].lower() in ("", "1", "t", "true")


def origins_of(instruction: Instruction) -> Iterator[str]:
    """Yield the stages and images that RUN or COPY takes files from. Raises DockerfileError."""
    if instruction.word == "COPY":
        if origin := _flags(instruction, COPY_FLAGS, many={"exclude"}).get("from"):
            yield origin
    elif instruction.word == "RUN":
        _flags(instruction, RUN_FLAGS, many=RUN_LISTS)
        for flag in instruction.flags:
            if flag.name == "mount":
                yield from (
                    item.partition("=")[2]
                    for item in next(csv.reader([flag.value]), [])
                    if item.partition("=")[0].strip().lower() == "from"
                )


def _flags(
    instruction: Instruction, known: Collection[str], *, many: Collection[str] = ()
) -> dict[str, str]:
    found: dict[str, str] = {}
    for flag in instruction.flags:
        if flag.name not in known:
            names = ", ".join(f"--{name}" for name in sorted(known))
            raise instruction.fail(
                f"unknown flag: --{flag.name[:40]}; {instruction.word} has {names}", flag.place
            )
        if flag.name in found and flag.name not in many:
            raise instruction.fail(f"duplicate flag: --{flag.name}", flag.place)
        found[flag.name] = flag.value
    return found


def _expanded(instruction: Instruction, text: str, words: Words, place: tuple[int, int]) -> str:
    try:
        return words.whole(text)
    except BadChange as error:
        raise instruction.fail(str(error), place) from None
