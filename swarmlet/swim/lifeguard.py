"""Lifeguard's additions to SWIM: the suspicion timeout and the local health multiplier. Pure.

It starts long and gets shorter with each member that finds the suspect unreachable as well,
because a single accuser is often itself the faulty one.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from swarmlet.swim.messages import ACCUSERS_MAX, Evidence, ShortId


def suspicion_ticks(*, confirmations: int, wanted: int, least: int, most: int) -> int:
    """Return the length of a suspicion that *confirmations* members have confirmed.

    With no member to confirm (*wanted* is 0) it is *least*.
    """
    if wanted <= 0:
        return least
    share = math.log(confirmations + 1) / math.log(wanted + 1)
    return max(least, math.floor(most - share * (most - least)))


class Suspicion:
    """Suspicion of one member at one incarnation.

    Args:
        accusers: the members that suspect it; the first one does not count as a confirmation.
        wanted: confirmations that bring the timer down to *least*.
        now: the tick it starts at.
    """

    __slots__ = (
        "_deadline",
        "_factor",
        "_least",
        "_most",
        "_others",
        "_refused_by",
        "_room",
        "_started",
        "_wanted",
        "accusers",
    )

    def __init__(
        self, accusers: Iterable[ShortId], *, wanted: int, least: int, most: int, now: int
    ) -> None:
        self.accusers: tuple[ShortId, ...] = ()
        self._wanted = min(wanted, ACCUSERS_MAX - 1)  # a rumour can name no more
        self._room = max(1, self._wanted + 1)
        self._least = least
        self._most = most
        self._started = now
        self._refused_by: int | None = None
        self._factor = 1
        self._others = 0
        self._deadline: int | None = None  # with so many others; until something changes
        self.add(accusers)

    @property
    def confirmations(self) -> int:
        return min(self._wanted, len(self.accusers) - 1)

    @property
    def evidence(self) -> Evidence:
        if self._refused_by is not None:
            return Evidence.REFUSED
        return Evidence.STALLED if self._factor > 1 else Evidence.SILENT

    def deadline(self, others: int) -> int:
        """Return the tick at which the suspect is dead.

        Args:
            others: members that may still confirm. Without any there is nothing to wait for.
        """
        others = min(others, self._wanted)  # more of them change nothing
        if self._deadline is None or self._others != others:
            self._others = others
            self._deadline = self._reckon(others)
        return self._deadline

    def _reckon(self, others: int) -> int:
        confirmations = self.confirmations
        deadline = self._started + suspicion_ticks(
            confirmations=confirmations,
            wanted=min(self._wanted, confirmations + others),
            least=self._least * self._factor,
            most=max(self._most, self._least * self._factor),
        )
        return deadline if self._refused_by is None else min(deadline, self._refused_by)

    def add(self, accusers: Iterable[ShortId]) -> bool:
        """Count *accusers*; True when that is news worth telling others.

        It is not when the timer has all the confirmations that it wants.
        """
        before = len(self.accusers)
        if before == self._room:
            return False
        for accuser in accusers:
            if len(self.accusers) < self._room and accuser not in self.accusers:
                self.accusers += (accuser,)
        self._deadline = None
        return len(self.accusers) > before

    def refuse(self, deadline: int) -> bool:
        """Take note that no process listens at the suspect's address; True when that is news."""
        if self._refused_by is not None:
            return False
        self._refused_by = deadline
        self._deadline = None
        return True

    def stall(self, factor: int) -> bool:
        """Take note that the suspect's host is alive: its silence may be a pause.

        The shortest timer becomes *factor* times as long. True when that is news.
        """
        if self._factor > 1 or factor <= 1:
            return False
        self._factor = factor
        self._deadline = None
        return self._refused_by is None

    def restart(self, now: int, *, least: int, most: int) -> None:
        """Begin again: this process slept, and the suspect's answers with it."""
        self._started = now
        self._least = least
        self._most = most
        self._deadline = None
        if self._refused_by is not None:
            self._refused_by = now + least


# How far this member trusts itself: Lifeguard's local health multiplier (LHM).


class Awareness:
    """A score from 0, healthy, to *maximum* - 1; it stretches this member's own timers.

    A slow member takes the silence of others for death. So every sign that the fault may be
    here raises the score: a probe that failed without a helper's Nack, a suspicion about
    ourselves, a pause of the process. Every answered probe lowers it.
    """

    def __init__(self, maximum: int) -> None:
        self._maximum = maximum
        self._score = 0

    @property
    def score(self) -> int:
        return self._score

    def configure(self, maximum: int) -> None:
        self._maximum = maximum
        self.add(0)

    def add(self, points: int) -> None:
        self._score = min(max(0, self._score + points), self._maximum - 1)

    def distrust(self) -> None:
        """Take the highest score: this process was not there for a while."""
        self._score = self._maximum - 1

    def stretch(self, ticks: int) -> int:
        return ticks * (self._score + 1)
