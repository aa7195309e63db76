"""This node's session with the leader, which is opened again whenever it breaks.

A shell. Dials the managers that are known, follows redirects to the leader, tells everything once
and then what changes. While it is down the node goes on with what it has; nothing here is needed
to run what is assigned.
"""

from __future__ import annotations

import logging
import math
import random
import secrets
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple, TypeAlias

import trio

from swarmlet.cluster.session import (
    IMAGES_BYTES_MAX,
    PROTOCOL,
    RECORDS_BYTES_MAX,
    Ack,
    Assign,
    Farewell,
    Heartbeat,
    HeldFile,
    HeldImage,
    Hello,
    HostView,
    Images,
    ManagerView,
    Probe,
    Probed,
    Reach,
    Redirect,
    Report,
    Status,
    Welcome,
    bounded,
    in_pieces,
)
from swarmlet.images.reference import is_digest
from swarmlet.images.store import ImageStore
from swarmlet.model import NodeFacts, NodeId, Observation, TaskId
from swarmlet.model.localvolumes import Replica, ReplicaNews
from swarmlet.model.replicatedvolumes import StorageReport
from swarmlet.transport import EndOfStream, FrameStream, Peer
from swarmlet.util.boundary import Boundary
from swarmlet.util.codec import BadMessage, pack
from swarmlet.util.waiting import Notifier, leaf_of, wait_any

logger = logging.getLogger(__name__)

# Which images this node tells the leader that it has whole.


class _Row(NamedTuple):
    source: object  #: the record of the store that it was made from
    image: HeldImage
    size: int


class HeldImages:
    """The list is asked for with every report, so only what has changed is made again."""

    def __init__(self, store: ImageStore) -> None:
        self._store = store
        self._revision: int | None = None
        self._held: tuple[HeldImage, ...] = ()
        self._rows: dict[object, _Row] = {}
        self._losses = 0
        self._is_cut = False

    def current(self) -> tuple[HeldImage, ...]:
        # Read first: a thread may lose a blob while the list is made.
        revision = self._store.revision
        if revision != self._revision:
            self._held, self._revision = self._list(), revision
        return self._held

    def _list(self) -> tuple[HeldImage, ...]:
        losses = self._store.losses
        self._rows = self._make_rows(self._rows if losses == self._losses else {})
        self._losses = losses
        held = every = tuple(row.image for row in self._rows.values())
        if is_cut := sum(row.size for row in self._rows.values()) > IMAGES_BYTES_MAX:
            held = newest_that_fit(every)
        if is_cut and not self._is_cut:
            count = len(every) - len(held)
            logger.warning("too many images: the swarm is not told of the oldest count=%d", count)
        self._is_cut = is_cut
        return held

    def _make_rows(self, known: dict[object, _Row]) -> dict[object, _Row]:
        store = self._store
        rows: dict[object, _Row] = {}
        for digest, record in store.catalog.images.items():
            if (row := known.get(digest)) and row.source is record:
                rows[digest] = row
            elif store.is_complete(digest):
                image = HeldImage(digest, record.references, record.tagged_at, record.lacks)
                rows[digest] = _Row(record, image, image.bytes_max)
        for key, entry in store.hosted.entries().items():
            if (row := known.get(key)) and row.source is entry:
                rows[key] = row
            elif is_digest(entry.target.digest):  # no tag means a manifest by its SHA-512
                names = store.hosted.names(*key)
                image = HeldImage(entry.target.digest, names, entry.at, is_pushed=True)
                rows[key] = _Row(entry, image, image.bytes_max)
        return rows


def news_of(told: tuple[HeldImage, ...], held: tuple[HeldImage, ...]) -> Images:
    """Return the message for a leader that was *told* an earlier list of HeldImages."""
    # What has not changed is the same object in both.
    before, now = ({id(image): image for image in images} for images in (told, held))
    changed = {(now.get(key) or before[key]).digest for key in before.keys() ^ now.keys()}
    if not 0 < len(changed) < len(held):
        return Images(held)
    return Images(tuple(one for one in held if one.digest in changed), tuple(sorted(changed)))


