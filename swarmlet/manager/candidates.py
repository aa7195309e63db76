"""Which of the nodes that can run a task is the best. Pure.

The nodes are looked at once for each version of a service, and then kept in heaps: placing a task
only adds to what nodes have, so a rank in a heap is never too high, and is corrected when it comes
to the top.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from heapq import heapify, heappop, heapreplace
from typing import Any

from swarmlet.manager.fitting import (
    Load,
    Version,
    VersionId,
    why_full,
    why_unfit,
)
from swarmlet.manager.placement import attribute
from swarmlet.manager.view import View

#: Failures of one version of a service that make a node the last choice for it (swarmkit's
#: numbers).
FAILURES_MAX = 5
FAILURES_WINDOW = 300.0


class Candidates:
    """The nodes for the tasks of one version, and how many were refused for which reason."""

    def __init__(self, view: View, loads: Iterable[Load], version: Version) -> None:
        self.version = version
        self._refused: Counter[str] = Counter()
        able = []
        for load in loads:
            reason = why_unfit(view, load.node, version.needs)
            if reason is None:
                able.append(load)
            else:
                self._refused[reason] += 1
        preferences = version.template.placement.spread
        self._all = _Branch(able, preferences, version, self._has_room)

    def take(self) -> Load | None:
        """Give the best node one more task, and return it; None: none can take it."""
        return self._all.take()

    @property
    def explanation(self) -> str:
        if not self._refused:
            return "no suitable node: the cluster has none"
        reasons = ", ".join(
            f"{reason} on {count} node{'s' if count > 1 else ''}"
            for reason, count in sorted(self._refused.items(), key=lambda item: (-item[1], item[0]))
        )
        return f"no suitable node ({reasons})"

    def _has_room(self, load: Load) -> bool:
        """Whether *load* can take another one. One that is full stays so, and is asked once."""
        reason = why_full(load, self.version)
        if reason is not None:
            self._refused[reason] += 1
        return reason is None


class _Branch:
    """Nodes that are alike in the first placement preferences, by how much they have.

    It has heaps of branches by the values of the next preference, or of nodes after the last one.
    """

    def __init__(
        self,
        loads: Sequence[Load],
        preferences: Sequence[str],
        version: Version,
        has_room: Callable[[Load], bool],
    ) -> None:
        self._version = version
        self._has_room = has_room
        self.own = sum(load.versions[version.id] for load in loads)
        self.all = sum(load.services[version.id[0]] for load in loads)
        #: A rank ends with a value or an id of its own, so that what follows it is not compared.
        self._heap: list[tuple[Any, _Branch | Load]] = []
        if preferences:
            parts: dict[str, list[Load]] = {}
            for load in loads:
                parts.setdefault(attribute(load.node, preferences[0]) or "", []).append(load)
            for value, part in parts.items():
                branch = _Branch(part, preferences[1:], version, has_room)
                self._heap.append(((branch.own, branch.all, value), branch))
        else:
            self._heap = [(_rank(load, version.id), load) for load in loads]
        heapify(self._heap)

    def take(self) -> Load | None:
        while self._heap:
            rank, best = self._heap[0]
            now = (
                (best.own, best.all, rank[-1])
                if isinstance(best, _Branch)
                else _rank(best, self._version.id)
            )
            if now != rank:
                heapreplace(self._heap, (now, best))
                continue
            taken = best.take() if isinstance(best, _Branch) else self._give(best)
            if taken is not None:
                self.own += 1
                self.all += 1
                return taken
            heappop(self._heap)
        return None

    def _give(self, load: Load) -> Load | None:
        if not self._has_room(load):
            return None
        load.take(self._version)
        return load


def _rank(load: Load, version: VersionId) -> tuple[bool, int, int, float, int, str]:
    """The least is the best.

    The tasks of the same version come first: those of an older one are about to go, and what an
    update leaves is to be spread as evenly as what it found.
    """
    facts = load.node.facts
    memory = load.memory_bytes / facts.memory_bytes if facts.memory_bytes else 0.0
    cpus = load.nano_cpus / facts.nano_cpus if facts.nano_cpus else 0.0
    return (
        load.failures[version] >= FAILURES_MAX,
        load.versions[version],
        load.services[version[0]],
        max(memory, cpus),
        load.tasks,
        load.node.id,
    )
