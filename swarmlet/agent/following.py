"""Up to which assignment all sandboxes of this host have followed. Pure.

The leader lets a task stop when no load balancer sends to it any more. Sandboxes follow a few at a
time, and while changes keep coming some always lag; but each has at least what it was last given.
"""

from __future__ import annotations


class Following:
    def __init__(self) -> None:
        self.applied = 0  #: the index that all have
        self._next = 0  # a later one, which only those in _lacking do not have
        self._lacking: frozenset[str] = frozenset()

    def note(self, index: int, behind: frozenset[str]) -> None:
        """All sandboxes follow the assignment of *index* now, but those that are *behind*."""
        if self._lacking & behind:
            self._lacking &= behind
            return
        if not behind:
            self.applied = index
        elif self._lacking:
            self.applied = self._next
        self._next, self._lacking = index, behind
