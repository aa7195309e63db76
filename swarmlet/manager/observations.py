"""Observations: what agents have told this leader, in memory only.

Lost with the leader and rebuilt from the full reports that every agent sends to the next one.
One owner: the session server writes, the loops take a View.
"""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterable, Mapping

from swarmlet.cluster.session import IMAGES_BYTES_MAX, HeldImage, HostView, Report
from swarmlet.cluster.state import ClusterState
from swarmlet.manager.imagecopies import Lacks, Pushed
from swarmlet.manager.taskindex import drop
from swarmlet.manager.view import View
from swarmlet.model import Connection, NodeId, NodeState, Observation, Table, TaskId
from swarmlet.model.localvolumes import Replica, ReplicaNews
from swarmlet.model.replicatedvolumes import StorageReport
from swarmlet.util.codec import BadMessage
from swarmlet.util.mapdiff import Successor
from swarmlet.util.waiting import Notifier


class Observations:
    def __init__(self) -> None:
        self._notifier = Notifier()
        self._seen: dict[TaskId, Observation] = {}
        self._seen_copy: Mapping[TaskId, Observation] = {}
        self._stirred: dict[TaskId, None] = {}  # in _seen, since that copy
        self._node_of: dict[TaskId, NodeId] = {}
        self._tasks_of: dict[NodeId, dict[TaskId, None]] = {}
        self._ready_since: dict[TaskId, float] = {}
        self._failed_at: dict[TaskId, float] = {}
        self._lost_at: dict[TaskId, float] = {}
        self._down_at: dict[NodeId, float] = {}
        self._held: dict[TaskId, float] = {}
        self._reported: set[NodeId] = set()
        self._acknowledged: dict[NodeId, int] = {}
        self._images: dict[NodeId, tuple[HeldImage, ...]] = {}
        self._images_bytes: dict[NodeId, int] = {}
        self._images_away: dict[NodeId, tuple[HeldImage, ...]] = {}  # of nodes without a session
        self._holders: dict[str, frozenset[NodeId]] | None = None  # None: to be worked out
        #: The parts that holders do not have: the same object until that changes.
        self.lacks: Lacks = {}
        #: What the registry of each node with a session keeps: the same object until that changes.
        self.pushed: Pushed = {}
        self.runs_on: Mapping[str, frozenset[str]] | None = None  #: as in View
        self._hosts: dict[NodeId, HostView] = {}
        self._replicas: dict[NodeId, tuple[Replica, ...]] = {}
        self._storage: dict[NodeId, StorageReport] = {}
        self._connections: Mapping[NodeId, Connection] = {}
        self._explanations: Mapping[TaskId, str] = {}
        self._failures: dict[str, Mapping[tuple[Table, str], str]] = {}
        self._copies: View | None = None  # of what changes in place; None: to be made

    def report(
        self,
        node: NodeId,
        reports: Iterable[Report],
        *,
        complete: bool,
        now: float,
        node_now: float | None = None,
    ) -> None:
        """Take what *node* says of its tasks; *complete*: a session begins with these alone.

        *node_now* is the node's monotonic clock. With it, the time that a task was ready under an
        earlier leader counts, and an update does not watch the task all over again.
        """
        reports = list(reports)
        if complete:
            named = {report.task for report in reports}
            for task in list(self._tasks_of.get(node, ())):
                if task not in named:
                    self._forget(task)
            self._reported.add(node)
            self._acknowledged.pop(node, None)  # in a session that this one has replaced
        for report in reports:
            seen = report.seen
            known = self._seen.get(report.task)
            if known is not None and known.state > seen.state:
                if known.state.is_terminal:
                    continue
                # States only grow: a host that rebooted starts a running task again, not ready.
                seen = dataclasses.replace(seen, state=known.state)
            self._seen[report.task] = seen
            self._stirred[report.task] = None
            self._node_of[report.task] = node
            self._tasks_of.setdefault(node, {})[report.task] = None
            self._keep_times(report.task, known, seen, now)
            if known is None and seen.ready and node_now is not None and seen.ready_at is not None:
                ready_for = node_now - seen.ready_at
                if 0 < ready_for < math.inf:
                    self._ready_since[report.task] = now - ready_for
        self._change()

    def _keep_times(
        self, task: TaskId, known: Observation | None, seen: Observation, now: float
    ) -> None:
        """Keep since when the task is ready, and when it failed: by this clock, not its node's."""
        attempt = known.attempt if known is not None else 0
        was_restarted = seen.attempt > attempt
        # A container that a power cut took has no exit code. The updater counts those apart.
        exits = [end.exit_code is not None for end in seen.ends if end.attempt >= attempt]
        down_at = now
        if was_restarted and not all(exits):
            self._lost_at[task] = now
            down_at = self._down_at.get(self._node_of[task], now)
        if not seen.ready or was_restarted:
            since = self._ready_since.pop(task, None)
            if since is not None:
                until = down_at if since <= down_at <= now else now
                self._held[task] = max(until - since, self._held.get(task, 0.0))
        if seen.held:  # its node has watched it under earlier leaders, too
            self._held[task] = max(seen.held, self._held.get(task, 0.0))
        if seen.ready:
            self._ready_since.setdefault(task, now)
        has_ended = seen.exit_code is not None and (
            known is None or known.exit_code is None or known.at != seen.at
        )
        if has_ended or (was_restarted and (seen.error or any(exits))):
            self._failed_at[task] = now

    def note_outages(self, state: ClusterState) -> None:
        """Keep when each node last went down: what was lost with it was ready only until then."""
        self._down_at = {node: at for node, at in self._down_at.items() if node in state.nodes}
        for node in state.nodes.values():
            if node.state is NodeState.DOWN:
                self._down_at[node.id] = node.state_since

    def acknowledge(self, node: NodeId, index: int) -> None:
        if index > self._acknowledged.get(node, 0):
            self._acknowledged[node] = index
            self._change()

    def hold_images(
        self, node: NodeId, images: Iterable[HeldImage], only: Iterable[str] = ()
    ) -> None:
        """Take *images* in the place of all that *node* had, or *only* of those with such digests.

        Raises:
            BadMessage: The changes add up to more than a node may tell.
        """
        came, before = tuple(images), self._images.get(node, ())
        meant = set(only)
        gone = [image for image in before if not meant or image.digest in meant]
        kept = [image for image in before if meant and image.digest not in meant]
        size = self._images_bytes.get(node, 0) + sum(image.bytes_max for image in came)
        size -= sum(image.bytes_max for image in gone)
        if meant and size > IMAGES_BYTES_MAX:
            raise BadMessage(f"a list of images of {size} bytes; {IMAGES_BYTES_MAX} are allowed")
        self._images[node], self._images_bytes[node] = (*kept, *came), size
        self._images_away.pop(node, None)
        self._correct_holders(node, {one.digest for one in gone}, {one.digest for one in came})
        self._correct_lacks(node)
        self._correct_pushed(node)
        self._change()

    def _correct_lacks(self, node: NodeId) -> None:
        images = self._images.get(node, ())
        whole = {one.digest for one in images if not one.lacks}  # its registry may have it, too
        own = {one.digest: one.lacks for one in images if one.digest not in whole}
        if own != self.lacks.get(node, {}):
            self.lacks = {id_: some for id_, some in {**self.lacks, node: own}.items() if some}

    def _correct_pushed(self, node: NodeId) -> None:
        own = frozenset(one.digest for one in self._images.get(node, ()) if one.is_pushed)
        if own != self.pushed.get(node, frozenset()):
            self.pushed = {id_: some for id_, some in {**self.pushed, node: own}.items() if some}

    def _correct_holders(self, node: NodeId, had: set[str], has: set[str]) -> None:
        if self._holders is None or had == has:
            return
        self._holders = holders = self._holders.copy()
        for digest in has - had:
            holders[digest] = holders.get(digest, frozenset()) | {node}
        for digest in had - has:
            if others := holders.pop(digest) - {node}:
                holders[digest] = others

    def see_images(self, runs_on: Mapping[str, frozenset[str]]) -> None:
        if runs_on != self.runs_on:
            self.runs_on = runs_on
            self._change()

    def see_host(self, node: NodeId, host: HostView) -> None:
        if self._hosts.get(node) != host:
            self._hosts[node] = host
            self._change()

    def see_replicas(self, node: NodeId, news: ReplicaNews) -> None:
        self._replicas[node] = news.applied_to(self._replicas.get(node, ()))
        self._change()

    def see_storage(self, node: NodeId, report: StorageReport) -> None:
        if self._storage.get(node) != report:
            self._storage[node] = report
            self._change()

    def leave(self, node: NodeId) -> None:
        """The node's session ended; what it said last stays, for it is the last that is known."""
        self._acknowledged.pop(node, None)
        self._images_away[node] = self._images.pop(node, ())
        self._images_bytes.pop(node, None)
        self._correct_pushed(node)
        self._holders = None
        self._change()

    def set_connections(self, connections: Mapping[NodeId, Connection]) -> None:
        if connections != self._connections:
            self._connections = connections
            self._change()

    def set_connection(self, node: NodeId, connection: Connection) -> None:
        if connection is not self._connections.get(node):
            self._connections = {**self._connections, node: connection}
            self._change()

    def explain(self, explanations: Mapping[TaskId, str]) -> None:
        """Keep why tasks could not be placed. Wakes no loop: the one that looked said it."""
        self._explanations = explanations

    def explain_too(self, explanations: Mapping[TaskId, str]) -> None:
        """The same for tasks that had a node, but lacked something else."""
        self._explanations = {**self._explanations, **explanations}

    def fail(self, role: str, failures: Mapping[tuple[Table, str], str]) -> None:
        """Keep what *role* could not handle at its last look. Wakes no loop."""
        self._failures[role] = failures

    def forget_unknown(self, state: ClusterState) -> None:
        """Drop what was said of tasks and nodes that the state does not have any more."""
        for task in self._seen.keys() - state.tasks.keys():
            self._forget(task)
        for node in self._reported - state.nodes.keys():
            self._reported.discard(node)
            self._copies = None
            self._acknowledged.pop(node, None)
            self._images.pop(node, None)
            self._images_bytes.pop(node, None)
            self._images_away.pop(node, None)
            self._replicas.pop(node, None)
            self._storage.pop(node, None)
            self._correct_lacks(node)
            self._correct_pushed(node)
            self._holders = None
        for node in self._hosts.keys() - state.nodes.keys():
            del self._hosts[node]
            self._copies = None

    @property
    def holders(self) -> Mapping[str, frozenset[NodeId]]:
        """The nodes that hold an image whole, by its digest: the same object until that changes."""
        if self._holders is None:
            holders: dict[str, set[NodeId]] = {}
            for node, images in self._images.items():
                for image in images:
                    holders.setdefault(image.digest, set()).add(node)
            self._holders = {digest: frozenset(nodes) for digest, nodes in holders.items()}
        return self._holders

    def away_with(self, reference: str) -> list[NodeId]:
        """The nodes that had an image of this name when their sessions ended."""
        return [
            node
            for node, images in self._images_away.items()
            if any(reference in image.references for image in images)
        ]

    def images_named(self, reference: str) -> list[tuple[NodeId, HeldImage]]:
        """The nodes that have an image of this name, each with what it means there."""
        return [
            (node, image)
            for node, images in sorted(self._images.items())
            for image in images
            if reference in image.references
        ]

    def put_right(self, now: float, ahead: float) -> None:
        """Correct times: the leader's was so much *ahead*, and is *now* again."""
        for times in (self._ready_since, self._failed_at, self._lost_at):
            times.update({task: at - ahead for task, at in times.items() if at > now})
        self._copies = None

    def view(
        self,
        state: ClusterState,
        *,
        now: float,
        led_from: int,
        wrong_clocks: Mapping[NodeId, float] | None = None,
        after_boot: bool = False,
    ) -> View:
        """One consistent look; several in a row, with no news between, share their copies."""
        if self._stirred:
            self._seen_copy = Successor(self._seen, self._seen_copy, self._stirred)
            self._stirred = {}
        if self._copies is None:
            self._copies = View(
                state=state,
                observations=self._seen_copy,
                reported=frozenset(self._reported),
                acknowledged=dict(self._acknowledged),
                ready_since=dict(self._ready_since),
                failed_at=dict(self._failed_at),
                lost_at=dict(self._lost_at),
                held=dict(self._held),
                hosts=dict(self._hosts),
                replicas=dict(self._replicas),
                storage=dict(self._storage),
            )
        return dataclasses.replace(
            self._copies,
            state=state,
            connections=self._connections,
            explanations=self._explanations,
            failures={
                key: why for failed in self._failures.values() for key, why in failed.items()
            },
            now=now,
            led_from=led_from,
            wrong_clocks=wrong_clocks or {},
            after_boot=after_boot,
            runs_on=self.runs_on,
            holders=self.holders,
            lacks=self.lacks,
        )

    def _change(self) -> None:
        self._copies = None
        self._notifier.ring()

    @property
    def changes(self) -> int:
        """Grows with each change, so that a loop knows whether to look again."""
        return self._notifier.rung

    async def wait_beyond(self, changes: int) -> None:
        await self._notifier.wait_beyond(changes)

    def _forget(self, task: TaskId) -> None:
        self._copies = None
        self._seen.pop(task, None)
        self._stirred[task] = None
        if (node := self._node_of.pop(task, None)) is not None:
            drop(self._tasks_of, node, task)
        self._ready_since.pop(task, None)
        self._failed_at.pop(task, None)
        self._lost_at.pop(task, None)
        self._held.pop(task, None)
