"""Sandboxes that lag behind the topology, in the order in which they will follow it. Pure.

A backend more or less changes the rules of every sandbox on its network, and each of them has to
forget an address that is gone. With hundreds that takes seconds, so it is done for a few at a time,
and a new sandbox does not wait for all of them.
"""

from __future__ import annotations

from collections.abc import Sized
from dataclasses import replace

from overlay.parts import LINKS, RULES, Parts
from overlay.resources import HOST
from overlay.retirement import Survivors, bystanders, concerned_sandboxes, survivors
from overlay.topology import IPAddress, Topology

#: Sandboxes that get new rules in one step. Each takes 1 to 20 ms, by the size of its maps.
RULES_A_STEP = 32
#: Sandboxes that forget in one step. One with connections takes 10 ms, others much less.
FORGETTING_A_STEP = 64


class Backlog:
    def __init__(self) -> None:
        self._old_rules: dict[str, None] = {}
        self._remembering: dict[str, None] = {}
        self._owed: list[tuple[Survivors, set[str]]] = []  # of each change, and who remembers
        self._failed: Survivors | None = None
        self._bystanders: frozenset[IPAddress] = frozenset()
        self._had_new = False  # the last step made a sandbox
        self._lets_pass = False  # this step is a new sandbox's alone

    @property
    def behind(self) -> frozenset[str]:
        return frozenset(self._old_rules | self._remembering)

    @property
    def with_old_rules(self) -> frozenset[str]:
        return frozenset(self._old_rules)

    def next_rules(self, known: Parts, wanted: Parts, count: int) -> Parts:
        """Return *wanted*, with the *known* rules for those that wait; *count* of them follow now.

        A sandbox whose links change never waits: its rules belong to them. A new one gets a step
        to itself if the line is longer than a step; not twice in a row, so that the line moves.
        """
        due = dict.fromkeys(
            id_
            for (kind, id_), rules in wanted.items()
            if kind == RULES
            and known.get((LINKS, id_)) is wanted[LINKS, id_]
            and known[RULES, id_] is not rules
        )
        has_new = any(part[0] == LINKS for part in wanted.keys() - known.keys())
        self._lets_pass, self._had_new = has_new and not self._had_new, has_new
        first = dict.fromkeys(id_ for id_ in self._old_rules if id_ in due)
        self._old_rules = dict.fromkeys(list(first | due)[self._share(due, count) :])
        return {**wanted, **{(RULES, id_): known[RULES, id_] for id_ in self._old_rules}}

    def next_to_forget(
        self, old: Topology | None, new: Topology
    ) -> tuple[Survivors, set[str]] | None:
        """Return what the kernel has to forget, and the namespaces that are to do so now.

        A sandbox forgets when it has its new rules: else a flow would find its old backend again.
        """
        fresh = None
        if old is not new:
            fresh = survivors(old, new, bystanding=self._bystanders)
            self._bystanders = bystanders(old, new, self._bystanders)
        for one in filter(None, (self._failed, fresh)):
            concerned = concerned_sandboxes(new, one)
            self._remembering |= dict.fromkeys(concerned)
            self._owed.append((one, set(concerned)))
        self._failed = None
        if not self._owed:
            return None
        owed = [one for one, _ in self._owed]
        keep = fresh if owed == [fresh] else survivors(new, new, owed)
        assert keep is not None
        there = {sandbox.id for sandbox in new.sandboxes}
        waiting = [id_ for id_ in self._remembering if id_ in there]
        ready = [id_ for id_ in waiting if id_ not in self._old_rules]
        now = set(ready[: self._share(waiting, FORGETTING_A_STEP)])
        self._lets_pass = False
        self._remembering = dict.fromkeys(id_ for id_ in waiting if id_ not in now)
        self._owed = [
            (_without_host(one), left)
            for one, ids in self._owed
            if (left := ids & self._remembering.keys())
        ]
        return keep, {HOST, *now}

    def _share(self, line: Sized, most: int) -> int:
        return 0 if self._lets_pass and len(line) > most else most

    def forget_later(self, keep: Survivors) -> None:
        """The kernel failed at *keep*: nobody waits for it, and the next look begins again."""
        self._remembering, self._owed, self._failed = {}, [], keep


def _without_host(owed: Survivors) -> Survivors:
    """Ports, broadcasts and switches go with the host, which has its turn in each step."""
    return replace(owed, opened=frozenset(), leads=None, arrived=frozenset(), switches=frozenset())
