"""Dispatcher: the agents' sessions on the leader, and the watch over the nodes.

A shell around two pure parts: what a node is told (assignments.py) and whether it is there
(liveness.py). It needs only the store, the observations and a way to probe, so that later any
manager can serve sessions without a change of protocol.
"""

from __future__ import annotations

import dataclasses
import logging
import math
import random
from collections.abc import Awaitable, Callable, Iterable, Iterator
from functools import partial

import trio

from swarmlet.cluster.session import (
    PROTOCOL,
    Ack,
    Farewell,
    Heartbeat,
    Hello,
    Images,
    Probed,
    Reach,
    Redirect,
    Report,
    Status,
    Welcome,
    bounded,
)
from swarmlet.cluster.state import Draft
from swarmlet.cluster.store import ChangeConflict, NotLeader, OutcomeUnknown
from swarmlet.identity import NodeCertificate
from swarmlet.manager.assignments import Assignments, managers_of
from swarmlet.manager.debounce import Debounce
from swarmlet.manager.downcheck import ROUND_TRIES, Confirmer, ReachNode
from swarmlet.manager.draining import Draining
from swarmlet.manager.errorboundary import ErrorBoundary
from swarmlet.manager.hostconflicts import shuts_down, usable_host
from swarmlet.manager.leadership import Leadership, in_turns
from swarmlet.manager.liveness import (
    SILENCE_MIN,
    TICK_SECONDS,
    Action,
    Closed,
    Confirm,
    Confirmed,
    Event,
    Excused,
    Heard,
    HeldBack,
    Listed,
    Liveness,
    LivenessConfig,
    Opened,
    Parted,
    SetNodeState,
    ShutDown,
    Suspected,
    Tick,
)
from swarmlet.manager.nodetasks import by_node_of
from swarmlet.manager.sessions import TOLD_A_STEP, Session
from swarmlet.model import (
    ClusterSpec,
    Node,
    NodeFacts,
    NodeId,
    NodeState,
    Observation,
    Role,
    Table,
    Task,
)
from swarmlet.model.nodefacts import usable_facts
from swarmlet.transport import EndOfStream, FrameStream
from swarmlet.util.codec import BadMessage, pack
from swarmlet.util.waiting import Notifier, wait_any

logger = logging.getLogger(__name__)

#: Seconds between two pushes, at most but for a flood: what happens meanwhile goes out together.
PUSH_INTERVAL = 0.05
#: The pause in times of what it took to work them out: with few tasks there is next to none.
PUSH_PAUSE = 4.0
#: Seconds for a Hello to begin. The rest has the time of any frame: the line may be slow.
HELLO_TIMEOUT = 10.0
#: Seconds for which a node counts as connected after its session was ended for a new heartbeat.
REOPEN_TIMEOUT = 5.0
#: Sessions whose last word was longer ago than this many heartbeats are closed by the leader.
HEARTBEATS_MISSED_MAX = 3

#: Seconds until a node's state that could not be written is tried again.
SET_AGAIN = 1.0
#: What a node may say of itself: it goes into the log.
FACTS_BYTES_MAX = 16 * 1024

#: Starts of a node's agent that are remembered, to tell two that run at once.
LIVES_MAX = 4

#: Reports that a node's identity runs twice, once on the host at this address.
ReportCopy = Callable[[NodeId, str], None]


