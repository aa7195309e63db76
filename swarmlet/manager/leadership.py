"""Leadership: one term of leading, and the loop that runs the managers' roles in it.

A shell. Everything that allocates goes through one lock, so no two changes that this leader
computes can take the same address or port; and every change carries the term, so what a deposed
leader computed does nothing. The loop is level-triggered: look at the whole view, act, sleep until
something is another one; a wake-up carries no data.
"""

from __future__ import annotations

import logging
import math
import random
import secrets
import time
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from typing import TypeAlias

import trio

from swarmlet.cluster.session import in_pieces
from swarmlet.cluster.state import STEP_BYTES_MAX, ClusterState, Draft
from swarmlet.cluster.store import ChangeConflict, NotLeader, OutcomeUnknown, Store
from swarmlet.manager import (
    autolock,
    bindings,
    encryption,
    gossipkeys,
    levels,
    orchestrator,
    reaper,
    replication,
    rootrotation,
    routing,
    scheduler,
)
from swarmlet.manager.allocator import Allocator
from swarmlet.manager.changes import changes_of, new_id
from swarmlet.manager.clock import ClusterTime, newest_stamp, restamped
from swarmlet.manager.clustersteps import Step
from swarmlet.manager.debounce import Debounce
from swarmlet.manager.decisions import Attempt, Decisions, Steps
from swarmlet.manager.errorboundary import ErrorBoundary
from swarmlet.manager.gossippreset import PresetChoice
from swarmlet.manager.imageplatforms import Survey
from swarmlet.manager.observations import Observations
from swarmlet.manager.taskindex import TaskIndex
from swarmlet.manager.view import View
from swarmlet.model import NodeId, Table, TaskId
from swarmlet.util.boundary import UNMARKED, Boundary
from swarmlet.util.codec import pack
from swarmlet.util.waiting import wait_any
lazy from swarmlet.manager import evictions

logger = logging.getLogger(__name__)

#: Seconds that a wake-up waits for more of its kind.
DEBOUNCE = 0.01
#: Seconds after which the loop looks again though nothing woke it.
RESYNC = 30.0
#: Seconds between looks while the log does not take changes.
RETRY = 0.2
#: The same after a look that failed for another reason.
FAILED_RETRY = 5.0
#: Seconds for the nodes to tell a new leader what they have.
REPORTS_TIMEOUT = 10.0


Role: TypeAlias = Callable[[View, Attempt, TaskIndex], Decisions | Steps[Decisions]]


