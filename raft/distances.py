"""How far the other servers are, and what follows from it for this one's election timeout.

Pure. The transport measures; a server of which it has said nothing counts as near.
"""

from __future__ import annotations

from raft.core import Raft
from raft.messages import ServerId


class Distances:
    def __init__(self) -> None:
        self._round_trips: dict[ServerId, float] = {}

    def note(self, server: ServerId, seconds: float) -> None:
        self._round_trips[server] = seconds

    def to(self, server: ServerId) -> float:
        return self._round_trips.get(server, 0.0)

    def needed(self, core: Raft) -> float:
        """The round trip that reaches the leader, and a majority even when one voter is lost.

        So one far voter among five does not slow the failover of the others.
        """
        voters = core.configuration.all_voters()
        nearest = sorted(self.to(voter) for voter in voters if voter != core.server)
        return max([self.to(core.leader), *nearest[: len(voters) // 2 + 1]])

    def fit(self, core: Raft) -> None:
        core.allow_for(self.needed(core) / core.config.tick)
