"""Which followers an append is not urgent for: those without which a majority has it soon.

Pure. A follower that lacks some of what is committed has lost the race to the others. While writes
follow each other closely it stays behind, also when it has caught up: each new race would cost it
a message and a sync of its own, for an answer that comes too late again.
"""

from __future__ import annotations

from raft.core import Raft
from raft.messages import AppendEntries, ServerId
from raft.progress import Pace
from raft.quorum import Vote, joint_vote_result


class Laggards:
    """The followers of the leader *core* that have been behind since the last pause."""

    def __init__(self, core: Raft) -> None:
        self._core = core
        self._behind: set[ServerId] = set()

    def may_wait(self, to: ServerId, append: AppendEntries) -> bool:
        """Say if *append* has only a commit index, or if a majority is ahead of *to*."""
        progress = self._core.progress.get(to)
        if progress is None or progress.pace is not Pace.REPLICATE:
            return False
        if not append.entries:
            return True
        if progress.match_index < append.commit_index:
            self._behind.add(to)
        elif to in self._behind and not self._is_majority_ahead(append.commit_index):
            self._behind.remove(to)
        return to in self._behind

    def forget(self) -> None:
        """The writes have paused: the next one goes to all at once."""
        self._behind.clear()

    def _is_majority_ahead(self, committed: int) -> bool:
        ahead = {
            server: True
            for server, progress in self._core.progress.items()
            if progress.match_index >= committed
            and progress.pace is Pace.REPLICATE
            and not (progress.recovering or server in self._behind)
        }
        configuration = self._core.configuration
        return joint_vote_result(configuration.voters, configuration.outgoing, ahead) is Vote.WON