async def in_turns[T](work: Steps[T]) -> T:
    """Return what *work* returns; others have their turn between its steps."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            result: T = end.value
            return result
        await trio.lowlevel.checkpoint()


def new_gossip_key() -> bytes:
    return secrets.token_bytes(gossipkeys.KEY_BYTES)


class Leadership:
    """What this node holds while it leads in *term*: the right to write."""

    def __init__(
        self,
        store: Store,
        observations: Observations,
        *,
        own: NodeId = NodeId(""),
        term: int,
        rng: random.Random,
        boundary: Boundary = UNMARKED,
        round_trips: Callable[[], Collection[float]] = tuple,
        wall: Callable[[], float] = time.time,
        after_boot: bool = False,
        survey: Survey | None = None,
    ) -> None:
        """*own* is this node, *wall* what its clock says, and *round_trips* are its distances."""
        self.store = store
        self.observations = observations
        self.term = term
        self.after_boot = after_boot  #: as in View
        self.rng = rng
        self.boundary = boundary
        self.ended = trio.Event()
        self.led_from = store.state.index + 1
        self._refused: dict[str, set[str]] = {}  # what was logged already
        self._preset = PresetChoice(round_trips)
        self._misfits = scheduler.Misfits()
        self._survey = survey
        self._heard_by = math.inf
        self.writing = trio.Lock()  #: held from the look at the state to the commit
        self._task_index = TaskIndex()  # used under that lock
        self.wall = wall
        self.time = ClusterTime(wall, time.monotonic, own=own, floor=newest_stamp(store.state))
        self.now = self.time.now

    @property
    def view(self) -> View:
        return self.observations.view(
            self.store.state,
            now=self.now(),
            led_from=self.led_from,
            wrong_clocks=self.time.wrong_clocks(),
            after_boot=self.after_boot,
        )

    def allocator(self, state: ClusterState) -> Allocator:
        """For a change that is computed under the lock."""
        return Allocator(
            state, self.rng, self.view.hosts, self._task_index.address_counts_in(state)
        )

    async def hear_nodes(self, until: Callable[[], object] = lambda: False) -> None:
        """Wait while this leader is too new to know all nodes, or *until* says that it need not."""
        await self._hear(lambda: self.view.awaits_nodes() and not until())

    async def hear_hosts(self) -> None:
        """Wait while it does not know which addresses all hosts use: a subnet is chosen once."""
        await self._hear(lambda: self.view.awaits_hosts())

    async def _hear(self, is_awaited: Callable[[], bool]) -> None:
        """The timeout is one for the whole term: a node may be up and never open a session."""
        self._heard_by = min(self._heard_by, trio.current_time() + REPORTS_TIMEOUT)
        with trio.move_on_at(self._heard_by):
            while is_awaited():
                await self.observations.wait_beyond(self.observations.changes)

    @property
    def is_settled(self) -> bool:
        """Whether the state has all that was written in this term and ever will be applied."""
        return not self.store.is_unsettled(self.term)

    async def commit(self, draft: Draft, *, bytes_max: int = STEP_BYTES_MAX) -> int:
        """Write *draft*, which was computed under the lock. Raises what Store.propose raises."""
        return await self.store.propose(draft.change(term=self.term), bytes_max=bytes_max)

    async def run_roles(self) -> None:
        """Keep the state as the services want it, until cancelled."""
        roles: tuple[Role, ...] = (
            bindings.record,  # first: the reaper forgets the tasks that confirm a node's report
            reaper.reap_in_steps,
            orchestrator.reconcile_in_steps,
            self._evict,
            self._replicate,  # between these two, so that one look is enough for a failover
            self._schedule,
            routing.LateAddresses().attach,
            scheduler.connect_nodes,  # last: a new node must not take a replica's address
        )
        began = trio.current_time()  # not the cluster's time, which may be put right later
        debounce = Debounce(self.news)
        while True:
            (index, seen), looked = self.news(), trio.current_time()
            wake_at = self.now() + RESYNC
            try:
                async with self.writing:
                    await self.follow_time()
                self.observations.forget_unknown(self.store.state)
                self.observations.note_outages(self.store.state)
                for role in roles:
                    decisions = await self._look(role)
                    if decisions.wake_at is not None:
                        wake_at = min(wake_at, decisions.wake_at)
                for next_step in (
                    self._gossip_keys,
                    encryption.next_step,
                    self._preset.next_step,
                    rootrotation.next_step,
                    levels.next_step,
                    autolock.next_step,
                ):
                    wake_at = min(wake_at, await self._take_step(next_step, began) or wake_at)
            except (ChangeConflict, OutcomeUnknown) as exc:
                logger.debug("look repeated reason=%s", exc)
                await trio.sleep(RETRY)
                continue
            except NotLeader as exc:
                # The term is over, or a quorum is away: the watch over the role ends this loop.
                logger.debug("look without a quorum reason=%s", exc)
                await trio.sleep(RETRY)
                continue
            except Exception as exc:  # else this leader would end, and each one after it
                self.boundary.explain("leadership", exc)
                wake_at = self.now() + FAILED_RETRY
            ended = trio.current_time()
            with trio.move_on_after(min(RESYNC, max(0.0, wake_at - self.now()))):
                await self._wait_for_news(index, seen)
            await debounce.wait(looked, ended)
            await trio.sleep(DEBOUNCE)

    def news(self) -> tuple[int, int]:
        """How far the state and the observations are."""
        return self.store.state.index, self.observations.changes

    async def follow_time(self) -> None:
        """After the time went back: leave no stamp in the future, where it would be waited for.

        Called under the lock. Raises what commit() raises.
        """
        now = self.now()
        if not (ahead := self.time.went_back):
            return
        rows = list(restamped(self.store.state, now, ahead))
        for piece in in_pieces(rows, lambda row: len(pack(row))) if rows else ():
            draft = Draft(self.store.state)
            for row in piece:
                draft.put(row)
            await self.commit(draft)
        self.observations.put_right(now, ahead)
        self.time.went_back -= ahead
        logger.warning("time went back seconds=%.0f rows=%d", ahead, len(rows))

    async def _look(self, role: Role) -> Decisions:
        """Let one role look once, and write what it decides, change by change."""
        async with self.writing:
            view, attempts = self.view, ErrorBoundary(self.boundary)
            try:
                work = role(view, attempts, self._task_index)
                decisions = work if isinstance(work, Decisions) else await in_turns(work)
            except Exception as exc:  # outside of any one object: the other roles go on
                self.boundary.explain(role.__name__, exc)
                return Decisions()
            refused: dict[str, str] = {}
            for change, without_address in changes_of(
                view.state,
                decisions,
                term=self.term,
                now=view.now,
                rng=self.rng,
                attempt=attempts,
                address_counts=self._task_index.address_counts_in(view.state),
            ):
                refused.update(without_address)
                if change.puts or change.deletes:
                    await self.store.propose(change)
            self.observations.explain_too({TaskId(row): text for row, text in refused.items()})
            nodes = {(Table.NODE, id_): refused[id_] for id_ in refused if id_ in view.state.nodes}
            self.observations.fail(role.__name__, {**attempts.failed, **nodes})
        self._complain(role.__name__, set(refused.values()))
        return decisions

    def _complain(self, who: str, refused: set[str]) -> None:
        """Log what could not be allocated, once for as long as that is so."""
        for text in sorted(refused - self._refused.get(who, set())):
            logger.warning("allocation refused reason=%s", text)
        self._refused[who] = refused

    def _evict(self, view: View, attempt: Attempt, task_index: TaskIndex) -> Decisions:
        if not (view.state.rows(Table.REBALANCE) or view.state.rows(Table.REBOOT)):
            return Decisions()  # most swarms never load that code
        return evictions.reconcile(view, attempt, task_index)

    def _replicate(self, view: View, attempt: Attempt, task_index: TaskIndex) -> Steps[Decisions]:
        return replication.reconcile(view, attempt, task_index, partial(new_id, self.rng))

    def _schedule(self, view: View, attempt: Attempt, task_index: TaskIndex) -> Steps[Decisions]:
        decisions, explanations = yield from scheduler.schedule_in_steps(
            view, attempt, task_index, self._misfits
        )
        self.observations.explain(explanations)
        if self._survey is not None and task_index.waiting:
            self._survey.ask(view.state, task_index.waiting.values())
        return decisions

    async def _take_step(self, next_step: Callable[[View], Step], began: float) -> float | None:
        """Take the step of the cluster's record that is due; return when the next one may be."""
        async with self.writing:
            view = replace(self.view, led_for=trio.current_time() - began)
            attempts = ErrorBoundary(self.boundary)
            if view.state.cluster is None:
                return None
            step = attempts(view.state.cluster, partial(next_step, view))
            self.observations.fail(next_step.__module__, attempts.failed)
            if step is None or step.cluster is None:
                return step.wake_at if step else None
            draft = Draft(self.store.state)
            draft.put(step.cluster)
            await self.commit(draft)
        logger.info("%s", step.did)
        return None

    @staticmethod
    def _gossip_keys(view: View) -> Step:
        return gossipkeys.next_step(view, new_gossip_key)

    async def _wait_for_news(self, index: int, seen: int) -> None:
        """Return when the state or the observations are newer than these."""
        await wait_any(
            [
                partial(self.store.wait_beyond, index),
                partial(self.observations.wait_beyond, seen),
            ]
        )
