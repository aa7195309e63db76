"""Appends that no caller waits for: they are held for a moment, and leave as one message.

Pure. There are two kinds. A commit index alone is taken along by the next entries. And entries are
not urgent for a follower that lacks some of what is committed, since a majority is ahead of it. It
gets them together, for one message and one sync.

To Raft this is a network that delays messages, so that nothing here can make it unsafe.
"""

from __future__ import annotations

from collections.abc import Callable

from raft.config import entry_bytes
from raft.messages import AppendEntries, Heartbeat, Message, ServerId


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
