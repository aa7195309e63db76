"""The key of a manager's log: another one when the cluster asks for it.

A shell. Each manager has keys of its own; what the managers agree on is the number that the key in
use should have, and who opens it (manager/autolock.py). So one that was away changes its key when
it is back.
"""

from __future__ import annotations

import logging
from functools import partial

import trio

from raft.replica import Replica
from raft.walframes import Keys
from swarmlet.cluster.store import Store
from swarmlet.identity import DamagedIdentity, Locked, LogKeys, Vault
from swarmlet.model import Cluster

logger = logging.getLogger(__name__)

#: Seconds until a change that the disk refused is tried again.
RETRY = 300.0


def keys_for_raft(vault: Vault) -> Keys:
    """Return what opens this manager's log. Raises Locked, DamagedIdentity."""
    newest, *older = vault.log_keys().keys
    return Keys(newest, tuple(older))


class LogKeyKeeper:
    """Makes this manager's disk follow Cluster.log_key; run() does it."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._held: LogKeys = vault.log_keys()

    @property
    def number(self) -> int:
        """The number of the key that seals what is written now."""
        return self._held.number

    @property
    def changing(self) -> bool:
        """Whether files are left that an older key sealed."""
        return len(self._held.keys) > 1

    async def run(self, store: Store, replica: Replica) -> None:
        while True:
            state = store.state
            try:
                if state.cluster is not None:
                    await self._follow(state.cluster, replica)
            except (OSError, DamagedIdentity, Locked) as exc:
                # A full disk, perhaps. The old key is good still.
                logger.warning("log key not changed reason=%s retry=%gs", exc, RETRY)
                await trio.sleep(RETRY)
                continue
            await store.wait_beyond(state.index)

    async def _follow(self, cluster: Cluster, replica: Replica) -> None:
        if cluster.log_key > self.number:
            seals = cluster.seals_managers
            unlock = cluster.recovery_key if seals else cluster.unlock_key or None
            renew = partial(self._vault.renew_log_key, unlock=unlock, to_machine=seals)
            self._held = await trio.to_thread.run_sync(renew, cluster.log_key)
        if not self.changing:
            return
        # Asked for just now, or begun before a restart.
        logger.info("log key changing number=%d", self.number)
        await replica.change_key(self._held.keys[0])
        await trio.to_thread.run_sync(self._vault.forget_older_log_keys)
        self._held = LogKeys(self.number, self._held.keys[:1])
        logger.info("log key changed number=%d", self.number)
