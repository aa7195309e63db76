"""Reads the options of a replicated volume: `copies`, `size` and `failover`. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from swarmlet.docker.units import parse_size
from swarmlet.fields.errors import SpecError
from swarmlet.model import MountType, ReplicatedVolume, ServiceSpec
from swarmlet.model.replicatedvolumes import (
    MANUAL,
    asks_for_copies,
    check_copies,
    check_size,
    is_resolvable,
    whole_mib,
)
from swarmlet.util.numerals import is_number

OPTIONS = ("copies", "size", "failover")


def read_replication(options: Mapping[str, str]) -> ReplicatedVolume | None:
    """Return a record with what *options* ask for; None for a plain volume. Raises SpecError."""
    if not asks_for_copies(options):
        return None
    for name in options:
        if name not in OPTIONS:
            raise SpecError(f"volume option {name[:40]}", "does not go with copies")
    if "size" not in options:
        raise SpecError("volume option size", "a replicated volume needs one, such as size=10g")
    return ReplicatedVolume(
        id="",
        copies=read_copies(options["copies"]),
        size=read_size(options["size"]),
        manual_failover=read_failover(options.get("failover", "auto")),
    )


def read_copies(text: str) -> int:
    copies = int(text) if is_number(text) and len(text) < 5 else 0
    check_copies(copies, "volume option copies")
    return copies


def read_size(text: str) -> int:
    """Return the bytes, rounded up to whole MiB."""
    try:
        size = parse_size(text)
    except ValueError:
        size = 0
    check_size(size, "volume option size")
    return whole_mib(size)


def read_failover(text: str) -> bool:
    if text not in ("auto", MANUAL):
        raise SpecError("volume option failover", f"{text[:40]!r} is neither auto nor manual")
    return text == MANUAL


def check_service(spec: ServiceSpec) -> None:
    """Raise SpecError if *spec* asks for a replicated volume that cannot be created."""
    for container in spec.task.containers:
        for mount in container.mounts:
            is_replicated = mount.type is MountType.VOLUME and read_replication(
                mount.driver_options
            )
            if is_replicated and not is_resolvable(mount.source):
                raise SpecError(
                    f"volume at {mount.target}",
                    "a replicated volume needs a name that is the same on every node and for every "
                    "task of a replica; it may contain {{.Service.Name}} and {{.Task.Slot}}",
                )
