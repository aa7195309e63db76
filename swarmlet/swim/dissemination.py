"""What goes out: the queue of rumours to piggyback, and the budget of bytes.

Pure. Rumours ride on every packet (SWIM section 4.1) and on gossip packets of their own
(memberlist). The one sent least goes first. Among equals members come before users' events, as in
Serf, the newest first, and events in the order in which they came. A newer rumour about a member
takes the place of the older one.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Collection
from typing import TypeAlias

from swarmlet.swim.config import TICK
from swarmlet.swim.messages import Alive, Message, Rumour, ShortId, UserEvent, short_id, size_of
from swarmlet.util.records import dataclass

#: More subjects than this at once are a storm that anti-entropy carries better.
RUMOURS_MAX = 4096
#: A user's event is sent so many times more than news of members: no exchange makes up for it.
EVENT_EXTRA = 4


#: A member, or an event that stands for itself.
Subject: TypeAlias = ShortId | UserEvent


@dataclass(slots=True)
class Pending:
    subject: Subject
    rumour: Rumour
    size: int
    #: What goes first has the lowest: times sent, then its turn. One number, for speed.
    rank: int
    transmits: int = 0
    until: float = math.inf  # see Queue.put


#: Above twice the rumours that a queue sees in its life.
ONE_TRANSMIT = 1 << 48


def subject_of(rumour: Rumour) -> Subject:
    """Return what *rumour* is about: a newer one about the same replaces it."""
    match rumour:
        case UserEvent():
            return rumour
        case Alive(member):
            return short_id(member)
        case _:
            return rumour.member


class Queue:
    """Rumours waiting to be sent, at most one for each subject and RUMOURS_MAX in all."""

    def __init__(self) -> None:
        self._pending: dict[Subject, Pending] = {}
        self._ranks: list[int] = []  # sorted
        self._by_rank: dict[int, Pending] = {}
        self._count = 0  # of rumours that were ever put here
        self.dropped = 0

    def __len__(self) -> int:
        return len(self._pending)

    def put(self, rumour: Rumour, until: float = math.inf) -> None:
        """Queue *rumour* in place of any other about the same subject; at *until* it is old."""
        self._count += 1
        subject = subject_of(rumour)
        self.discard(subject)
        if len(self._pending) >= RUMOURS_MAX:
            # The most often sent has the least left to do.
            self.discard(self._by_rank[self._ranks[-1]].subject)
            self.dropped += 1
        rank = self._count if isinstance(rumour, UserEvent) else -self._count
        self._pending[subject] = self._by_rank[rank] = Pending(
            subject, rumour, size_of(rumour), rank, until=until
        )
        bisect.insort(self._ranks, rank)

    def discard(self, subject: Subject) -> None:
        pending = self._pending.pop(subject, None)
        if pending is not None:
            del self._by_rank[pending.rank]
            del self._ranks[bisect.bisect_left(self._ranks, pending.rank)]

    def discard_old(self, now: int) -> None:
        for pending in [pending for pending in self._pending.values() if pending.until <= now]:
            self.discard(pending.subject)

    def clear(self) -> None:
        self._pending.clear()
        self._ranks.clear()
        self._by_rank.clear()

    def take(
        self, *, room: int, count: int, limit: int, told: Collection[Message] = ()
    ) -> tuple[list[Rumour], int]:
        """Count as sent, and return with their size, some rumours that fit into *room* bytes.

        There are *count* of them at most. Subjects that the packet has *told* of anyway count as
        sent, too. A rumour that was sent *limit* times is gone, an event after EVENT_EXTRA more.
        """
        if not self._pending or count <= 0:
            return [], 0
        left = room
        # A few more than wanted, so that one long rumour does not keep the others back.
        first = self._ranks[: 2 * count]
        told_of = [subject_of(message) for message in told if isinstance(message, Rumour)]
        taken: list[Rumour] = []
        sent: list[Pending] = []
        too_long: list[int] = []
        for rank in first:
            if len(taken) == count:
                break
            pending = self._by_rank[rank]
            if pending.subject not in told_of:
                if pending.size > left:
                    too_long.append(rank)
                    continue
                left -= pending.size
                taken.append(pending.rumour)
            sent.append(pending)
        self._ranks[: len(sent) + len(too_long)] = too_long
        for pending in sent:
            del self._by_rank[pending.rank]
            pending.transmits += 1
            pending.rank += ONE_TRANSMIT
            extra = EVENT_EXTRA if isinstance(pending.rumour, UserEvent) else 0
            if pending.transmits >= limit + extra:
                del self._pending[pending.subject]
            else:
                self._by_rank[pending.rank] = pending
                bisect.insort(self._ranks, pending.rank)
        return taken, room - left


#: Seconds of its rate that a quiet member has saved: a joiner gets the whole table at once.
BURST = 5


class Budget:
    """Token bucket over the bytes of all that goes out; it holds BURST seconds' worth.

    The last second's worth is divided: probes and answers may take all of it, because they prove
    who is alive, rumours leave them a half and streams three quarters. A stream first owes its
    bytes, and sends them when the debt is paid. Half of the income goes to a debt, however many
    rumours wait: the handshakes that others begin go out before they are paid.
    """

    def __init__(self, rate_bytes: int) -> None:
        self._rate_bytes = rate_bytes
        self._tokens = float(BURST * rate_bytes)
        self._debt = 0.0

    def configure(self, rate_bytes: int) -> None:
        self._rate_bytes = rate_bytes
        self._tokens = min(self._tokens, BURST * rate_bytes)

    def tick(self) -> None:
        income = self._rate_bytes * TICK
        if self._debt:
            paid = min(self._debt, income / 2)
            self._debt -= paid
            income -= paid
        self._tokens = min(self._tokens + income, BURST * self._rate_bytes)
        if self._debt:
            self._pay()

    @property
    def rumours_allowed(self) -> bool:
        return self._tokens > self._rate_bytes / 2

    @property
    def ticks_in_debt(self) -> int:
        """How long a stream must wait now, if rumours take all that they may meanwhile."""
        return math.ceil(2 * self._debt / (self._rate_bytes * TICK))

    def owe(self, size: int) -> None:
        self._debt += size
        self._pay()

    def _pay(self) -> None:
        paid = min(self._debt, max(0.0, self._tokens - self._rate_bytes * 3 / 4))
        self._tokens -= paid
        self._debt -= paid

    def spend(self, size: int) -> bool:
        """Pay for a packet of *size* bytes; False, and nothing paid, when it must not go."""
        if self._tokens < size:
            return False
        self._tokens -= size
        return True
