"""Starts the scheduled backups that are this manager's to make (model/backups.py).

Each run is a process of its own (addons/backups), so nothing in it can end or block the daemon.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from swarmlet.cluster.store import Store
from swarmlet.manager import levels
from swarmlet.model import BackupSchedule, NodeId, Table, backups
from swarmlet.util.codec import pack
from swarmlet.util.modules import ModuleFailed, run_module
from swarmlet.util.waiting import Stopped, run_until

logger = logging.getLogger(__name__)

#: The longest sleep: the wall clock may be set, and the leader may change, without a write.
LOOK_SECONDS = 30.0


class BackupTimer:
    def __init__(
        self, store: Store, own: NodeId, leader: Callable[[], NodeId | None], socket: Path
    ) -> None:
        self._store = store
        self._own = own
        self._leader = leader
        self._socket = socket

    async def run(self) -> None:
        """Return when the swarm has no schedule any more."""
        while (state := self._store.state).rows(Table.BACKUP_SCHEDULE):
            schedule = self._own_schedule()
            wait = backups.seconds_until_due(schedule, time.time()) if schedule else LOOK_SECONDS
            if schedule is None or wait > 0:
                with trio.move_on_after(min(wait, LOOK_SECONDS)):
                    await self._store.wait_beyond(state.index)
                continue
            with suppress(Stopped):
                revoked = partial(self._wait_revoked, schedule)
                await run_until(partial(self._back_up, schedule), revoked)
            # If the run could not store its result, the next one must not follow at once.
            with trio.move_on_after(min(schedule.every, backups.RETRY_SECONDS)):
                while self._own_schedule() == schedule:
                    await self._store.wait_beyond(self._store.state.index)

    def _own_schedule(self) -> BackupSchedule | None:
        state = self._store.state
        found: BackupSchedule | None = state.find(Table.BACKUP_SCHEDULE, backups.SCHEDULE_ID)
        if found is None or found.is_paused:
            return None
        if backups.runner_of(found, state.nodes, self._leader()) != self._own:
            return None
        return found

    async def _wait_revoked(self, running: BackupSchedule) -> None:
        while (now := self._own_schedule()) and _terms(now) == _terms(running):
            await self._store.wait_beyond(self._store.state.index)

    async def _back_up(self, schedule: BackupSchedule) -> None:
        is_upgraded = levels.has(self._store.state, levels.RELEASE_1_1)
        order = backups.BackupOrder(
            socket=str(self._socket), schedule=schedule, is_upgraded=is_upgraded
        )
        try:
            done = await run_module("swarmlet.addons.backups", stdin=pack(order))
        except ModuleFailed as exc:
            logger.warning("scheduled backup not started reason=%s", exc)
            return
        level = logging.WARNING if done.code else logging.INFO
        said = f"{done.stdout.decode(errors='replace')}\n{done.stderr}".strip()
        logger.log(level, "scheduled backup ended code=%d result=%s", done.code, said)


def _terms(schedule: BackupSchedule) -> tuple[object, ...]:
    """A run is stopped if these change: it would remove or upload what it no longer should."""
    return schedule.repository, schedule.repository_id, schedule.keep, schedule.excluded
