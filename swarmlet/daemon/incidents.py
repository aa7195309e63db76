"""Decides when an alert sends a message, and what is in it. Pure.

There is no queue of messages. An incident records what its receiver was told, and a message has
whatever differs from that. So a message waits for as long as the incident is stored, and the next
leader sends only what the last one has not.

*now* is a steady clock, for delays. *wall* is the time of day, for what is stored or shown.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable
from dataclasses import replace

from swarmlet.api.backend import AlertFailure
from swarmlet.api.monitoring.messages import Message, has_news, site_and_fault
from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.model import Alert, AlertState, Incident
from swarmlet.util.records import dataclass
from swarmlet.util.texts import shortened

#: Incidents of one alert, by severity: warnings leave room for what is critical.
INCIDENTS_MAX = {Severity.WARNING: 256, Severity.CRITICAL: 320}
TEXT_BYTES_MAX = 400
#: The bounds of settle_seconds().
SETTLE_MIN, SETTLE_MAX = 5.0, 60.0
#: A condition flaps if it comes back within so many seconds. Each time, it must then be gone four
#: times as long before its incident ends, up to the same limit.
FLAP_SECONDS, FLAP_FACTOR = 3600.0, 4
#: Seconds before the next attempt to send: doubled from the first figure to the second.
RETRY_MIN, RETRY_MAX = 2.0, 120.0


def settle_seconds(alert: Alert) -> float:
    """How long a condition must be gone to count as cleared, and the pause between messages."""
    return min(max(alert.after, SETTLE_MIN), SETTLE_MAX)


def look_seconds(alert: Alert) -> float:
    """How often the conditions are assessed for *alert*."""
    return max(1.0, min(settle_seconds(alert), alert.heartbeat or math.inf) / 6)


def is_silenced(alert: Alert, condition: str, wall: float) -> bool:
    """By a silence for everything, for its kind, for its ID, or on a hub for its site."""
    parts = condition.split("/")
    patterns = ("/".join(parts[:count]) for count in range(len(parts) + 1))
    return any(alert.silences.get(pattern, 0.0) > wall for pattern in patterns)


def _short(text: str) -> str:
    fits = text.encode(errors="replace")[:TEXT_BYTES_MAX].decode(errors="ignore")
    return shortened(text, len(fits))


def _unknown_sites(conditions: Iterable[Condition]) -> set[str]:
    """The sites that cannot tell a hub all of their problems now."""
    pairs = (site_and_fault(one.id) for one in conditions)
    return {site for site, fault in pairs if fault in ("site-silent", "no-leader", "no-daemon")}


class Tracker:
    """The incidents of one alert. Only *state* is stored; a new tracker restarts the delays."""

    def __init__(self, state: AlertState, *, beats: bool = True) -> None:
        self.state = state
        self.failure: AlertFailure | None = None
        self._beats = beats
        self._seen_since: dict[tuple[str, Severity], float] = {}  # with at least that severity
        self._gone_since: dict[str, float] = {}
        self._flaps: dict[str, tuple[float, float]] = {}  # when it cleared, and after what delay
        self._unlisted = 0
        self._coming: set[str] = set()  # faults of sites that are about to be news
        self._held_since = math.inf
        self._sent_at = self._news_at = self._retry_at = -math.inf

    def observe(
        self, alert: Alert, conditions: Iterable[Condition], now: float, wall: float
    ) -> None:
        # A receiver cannot be told that it fails.
        own, conditions = f"alert-failing/{alert.id}", list(conditions)
        present = {c.id: c for c in conditions if c.severity >= alert.severity and c.id != own}
        self._seen_since = {
            (id_, level): self._seen_since.get((id_, level), now)
            for id_, condition in present.items()
            for level in INCIDENTS_MAX
            if alert.severity <= level <= condition.severity
        }
        self._close(alert, present.keys(), _unknown_sites(conditions), now, wall)
        self._unlisted = 0
        lasted = {  # the worse level comes last, and stays
            id_: (level, wall - (now - since))
            for (id_, level), since in self._seen_since.items()
            if now - since >= alert.after and not is_silenced(alert, id_, wall)
        }
        for id_, (level, since) in lasted.items():
            self._open(present[id_], level, since)
        ongoing = {one.condition for one in self.state.incidents if not one.completed_at}
        coming = (present.keys() - ongoing) | (self._gone_since.keys() & ongoing)
        faults = {site_and_fault(id_)[1] for id_ in coming if not is_silenced(alert, id_, wall)}
        self._coming = faults - {""}

    def _close(
        self, alert: Alert, present: Iterable[str], unknown: Container[str], now: float, wall: float
    ) -> None:
        """A problem of a site that is *unknown* has not ended only because it is not reported."""
        ongoing = {one.condition for one in self.state.incidents if not one.completed_at}
        self._gone_since = {
            id_: self._gone_since.get(id_, now)
            for id_ in ongoing - set(present)
            if id_.startswith("site-silent/") or site_and_fault(id_)[0] not in unknown
        }
        self._flaps = {
            id_: flap
            for id_, flap in self._flaps.items()
            if id_ in ongoing or now - flap[0] < FLAP_SECONDS
        }
        for one in self.state.incidents:
            if one.completed_at or (gone := self._gone_since.get(one.condition)) is None:
                continue
            delay = settle_seconds(alert)
            if one.condition in self._flaps:
                delay = min(FLAP_FACTOR * self._flaps[one.condition][1], FLAP_SECONDS)
            if now - gone >= delay:
                self._flaps[one.condition] = now, delay
                self._replace(one, replace(one, completed_at=wall - (now - gone)))

    def _open(self, condition: Condition, level: Severity, since: float) -> None:
        """Open an incident, or make an ongoing one critical."""
        incidents = self.state.incidents
        old = next(
            (i for i in incidents if i.condition == condition.id and not i.completed_at), None
        )
        if old is not None and old.severity >= level:
            return
        new = replace(
            old or Incident(id=f"{condition.id}@{since:.0f}", condition=condition.id, since=since),
            severity=int(level),
            summary=_short(condition.summary),
            cause=_short(condition.cause),
            command=_short(condition.command),
        )
        if old is not None:
            self._replace(old, new)
            return
        dropped = self.state.dropped
        if len(incidents) >= INCIDENTS_MAX[level]:
            # One that the receiver knows of is never dropped: it would not hear of its end.
            oldest = next((i for i in incidents if i.completed_at and not i.told), None)
            if oldest is None:
                self._unlisted += 1
                return
            incidents, dropped = tuple(i for i in incidents if i is not oldest), dropped + 1
        self.state = AlertState(incidents=(*incidents, new), dropped=dropped)

    def _replace(self, old: Incident, new: Incident) -> None:
        incidents = tuple(new if one is old else one for one in self.state.incidents)
        self.state = replace(self.state, incidents=incidents)

    def due(self, alert: Alert, now: float, wall: float) -> Message | None:
        """Return the message to send now, if there is one."""
        if now < self._retry_at:
            return None
        news = tuple(
            one
            for one in self.state.incidents
            if has_news(one) and not is_silenced(alert, one.condition, wall)
        )
        # One fault at many sites does not reach the hub at one moment: wait a while for the rest.
        self._held_since = min(self._held_since, now) if news else math.inf
        is_partial = any(site_and_fault(one.condition)[1] in self._coming for one in news)
        is_held = is_partial and now < self._held_since + settle_seconds(alert)
        if news and not is_held and now >= self._news_at + settle_seconds(alert):
            return Message(news, self.state.dropped, self._unlisted)
        # One look early rather than late, since the receiver counts the seconds.
        is_time = now + look_seconds(alert) > self._sent_at + alert.heartbeat
        return Message() if self._beats and alert.heartbeat and is_time else None

    def delivered(self, message: Message, now: float) -> None:
        self.recovered()
        self._sent_at = now
        if not message.incidents:
            return
        self._held_since = math.inf
        self._news_at, sent = now, {one.id: one for one in message.incidents}
        incidents = tuple(
            replace(one, told=sent[one.id].severity) if one.id in sent else one
            for one in self.state.incidents
            if not (one.id in sent and sent[one.id].completed_at)
        )
        self.state = AlertState(incidents=incidents, dropped=self.state.dropped - message.dropped)

    def failed(self, error: str, now: float, wall: float) -> None:
        before = self.failure or AlertFailure(error, wall, 0)
        self.failure = AlertFailure(error, before.since, before.attempts + 1)
        self._retry_at = now + min(RETRY_MIN * 2 ** min(before.attempts, 16), RETRY_MAX)

    def test_failed(self, error: str, wall: float) -> None:
        """It shows until a message arrives, but holds none back, and raises no condition."""
        self.failure = replace(self.failure or AlertFailure(error, wall, 1), error=error)

    def recovered(self) -> None:
        """The receiver has taken a message, which may have been a test."""
        self.failure, self._retry_at = None, -math.inf


@dataclass(frozen=True, slots=True)
class Claim:
    """What a manager says to the others about reporting the loss of the leader."""

    is_sending: bool = False
    #: Seconds since the end of the last outage that it has reported; 0 while that lasts.
    reported_ago: float | None = None


class OutageTracker(Tracker):
    """Tracks `no-leader`, which each manager has to do by itself.

    A manager that wants to report it first says that it is sending, and then asks the others for
    their claims. So of the managers that reach each other at most one sends at a time, and none
    repeats what another has sent. If one has no uplink, the next one gets its turn. The manager
    that has reported the loss also reports its end.
    """

    def __init__(self, state: AlertState) -> None:
        super().__init__(state, beats=False)
        self.is_sending = False
        self._reported_until: float | None = None  # the end of the last one that it has cleared

    def observe(
        self, alert: Alert, conditions: Iterable[Condition], now: float, wall: float
    ) -> None:
        super().observe(alert, [one for one in conditions if one.kind == "no-leader"], now, wall)
        self._forget_those_of_others()

    def _forget_those_of_others(self) -> None:
        kept = tuple(one for one in self.state.incidents if not (one.by_other and one.completed_at))
        self.state = replace(self.state, incidents=kept)

    def claim(self, wall: float) -> Claim:
        own = (one for one in self.state.incidents if one.told and not one.by_other)
        ends = [one.completed_at or wall for one in own]
        ends += () if self._reported_until is None else (self._reported_until,)
        return Claim(self.is_sending, max(0.0, wall - max(ends)) if ends else None)

    def may_send(
        self, message: Message, claims: Iterable[Claim], now: float, wall: float, jitter: float
    ) -> bool:
        """Decide by the *claims* of the other managers. *jitter* is random, from 0 to 1."""
        claims = list(claims)
        ends = [wall - one.reported_ago for one in claims if one.reported_ago is not None]
        untold = {one.id for one in message.incidents if not one.told}
        taken = [
            i for i in self.state.incidents if i.id in untold and max(ends, default=0) > i.since
        ]
        for one in taken:
            self._replace(one, replace(one, told=one.severity, by_other=True))
        self._forget_those_of_others()
        if untold and any(one.is_sending for one in claims):
            self._retry_at = now + jitter * 4 * RETRY_MIN  # both may have given way
            return False
        return not taken

    def delivered(self, message: Message, now: float) -> None:
        super().delivered(message, now)
        if ends := [one.completed_at for one in message.incidents if one.completed_at]:
            self._reported_until = max(ends)
