"""Replicated volumes: their options, and what a node reports about its copies. Pure.

The record that the managers agree on is objects.ReplicatedVolume. Reports are kept in the leader's
memory only, and each one replaces the node's previous report.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from swarmlet.fields.errors import SpecError
from swarmlet.model.objects import NodeId, ReplicatedVolume, Service
from swarmlet.model.specs import Mount, MountType, TaskTemplate
from swarmlet.util.records import dataclass

COPIES_MAX = 3
#: Replicated volumes in one swarm. Every node is sent the records of all of them.
VOLUMES_MAX = 500
MIB = 1 << 20
MANUAL = "manual"  # the value of the option `failover` that sets `manual_failover`
SIZE_MIN, SIZE_MAX = 32 * MIB, 8 << 40

#: The templates in a volume's name that the leader can fill in before it places a task.
_FIELD = re.compile(r"\{\{\s*\.(Service\.(?:Name|ID)|Task\.(?:Slot|Ordinal))\s*\}\}")
NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}")


def asks_for_copies(options: Mapping[str, str]) -> bool:
    """Whether these options of the `local` driver describe a replicated volume."""
    return "copies" in options


def check_copies(copies: int, path: str) -> None:
    if not 1 <= copies <= COPIES_MAX:
        raise SpecError(path, f"must be a number from 1 to {COPIES_MAX}")


def check_size(size: int, path: str) -> None:
    if not SIZE_MIN <= size <= SIZE_MAX:
        raise SpecError(path, "must be a size from 32m to 8t, such as 10g")


def whole_mib(size: int) -> int:
    return -(-size // MIB) * MIB


def write_size(size: int) -> str:
    units = (("t", 40), ("g", 30), ("m", 20))
    return next((f"{size >> n}{unit}" for unit, n in units if size % (1 << n) == 0), str(size))


def write_options(volume: ReplicatedVolume) -> dict[str, str]:
    options = {"copies": str(volume.copies), "size": write_size(volume.size)}
    return options | ({"failover": MANUAL} if volume.manual_failover else {})


def named_mounts(template: TaskTemplate) -> Iterator[Mount]:
    for container in template.containers:
        yield from (one for one in container.mounts if one.type is MountType.VOLUME and one.source)


def is_resolvable(source: str) -> bool:
    """Whether *source* gives a valid name that depends on nothing but the service and the slot."""
    return NAME.fullmatch(_FIELD.sub("1", source)) is not None


def has_slot(source: str) -> bool:
    return any(field.startswith("Task") for field in _FIELD.findall(source))


def volume_name(source: str, service: Service, slot: int) -> str:
    """Return the volume that *source* means in *slot*; "" if only the task's node can tell."""
    if "{{" not in source:
        return source
    values = {"Service.Name": service.spec.name, "Service.ID": service.id}
    if slot:
        values |= {"Task.Slot": str(slot), "Task.Ordinal": str(slot - 1)}
    name = _FIELD.sub(lambda found: values.get(found[1], found[0]), source)
    return name if NAME.fullmatch(name) else ""


def slot_of(source: str, service: Service, name: str) -> int:
    """Return the first slot in which *source* means the volume *name*; 0 if there is none."""
    start = next((one for one in _FIELD.finditer(source) if one[1].startswith("Task")), None)
    if start is None:
        return int(volume_name(source, service, 0) == name)
    prefix = volume_name(source[: start.start()], service, 0)
    digits = re.match(r"[0-9]{1,9}", name.removeprefix(prefix))
    numbers = (int(digits[0][:n]) for n in range(1, len(digits[0]) + 1)) if digits else ()
    slots = (slot for number in numbers for slot in (number, number + 1))
    return next((slot for slot in slots if volume_name(source, service, slot) == name), 0)


def is_name_of(source: str, service: Service, name: str) -> bool:
    return slot_of(source, service, name) > 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Proposal:
    """A change of a volume's record that its writer asks for.

    The leader applies it only if the record still has this *epoch* and *revision*, and then raises
    the revision, even if nothing else changes. There is no reply: a proposal is settled once the
    node sees a higher revision. Until then it may still be applied, also after it was withdrawn.
    """

    epoch: int
    revision: int
    in_sync: tuple[NodeId, ...] | None = None  # the new set, with the writer; None keeps it
    formatted: bool = False  # the file system was created and flushed
    #: The writer has unmounted and flushed the volume, so that `next_writer` can take over.
    released: bool = False
    generation: tuple[int, int, int] | None = None  # that all copies in sync have reached


@dataclass(frozen=True, slots=True, kw_only=True)
class FileSystemReport:
    """What the writer finds in the mounted file system."""

    size: int = 0  # of the volume that it fills; 0 until that is known
    space_percent: int = 0  # used, of what files can have
    inode_percent: int = 0
    #: The size to which it could not grow, and why not.
    failed_size: int = 0
    growth_error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyReport:
    """The state of one copy on a node's disk, or of one that should be there."""

    volume: str  # the record's id
    epoch: int = 0  # the highest that the copy has seen
    #: Why the copy cannot be used: it is missing or damaged, its disk is full, and so on.
    error: str = ""
    #: The rest is reported by the writer only.
    proposal: Proposal | None = None
    in_use: bool = False  # by a container, a backup or a restore
    used_bytes: int | None = None  # of the file system, while it is mounted
    progress: Mapping[NodeId, int] = frozendict()  # per cent, of the copies that are catching up
    #: By every node: the copy was opened, and is neither new nor half built. It may be stale.
    is_whole: bool = False
    #: It has begun to catch up and has not finished, so it mixes old and new blocks.
    is_inconsistent: bool = False
    #: It lacks writes that it once had: its disk was restored from an older image.
    is_outdated: bool = False
    damaged_blocks: int = 0  # that cannot be read now
    repaired_blocks: int = 0  # that were found damaged lately, and are sound again
    file_system: FileSystemReport | None = None  # by the writer, while it is mounted
    is_mounted: bool = False
    has_containers: bool = False  # standalone ones that name it, whether they run or not
    #: By every node: it cannot mount the volume, because it has a plain one of the same name.
    is_name_taken: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Leftover:
    """A copy whose volume the swarm has no record of: it is from before a `leave`, or a restore."""

    volume: str  # the id that it had
    name: str  # on its node; it has a suffix if a volume of the swarm has the original one
    original_name: str
    size: int = 0
    is_whole: bool = False
    #: These three say which of several copies is the newest.
    epoch: int = 0
    generation: int = 0
    written_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageReport:
    """All that a node has to say about replicated volumes. Without one it gets no copy."""

    copies: tuple[CopyReport, ...] = ()
    free_bytes: int = 0  # for new copies, after what the existing ones have reserved
    unable: str = ""  # why it cannot hold copies at all, such as "no /dev/fuse"
    #: The copies that forced promotions have displaced: each directory, with its volume's id.
    displaced: Mapping[str, str] = frozendict()
    leftovers: tuple[Leftover, ...] = ()
