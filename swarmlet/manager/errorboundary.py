"""Keeps an error in handling one object from stopping a loop of the leader.

A role goes through the objects with an Attempt (decisions.py). One that raises is passed over, the
others go on, and so do the other roles: the leader neither ends nor leaves the same failure to the
next one. What failed is told with the object (View.why_failed) until a later look succeeds.
"""

from __future__ import annotations

from collections.abc import Callable

from swarmlet.model import Object, Table
from swarmlet.util.boundary import Boundary


class ErrorBoundary:
    """Of one look of one role. *failed* says which objects it could not handle, and why."""

    def __init__(self, boundary: Boundary) -> None:
        self._boundary = boundary
        self.failed: dict[tuple[Table, str], str] = {}

    def __call__[T](self, row: Object, work: Callable[[], T]) -> T | None:
        key = f"{row.table}/{row.id}@{row.version}"  # a change of the object lifts a hold
        if why := self._boundary.why_held(key):
            self.failed[row.table, row.id] = why
            return None
        try:
            with self._boundary.handling(key):
                return work()
        except Exception as exc:
            self.failed[row.table, row.id] = self._boundary.explain(key, exc)
            return None
