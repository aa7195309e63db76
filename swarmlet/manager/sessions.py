"""One agent's session on the leader: its stream, and what it was told over it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from operator import attrgetter

import trio

from swarmlet.cluster import wire
from swarmlet.cluster.session import FILE_KINDS, Assign, HeldFile, Probe, in_pieces
from swarmlet.manager.assignmentdiffs import AssignmentDiff
from swarmlet.manager.assignments import NOTHING, Assignments, Plan
from swarmlet.manager.draining import Position
from swarmlet.model import Cluster, NodeId
from swarmlet.transport import FrameStream
from swarmlet.util.codec import pack_with
from swarmlet.util.waiting import Notifier

#: Sessions that work out their news at one time. Trio runs all that are woken before anything else.
TOLD_A_STEP = 25


class Session:
    """One agent's stream, and what it was told over it. Owned by the task that serves it."""

    def __init__(
        self,
        node: NodeId,
        stream: FrameStream,
        heartbeat: float = 2.0,
        files: Iterable[HeldFile] = (),
    ) -> None:
        self.node = node
        self.stream = stream
        self.scope = trio.CancelScope()
        self.poked = trio.Event()
        self.heartbeat = heartbeat  # as its Welcome says
        self.is_outdated = False  # the swarm has another heartbeat now
        self.planned_ticks = 0
        self.position = Position()
        self.probes: dict[int, Probe] = {}  # to be sent, by their numbers
        self.has_probes = Notifier()
        self._told = NOTHING
        self._files = frozenset(files)  # that the node had when it came
        self._sequence = 0
        self._sent_at = 0  # the index of the last assignment
        self._is_drained = False

    def poke(self) -> None:
        self.poked.set()

    async def send_probes(self) -> None:
        """In a job of its own: the asker may be cancelled, and half a send ends the stream."""
        while True:
            while not self.probes:
                await self.has_probes.wait()
            probes, self.probes = self.probes, {}
            await self.stream.send_many(probes.values())

    async def tell(self, assignments: Assignments, *, cluster: Cluster | None, index: int) -> None:
        """Send what changed since it was last told; all of it the first time."""
        full = self._sequence == 0
        plan = assignments.of(self.node)
        diffs = assignments.parcels(self._told, self._without_held(plan) if full else plan)
        self._told = plan
        # A rotation waits until the node has acknowledged the cluster's record, also a change of it
        # that is not for nodes, such as a new token.
        is_awaited = cluster is not None and self._sent_at < cluster.version <= index
        was_drained, self._is_drained = self._is_drained, assignments.is_drained(self.node)
        if not (diffs or full or is_awaited or was_drained != self._is_drained):
            self.position.told = index
            return
        pieces = list(in_pieces(diffs, attrgetter("bytes_max"), lambda one: len(one.keys)))
        for number, piece in enumerate(pieces, 1):
            self._sequence += 1
            assign = Assign(
                sequence=self._sequence,
                epoch=cluster.epoch if cluster is not None else 0,
                index=index,
                full=full,
                done=number == len(pieces),
                past_epochs=cluster.past_epochs if cluster is not None else (),
                drained=self._is_drained,
            )
            puts = _joined([diff for diff in piece if diff.bodies])
            removes = _joined([diff for diff in piece if not diff.bodies])
            record = pack_with(assign, {"puts": puts, "removes": removes})
            await self.stream.send_bodies([wire.enclose(Assign, record)])
        self.position.told = self._sent_at = index
        if diffs or full:
            self.position.changed = index

    def _without_held(self, plan: Plan) -> Plan:
        files, self._files = self._files, frozenset()
        held = {
            key: b""
            for key, body in (plan.own.items() if files else ())
            if key.kind in FILE_KINDS and HeldFile(key.id, len(body)) in files
        }
        return replace(plan, own={**plan.own, **held}) if held else plan


def _joined(diffs: list[AssignmentDiff]) -> tuple[int, bytes]:
    count = sum([len(diff.keys) for diff in diffs])
    return count, b"".join([diff.pack() for diff in diffs])
