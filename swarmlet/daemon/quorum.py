"""Which managers can be counted on, and what is missing when none of them leads."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

from swarmlet.api.raftstate import RaftPeer
from swarmlet.daemon.removal import removed_text
from swarmlet.model import NodeId

if TYPE_CHECKING:
    from swarmlet.daemon.manager import Manager
    from swarmlet.daemon.node import Node

#: Entries that a manager may be behind and still count as caught up.
CAUGHT_UP = 1000


def raft_peers(manager: Manager | None) -> dict[int, RaftPeer]:
    """What this leader knows of the other managers, by their servers; none if it does not lead."""
    status = manager.status if manager is not None else None
    if status is None:
        return {}
    found: dict[int, RaftPeer] = {}
    for progress in status.progress:
        reason = ""
        if progress.silent:
            reason = "its manager does not answer the leader"
        elif progress.recovering:
            reason = "its copy of the state is being made whole; it has no vote until then"
        elif progress.learner:
            reason = "it is catching up, and has no vote yet"
            if status.commit_index - progress.match_index < CAUGHT_UP:
                reason = "it stands by without a vote: an even number of them would be no safer"
        found[progress.server] = RaftPeer(reachable=not progress.silent, reason=reason)
    return found


def why_no_leader(manager: Manager | None, alive: Callable[[], Collection[NodeId]]) -> str:
    """Say what is needed for a leader; *alive* returns the nodes that gossip can reach."""
    if manager is None:
        return "no manager leads just now, as far as this node knows; try again in a moment"
    if manager.status is None:
        return f"no manager leads just now, and this one takes no part: {manager.fault}"
    missing = missing_quorum(manager, alive)
    return missing or "no manager leads just now: they are electing one; try again in a moment"


def votes_missed_by(node: Node) -> str:
    """As missing_quorum(), unless the session has found a leader before Raft has.

    Changes go to that leader already, so reads must not be answered from this manager's copy.
    """
    manager, link = node.manager, node.agent.link
    if manager is not None and link.connected and link.heard_at > manager.led_until:
        return ""
    missing = missing_quorum(manager, node.gossip.alive)
    # A removed manager hears no others, and must not be told to recover a swarm that is well.
    return missing and (removed_text(node.agent, node.id) or missing)


def missing_quorum(manager: Manager | None, alive: Callable[[], Collection[NodeId]]) -> str:
    """Say which managers must be back before one can lead; "" if one does, or that is not why."""
    status = manager.status if manager is not None else None
    if manager is None or status is None or status.leader is not None:
        return ""
    there, state = alive(), manager.store.state
    nodes = {row.facts.raft_server: row for row in state.nodes.values()}
    voters = status.configuration.all_voters()
    if not voters:
        return ""  # it has joined, and nothing of the log has come yet
    away, idle = [], []
    for server in voters:
        if server == status.server or (node := nodes.get(server)) is None:
            continue
        if node.id not in there:
            away.append(node.facts.hostname or node.id)
        # Gossip hears one that is locked, or whose log is damaged.
        elif manager.link.is_silent(server):
            idle.append(node.facts.hostname or node.id)
    may_be_locked = state.cluster is not None and state.cluster.spec.autolock
    return lack_of_votes(len(voters), away, idle, may_be_locked=may_be_locked)


def lack_of_votes(voters: int, away: list[str], idle: list[str], *, may_be_locked: bool) -> str:
    """What to do about the managers that are *away*, and the *idle* ones whose nodes run.

    "" if the other *voters* are a majority.
    """
    needed = voters // 2 + 1
    missing = needed - (voters - len(away) - len(idle))
    if missing <= 0:
        return ""
    lacks, hint = [], ""
    if away:
        lacks.append(f"{_named(away)} cannot be reached")
    if idle:
        names = _named(idle)
        lacks.append(f"{names} {'takes' if len(idle) == 1 else 'take'} no part")
        hint = f"`swarmlet info` on {names} says why"
        hint += "; after a restart a manager needs `swarmlet unlock`. " if may_be_locked else ". "
    if voters == 1:  # this one is the second of two
        return (
            f"no manager leads: {lacks[0]}, and it is the only one with a vote. Tasks keep "
            f"running. {hint}Bring it back; if it is lost for good, run `swarmlet recover` on the "
            "other manager"
        )
    return (
        f"no manager leads: {needed} of the {voters} managers are needed, and "
        f"{', and '.join(lacks)}. Tasks keep running. {hint}Bring {missing} of them back; "
        "if they are lost for good, run `swarmlet recover` on one that is left"
    )


def _named(hosts: list[str]) -> str:
    *first, last = sorted(hosts)
    return f"{', '.join(first)} and {last}" if first else last
