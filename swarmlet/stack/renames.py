"""Finds services that a file has renamed, which must not run beside their old selves. Pure.

The swarm sees one service that is new, and one of the stack that the file no longer has. If both
write to one volume, two databases would run on the same files.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.api.convert.service import read_service_spec
from swarmlet.model import Mount, MountType, Replicated, ServiceSpec
from swarmlet.model.localvolumes import is_of_one_node, is_system_path, shares_volumes
from swarmlet.model.replicatedvolumes import asks_for_copies
from swarmlet.stack.compose.translate import Stack
from swarmlet.stack.plan import Present, named
from swarmlet.util.records import dataclass


@dataclass(frozen=True)
class Predecessor:
    name: str
    volume: str  # or directory, that it and the new service write to
    #: Whether it looks like the same service, and not like one of another file of the stack.
    is_alike: bool


def predecessors(stack: Stack, name: str, present: Present) -> Iterator[Predecessor]:
    """Yield the services that the file no longer has, and that write where the new one will."""
    rows = present.of_stack("service", stack.name)
    gone = sorted(rows.keys() - stack.services.keys() - set(stack.inactive))
    if not gone:
        return
    new = _read(stack.services[name], present)
    written = {mount.source: mount.target for mount in _written(new)}
    for old in (_read(rows[other]["Spec"], present) for other in gone if written):
        shared = [mount for mount in _written(old) if mount.source in written]
        same = [mount for mount in shared if mount.target == written[mount.source]]
        # Manifests are often applied a few at a time, and many programs mount the same directory.
        needs_more = stack.objects or all(mount.type is MountType.BIND for mount in same)
        is_alike = bool(same) and (not needs_more or _program(old) == _program(new))
        if shared:
            yield Predecessor(old.name, (same or shared)[0].source, is_alike)


def _read(spec: Mapping[str, Any], present: Present) -> ServiceSpec:
    return read_service_spec(named(dict(spec), present))


def _program(spec: ServiceSpec) -> object:
    container = spec.task.container
    repository = container.image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    return repository, container.command, container.args


def _written(spec: ServiceSpec) -> Iterator[Mount]:
    """The mounts of local or replicated data that it writes to for as long as it exists."""
    if spec.is_job or spec.mode == Replicated(0) or shares_volumes(spec.labels):
        return
    for mount in (one for container in spec.task.containers for one in container.mounts):
        options, source = mount.driver_options, mount.source
        is_own = any(word in source for word in (".Service.", ".Task.ID", ".Task.Name"))
        is_volume = mount.type is MountType.VOLUME
        is_data = (
            is_of_one_node(options) or asks_for_copies(options)
            if is_volume
            else not is_system_path(source)
        )
        if source and is_data and not (mount.read_only or is_own):
            yield mount


def refusal_text(name: str, old: Predecessor) -> str:
    return (
        f"service {name} would write to {old.volume} beside service {old.name}, which the file no "
        f"longer has. If it was renamed, add --prune, or run `swarmlet service rm {old.name}` "
        "first. If both are meant to run, give one `x-swarmlet: {share_volumes: true}`"
    )
