"""swarmlet.api.raftstate.Recovery of a fake node."""

from __future__ import annotations

from swarmlet.api.raftstate import OtherManager, RaftPeer, RaftState, Survey
from swarmlet.manager.errors import Conflicting

HERE = RaftState(server=5, role="follower", term=3, commit_index=8, last_index=9, last_term=3)
THERE = RaftState(server=6, role="candidate", term=4, commit_index=8, last_index=8, last_term=2)


class FakeRecovery:
    def __init__(self) -> None:
        self.recovered = False
        self.known = {0: RaftPeer()}  # the fake nodes have no servers of their own

    def state(self) -> RaftState:
        return HERE

    def epoch(self) -> int:
        return 1

    def recovery_key(self) -> str:
        return ""

    def peers(self) -> dict[int, RaftPeer]:
        return self.known

    async def survey(self) -> Survey:
        return Survey(
            here=HERE,
            others=(
                OtherManager(name="h2", address="10.0.0.2:7947", state=THERE),
                OtherManager(name="h3", address="10.0.0.3:7947", error="it does not answer"),
            ),
            damage="a byte has changed",
        )

    async def recover(self, *, force: bool) -> None:
        if not force:
            raise Conflicting("there is a leader")
        self.recovered = True
