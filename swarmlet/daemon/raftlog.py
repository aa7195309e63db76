"""The directory of a manager's log, over changes of its role that a power cut may end anywhere."""

from __future__ import annotations

import base64
import logging
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from swarmlet.cluster.session import ManagerView
from swarmlet.daemon.config import RAFT_FOLDER, SUPERSEDED_NOTE, remove_log
from swarmlet.identity import Credentials, Role, Vault
lazy from raft.disk import NO_SPACE_ERRNOS, DirectoryLocked
lazy from raft.replica import Replica
lazy from raft.scan import LogDamaged
lazy from raft.walframes import WrongKey
lazy from swarmlet.daemon.logkeys import keys_for_raft

if TYPE_CHECKING:
    from swarmlet.daemon.manager import Manager

logger = logging.getLogger(__name__)

#: Seconds until a log that the disk had no room for is tried again.
RETRY = 2.0

NO_ROOM = "its disk is too full for a raft log: free space there, and it takes part by itself"


async def prepare_log(
    state_dir: Path, vault: Vault, credentials: Credentials, managers: Iterable[ManagerView]
) -> bool:
    """Make the log that a node of its role needs to begin, and remove what it must not have.

    *managers* are those that this node was told of. One that they name with a server has taken part
    in Raft: if its log is gone, so are its votes, and that is for an operator to see.

    Returns False if the disk has no room for the log.
    """
    folder = state_dir / RAFT_FOLDER
    if (state_dir / SUPERSEDED_NOTE).exists():
        return True  # the log is kept in any role, until the operator lets the node rejoin
    if credentials.role is not Role.MANAGER:
        await trio.to_thread.run_sync(remove_log, state_dir)
        await trio.to_thread.run_sync(vault.forget_log_keys)
        return True
    servers: dict[str, int] = {m.node: m.raft_server for m in managers}
    if not servers or servers.get(credentials.node) or vault.locked:
        return True
    # A worker loads nothing of Raft.
    try:
        await make_log(vault, state_dir, credentials.cluster)
    except FileExistsError:
        pass  # it has one
    except (OSError, LogDamaged, WrongKey, DirectoryLocked) as exc:
        if isinstance(exc, OSError) and exc.errno in NO_SPACE_ERRNOS:
            return False
        logger.error("raft log not made directory=%s reason=%s", folder, exc)
    return True


def discard_superseded_log(state_dir: Path, vault: Vault) -> None:
    """Remove the log that was kept after a recovery elsewhere. Raises OSError."""
    remove_log(state_dir)
    vault.forget_log_keys()
    (state_dir / SUPERSEDED_NOTE).unlink(missing_ok=True)


async def run_once_there_is_room(manager: Manager, see: Callable[[], Awaitable[bool]]) -> None:
    """Run a new *manager* whose log did not fit on the disk. *see* is prepare_log() for it."""
    manager.fault = NO_ROOM
    logger.error("manager does not take part reason=%s", NO_ROOM)
    while not await see():  # noqa: ASYNC110 - nothing tells of room on a disk
        await trio.sleep(RETRY)
    manager.fault = ""
    await manager.run()


async def make_log(vault: Vault, state_dir: Path, cluster: str) -> None:
    """Make the empty log of a manager that joins *cluster*; the others fill it."""
    keys, folder = keys_for_raft(vault), state_dir / RAFT_FOLDER
    await trio.to_thread.run_sync(Replica.create, folder, keys, cluster_bytes(cluster))


def cluster_bytes(cluster: str) -> bytes:
    """The 16 bytes that a cluster's id is the text of."""
    return base64.b32decode(cluster.upper() + "=" * (-len(cluster) % 8))
