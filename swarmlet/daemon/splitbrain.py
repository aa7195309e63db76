"""Prevents a split brain: a leader whose swarm was recovered without it steps down for good.

After `recover` the lost managers may come back after all and elect one of themselves; the first of
two managers does so alone. Both sides would then confirm changes and run every service. The
recovery was the operator's choice, so the old side gives way.

A recovery begins a new epoch. Every manager of a leader has been in that leader's epoch, so one
that reports an epoch which the leader has never had has moved on to a later history.

The old leader keeps its log, which may have changes that the recovered swarm lacks. Its agent
follows the recovered swarm like any worker's, so its tasks go on if they are still wanted.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from swarmlet.daemon.config import RAFT_FOLDER, SUPERSEDED_NOTE
from swarmlet.daemon.removal import ask_if_removed
from swarmlet.files.durable import write_atomically
from swarmlet.http.upstream import Broken, fetch
from swarmlet.identity import Reason
from swarmlet.manager.errors import ControlError
from swarmlet.model import Cluster, Node, Role
from swarmlet.transport import PeerRefused
from swarmlet.util.records import dataclass

if TYPE_CHECKING:
    from swarmlet.daemon.node import Node as RunningNode

logger = logging.getLogger(__name__)

#: Seconds between two questions to the managers that Raft does not hear.
PERIOD = 2.0
#: Seconds for which the first leader after a start waits for answers before it takes changes.
FIRST_TIMEOUT = 2.0
#: Seconds for one answer.
TIMEOUT = 10.0
ANSWER_BYTES_MAX = 4096


@dataclass(frozen=True, slots=True)
class SplitBrainDetector:
    """*epoch* is that of this manager's log; *by* names the node that knows a later one."""

    epoch: int
    by: str

    def advice(self, state_dir: Path, name: str) -> str:
        return (
            f"the swarm was recovered or restored without this manager, and is now at {self.by}. "
            "This node takes no more changes. What it accepted since is not in that swarm; its log "
            f"is kept in {state_dir / RAFT_FOLDER}. To discard the log and rejoin as a manager, "
            f"run `swarmlet node promote {name}` on a manager there. If this node was removed "
            "there, run `swarmlet leave --force` here and join again"
        )

    def store(self, state_dir: Path) -> None:
        """Stay down after a restart too, when the recovered swarm may be out of reach."""
        try:
            write_atomically(state_dir / SUPERSEDED_NOTE, f"{self.epoch} {self.by}\n".encode())
        except OSError as exc:  # a full disk: the next start asks again
            logger.warning("note of the recovery not stored reason=%s", exc)

    @classmethod
    def load(cls, state_dir: Path) -> SplitBrainDetector | None:
        with suppress(FileNotFoundError, ValueError):
            epoch, by = (state_dir / SUPERSEDED_NOTE).read_text().split(maxsplit=1)
            return cls(int(epoch), by.strip())
        return None


def is_later(epoch: int, cluster: Cluster) -> bool:
    """Whether a manager of *cluster* that reports *epoch* has left its history. 0 tells nothing."""
    return epoch not in (0, cluster.epoch, *cluster.past_epochs)


async def find_successor(
    cluster: Cluster, managers: Iterable[Node], ask: Callable[[Node], Awaitable[int]], within: float
) -> SplitBrainDetector | None:
    """Ask all *managers* for their epoch at once, and return the first that has a later one."""
    found: SplitBrainDetector | None = None

    async def look(manager: Node) -> None:
        nonlocal found
        if is_later(await ask(manager), cluster):
            found = SplitBrainDetector(cluster.epoch, manager.facts.hostname or manager.id)
            nursery.cancel_scope.cancel()

    with trio.move_on_after(within):
        async with trio.open_nursery() as nursery:
            for manager in managers:
                nursery.start_soon(look, manager)
    return found


async def ask_epoch(node: RunningNode, manager: Node) -> int:
    """Return the epoch of the swarm that *manager* is in; 0 if it does not say."""
    try:
        stream = await node.calls.dial(manager.id, looks=True)
        status, document = await fetch(stream, "/swarmlet/epoch", bytes_max=ANSWER_BYTES_MAX)
        return int(document["Epoch"]) if status == 200 else 0
    except (ControlError, OSError, Broken, ValueError, KeyError, TypeError) as exc:
        refusal = exc.__cause__
        if not (isinstance(refusal, PeerRefused) and refusal.reason == Reason.UNKNOWN_NODE):
            return 0
    # After a recovery, operators remove the managers that they take for lost.
    where = node.calls.where(manager.facts.address, manager.facts.port)
    own, floor = node.credentials, node.clock.floor
    removed = await ask_if_removed(
        own, where, lambda id_: id_ == manager.id, floor=floor, within=TIMEOUT
    )
    return removed.epoch if removed is not None else 0


def own_epoch(node: RunningNode) -> int:
    """Return the epoch of the swarm that *node* takes part in; 0 while that is uncertain."""
    if node.manager is not None and (view := node.manager.view) is not None:
        return view.state.cluster.epoch if view.state.cluster is not None else 0
    assignment = node.agent.assignment
    is_current = node.agent.link.connected and not (assignment.hold or assignment.remembered)
    return assignment.epoch if is_current else 0


def is_promoted_again(node: RunningNode, superseded: SplitBrainDetector) -> bool:
    """Whether the recovered swarm wants *node* as a manager, which is the operator's doing."""
    own = node.agent.find_node(node.id)
    is_later_epoch = node.agent.assignment.epoch not in (0, superseded.epoch)
    return is_later_epoch and own is not None and own.role is Role.MANAGER
