"""Caches the parts of a host's desired resources, so that a change costs only what it touches.
Pure.

A host's network is worked out whole at each change, and one change among hundreds is to cost that
change: the rest is looked up here, and is the very object of the time before, so that to compare
the two costs nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import TypeAlias

from overlay import naming
from overlay.plan import leads_to_host
from overlay.resources import HOST, Resource


class Memo:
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


# The resources of a host in parts, so that a change costs the parts that it touches.


#: A sandbox's links, its rules, a network, or the host's own: what, and its id.
Part: TypeAlias = tuple[str, str]
Parts: TypeAlias = Mapping[Part, frozenset[Resource]]
#: What a sandbox has two parts of: its interfaces with all that belongs to them, and its rules.
LINKS, RULES = "sandbox", "rules"


def together(parts: Parts) -> frozenset[Resource]:
    return frozenset[Resource]().union(*parts.values())


def within(parts: Parts, scope: frozenset[str] | None) -> frozenset[Resource]:
    """Return what is wanted in the namespaces of *scope*; None: in all.

    A sandbox's namespace has only what its own parts name, so hundreds of others need no look.
    """
    if scope is None:
        return together(parts)
    some = list(parts.values())
    if not any(namespace == HOST or naming.holds_bridge(namespace) for namespace in scope):
        own = [(kind, namespace) for namespace in scope for kind in (LINKS, RULES)]
        some = [parts[part] for part in own if part in parts]
    return frozenset(r for resources in some for r in resources if r.namespace in scope)


def links_of(parts: Parts, sandbox: str) -> frozenset[Resource]:
    """Return the interfaces of *sandbox* with all that belongs to them, on both of their ends."""
    return parts[LINKS, sandbox]


def changes(old: Parts, new: Parts) -> tuple[frozenset[Resource], frozenset[Resource]]:
    """Return what only *old* has, and what only *new* has.

    Parts have nothing in common, so those that are the same need no look.
    """
    nothing: frozenset[Resource] = frozenset()
    parts = [p for p in old.keys() | new.keys() if old.get(p) is not new.get(p)]
    before = nothing.union(*(old.get(part, nothing) for part in parts))
    after = nothing.union(*(new.get(part, nothing) for part in parts))
    return before - after, after - before


def bridges_of_host(parts: Parts) -> set[str]:
    """Return the namespaces of the bridges on which the host has an interface."""
    shared = (r for (kind, _), some in parts.items() if kind not in (LINKS, RULES) for r in some)
    return {r.namespace for r in shared if leads_to_host(r)}
