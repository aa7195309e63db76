"""Sends the messages of alerts. It runs on each manager, and is loaded once the swarm has one.

A shell around incidents.py. The leader tracks all conditions, and stores its
incidents in the swarm's state. The loss of the leader cannot be stored there, so each manager
tracks that one itself, in its journal.

An incident is stored before its message is sent and again afterwards. A store that fails, as on a
full disk, holds no message back.
"""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from swarmlet.agent.journal import Journal, JournalRefused
from swarmlet.api.backend import AlertFailure
from swarmlet.api.monitoring.delivery import deliver
from swarmlet.api.monitoring.messages import Message, write_message
from swarmlet.api.monitoring.site import Condition, Severity, verdict
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.cluster.store import NotLeader
from swarmlet.daemon.autoscaling import Dial
from swarmlet.daemon.incidents import Claim, OutageTracker, Tracker, look_seconds
from swarmlet.daemon.localcalls import ask
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import ApiError
from swarmlet.http.serving import Respond
from swarmlet.http.upstream import Broken, fetch
from swarmlet.manager.errors import ControlError
from swarmlet.manager.writer import Unchanged, Writer
from swarmlet.model import Alert, AlertState, NodeId, Role, Table
from swarmlet.util.codec import BadMessage, pack, unpack_untrusted
from swarmlet.util.records import dataclass
from swarmlet.util.waiting import for_each

if TYPE_CHECKING:
    from swarmlet.daemon.manager import Manager, Term

logger = logging.getLogger(__name__)

#: The name of the journal's note.
NOTE = "alerts"
#: Each is a process of 30 to 60 MB.
SENDERS_MAX = 4
#: Seconds that another manager has to tell its claim.
CLAIM_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class Outages:
    """The journal's note: the incidents of `no-leader`, by the names of their alerts."""

    states: Mapping[str, AlertState] = frozendict()


@dataclass(slots=True)
class _Tracked[T: Tracker]:
    tracker: T
    stored: AlertState
    url: str
    term: Term | None = None
    is_busy: bool = False  # it stores or sends


