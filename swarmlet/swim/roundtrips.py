"""How far away the others are: the time from a ping to its answer.

Pure. A ping that was repeated gives no sample, since its answer may be the first one's (Karn and
Partridge, 1987). But where that is so each time, the link is slower than the pings are repeated:
then the time since the first one counts.
"""

from __future__ import annotations

from swarmlet.quickclass import dataclass
from swarmlet.swim.config import TICK, Config
from swarmlet.swim.messages import Ping, ShortId

#: Pings whose time of sending is remembered.
PINGS_MAX = 256
#: Weight of a new sample in the smoothed round trip time (as TCP's, RFC 6298).
GAIN = 0.125
#: Repeated pings in a row after which the link is slow, and not lossy.
REPEATED = 3


@dataclass(slots=True)
class _Sent:
    target: ShortId
    at: float
    repeated: bool = False


class RoundTrips:
    def __init__(self) -> None:
        self._sent: dict[int, _Sent] = {}
        self._smoothed: dict[ShortId, float] = {}
        self._repeated: dict[ShortId, int] = {}  # in a row

    def of(self, member: ShortId) -> float | None:
        """Return the smoothed round trip in seconds; None before the first."""
        return self._smoothed.get(member)

    def forget(self, member: ShortId) -> None:
        self._smoothed.pop(member, None)
        self._repeated.pop(member, None)

    def sent(self, ping: Ping, now: float) -> None:
        if known := self._sent.get(ping.sequence):
            known.repeated = True
            return
        self._sent[ping.sequence] = _Sent(ping.target, now)
        if len(self._sent) > PINGS_MAX:
            del self._sent[next(iter(self._sent))]

    def answered(self, sender: ShortId, sequence: int, now: float, config: Config) -> None:
        """An answer came at *now*.

        Of one that came very late nothing is learned: it waited for a process that was stopped,
        theirs or this one.
        """
        sent = self._sent.pop(sequence, None)
        if sent is None or sent.target != sender:
            return
        sample = now - sent.at
        if sample > (config.probe_period if sent.repeated else config.ack_timeout) * TICK:
            return
        in_a_row = self._repeated[sender] = (
            self._repeated.get(sender, 0) + 1 if sent.repeated else 0
        )
        if 0 < in_a_row < REPEATED:
            return
        smoothed = self._smoothed.get(sender, sample)
        self._smoothed[sender] = smoothed + GAIN * (sample - smoothed)
