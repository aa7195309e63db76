"""A dict that finds its keys by their beginning, as users give ids. Pure."""

from __future__ import annotations

from bisect import bisect_left


class ByPrefix[V](dict[str, V]):
    """Keys are added by assignment alone, and may be removed in any way."""

    def __init__(self) -> None:
        super().__init__()
        self._sorted: list[str] = []  # also some that are gone

    def __setitem__(self, key: str, value: V) -> None:
        if len(self._sorted) > 2 * len(self):
            self._sorted = sorted(self)
        at = bisect_left(self._sorted, key)
        if self._sorted[at : at + 1] != [key]:
            self._sorted.insert(at, key)
        super().__setitem__(key, value)

    def beginning_with(self, prefix: str) -> list[str]:
        """Return those keys, in order."""
        keys = self._sorted
        first = last = bisect_left(keys, prefix)
        while last < len(keys) and keys[last].startswith(prefix):
            last += 1
        return [key for key in keys[first:last] if key in self]
