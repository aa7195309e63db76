"""A leader over a World's state, with the real store and a log that nobody else has."""

from __future__ import annotations

import os
from pathlib import Path

import trio

from raft.machine import Committed, Dropped
from swarmlet.cluster.store import Store
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.observations import Observations
from swarmlet.model import NodeId
from swarmlet.util.boundary import Boundary
from tests.manager.world import TERM, World

#: Contains as any other, and remembers nothing beyond the process.
NO_FILES = Boundary(Path(os.devnull))


class LogOfOne:
    """Commits at once: what Raft does when nobody else votes."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.is_full = False

    async def propose(
        self,
        command: bytes,
        *,
        timeout: float,  # noqa: ASYNC109
    ) -> Committed | Dropped:
        await trio.lowlevel.checkpoint()
        if self.is_full:
            return Dropped("the disk is full")
        index = self._store.state.index + 1
        return Committed(index, 0, 1, self._store.apply(index, 0, 1, command))


def lead(world: World, boundary: Boundary = NO_FILES) -> Leadership:
    """Lead in *world* as it is now; it does not see what is written then."""
    store = Store()
    store._state = world.state
    store.attach(LogOfOne(store))
    return Leadership(
        store,
        Observations(),
        own=NodeId("n2"),
        term=TERM,
        rng=world.rng,
        boundary=boundary,
        wall=lambda: world.now,
    )
