"""Another key for all that a running server has on its disk.

The steps, of which any may be the last before a power cut; a server that has both keys starts from
what each of them leaves:

    1   a snapshot is taken under the new key, whether one was due or not
    2   the log begins again behind it, under the new key, in one step (WAL.begin_anew)
    3   what the old key sealed is removed
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

import trio

from raft.appending import Appender
from raft.applying import Applier
from raft.disk import DiskFull
from raft.transfers import Incoming
from raft.walframes import Keys

logger = logging.getLogger(__name__)

#: Seconds until a step is tried again for which the time was not good: the disk is full, a
#: snapshot is coming in, or this server's disk is not whole.
RETRY: Final = 1.0


async def change_key(
    key: bytes,
    appender: Appender,
    applier: Applier,
    incoming: Incoming,
    recovering: Callable[[], bool],
) -> None:
    """Seal everything with *key*; return when nothing is left that only another key opens."""
    snapshots = applier.snapshots
    keys = snapshots.keys
    if key != keys.newest:
        keys = Keys(key, (keys.newest, *keys.older))
    while True:
        if not recovering():  # else the files of the damaged log are still wanted
            try:
                await applier.seal_with(keys)
                await appender.seal_with(keys)
            except DiskFull as exc:
                logger.warning("key not changed error=%s retry=%ss", exc.strerror, RETRY)
            else:
                # A snapshot that was already coming in is sealed with the old key.
                if not incoming.receiving and await applier.forget_older_keys():
                    break
        await trio.sleep(RETRY)
    logger.info("key changed id=%s", keys.id.hex())