def newest_that_fit(held: Sequence[HeldImage]) -> tuple[HeldImage, ...]:
    """With a list that is too long for a message the node would get no session at all."""
    room, left_out = IMAGES_BYTES_MAX, set()
    for image in sorted(held, key=lambda image: -image.tagged_at):
        if (size := image.bytes_max) <= room:
            room -= size
        else:
            left_out.add(image)
    return tuple(image for image in held if image not in left_out)


#: Seconds between two rounds of all known managers: longer each time, with jitter.
BACKOFF_MIN, BACKOFF_MAX, BACKOFF_FACTOR = 0.2, 8.0, 1.5
#: A session that lasted for so many seconds is followed by the next at once.
HELD_AFTER = 5.0
#: Seconds from asking one manager to asking the next.
STAGGER = 0.25
#: Seconds between two reports of a busy node: what happens meanwhile goes out together.
REPORT_INTERVAL = 0.05
#: Reports that a node may send without that wait after a quiet time: enough for a task's start.
REPORT_BURST = 8
#: Seconds for the answer to a Hello, beyond its own time on a line of so many bytes a second.
WELCOME_TIMEOUT, SLOW_LINE = 15.0, 2000
#: Characters of a task's error that a Hello keeps, tried in turn if its reports are too large.
ERROR_LENGTHS = (2048, 1024, 256)
#: A session without a word from the leader for so many heartbeats is given up.
HEARTBEATS_MISSED_MAX = 3
REDIRECTS_MAX = 3
#: Seconds for a session to open, if a node leaves for good while it has none, as just after it got
#: another role: without a farewell its tasks would be missed for half a minute. As long again
#: for the leader to read the farewell.
PARTING_TIMEOUT = 2.0
#: And on a long line: four for a manager that redirects, four for the leader, and its majority.
PARTING_ROUND_TRIPS = 10
#: Probes for the leader under way at once.
PROBES_MAX = 16

#: An open session: its stream, what this node said of itself there, and the leader's answer.
Opened: TypeAlias = tuple[FrameStream, Hello, Welcome]
ReachNode = Callable[[NodeId, str, int], Awaitable[Reach]]


