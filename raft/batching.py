"""Holds back the appends that no caller waits for, so that they leave as one message.

Pure. There are two kinds. A commit index alone is taken along by the next entries. And entries are
not urgent for a follower that lacks some of what is committed, since a majority is ahead of it. It
gets them together, for one message and one sync.

To Raft this is a network that delays messages, so that nothing here can make it unsafe.
"""

from __future__ import annotations

from collections.abc import Callable

from raft.config import entry_bytes
from raft.core import Raft
from raft.messages import AppendEntries, Heartbeat, Message, ServerId
from raft.progress import Pace
from raft.quorum import Vote, joint_vote_result


def joined(first: AppendEntries, second: AppendEntries, bytes_max: int) -> AppendEntries | None:
    """Return one append that says what the two do; None if there is none within *bytes_max*."""
    if not first.entries:
        return second
    if (first.term, first.entries[-1].index) != (second.term, second.previous_index):
        return None
    entries = first.entries + second.entries
    if second.entries and sum(map(entry_bytes, entries)) > bytes_max:
        return None
    return AppendEntries(
        first.term, first.previous_index, first.previous_term, second.commit_index, entries
    )


class Outbox:
    """Messages on their way to *send*, with at most one append held for each server."""

    def __init__(self, send: Callable[[ServerId, Message], None], bytes_max: int) -> None:
        self._send = send
        self._bytes_max = bytes_max
        self._held: dict[ServerId, AppendEntries] = {}

    def hold(self, to: ServerId, append: AppendEntries) -> None:
        """Keep *append* until release(), or until another message for *to* takes it along."""
        self._held[to] = self._with_held(to, append)

    def send(self, to: ServerId, message: Message) -> None:
        """Send *message* now, after what is held for *to*."""
        if to in self._held:
            if isinstance(message, AppendEntries):
                message = self._with_held(to, message)
            elif not isinstance(message, Heartbeat):  # which needs no entries, and may be frequent
                self._send(to, self._held.pop(to))
        self._send(to, message)

    def release(self, *, entries_only: bool = False) -> None:
        """Send what is held; with *entries_only* a commit index alone stays."""
        for to in [to for to, held in self._held.items() if held.entries or not entries_only]:
            self._send(to, self._held.pop(to))

    def _with_held(self, to: ServerId, append: AppendEntries) -> AppendEntries:
        """Return *append* joined to what is held for *to*; that is sent if the two do not join."""
        held = self._held.pop(to, None)
        if held is None:
            return append
        both = joined(held, append, self._bytes_max)
        if both is None:
            self._send(to, held)
        return both or append


# Which followers an append is not urgent for: those without which a majority has it soon.
#
#  A follower that lacks some of what is committed has lost the race to the others. While writes
# follow each other closely it stays behind, also when it has caught up: each new race would cost it
# a message and a sync of its own, for an answer that comes too late again.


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
