"""Sandboxes that lag behind the topology, in the order in which they will follow it. Pure.

A backend more or less changes the rules of every sandbox on its network, and each of them has to
forget an address that is gone. With hundreds that takes seconds, so it is done for a few at a time,
and a new sandbox does not wait for all of them: a step ends early when one comes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence, Sized
from dataclasses import dataclass, replace
from itertools import batched

from overlay.memo import LINKS, RULES, Parts
from overlay.staleflows import Survivors, bystanders, concerned_sandboxes, survivors
from overlay.topology import IPAddress, Topology

#: Sandboxes that get new rules in one step. Each takes 1 to 20 ms, by the size of its maps.
RULES_A_STEP = 32
#: Sandboxes that forget in one step. One with connections takes 10 ms, others much less.
FORGETTING_A_STEP = 64
#: A step may end after each so many sandboxes, but not before them: the line always moves.
AT_A_TIME = 4


@dataclass(frozen=True, slots=True)
class Step:
    """The sandboxes that follow now, in their order. *ends_early* is asked from another thread."""

    sandboxes: Sequence[str]
    ends_early: Callable[[], bool]

    def __iter__(self) -> Iterator[tuple[str, ...]]:
        """Yield a few at a time; once at least, also if there are none."""
        first, *others = [*batched(self.sandboxes, AT_A_TIME, strict=False)] or [()]
        yield first
        for some in others:
            if self.ends_early():
                return
            yield some


class Backlog:
    def __init__(self) -> None:
        self._old_rules: dict[str, None] = {}
        self._following: list[str] = []  # left that line with the last next_rules()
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
        line, share = list(first | due), self._share(due, count)
        self._following, self._old_rules = line[:share], dict.fromkeys(line[share:])
        return _with_known_rules(known, wanted, self._old_rules)

    def step_of_rules(self, is_awaited: Callable[[], bool]) -> Step:
        """Return those that follow by next_rules(). The step that ends the line is taken whole."""
        return Step(self._following, is_awaited if self._old_rules else _never)

    def put_back(self, known: Parts, wanted: Parts, left: Collection[str]) -> Parts:
        """The step did not reach those *left*: they are first in line, with the *known* rules."""
        self._old_rules = {id_: None for id_ in self._following if id_ in left} | self._old_rules
        return _with_known_rules(known, wanted, left)

    def next_to_forget(
        self, old: Topology | None, new: Topology, is_awaited: Callable[[], bool]
    ) -> tuple[Survivors, Step] | None:
        """Return what the kernel has to forget, and who does so now besides the host.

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
        now = ready[: self._share(waiting, FORGETTING_A_STEP)]
        self._lets_pass, self._remembering = False, dict.fromkeys(waiting)
        return keep, Step(now, is_awaited if len(now) < len(waiting) else _never)

    def note_forgotten(self, done: Collection[str]) -> None:
        """The host and the sandboxes *done* have forgotten what next_to_forget() said."""
        self._remembering = dict.fromkeys(id_ for id_ in self._remembering if id_ not in done)
        self._owed = [
            (_without_host(one), left)
            for one, ids in self._owed
            if (left := ids & self._remembering.keys())
        ]

    def _share(self, line: Sized, most: int) -> int:
        return 0 if self._lets_pass and len(line) > most else most

    def forget_later(self, keep: Survivors) -> None:
        """The kernel failed at *keep*: nobody waits for it, and the next look begins again."""
        self._remembering, self._owed, self._failed = {}, [], keep


def _never() -> bool:
    return False


def _with_known_rules(known: Parts, wanted: Parts, sandboxes: Collection[str]) -> Parts:
    return {**wanted, **{(RULES, id_): known[RULES, id_] for id_ in sandboxes}}


def _without_host(owed: Survivors) -> Survivors:
    """Ports, broadcasts and switches go with the host, which has its turn in each step."""
    return replace(owed, opened=frozenset(), leads=None, arrived=frozenset(), switches=frozenset())