class Link:
    def __init__(
        self,
        *,
        managers: Callable[[], Iterable[ManagerView]],
        connect: Callable[[ManagerView], Awaitable[FrameStream]],
        facts: Callable[[], NodeFacts],
        position: Callable[[], tuple[int, int]],
        observations: Callable[[], Mapping[TaskId, Observation]],
        images: Callable[[], tuple[HeldImage, ...]],
        files: Callable[[], tuple[HeldFile, ...]] = tuple,
        host: Callable[[], HostView] = HostView,
        replicas: Callable[[], tuple[Replica, ...]] = tuple,
        storage: Callable[[], StorageReport | None] = lambda: None,
        applied: Callable[[], int] = lambda: 0,
        assign: Callable[[Assign], Awaitable[int | None]],
        begin: Callable[[Welcome, Peer], None],
        reach: ReachNode,
        rng: random.Random,
        boundary: Boundary,
        hear_time: Callable[[float, Peer], None] = lambda now, leader: None,
    ) -> None:
        """*position* is (epoch, index) of the stored assignment; *assign* takes one piece and
        returns the index that is on disk once an assignment is whole."""
        self._managers = managers
        self._connect = connect
        self._facts = facts
        self._position = position
        self._observations = observations
        self._images = images
        self._files = files
        self._host = host
        self._replicas = replicas
        self._storage = storage
        self._applied = applied
        self._assign = assign
        self._begin = begin
        self._reach = reach
        self._rng = rng
        self._hear_time = hear_time
        self._boundary = boundary
        self._life = secrets.randbits(63)
        self._pending: dict[TaskId, Observation] = {}
        self._news = Notifier()
        self._dial_now = Notifier()
        self._moved = Notifier()
        self._silent: Collection[NodeId] = ()
        self._fell_silent = Notifier()
        self._found: Opened | None = None  # a session that is open, and not yet taken up
        self._stream: FrameStream | None = None
        self._hint: ManagerView | None = None
        self._images_told: tuple[HeldImage, ...] = ()
        self._facts_told: NodeFacts | None = None
        self._host_told = HostView()
        self._applied_told = 0
        self.connected = False
        self.lost_at = -math.inf  # when the last session ended
        self.heard_at = -math.inf  # when a leader last said something
        self._has_parted = False
        self.last_error = ""
        self._refusals: dict[str, str] = {}  # by managers that answer, and know no leader
        self._changed = Notifier()

    async def wait_connected(self) -> None:
        """Return once a session is open."""
        while not self.connected:
            await self._changed.wait()
        await trio.lowlevel.checkpoint()

    async def wait_for_next_leader(self, last: NodeId) -> None:
        """Return once another one than the *last* has a session, and has heard of this host."""
        while self.leader in (None, last) or self._host_told != self._host():
            await self._changed.wait()

    @property
    def leader(self) -> NodeId | None:
        """The manager of the session that is open."""
        return self._hint.node if self.connected and self._hint is not None else None

    @property
    def why_no_session(self) -> str:
        """What a manager has said, if one answers: the last error is mostly of one that is off."""
        return max(self._refusals.values(), key=len, default=self.last_error)

    def report(self, task: TaskId, observation: Observation) -> None:
        """Tell the leader soon; several reports of one task become the last."""
        self._pending[task] = observation
        self._news.ring()

    def poke(self) -> None:
        """Something else than a task changed: facts or images."""
        self._news.ring()

    def dial_now(self) -> None:
        """A manager may be in reach again: do not wait for the backoff."""
        self._dial_now.ring()

    def moved(self) -> None:
        """This host has another address: a session from the old one is dead and does not know."""
        self._moved.ring()
        self._dial_now.ring()

    def doubt(self, silent: Collection[NodeId]) -> None:
        """These nodes do not answer gossip now. If the leader is one, look for a new leader."""
        self._silent = silent
        self._fell_silent.ring()

    async def farewell(self, seconds: float, round_trip: float = 0.0) -> None:
        """Close the session on purpose: back in *seconds*, or 0 for good, and none follows."""
        if not seconds:
            with trio.move_on_after(PARTING_TIMEOUT + PARTING_ROUND_TRIPS * round_trip):
                await self.wait_connected()
        self._has_parted = not seconds
        if self._stream is not None:
            with trio.move_on_after(1.0):
                try:
                    await self._stream.send(Farewell(seconds))
                except OSError as exc:
                    logger.debug("farewell not sent reason=%s", exc)
        if not seconds:
            # The leader closes the session when it has read this. If we did so first, its next
            # write could fail and end the session with the farewell unread.
            with trio.move_on_after(PARTING_TIMEOUT + 2 * round_trip):
                while self.connected:
                    await self._changed.wait()

    async def run(self) -> None:
        """Keep a session up, until cancelled or after a farewell for good."""
        backoff = BACKOFF_MIN
        while not self._has_parted:
            since, began = self._dial_now.rung, math.inf
            try:
                await self._find(since, backoff)
                while (found := self._found) is not None:
                    began, self._found = trio.current_time(), None
                    await self._hold(*found)
            except* Exception as failures:
                # A fault of the session, or of an item in it: the next session brings it again.
                self._complain(self._boundary.explain("session", failures))
            finally:
                if self._found is not None:
                    await self._found[0].aclose()
                    self._found = None
            if trio.current_time() - began >= HELD_AFTER:
                backoff = BACKOFF_MIN
                continue
            with trio.move_on_after(self._rng.uniform(0.2, 1.0) * backoff):
                await self._dial_now.wait_beyond(since)
            backoff = min(backoff * BACKOFF_FACTOR, BACKOFF_MAX)

    async def _find(self, since: int, backoff: float) -> None:
        """Ask every manager, one a little after the other, until one opens a session: *_found*.

        So a manager that is gone without a word costs a moment and not its whole timeout: meanwhile
        those that know no leader yet are asked again. *since*: of _dial_now, when it was listed.
        """
        # By address: of managers that were named at the join only that is known.
        managers = {(m.address, m.port): m for m in self._managers()}
        asked: set[tuple[str, int]] = set()
        if self._stream is None:
            hint, self._hint = self._hint, None
        else:
            hint, leader = None, self._stream.peer
            asked = {leader.address, *(at for at, m in managers.items() if m.node == leader.node)}
        order = sorted(managers.keys() - asked)
        order = self._rng.sample(order, k=len(order))
        if hint is not None:
            first = hint.address, hint.port
            managers[first] = hint
            order = [first, *(where for where in order if where != first)]
        silent, all_heard = set(order), trio.Event()
        async with trio.open_nursery() as nursery:

            async def ask(where: tuple[str, int]) -> None:
                opened = await self._ask(managers[where], asked, since)
                silent.remove(where)
                if not silent:
                    all_heard.set()
                pause = max(backoff, len(order) * STAGGER)
                while opened is None and where not in asked:
                    with trio.move_on_after(pause):
                        await all_heard.wait()
                        return
                    pause = min(pause * BACKOFF_FACTOR, BACKOFF_MAX)
                    opened = await self._ask(managers[where], asked, since)
                if opened is None:
                    return
                if self._found is not None:
                    await opened[0].aclose()
                    return
                self._found = opened
                nursery.cancel_scope.cancel()

            for where in order:
                nursery.start_soon(ask, where)
                await trio.sleep(STAGGER)

    async def _ask(
        self, manager: ManagerView, asked: set[tuple[str, int]], since: int
    ) -> Opened | None:
        """Open a session with *manager*, or with the one that it redirects to.

        Not with one of *asked*: it has a Hello already, and a second one would end that session.
        """
        target: ManagerView | None = manager
        for _ in range(REDIRECTS_MAX):
            if target is None or (target.address, target.port) in asked:
                break
            asked.add((target.address, target.port))
            where = f"manager {target.address}:{target.port}"
            stream = await self._dial(target, since)
            self._refusals.pop(where, None)
            if stream is None:
                return None
            keep = False
            try:
                if self.connected and stream.peer.node == self.leader:
                    return None  # another address of the manager that has our session
                hello = self._hello()
                answer = await self._greet(stream, hello)
                if isinstance(answer, Welcome):
                    keep = True
                    return stream, hello, answer
                self._complain(f"{where}: {answer.reason}")
                if answer.leader is None:  # it may know one soon, or be it
                    self._refusals[where] = self.last_error
                    asked.remove((target.address, target.port))
                target = answer.leader
            except (OSError, EndOfStream, BadMessage) as exc:
                self._complain(f"{where}: {exc}")
                return None
            finally:
                if not keep:
                    await stream.aclose()
        return None

    async def _dial(self, target: ManagerView, since: int) -> FrameStream | None:
        """Connect, unless a manager has moved or returned meanwhile: it may be this one."""
        streams: list[FrameStream] = []

        async def connect() -> None:
            try:
                streams.append(await self._connect(target))
            except OSError as exc:
                self._complain(f"manager {target.address}:{target.port}: {exc}")

        try:
            await wait_any([connect, partial(self._dial_now.wait_beyond, since)])
        except BaseException:
            for stream in streams:
                await stream.aclose()
            raise
        return streams[0] if streams else None

    async def _hold(self, stream: FrameStream, hello: Hello, welcome: Welcome) -> None:
        """Live the session on *stream* until it ends."""
        address, port = stream.peer.address
        self._hint = ManagerView(node=NodeId(stream.peer.node or ""), address=address, port=port)
        self._stream, self.connected = stream, True
        self.last_error, self.heard_at = "", trio.current_time()
        try:
            async with stream:
                self._open(stream, hello, welcome)
                if self._has_parted:  # farewell() has given up waiting for this session
                    await stream.send(Farewell(0.0))
                await self._live(stream, welcome)
        except* (OSError, EndOfStream, BadMessage) as failures:
            self._complain(f"manager {address}:{port}: {leaf_of(failures)}")
        finally:
            self._stream, self.connected = None, False
            self.lost_at = trio.current_time()
            self._refusals.clear()
            self._changed.ring()
            logger.info("session closed manager=%s reason=%s", stream.peer, self.last_error)

    def _open(self, stream: FrameStream, hello: Hello, welcome: Welcome) -> None:
        # The answer may have taken long, and others were told other things meanwhile: what differs
        # from what this leader has heard is news.
        self._facts_told, self._images_told = hello.facts, hello.images
        self._host_told, self._applied_told = HostView(), 0
        told = {report.task: report.seen for report in hello.reports}
        self._pending = {t: o for t, o in self._observations().items() if told.get(t) != o}
        logger.info("session opened manager=%s", stream.peer)
        self._begin(welcome, stream.peer)
        self._changed.ring()

    def _complain(self, text: str) -> None:
        if text != self.last_error:
            self.last_error = text
            logger.debug("no session reason=%s", text)

    def _hello(self) -> Hello:
        """All that there is to say of this node now."""
        epoch, index = self._position()
        reports = tuple(Report(t, o) for t, o in self._observations().items())
        return Hello(
            protocol_min=PROTOCOL,
            protocol_max=PROTOCOL,
            facts=self._facts(),
            epoch=epoch,
            index=index,
            reports=_shortened(reports),
            images=self._images(),
            life=self._life,
            clock=time.time(),
            files=self._files(),
            monotonic=trio.current_time(),
        )

    async def _greet(self, stream: FrameStream, hello: Hello) -> Welcome | Redirect:
        size = await stream.send(hello)
        # The kernel has it now, and may need long to get it across.
        time_limit = WELCOME_TIMEOUT + size // SLOW_LINE
        stream.idle_timeout = math.inf
        with trio.move_on_after(time_limit):
            answer = await stream.receive()
            if isinstance(answer, Welcome | Redirect):
                return answer
            raise BadMessage(f"a manager answered Hello with {type(answer).__name__}")
        raise OSError(f"no welcome within {time_limit:g} s")

    async def _live(self, stream: FrameStream, welcome: Welcome) -> None:
        stream.idle_timeout = welcome.heartbeat * HEARTBEATS_MISSED_MAX
        reported = trio.Event()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._tell_forever, stream, welcome, reported)
            nursery.start_soon(self._beat_forever, stream, welcome.heartbeat)
            nursery.start_soon(self._end_when_moved, self._moved.rung)
            nursery.start_soon(self._end_when_replaced)
            limit = trio.CapacityLimiter(PROBES_MAX)
            while True:
                message = await stream.receive()
                self.heard_at = trio.current_time()
                match message:
                    case Assign():
                        index = await self._assign(message)
                        if index is not None:
                            # After an Ack, a task without a report counts as never started.
                            await reported.wait()
                            await stream.send(Ack(message.sequence, index))
                    case Heartbeat(now):
                        self._hear_time(now, stream.peer)
                    case Probe():
                        nursery.start_soon(self._probe, stream, message, limit)
                    case Redirect(leader=leader):
                        self._hint = leader
                        raise OSError("the manager no longer leads")
                    case _:
                        raise BadMessage(f"unexpected {type(message).__name__}")

    async def _probe(self, stream: FrameStream, probe: Probe, limit: trio.CapacityLimiter) -> None:
        async with limit:
            reach = await self._reach(probe.node, probe.address, probe.port)
        await stream.send(Probed(probe.number, reach))

    async def _beat_forever(self, stream: FrameStream, period: float) -> None:
        while True:
            with trio.move_on_after(period * self._rng.uniform(0.9, 1.1)):
                # A leader's host that has booted ends our old session only when it hears from it.
                await self._dial_now.wait()
            await stream.send(Heartbeat(time.time()))
            self._news.ring()  # for changes that notify nobody, such as the host's facts

    async def _end_when_moved(self, since: int) -> None:
        await self._moved.wait_beyond(since)
        raise OSError("this host has another address now")

    async def _end_when_replaced(self) -> None:
        """Ask the other managers while the leader is silent.

        A leader that hangs or loses power closes nothing, and heartbeats may be minutes apart. The
        session stays until there is another: the line may only be full, or gone for a moment.
        """
        backoff = BACKOFF_MIN
        while True:
            while self.leader not in self._silent:
                backoff = BACKOFF_MIN
                await self._fell_silent.wait()
            await self._find(self._dial_now.rung, backoff)
            if self._found is not None:
                raise OSError("it is silent, and another manager leads")
            await trio.sleep(backoff)
            backoff = min(backoff * BACKOFF_FACTOR, BACKOFF_MAX)

    async def _tell_forever(
        self, stream: FrameStream, welcome: Welcome, reported: trio.Event
    ) -> None:
        due, replicas_told, storage_told = 0.0, None, None
        while True:
            since = self._news.rung
            pending, self._pending = self._pending, {}
            reports = [Report(task, bounded(seen)) for task, seen in pending.items()]
            facts = self._facts()
            news = facts if facts != self._facts_told else None
            self._facts_told = facts
            if reports or news is not None:
                for some in in_pieces(reports, lambda report: report.bytes_max):
                    await stream.send(Status(reports=some, facts=news))
                    news = None
            # Once the leader has an Ack or the host, it places replicas by what it has heard.
            replicas = self._replicas()
            if changed := ReplicaNews.between(replicas_told, replicas):
                is_whole, gone = changed.is_whole, changed.gone
                for came in in_pieces(changed.came, lambda replica: replica.bytes_max):
                    await stream.send(Status(replicas=ReplicaNews(came, gone, is_whole)))
                    is_whole, gone = False, ()
            replicas_told = replicas
            if (storage := self._storage()) not in (None, storage_told):
                await stream.send(Status(storage=storage))
                storage_told = storage
            reported.set()
            if (host := self._host()) != self._host_told:
                await stream.send(Status(host=host))
                self._host_told = host
                self._changed.ring()
            if (applied := self._applied()) != self._applied_told:
                await stream.send(Status(applied=applied))
                self._applied_told = applied
            told, images = self._images_told, self._images()
            if images != told:
                is_brief = welcome.takes_some_images
                await stream.send(news_of(told, images) if is_brief else Images(images))
            self._images_told = images
            await self._news.wait_beyond(since)
            earliest = trio.current_time() - REPORT_BURST * REPORT_INTERVAL
            due = max(due, earliest) + REPORT_INTERVAL
            await trio.sleep_until(due)


def _shortened(reports: tuple[Report, ...]) -> tuple[Report, ...]:
    """Return as much of *reports* as one message holds. What is left out follows as news."""
    if sum(report.bytes_max for report in reports) <= RECORDS_BYTES_MAX:
        return reports
    # A task that the leader does not hear of leaves the load balancers until it does.
    ranked = sorted(reports, key=lambda r: (not r.seen.ready, r.seen.state.is_terminal))
    kept = _first_that_fit(Report(r.task, replace(r.seen, log_tail=())) for r in ranked)
    # Errors are cut no more than needed: the leader may store a task's end before the rest comes.
    for length in ERROR_LENGTHS:
        if len(kept) == len(reports):
            break
        kept = _first_that_fit(
            Report(r.task, replace(r.seen, log_tail=(), ends=(), error=r.seen.error[:length]))
            for r in ranked
        )
    return kept


def _first_that_fit(reports: Iterable[Report]) -> tuple[Report, ...]:
    kept, room = [], RECORDS_BYTES_MAX
    for report in reports:
        if (room := room - len(pack(report))) < 0:
            break
        kept.append(report)
    return tuple(kept)
