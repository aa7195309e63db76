"""The containers of this host by their ids: finding what a user names, and what is in use."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from swarmlet.agent.standalone.container import Container
from swarmlet.agent.standalone.errors import Invalid, NoSuch
from swarmlet.agent.standalone.records import ContainerRecord, MountKind
from swarmlet.runtime.state import ContainerState


class Table(dict[str, Container]):
    def records(self) -> list[ContainerRecord]:
        return [container.record for container in self.values()]

    def find(self, reference: str) -> Container:
        """By id, by name, by the beginning of the id. Raises NoSuch, Invalid."""
        if (container := self.get(reference)) is not None:
            return container
        name = reference.removeprefix("/")
        for container in self.values():
            if container.name == name:
                return container
        found = [c for id_, c in self.items() if reference and id_.startswith(reference)]
        if len(found) > 1:
            raise Invalid(f"container {reference} is ambiguous: {len(found)} ids begin so")
        if not found:
            raise NoSuch("container", reference)
        return found[0]

    def owner_of(self, container: Container) -> Container | None:
        """The container whose network it shares, also indirectly; None if it has its own."""
        owner = None
        while id_ := (owner or container).record.config.network_of:
            if (owner := self.get(id_)) is None:
                break  # it was removed
        return owner


def volumes_in_use(
    table: Table, states: Iterable[ContainerState], folder: Path, besides: str
) -> dict[str, list[str]]:
    """Containers of each volume in *folder*, by its name: those of *table*, whether they run or
    not, and of tasks, which *states* has as well. The container *besides* does not count."""
    used: dict[str, list[str]] = {}
    for container in list(table.values()):
        if container.id != besides:
            for point in container.record.config.mounts:
                if point.kind is MountKind.VOLUME:
                    used.setdefault(point.source, []).append(container.id)
    for state in states:
        if state.id not in table:
            for mount in state.spec.mounts:
                if mount.type == "volume" and mount.source.startswith(f"{folder}/"):
                    name = mount.source.removeprefix(f"{folder}/").partition("/")[0]
                    used.setdefault(name, []).append(state.id)
    return used
