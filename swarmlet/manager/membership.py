"""Who votes: from the managers that there should be to one change of Raft's configuration.

Pure. A manager joins as a learner and votes once it has caught up; the number of voters is odd
wherever it can be, for a fourth voter only adds a way to lose the quorum. The others stay
learners: hot standbys, which take the vote of a manager that is down.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TypeAlias

from swarmlet.model import Node, NodeId, NodeState, Role
from swarmlet.util.records import dataclass

VOTERS_MAX = 7


@dataclass(frozen=True, slots=True)
class AddLearner:
    node: NodeId
    server: int


@dataclass(frozen=True, slots=True)
class Promote:
    node: NodeId
    server: int


@dataclass(frozen=True, slots=True)
class Demote:
    """One voter too many: *server* stays as a learner."""

    server: int


@dataclass(frozen=True, slots=True)
class Remove:
    """*server* is not a manager any more, or a log that its node has lost."""

    server: int


@dataclass(frozen=True, slots=True)
class SetRole:
    """Say in the store what the configuration says."""

    node: NodeId
    role: Role


MembershipChange: TypeAlias = AddLearner | Promote | Demote | Remove | SetRole


def voters_wanted(managers: int) -> int:
    """The largest odd number that the managers allow, and seven at most."""
    return min(VOTERS_MAX, managers if managers % 2 else max(1, managers - 1))


def next_change(
    nodes: Mapping[NodeId, Node],
    voters: Collection[int],
    learners: Collection[int],
    *,
    own_server: int,
    silent: Collection[int] = (),
) -> MembershipChange | None:
    """Return the one thing to do next, or None if all is as it should be.

    *silent* servers do not answer Raft, which knows that long before their nodes count as down.
    """
    managers = {
        node.facts.raft_server: node
        for _, node in sorted(nodes.items())
        if node.spec.role is Role.MANAGER and node.facts.raft_server
    }
    members = {*voters, *learners}
    for node in nodes.values():
        role = Role.MANAGER if node.facts.raft_server in members else Role.WORKER
        if role is not node.role and (role is Role.MANAGER or node.spec.role is Role.WORKER):
            return SetRole(node.id, role)
    for server, node in managers.items():
        if server not in members and node.state is NodeState.READY:
            return AddLearner(node.id, server)
    wanted = voters_wanted(len(managers))
    alive = {
        node.facts.raft_server
        for node in nodes.values()
        if node.state is NodeState.READY and not node.facts.raft_fault
    }
    standby = min(alive.intersection(learners, managers), default=None)
    lost = {*voters}.intersection(silent) - alive
    alive.difference_update(silent)  # not for the standby: nothing tells when it answers again
    # Those that do not answer go first: until then the quorum may need the others, and Raft refuses
    # to remove them. This leader goes last: its removal hands leadership over.
    for server in sorted(members - managers.keys(), key=lambda s: (s == own_server, s in alive, s)):
        rest = len({*voters} - {server})
        # A voter that answers is replaced first. One that does not only makes the quorum larger.
        first = server in voters and (server in alive or not rest)
        if first and rest < wanted and standby is not None:
            return Promote(managers[standby].id, standby)
        if rest:
            return Remove(server)
    if len(voters) < wanted and standby is not None:
        return Promote(managers[standby].id, standby)
    spare = {*voters} - {own_server}
    if own_server in managers and managers[own_server].witness:
        # A witness can hand leadership only to a voter, so one ordinary manager must have a vote.
        ordinary = {s for s in alive.intersection(managers) if not managers[s].witness}
        if successors := ordinary.intersection(voters):
            spare.remove(min(successors))
        elif waiting := ordinary.intersection(learners):
            return Promote(managers[min(waiting)].id, min(waiting))
    if len(voters) > wanted:
        return Demote(max(spare, key=lambda s: (s not in alive, s))) if spare else None
    # A lost voter is replaced in two steps: with the standby there is one too many, see above.
    if lost and (heard := alive.intersection(learners, managers)):
        return Promote(managers[min(heard)].id, min(heard))
    return None


def handicap(node: Node) -> tuple[bool, bool]:
    """Return what speaks against *node* as the leader, the weightier reason first.

    A witness is meant to be a small machine. A leader behind a router keeps new nodes out, since
    they need a session with the leader before they can reach what is behind routers.
    """
    return node.witness, node.facts.is_behind_router


def better_leader(
    nodes: Mapping[NodeId, Node], servers: Collection[int], leader: Node
) -> int | None:
    """Return which of *servers* should lead in place of *leader*; None if none is better."""
    better = [
        (handicap(node), node.id, node.facts.raft_server)
        for node in nodes.values()
        if node.spec.role is Role.MANAGER and node.facts.raft_server in servers
        if handicap(node) < handicap(leader)
    ]
    return min(better)[-1] if better else None
