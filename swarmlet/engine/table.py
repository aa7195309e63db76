"""The table of this host's containers, which finds them by id or name and knows what they use."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeAlias

import trio

from swarmlet.engine.container import Container
from swarmlet.engine.errors import Invalid, NoSuch
from swarmlet.engine.records import ContainerRecord, MountKind
from swarmlet.engine.taskids import task_of
from swarmlet.engine.volumes.store import Volumes
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.prefixes import ByPrefix
from swarmlet.util.waiting import Notifier

logger = logging.getLogger(__name__)


class Table(ByPrefix[Container]):
    """A call about one container looks at no other: clients make one for each of hundreds."""

    def __init__(self, containers: Iterable[Container] = ()) -> None:
        super().__init__()
        self.added = 0  # how many containers were ever put in
        # Both may have ids that are gone, until they are made again.
        self._ids: dict[str, str] = {}  # by name
        self._sharing: list[str] = []
        for container in containers:
            self[container.id] = container

    def __setitem__(self, id_: str, container: Container) -> None:
        is_stale = len(self._ids) + len(self._sharing) > 4 * len(self)
        super().__setitem__(id_, container)
        self.added += 1
        if is_stale:
            self._ids, self._sharing = {}, []
        for key, one in self.items() if is_stale else [(id_, container)]:
            self._ids[one.name] = key
            if one.record.config.partners:
                self._sharing.append(key)

    def rename(self, container: Container, name: str) -> None:
        self._ids.pop(container.name, None)
        container.record = container.record.changed(name=name)
        self._ids[name] = container.id

    def records(self) -> list[ContainerRecord]:
        return [container.record for container in self.values()]

    def named(self, name: str) -> Container | None:
        return self.get(self._ids.get(name, ""))

    def sharing(self) -> list[Container]:
        """Those that are to be in a namespace of another one."""
        return [self[id_] for id_ in self._sharing if id_ in self]

    def find(self, reference: str) -> Container:
        """By id, by name, by the beginning of the id. Raises NoSuch, Invalid."""
        container = self.get(reference) or self.named(reference.removeprefix("/"))
        if container is not None:
            return container
        found = self.beginning_with(reference) if reference else []
        if len(found) > 1:
            raise Invalid(f"container {reference} is ambiguous: {len(found)} ids begin so")
        if not found:
            raise NoSuch("container", reference)
        return self[found[0]]

    def leads_to(self, first: str, last: str) -> bool:
        """Whether the container *first* is *last*, or shares a namespace of it, also indirectly."""
        seen, further = set(), [first]
        while further:
            if (id_ := further.pop()) not in seen and id_ in self:
                seen.add(id_)
                further += self[id_].record.config.partners.values()
        return last in seen

    def owner_of(self, container: Container) -> Container | None:
        """The container whose network it shares, also indirectly; None if it has its own."""
        owner = None
        while id_ := (owner or container).record.config.network_of:
            if (owner := self.get(id_)) is None:
                break  # it was removed
        return owner


class VolumeUsers:
    """The containers of volumes: those of *table*, whether they run or not, and those of tasks.

    A task that waits for its container stands in for it. A container keeps the volumes that it was
    made with, so all are looked at again only when one has come: not for each volume of a prune.
    """

    def __init__(self, table: Table, supervisor: Supervisor, volumes: Volumes) -> None:
        self._table = table
        self._supervisor = supervisor
        self._volumes = volumes
        self._known: dict[str, list[str]] = {}  # by volume; some may be gone since
        self._known_at = (-1, -1)

    def all(self) -> dict[str, list[str]]:
        """Those of each volume that is in use, by its name."""
        claims: dict[str, list[str]] = {}
        for task, names in self._volumes.claims.items():
            for name in names:
                claims.setdefault(name, []).append(task)
        found = {
            name: self._with_claims(name, claims.get(name, ()))
            for name in {**self._containers(), **claims}
        }
        return {name: users for name, users in found.items() if users}

    def of(self, name: str, *, besides: str = "") -> list[str]:
        """Those of one volume. The container *besides* of the table does not count."""
        claims = [task for task, names in self._volumes.claims.items() if name in names]
        users = self._with_claims(name, claims)
        return [id_ for id_ in users if id_ != besides or id_ not in self._table]

    def keepers(self, name: str) -> list[str]:
        """Those of one volume that may still read it: the container of a task runs only once."""
        state_of = self._supervisor.state_of
        return [
            id_
            for id_ in self._containers().get(name, ())
            if id_ in self._table or ((state := state_of(id_)) and state.status.alive)
        ]

    def _with_claims(self, name: str, claims: Iterable[str]) -> list[str]:
        state_of = self._supervisor.state_of  # no mounts once only its log is kept
        ids = [
            id_
            for id_ in self._containers().get(name, ())
            if id_ in self._table or ((state := state_of(id_)) and state.spec.mounts)
        ]
        made = set(map(task_of, ids))
        return [*ids, *(task for task in claims if task not in made)]

    def _containers(self) -> dict[str, list[str]]:
        now = self._table.added, self._supervisor.table.added
        if now != self._known_at:
            states = self._supervisor.containers.values()
            self._known = _by_volume(self._table, states, self._volumes.folder)
            self._known_at = now
        return self._known


def _by_volume(
    table: Table, states: Iterable[ContainerState], folder: Path
) -> dict[str, list[str]]:
    used: dict[str, list[str]] = {}
    for container in table.values():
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


# Records that the disk has refused are written once it has room.
#
# A full disk must not keep a user from stopping the container that filled it. But the daemon's next
# start goes by the records, and would bring that container back. This is for when no spare file is
# left (files/spares.py), or the disk refuses for another reason.


#: Seconds between two tries. Few: a user who has made room may restart the host next.
RETRY = 2.0

#: Writes something as it is at that moment. Raises OSError, or WouldBlock while that is busy.
Store: TypeAlias = Callable[[], Awaitable[None]]


class Unstored:
    """*write* raises OSError."""

    def __init__(self, table: Table, write: Callable[[ContainerRecord], Awaitable[None]]) -> None:
        self._table = table
        self._write = write
        self._waiting: dict[str, Store] = {}
        self._added = Notifier()

    def add(self, id_: str, store: Store | None = None) -> None:
        """Note the container *id_*, or by that name something else, which *store* writes."""
        self._waiting[id_] = store or partial(self._store, id_)
        self._added.ring()

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            if not self._waiting:
                await self._added.wait()
            await trio.sleep(RETRY)
            for id_, store in list(self._waiting.items()):
                # One that is busy, as with a start that hangs, must not hold up the others.
                with suppress(OSError, trio.WouldBlock):
                    await store()
                    del self._waiting[id_]

    async def _store(self, id_: str) -> None:
        if (container := self._table.get(id_)) is None:
            return
        container.lock.acquire_nowait()
        try:
            await self._write(container.record)
        finally:
            container.lock.release()
        logger.info("local container stored again id=%s", id_)
