"""What was made the last time, kept for as long as it is made of the same. Pure.

A host's network is worked out whole at each change, and one change among hundreds is to cost that
change: the rest is looked up here, and is the very object of the time before, so that to compare
the two costs nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable


class Drafts:
    """Used turn by turn: what a turn does not ask for is forgotten at the next but one."""

    def __init__(self) -> None:
        self._before: dict[Hashable, tuple[object, object]] = {}
        self._now: dict[Hashable, tuple[object, object]] = {}

    def turn(self) -> None:
        """Begin again: everything that is still wanted will be asked for."""
        self._before, self._now = self._now, {}

    def make[T](self, key: Hashable, basis: object, work: Callable[[], T]) -> T:
        """Return what *work* makes, or made the last time if *basis* is equal to the one of then.

        Without a basis (None) it depends on much, and is made each time.
        """
        known = self._before.get(key)
        if known is None or basis is None or (known[0] is not basis and known[0] != basis):
            made: object = work()
            known = basis, known[1] if known is not None and known[1] == made else made
        self._now[key] = basis, known[1]  # the newer of two equal ones: the next may be that
        return known[1]  # type: ignore[return-value]

    def each[T, *Basis](
        self, key: Hashable, work: Callable[[*Basis], Iterable[T]], *basis: *Basis
    ) -> tuple[T, ...]:
        """Return all that *work* yields, which depends on its arguments *basis* alone."""
        return self.make(key, basis, lambda: tuple(work(*basis)))

    def same[T](self, key: Hashable, value: T) -> T:
        """Return *value*, or the object of the last time if that is equal to it."""
        return self.make(key, value, lambda: value)
