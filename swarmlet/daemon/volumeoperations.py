"""Runs a process (addons/volumes) for each volume that is being moved or converted, on the leader.

Only this loop stores a process's result, so that of a deposed leader's process is never stored.
"""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from swarmlet.cluster.store import Store
from swarmlet.manager import volumeoperations
from swarmlet.manager.control import Control
from swarmlet.manager.errors import ControlError
from swarmlet.model import Table, VolumeOperation
from swarmlet.util.backoff import Backoff
from swarmlet.util.modules import ModuleFailed, run_module
from swarmlet.util.waiting import Stopped, run_until

logger = logging.getLogger(__name__)

#: Seconds for which resuming or undoing an operation is tried again: the nodes have to find a new
#: leader, and the old one may be the source or the target, and only restart.
RETRY_SECONDS = 30.0
PAUSE_FIRST, PAUSE_LAST = 0.5, 4.0


class VolumeOperations:
    """Of one term of leadership."""

    def __init__(self, store: Store, control: Control, socket: Path) -> None:
        self._store, self._control, self._socket = store, control, str(socket)
        self._running: set[str] = set()

    async def run(self) -> None:
        """Return when no operation is active."""
        async with trio.open_nursery() as nursery:
            while True:
                state = self._store.state
                active = {one.id for one in volumeoperations.in_order(state) if one.is_active}
                if not active:
                    return
                for id_ in active - self._running:
                    self._running.add(id_)
                    nursery.start_soon(self._carry_out, id_)
                await self._store.wait_beyond(state.index)

    def _find(self, id_: str) -> VolumeOperation | None:
        found: VolumeOperation | None = self._store.state.find(Table.VOLUME_OPERATION, id_)
        return found if found is not None and found.is_active else None

    async def _carry_out(self, id_: str) -> None:
        state, patient_until, backoff = "", 0.0, Backoff(PAUSE_FIRST, PAUSE_LAST)
        while (one := self._find(id_)) is not None:
            if one.state != state:
                # Only a new operation fails at its first error. Others may have stopped replicas.
                is_new = not one.source and one.version >= self._control.view.led_from
                state, patient_until = (
                    one.state,
                    trio.current_time() + (0 if is_new else RETRY_SECONDS),
                )
            with suppress(Stopped):
                work, changed = partial(self._run_process, id_), partial(self._wait_changed, one)
                error, is_done = await run_until(work, changed)
                if error and trio.current_time() < patient_until:
                    await backoff.sleep()
                    continue
                step = partial(volumeoperations.conclude, began=one, error=error, is_done=is_done)
                try:
                    await self._control.asked_by("").change(step)
                except ControlError as exc:
                    logger.info("result of a volume's operation not stored reason=%s", exc)
                    await backoff.sleep()
        self._running.discard(id_)

    async def _wait_changed(self, one: VolumeOperation) -> None:
        while (now := self._find(one.id)) is not None and now.state == one.state:
            await self._store.wait_beyond(self._store.state.index)

    async def _run_process(self, id_: str) -> tuple[str, bool]:
        """Return the error, and whether the operation is complete."""
        try:
            done = await run_module("swarmlet.addons.volumes", self._socket, id_)
        except ModuleFailed as exc:
            return str(exc), False
        if done.code:
            logger.warning("process for a volume failed code=%d said=%s", done.code, done.stderr)
            return f"the leader's process has failed: {done.last_error or done.code}", False
        result = json.loads(done.stdout)
        return result.get("Error", ""), result.get("Done", False)