class Dispatcher:
    """Serves sessions for one term of leadership."""

    def __init__(
        self,
        leadership: Leadership,
        *,
        own: NodeId,
        reach: ReachNode,
        reach_within: Callable[[NodeId], float] = lambda _: 1 / ROUND_TRIES,  # rounds of a second
        report_copy: ReportCopy,
        wait_current: Callable[[], Awaitable[object]],
        rng: random.Random,
        is_unplugged: Callable[[str], Awaitable[bool]] | None = None,
    ) -> None:
        """*is_unplugged* tells whether this host's link toward an address is down."""
        self._is_unplugged = is_unplugged
        self._leadership = leadership
        self._own = own
        self._report_copy = report_copy
        self._wait_current = wait_current
        self._sessions: dict[NodeId, Session] = {}
        self._lives: dict[NodeId, list[int]] = {}  # starts of each agent, the latest last
        self._over = False
        self._assignments: Assignments | None = None
        self._index = 0
        self._draining = Draining()
        self._followed = Notifier()  # rings when a node's load balancers have followed
        self._setting: set[NodeId] = set()  # whose state is being written
        self._unwritten: set[SetNodeState] = set()  # what could not be written
        self._confirmer = Confirmer(own, self._sessions, reach, reach_within, rng)
        # One step may have an action for each node, and a lost Confirm is not asked for again.
        self._actions_send, self._actions = trio.open_memory_channel[Action](math.inf)
        config = _liveness_config(self._settings)
        self._liveness = Liveness(own, config, after_boot=leadership.after_boot)

    @property
    def _settings(self) -> ClusterSpec:
        cluster = self._leadership.store.state.cluster
        return cluster.spec if cluster is not None else ClusterSpec()

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Watch the nodes and keep every session told, until cancelled; then end the sessions.

        An agent whose manager leads no more must look for the one that does.
        """
        self._list(self._leadership.store.state.nodes.values())  # before anybody asks for them
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._push_forever)
                nursery.start_soon(self._watch_forever)
                nursery.start_soon(self._act_forever)
                task_status.started()
        finally:
            self._over = True
            for session in self._sessions.values():
                session.scope.cancel()

    def addresses_seen(self) -> Iterator[str]:
        """Yield where the sessions of the other nodes come from."""
        for node, session in self._sessions.items():
            if node != self._own:
                yield session.stream.peer.address[0]

    def suspect(self, node: NodeId) -> None:
        """Gossip doubts *node*: confirm it now."""
        if node in self._leadership.store.state.nodes:
            self._step(Suspected(node))

    # One session.

    async def serve(self, stream: FrameStream) -> None:
        """Serve one agent until its stream ends."""
        stream.idle_timeout = HELLO_TIMEOUT
        began = trio.current_time()
        hello = await stream.receive()
        if not isinstance(hello, Hello):
            return
        if trio.current_time() - began > HELLO_TIMEOUT:
            hello = dataclasses.replace(hello, clock=0.0)  # too old to say what time it is
        assert stream.peer.node is not None
        node = NodeId(stream.peer.node)
        if not hello.protocol_min <= PROTOCOL <= hello.protocol_max:
            reason = (
                f"this manager speaks session protocol {PROTOCOL}, the node {hello.protocol_min} "
                f"to {hello.protocol_max}: upgrade the older of the two"
            )
            await stream.send(Redirect(reason=reason))
            return
        try:
            await self._wait_current()
            await self._record_facts(node, hello.facts, stream.peer.certificate)
        except (NotLeader, OutcomeUnknown) as exc:
            await stream.send(Redirect(reason=f"no quorum here: {exc}"))
            return
        if self._over:
            await stream.send(Redirect(reason="this manager no longer leads"))
            return
        session = Session(node, stream, self._settings.heartbeat, hello.files)
        self._replace(session)
        self._look_for_copy(session, hello.life)
        try:
            await self._serve(session, hello)
            if session.is_outdated:
                await stream.aclose()
                await trio.sleep(REOPEN_TIMEOUT)
        except* (NotLeader, OutcomeUnknown) as group:
            logger.info("session ended node=%s reason=%s", node, group.exceptions[0])
        finally:
            self._closed(session)

    def _replace(self, session: Session) -> None:
        older = self._sessions.get(session.node)
        if older is not None:
            older.scope.cancel()
        self._sessions[session.node] = session

    def _look_for_copy(self, session: Session, life: int) -> None:
        """Two agents of one node take its session in turn; one that has ended stays away."""
        lives = self._lives.setdefault(session.node, [])
        if life and life in lives[:-1]:  # a release before 1.0.0 has none
            self._report_copy(session.node, session.stream.peer.address[0])
        self._lives[session.node] = [*(one for one in lives if one != life), life][-LIVES_MAX:]

    def _closed(self, session: Session) -> None:
        if self._sessions.get(session.node) is not session:
            return  # a newer session of the node took its place
        del self._sessions[session.node]
        self._leadership.observations.leave(session.node)
        self._leadership.time.forget(session.node)
        if not self._over:
            self._step(Closed(session.node, session.planned_ticks))
        logger.info("session closed node=%s", session.node)

    async def _serve(self, session: Session, hello: Hello) -> None:
        leadership = self._leadership
        observations = leadership.observations
        leadership.time.hear(session.node, hello.clock)
        reports = self._believable(session.node, hello.reports)
        observations.report(
            session.node, reports, complete=True, now=leadership.now(), node_now=hello.monotonic
        )
        observations.hold_images(session.node, hello.images)
        cluster = leadership.store.state.cluster
        assert cluster is not None
        welcome = Welcome(
            epoch=cluster.epoch,
            term=leadership.term,
            heartbeat=session.heartbeat,
            now=leadership.now(),
            managers=managers_of(leadership.view),
            seen=session.stream.peer.address[0],
            takes_some_images=True,
        )
        with session.scope:
            await session.stream.send(welcome)
            self._step(Opened(session.node))
            logger.info("session opened node=%s tasks=%d", session.node, len(hello.reports))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._tell_forever, session)
                nursery.start_soon(self._beat_forever, session)
                nursery.start_soon(session.send_probes)
                await self._listen(session)
                nursery.cancel_scope.cancel()

    async def _listen(self, session: Session) -> None:
        node, observations = session.node, self._leadership.observations
        session.stream.idle_timeout = session.heartbeat * HEARTBEATS_MISSED_MAX
        while True:
            try:
                message = await session.stream.receive()
            except EndOfStream:
                return
            self._step(Heard(node))
            match message:
                case Heartbeat(clock):
                    self._leadership.time.hear(node, clock)
                case Ack(_, index):
                    observations.acknowledge(node, index)
                case Status(reports=reports, facts=facts, host=host, applied=applied):
                    if applied:
                        session.position.applied = applied
                        self._followed.ring()
                    if facts is not None:
                        await self._record_facts(node, facts)
                    if message.replicas is not None:
                        observations.see_replicas(node, message.replicas)
                    if message.storage is not None:
                        observations.see_storage(node, message.storage)
                    if host is not None:
                        observations.see_host(node, usable_host(host))
                    now, believed = self._leadership.now(), self._believable(node, reports)
                    observations.report(node, believed, complete=False, now=now)
                case Images(images, only):
                    observations.hold_images(node, images, only)
                case Probed(number, reach):
                    self._confirmer.probed(node, number, reach)
                case Farewell(seconds):
                    if not seconds:
                        self._step(Parted(node))
                    away = min(seconds, 300.0, self._settings.daemon_grace)
                    session.planned_ticks = round(away / TICK_SECONDS)
                    if shuts_down(self._leadership.view, node):
                        self._step(ShutDown(session.planned_ticks))
                    return
                case _:
                    logger.warning(
                        "session ended node=%s reason=unexpected %s", node, type(message).__name__
                    )
                    return

    async def _beat_forever(self, session: Session) -> None:
        while True:
            await trio.sleep(session.heartbeat)
            await session.stream.send(Heartbeat(self._leadership.now()))

    async def _tell_forever(self, session: Session) -> None:
        while True:
            session.poked = trio.Event()
            if self._assignments is not None:
                cluster = self._leadership.store.state.cluster
                await session.tell(self._assignments, cluster=cluster, index=self._index)
            await session.poked.wait()

    def _believable(self, node: NodeId, reports: Iterable[Report]) -> list[Report]:
        """What *node* may say: of its own tasks, and no more than fits into the log."""
        tasks = self._leadership.store.state.tasks
        return [
            Report(report.task, bounded(self._timed(task, report.seen)))
            for report in reports
            if (task := tasks.get(report.task)) is not None and task.node == node
        ]

    def _timed(self, task: Task, seen: Observation) -> Observation:
        """*seen* with a true time, though the clock of the task's node is wrong, or was then."""
        if not seen.at:
            return seen
        now = self._leadership.now()
        created_at = task.created_at

        def strangeness(at: float) -> float:
            """By how much *at* is before the task was made, or in the future."""
            return max(created_at - at, at - now, 0.0)

        def true(at: float) -> float:
            corrected = self._leadership.time.corrected(task.node, at)
            return max(min(at, corrected, key=strangeness), created_at)

        at = true(seen.at)
        return dataclasses.replace(
            seen,
            at=at,
            ends=tuple(dataclasses.replace(end, at=true(end.at)) for end in seen.ends),
            restarts_at=seen.restarts_at and seen.restarts_at + at - seen.at,
        )

    async def _record_facts(
        self, node: NodeId, facts: NodeFacts, shown: NodeCertificate | None = None
    ) -> None:
        """Write what a node says of itself, if it is news; and the key *shown*, if none is known.

        Raises:
            BadMessage: it says too much.
        """
        leadership = self._leadership
        if len(pack(facts)) > FACTS_BYTES_MAX:
            raise BadMessage(f"facts of more than {FACTS_BYTES_MAX} bytes")
        facts = usable_facts(facts)
        while True:
            async with leadership.writing:
                state = leadership.store.state
                row = state.nodes.get(node)
                if row is not None and row.present_role is not Role.MANAGER:
                    # A node with a server in Raft is a manager: no worker may name one.
                    facts = dataclasses.replace(facts, raft_server=0)
                if row is None:
                    return
                keys = row.public_keys or ((shown.public_key,) if shown else ())
                if (row.facts, row.public_keys) == (facts, keys):
                    return
                draft = Draft(state)
                draft.put(
                    dataclasses.replace(
                        row, facts=facts, public_keys=keys, updated_at=leadership.now()
                    )
                )
                try:
                    await leadership.commit(draft)
                except ChangeConflict:
                    continue
                logger.info("node facts changed node=%s address=%s", node, facts.address)
                return

    # What every session is told.

    async def _push_forever(self) -> None:
        leadership = self._leadership
        debounce = Debounce(leadership.news)
        while True:
            began = trio.current_time()
            index, seen = leadership.news()
            view, attempts = leadership.view, ErrorBoundary(leadership.boundary)
            followed, draining = self._followed.rung, self._draining
            try:
                before, holders = self._assignments, leadership.observations.holders
                lacks, pushed = leadership.observations.lacks, leadership.observations.pushed
                by_node = await in_turns(by_node_of(view, before.roster if before else None))
                reported = {node: session.position for node, session in self._sessions.items()}
                positions = draining.positions(view, reported)
                draining.step(view, by_node.stopping.values(), positions, trio.current_time())
                assignments = Assignments(
                    view, holders, attempts, before, draining.leaving, by_node, lacks, pushed
                )
                await in_turns(assignments.prepare())
                self._assignments = assignments
            except Exception as exc:  # outside of any one object: the nodes go on as they were told
                leadership.boundary.explain("assignments", exc)
            else:
                leadership.observations.fail("assignments", attempts.failed)
                self._index = index
            self._follow_settings()
            # Not those of the view: a node may have joined since, and have a session already.
            self._list(leadership.store.state.nodes.values())
            for number, session in enumerate(list(self._sessions.values()), 1):
                session.poke()
                if number % TOLD_A_STEP == 0:
                    await trio.lowlevel.checkpoint()
            news = [
                partial(leadership.store.wait_beyond, index),
                partial(leadership.observations.wait_beyond, seen),
            ]
            if draining.is_waiting:
                news.append(partial(self._followed.wait_beyond, followed))
            ended = trio.current_time()
            with trio.move_on_at(draining.deadline):
                await wait_any(news)
            await debounce.wait(began, ended)
            await trio.sleep(min(PUSH_INTERVAL, PUSH_PAUSE * (ended - began)))

    def _follow_settings(self) -> None:
        """An agent learns the heartbeat from a Welcome: for a new one it needs a new session."""
        settings, nodes = self._settings, self._leadership.store.state.nodes
        self._liveness.config = _liveness_config(settings)
        for node, session in self._sessions.items():
            if session.heartbeat != settings.heartbeat and not session.is_outdated:
                session.is_outdated = True
                session.scope.cancel()
                if node in nodes and nodes[node].state is not NodeState.DOWN:
                    self._step(Heard(node))  # its silence so far was that of the old heartbeat

    # The watch over the nodes.

    async def _watch_forever(self) -> None:
        # Every fourth tick then wakes the daemon together with its polls (sleep_about).
        due = trio.current_time() // TICK_SECONDS * TICK_SECONDS
        while True:
            due += TICK_SECONDS
            await trio.sleep_until(due)
            missed = int((trio.current_time() - due) / TICK_SECONDS)
            due += missed * TICK_SECONDS
            self._step(Tick(missed))

    def _list(self, nodes: Iterable[Node]) -> None:
        self._step(Listed(tuple((node.id, node.state) for node in nodes)))

    def _step(self, event: Event) -> None:
        try:
            actions = self._liveness.step(event)
        except Exception as exc:
            self._leadership.boundary.explain(f"liveness/{getattr(event, 'node', '')}", exc)
            return
        for action in actions:
            self._actions_send.send_nowait(action)
        observations = self._leadership.observations
        # Other events come for each node, again and again: the next tick shows what they change.
        if isinstance(event, Tick | Listed):
            observations.set_connections(self._liveness.connections)
        elif isinstance(event, Opened | Closed | Parted):
            observations.set_connection(event.node, self._liveness.connection_of(event.node))

    async def _act_forever(self) -> None:
        async with trio.open_nursery() as nursery:
            async for action in self._actions:
                match action:
                    case Confirm(node):
                        nursery.start_soon(self._confirm, node)
                    case SetNodeState(node) if node not in self._setting:
                        self._setting.add(node)
                        nursery.start_soon(self._set_node_state, action)
                    case Excused(node):
                        logger.warning("own link is down, node keeps its tasks node=%s", node)
                    case HeldBack(nodes):
                        logger.warning(
                            "mass disconnect nodes=%d: this leader waits before it gives up any",
                            nodes,
                        )

    async def _set_node_state(self, action: SetNodeState) -> None:
        """Write it; if that fails, wait a little: it is asked for again with each tick."""
        try:
            if await self._write_node_state(action):
                self._unwritten.discard(action)
            else:
                await trio.sleep(SET_AGAIN)
        except Exception as exc:
            self._leadership.boundary.explain(f"node/{action.node}", exc)
            await trio.sleep(SET_AGAIN)
        finally:
            self._setting.discard(action.node)

    async def _write_node_state(self, action: SetNodeState) -> bool:
        leadership = self._leadership
        async with leadership.writing:
            state = leadership.store.state
            row: Node | None = state.find(Table.NODE, action.node)
            if row is None or row.state is action.state:
                return True
            if action.state is NodeState.DOWN and shuts_down(leadership.view, self._own):
                # A whole site may be switched off: tomorrow each host is to have its own tasks.
                if action not in self._unwritten:
                    self._unwritten.add(action)
                    logger.info("own host shuts down, node is kept node=%s", action.node)
                return False
            now = leadership.now()
            draft = Draft(state)
            draft.put(dataclasses.replace(row, state=action.state, state_since=now, updated_at=now))
            if action.has_left:  # its containers are off the swarm's networks
                for endpoint in state.rows(Table.CONTAINER_ENDPOINT).values():
                    if endpoint.node == row.id:
                        draft.delete(endpoint)
            try:
                await leadership.commit(draft)
            except (ChangeConflict, NotLeader, OutcomeUnknown) as exc:
                if action not in self._unwritten:
                    self._unwritten.add(action)
                    logger.warning("node state not written node=%s reason=%s", action.node, exc)
                return False
        logger.info("node %s node=%s", action.state.value, action.node)
        return True

    async def _confirm(self, node: NodeId) -> None:
        """Try to reach *node* from here and from others: one success anywhere is life."""
        row = self._leadership.store.state.nodes.get(node)
        verdicts, unplugged = {Reach.SILENT}, False
        try:
            if row is not None and row.facts.address:
                await self._confirmer.try_to_reach(row, verdicts)
                if verdicts == {Reach.SILENT} and self._is_unplugged is not None:
                    unplugged = await self._is_unplugged(row.facts.address)
        except Exception as exc:
            self._leadership.boundary.explain(f"node/{node}", exc)
        # REFUSED by one host tells more than the silence of others: they may be cut off from it.
        found = next(reach for reach in Reach if reach in verdicts)
        self._step(Confirmed(node, found, unplugged))


def _liveness_config(settings: ClusterSpec) -> LivenessConfig:
    period = settings.heartbeat / TICK_SECONDS
    silent = round(max(1.25 * period, period + 2))  # room for the jitter, and for a begun tick
    return LivenessConfig(
        silent_after=silent,
        down_after=max(silent + 1, SILENCE_MIN),
        daemon_grace=round(settings.daemon_grace / TICK_SECONDS),
    )
