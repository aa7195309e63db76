"""Users' broadcasts: at most once, and in the order of Lamport's clock if they are not far apart.

Pure. A member that broadcasts has seen an event at the reading before, so an event after a gap has
overtaken another one. It waits for that, but not for long: the other may be lost to us, or we are
new here. As in Serf, what is older than the window is dropped unseen: it may have been delivered.
"""

from __future__ import annotations

from collections.abc import Iterable

from swarmlet.swim.config import ticks
from swarmlet.swim.messages import ShortId, UserEvent

#: How far behind the newest an event may come and still be told from one delivered before.
WINDOW = 512
#: Different events at one reading of the clock; more than the members that broadcast at once.
AT_ONE_CLOCK_MAX = 256
#: No honest clock is so far ahead; without the bound one packet could use up all of time.
JUMP_MAX = 1 << 32
#: Rounds of gossip that an event waits for earlier ones: by then news has reached nearly all.
HOLD_ROUNDS = 5
#: Ticks for which a lone member keeps an event to tell: one that joins later would take it for new.
KEPT_ALONE = ticks(30)


class UserEvents:
    def __init__(self) -> None:
        self._clock = 0
        self._delivered = 0  # the highest reading of a delivered event
        self._seen: dict[int, set[UserEvent]] = {}
        self._held: list[tuple[UserEvent, int]] = []  # each with the tick until which it waits

    @property
    def clock(self) -> int:
        return self._clock

    def create(self, origin: ShortId, name: str, payload: bytes) -> UserEvent:
        """Return a new event, later than all that were seen here."""
        event = UserEvent(self._clock + 1, origin, name, payload)
        self.witness(event)
        return event

    def witness(self, event: UserEvent) -> bool:
        """Return whether *event* is new, and remember it."""
        if not self._clock - WINDOW < event.clock <= self._clock + JUMP_MAX:
            return False
        seen = self._seen.setdefault(event.clock, set())
        if event in seen or len(seen) >= AT_ONE_CLOCK_MAX:
            return False
        seen.add(event)
        if event.clock > self._clock:
            self._clock = event.clock
            self._trim()
        return True

    def catch_up(self, clock: int) -> None:
        """Take over another member's *clock*, if it is ahead.

        A restarted member would else begin at readings that the others have passed, and they
        would take its events for old ones.
        """
        if self._clock < clock <= self._clock + JUMP_MAX:
            self._clock = clock
            self._delivered = self._delivered or clock  # what was before our time is not awaited
            self._trim()

    def hold(self, events: Iterable[UserEvent], until: int) -> None:
        """Let new *events* wait for earlier ones, to the tick *until* at most."""
        self._held += [(event, until) for event in events]
        self._held.sort(key=lambda held: (held[0].clock, held[0].origin))

    def release(self, now: int) -> list[UserEvent]:
        """Return, in order, the events that wait for none, or have waited long enough."""
        due = max((event.clock for event, until in self._held if until <= now), default=0)
        released = []
        for event, _ in self._held:
            if event.clock > max(due, self._delivered + 1):
                break
            released.append(event)
            self._delivered = max(self._delivered, event.clock)
        del self._held[: len(released)]
        return released

    def waits(self, now: int) -> list[int]:
        """Return in how many ticks the first event has waited long enough, if one waits."""
        return [min(until for _, until in self._held) - now] if self._held else []

    def _trim(self) -> None:
        oldest = self._clock - WINDOW
        for clock in [clock for clock in self._seen if clock <= oldest]:
            del self._seen[clock]
