"""How far away the others are: the time from a ping to its answer.

Pure. A ping that was repeated gives no sample, since its answer may be the first one's (Karn and
Partridge, 1987). But where that is so each time, the link is slower than the pings are repeated:
then the time since the first one counts.

An answer that comes after its probe is over has mostly waited for a process that was stopped,
theirs or this one. Then all come together. If pings that are sent after such an answer are late
as well, the link is that slow.
"""

from __future__ import annotations

from swarmlet.swim.config import TICK, Config
from swarmlet.swim.messages import Ping, ShortId
from swarmlet.util.records import dataclass

#: Pings whose time of sending is remembered.
PINGS_MAX = 256
#: Weight of a new sample in the smoothed round trip time (as TCP's, RFC 6298).
GAIN = 0.125
#: Repeated pings in a row after which the link is slow, and not lossy; and so for late answers.
REPEATED = 3
#: Seconds of a round trip that no link is believed to take: no preset would wait for it.
LATE_MAX = 5.0
#: The shortest of so many samples is the distance: a busy process adds to some, a long way to all.
LATEST = 8


@dataclass(slots=True)
class _Sent:
    target: ShortId
    at: float
    repeated: bool = False


@dataclass(frozen=True, slots=True)
class _Late:
    """The last late answers in a row: when the latest came, and how long each took."""

    at: float
    samples: tuple[float, ...]


class RoundTrips:
    def __init__(self) -> None:
        self._sent: dict[int, _Sent] = {}
        self._smoothed: dict[ShortId, float] = {}
        self._latest: dict[ShortId, tuple[float, ...]] = {}
        self._repeated: dict[ShortId, int] = {}  # in a row
        self._late: dict[ShortId, _Late] = {}

    def of(self, member: ShortId) -> float | None:
        """Return the smoothed round trip in seconds; None before the first."""
        return self._smoothed.get(member)

    def least(self, member: ShortId) -> float | None:
        """Return the shortest of the latest round trips in seconds; None before the first."""
        return min(self._latest.get(member, ()), default=None)

    def expected(self, member: ShortId) -> float:
        """Return the seconds that an answer may be expected to take; 0 if none has come.

        Of a member that has never been in time, one late answer is believed.
        """
        if member in self._smoothed:
            return self._smoothed[member]
        return min(self._late[member].samples) if member in self._late else 0.0

    def forget(self, member: ShortId) -> None:
        self._smoothed.pop(member, None)
        self._latest.pop(member, None)
        self._repeated.pop(member, None)
        self._late.pop(member, None)

    def sent(self, ping: Ping, now: float) -> None:
        if known := self._sent.get(ping.sequence):
            known.repeated = True
            return
        self._sent[ping.sequence] = _Sent(ping.target, now)
        if len(self._sent) > PINGS_MAX:
            del self._sent[next(iter(self._sent))]

    def answered(self, sender: ShortId, sequence: int, now: float, config: Config) -> None:
        """An answer came at *now*."""
        sent = self._sent.pop(sequence, None)
        if sent is None or sent.target != sender:
            return
        sample = now - sent.at
        if sample > (config.probe_period if sent.repeated else config.ack_timeout) * TICK:
            self._answered_late(sent, now)
            return
        self._late.pop(sender, None)
        in_a_row = self._repeated[sender] = (
            self._repeated.get(sender, 0) + 1 if sent.repeated else 0
        )
        if not 0 < in_a_row < REPEATED:
            self._learn(sender, sample)

    def _answered_late(self, sent: _Sent, now: float) -> None:
        before = self._late.get(sent.target, _Late(sent.at, ()))
        if sent.at < before.at or now - sent.at > LATE_MAX:
            return
        samples = (*before.samples, now - sent.at)[-REPEATED:]
        self._late[sent.target] = _Late(now, samples)
        if len(samples) == REPEATED:
            self._latest.pop(sent.target, None)  # probes fail meanwhile: do not wait for more
            self._learn(sent.target, min(samples))

    def _learn(self, member: ShortId, sample: float) -> None:
        self._latest[member] = (*self._latest.get(member, ()), sample)[-LATEST:]
        smoothed = self._smoothed.get(member, sample)
        self._smoothed[member] = smoothed + GAIN * (sample - smoothed)
