"""The folder of a manager's log, over changes of its role that a power cut may end anywhere."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Iterable
from pathlib import Path

import trio

from swarmlet.daemon.config import RAFT_FOLDER
from swarmlet.identity import Credentials, Role, Vault
from swarmlet.session import ManagerView

logger = logging.getLogger(__name__)


async def see_to_log(
    state_dir: Path, vault: Vault, credentials: Credentials, managers: Iterable[ManagerView]
) -> None:
    """Make the log that a node of its role needs to begin, and remove what it must not have.

    *managers* are those that this node was told of. One that they name with a server has taken part
    in Raft: if its log is gone, so are its votes, and that is for an operator to see.
    """
    folder = state_dir / RAFT_FOLDER
    if credentials.role is not Role.MANAGER:
        await trio.to_thread.run_sync(lambda: shutil.rmtree(folder, ignore_errors=True))
        await trio.to_thread.run_sync(vault.forget_log_keys)
        return
    servers: dict[str, int] = {m.node: m.raft_server for m in managers}
    if not servers or servers.get(credentials.node) or vault.locked:
        return
    # A worker loads nothing of Raft.
    from raft.disk import DirectoryLocked
    from raft.scan import LogDamaged
    from raft.walframes import WrongKey
    from swarmlet.daemon.founding import make_log

    try:
        await make_log(vault, state_dir, credentials.cluster)
    except FileExistsError:
        return  # it has one
    except (OSError, LogDamaged, WrongKey, DirectoryLocked) as exc:
        logger.error("raft log not made folder=%s reason=%s", folder, exc)