class Alerting:
    """swarmlet.api.backend.Alerting of a manager."""

    def __init__(
        self,
        manager: Manager,
        own: NodeId,
        *,
        name: str,
        journal: Journal,
        respond: Respond,
        dial: Dial,
        rng: random.Random,
    ) -> None:
        self._manager, self._own, self._name = manager, own, name
        self._journal, self._respond, self._dial, self._rng = journal, respond, dial, rng
        self._swarm: dict[str, _Tracked[Tracker]] = {}
        self._outages: dict[str, _Tracked[OutageTracker]] = {}
        self._senders = trio.CapacityLimiter(SENDERS_MAX)

    @property
    def _alerts(self) -> Mapping[str, Alert]:
        return self._manager.store.state.rows(Table.ALERT)

    # What the API asks.

    def failures(self) -> dict[str, AlertFailure]:
        term = self._manager.term
        leading = {name: one for name, one in self._swarm.items() if one.term is term}
        tracked: Mapping[str, _Tracked[Any]] = leading if term is not None else self._outages
        found = _kept(tracked, self._alerts)
        return {name: one.tracker.failure for name, one in found.items() if one.tracker.failure}

    def tested(self, name: str, error: str) -> None:
        self._track(self._manager.term)  # the alert may be newer than the last look
        for one in self._swarm.get(name), self._outages.get(name):
            if one is not None and error:
                one.tracker.test_failed(error, time.time())
            elif one is not None:
                one.tracker.recovered()

    def claim(self, name: str) -> dict[str, Any]:
        found = self._outages[name].tracker.claim(time.time()) if name in self._outages else Claim()
        return {"Sending": found.is_sending, "ReportedSecondsAgo": found.reported_ago}

    # The loop.

    async def run(self) -> None:
        """Return when the swarm has no alert any more."""
        async with trio.open_nursery() as nursery:
            while self._alerts:
                await self._look(nursery)
                known = self._alerts.keys()
                with trio.move_on_after(min(map(look_seconds, self._alerts.values()), default=0)):
                    while self._alerts.keys() == known:
                        await self._manager.store.wait_beyond(self._manager.store.state.index)
        if self._journal.note(NOTE):
            self._outages.clear()
            self._store_outages()

    async def _look(self, nursery: trio.Nursery) -> None:
        term, conditions = self._manager.term, list[Condition]()
        if term is not None or not self._manager.is_fed:
            try:
                status = await ask(self._respond, "GET", "/swarmlet/status")
            except ApiError as exc:
                logger.debug("alerts have no status reason=%s", exc)
                return
            conditions = list(map(_read_condition, status["Conditions"]))
            if status["Source"] != "leader" or self._manager.term is not term:
                term = None
        self._track(term)
        now, wall, found = trio.current_time(), time.time(), verdict(conditions)
        for name, alert in self._alerts.items():
            outage = self._outages[name]
            outage.tracker.observe(alert, conditions, now, wall)
            _start(nursery, outage, partial(self._report_outage, alert, outage, found))
            if term is not None:
                tracked = self._swarm[name]
                tracked.tracker.observe(alert, conditions, now, term.leadership.now())
                _start(nursery, tracked, partial(self._report, term, alert, tracked, found))

    def _track(self, term: Term | None) -> None:
        """Keep a tracker of each kind for each alert."""
        alerts = self._alerts
        self._swarm, self._outages = _kept(self._swarm, alerts), _kept(self._outages, alerts)
        for name, alert in alerts.items():
            if name not in self._outages:
                state = self._stored_outages().get(name, AlertState())
                self._outages[name] = _Tracked(OutageTracker(state), state, alert.url)
            old = self._swarm.get(name)
            if term is not None and (old is None or old.term is not term):
                # What this manager has sent and could not store counts, unless another has led.
                state = old.tracker.state if old and old.stored == alert.state else alert.state
                self._swarm[name] = _Tracked(Tracker(state), alert.state, alert.url, term)

    async def _send(self, alert: Alert, tracker: Tracker, message: Message, found: str) -> None:
        cluster = self._manager.store.state.cluster
        assert cluster is not None
        document = write_message(message, alert.id, cluster.id, self._name, found)
        async with self._senders:
            error = await deliver(alert.url, document)
        if not error:
            tracker.delivered(message, trio.current_time())
            if message.incidents:
                logger.info("alert sent name=%s incidents=%d", alert.id, len(message.incidents))
            return
        if tracker.failure is None or tracker.failure.error != error:
            logger.warning("alert not sent name=%s reason=%s", alert.id, error)
        tracker.failed(error, trio.current_time(), time.time())

    # The leader's incidents.

    async def _report(self, term: Term, alert: Alert, one: _Tracked[Tracker], found: str) -> None:
        await self._store(term, alert, one)
        if (message := one.tracker.due(alert, trio.current_time(), term.leadership.now())) is None:
            return
        with suppress(NotLeader):
            await self._manager.wait_current()  # a leader that was deposed must not send
            if self._manager.term is term:
                await self._send(alert, one.tracker, message, found)
                await self._store(term, alert, one)

    async def _store(self, term: Term, alert: Alert, one: _Tracked[Tracker]) -> None:
        if (wanted := one.tracker.state) == one.stored:
            return

        def write(state: ClusterState, draft: Draft) -> None:
            row = state.find(Table.ALERT, alert.id)
            if row is None or row.url != alert.url:
                raise Unchanged(alert)
            draft.put(replace(row, state=wanted))

        try:
            await Writer(term.leadership).write(write)
        except ControlError as exc:
            logger.debug("incidents not stored name=%s reason=%s", alert.id, exc)
        else:
            one.stored = wanted

    # The loss of the leader.

    async def _report_outage(self, alert: Alert, one: _Tracked[OutageTracker], found: str) -> None:
        tracker = one.tracker
        self._store_outage(one)
        if (message := tracker.due(alert, trio.current_time(), time.time())) is not None:
            tracker.is_sending = True
            try:
                claims = await self._ask_claims(alert.id)
                now, wall, jitter = trio.current_time(), time.time(), self._rng.random()
                if tracker.may_send(message, claims, now, wall, jitter):
                    await self._send(alert, tracker, message, found)
            finally:
                tracker.is_sending = False
            self._store_outage(one)

    def _store_outage(self, one: _Tracked[OutageTracker]) -> None:
        if one.tracker.state != one.stored:
            one.stored = one.tracker.state
            self._store_outages()

    async def _ask_claims(self, name: str) -> Sequence[Claim]:
        claims = []

        async def ask_one(node: NodeId) -> None:
            failures = ControlError, SpecError, OSError, Broken
            with trio.move_on_after(CLAIM_SECONDS), suppress(*failures):
                path = f"/swarmlet/alerts/{name}/claim"
                _, document = await fetch(await self._dial(node), path, bytes_max=4096)
                fields = Fields(document)
                ago = fields.number("ReportedSecondsAgo", -1.0)
                claims.append(Claim(fields.flag("Sending"), ago if ago >= 0 else None))

        nodes = self._manager.store.state.nodes.values()
        others = [node.id for node in nodes if node.role is Role.MANAGER and node.id != self._own]
        await for_each(others, ask_one, at_once=len(others) + 1)
        return claims

    def _stored_outages(self) -> Mapping[str, AlertState]:
        try:
            return unpack_untrusted(Outages, self._journal.note(NOTE)).states
        except BadMessage:  # there is no note yet
            return {}

    def _store_outages(self) -> None:
        states = {name: one.stored for name, one in self._outages.items()}
        try:
            self._journal.set_note(NOTE, pack(Outages(states)))
        except JournalRefused as exc:
            logger.warning("incidents not stored reason=%s", exc)


def _kept[T: _Tracked[Any]](tracked: Mapping[str, T], alerts: Mapping[str, Alert]) -> dict[str, T]:
    """Drop those whose alert was removed, or replaced under the same name."""
    return {n: one for n, one in tracked.items() if n in alerts and alerts[n].url == one.url}


def _start(nursery: trio.Nursery, one: _Tracked[Any], work: Callable[[], Awaitable[None]]) -> None:
    """A slow receiver holds up neither the looks nor another alert."""

    async def run() -> None:
        try:
            await work()
        finally:
            one.is_busy = False

    if not one.is_busy:
        one.is_busy = True
        nursery.start_soon(run)


def _read_condition(document: Mapping[str, str]) -> Condition:
    kind, subject, severity = document["Kind"], document["Subject"], document["Severity"]
    texts = document["Summary"], document["Cause"], document["Command"]
    return Condition(kind, subject, Severity[severity.upper()], *texts)
