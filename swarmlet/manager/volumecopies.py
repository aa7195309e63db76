"""The copies of one replicated volume: where they are, which are in sync, and which one writes.

Pure. Each function returns the next record; `changed` gives it its revision. They keep these rules,
on which the storage processes rely:

- The writer is in the in-sync set, and the epoch grows whenever the writer changes.
- Only the writer adds a copy to that set, by a proposal that names the current revision.
- Only an in-sync copy becomes the writer, unless an operator says otherwise (volumerequests.py).
- A copy that is in sync is deleted only while the wanted number of others are.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from functools import cached_property

from swarmlet.manager import levels
from swarmlet.manager.filters import why_away
from swarmlet.manager.hostconflicts import name_of
from swarmlet.manager.view import View
from swarmlet.model import Availability, Connection, NodeId, ReplicatedVolume
from swarmlet.model.replicatedvolumes import CopyReport, Leftover

#: Seconds for which a node is down before its copies are rebuilt elsewhere. If it is back sooner,
#: it only has to fetch the blocks that have changed.
REBUILD_AFTER = 600.0
#: Seconds for which new volumes wait for a new node to report its disk.
NEW_SECONDS = 30.0
#: The most nodes in a record: three copies, and as many that are being replaced.
NODES_MAX = 6

NO_NODE = NodeId("")


class Storage:
    """What the nodes have reported about their copies and their disks, for one view."""

    def __init__(self, view: View) -> None:
        self.view = view
        self._reports = {
            (node, copy.volume): copy
            for node, report in view.storage.items()
            for copy in report.copies
            if node in view.state.nodes
        }
        #: The nodes and the directories of displaced copies, by the volume's id.
        self.displaced: dict[str, list[tuple[NodeId, str]]] = {}
        for node, report in view.storage.items():
            for directory, id_ in report.displaced.items():
                self.displaced.setdefault(id_, []).append((node, directory))
        self._counts: Counter[NodeId] = Counter()
        #: Bytes of the copies that a node was given, and has not yet reserved on its disk.
        self._promised: Counter[NodeId] = Counter()
        for volume in view.state.volumes.values():
            for node in volume.nodes:
                self.promise(volume, node)

    def promise(self, volume: ReplicatedVolume, node: NodeId) -> None:
        self._counts[node] += 1
        if self.report(volume, node) is None:
            self._promised[node] += volume.size

    def report(self, volume: ReplicatedVolume, node: NodeId) -> CopyReport | None:
        return self._reports.get((node, volume.id))

    @cached_property
    def leftovers(self) -> list[tuple[NodeId, Leftover]]:
        """The copies that belong to no volume of this swarm, the newest first."""
        state = self.view.state
        found = [
            (node, one)
            for node, report in sorted(self.view.storage.items())
            for one in report.leftovers
            if node in state.nodes and one.volume not in state.volumes
        ]
        # Only copies of one volume can be compared by their numbers; clocks may have been wrong.
        newest = {one.volume: one.written_at for _, one in sorted(found, key=_written_at)}
        return sorted(
            found,
            key=lambda it: (newest[it[1].volume], it[1].epoch, it[1].generation, _written_at(it)),
            reverse=True,
        )

    def why_not_new(self, name: str) -> str:
        """Say why no new, empty volume may get *name*; "" if it may."""
        for node, one in self.leftovers:
            if one.original_name == name and one.is_whole:
                return (
                    f"node {self.name(node)} has a copy of it that this swarm does not know; "
                    f"`swarmlet volume adopt {name}` takes that over, and `swarmlet volume rm "
                    f"{one.name}` there deletes it"
                )
        return ""

    def awaits_disks(self) -> bool:
        """Whether a node that has just joined is still looking at its copies."""
        view = self.view
        return view.awaits_hosts() or any(
            id_ not in view.storage and node.facts.schema >= levels.RELEASE_1_1
            for id_, node in view.state.nodes.items()
            if self.is_connected(id_) and view.now < node.created_at + NEW_SECONDS
        )

    def holders(self, volume: ReplicatedVolume) -> list[NodeId]:
        """The nodes that report a copy, whether or not the record names them."""
        return sorted(node for node in self.view.storage if self.report(volume, node))

    def name(self, node: NodeId) -> str:
        row = self.view.state.nodes.get(node)
        return name_of(row) if row is not None else node

    def is_connected(self, node: NodeId) -> bool:
        return self.view.is_up(node) and self.view.connections.get(node) is Connection.READY

    def free_bytes(self, node: NodeId) -> int:
        report = self.view.storage.get(node)
        return report.free_bytes - self._promised[node] if report else 0

    def error(self, volume: ReplicatedVolume, node: NodeId) -> str:
        report = self.report(volume, node)
        return report.error if report else ""

    def is_outdated(self, volume: ReplicatedVolume, node: NodeId) -> bool:
        """Whether *node* is there, and has a whole copy that is older than it once was."""
        report = self.report(volume, node)
        return report is not None and report.is_outdated and self.is_connected(node)

    def is_inconsistent(self, volume: ReplicatedVolume, node: NodeId) -> bool:
        """A copy that has all acknowledged writes stays consistent while it gets the others."""
        report = self.report(volume, node)
        if report is None or not report.is_inconsistent:
            return False
        is_unsure = report.is_outdated or volume.manual_failover or self.is_in_doubt(volume)
        return is_unsure or node not in volume.in_sync

    def is_name_taken(self, volume: ReplicatedVolume, node: NodeId) -> bool:
        report = self.report(volume, node)
        return report is not None and report.is_name_taken

    def is_usable(self, volume: ReplicatedVolume, node: NodeId) -> bool:
        """Whether *node* is there, and says that it has a copy that works."""
        report = self.report(volume, node)
        if report is None or report.error or not self.is_connected(node):
            return False
        return report.is_whole or (not volume.formatted and not self.is_in_doubt(volume))

    def has_failed(self, volume: ReplicatedVolume, node: NodeId) -> bool:
        return not self.view.is_up(node) or bool(self.error(volume, node))

    def is_lost(self, volume: ReplicatedVolume, node: NodeId) -> bool:
        """Whether that copy should be replaced without a further wait."""
        row = self.view.state.nodes.get(node)
        if row is None or self.view.is_up(node):
            return self.has_failed(volume, node)
        return self.view.now >= row.state_since + REBUILD_AFTER

    def is_drained(self, node: NodeId) -> bool:
        row = self.view.state.nodes.get(node)
        return row is None or not row.may_hold_data or row.spec.availability is Availability.DRAIN

    def is_in_doubt(self, volume: ReplicatedVolume) -> bool:
        """Whether the record may be older than the copies, because the managers were recovered."""
        cluster = self.view.state.cluster
        if volume.writer and cluster is not None and volume.cluster_epoch != cluster.epoch:
            return True
        return self.is_ahead(volume)

    def is_ahead(self, volume: ReplicatedVolume) -> bool:
        reports = (self.report(volume, node) for node in volume.nodes)
        return any(report.epoch > volume.epoch for report in reports if report)

    def why_no_copy(self, volume: ReplicatedVolume, node: NodeId) -> str:
        """Say why *node* cannot be given a new copy of *volume*; "" if it can."""
        row, report = self.view.state.nodes[node], self.view.storage.get(node)
        if reason := why_away(self.view, row):
            return reason
        if report is None:
            return "no report yet"
        if report.unable:
            return report.unable
        if node in volume.discarded or self.report(volume, node):
            return "still has an old copy"
        return "not enough disk space" if self.free_bytes(node) < volume.size else ""

    def preference(self, node: NodeId) -> tuple[int, int, NodeId]:
        """Sorts the nodes with few copies and much room first."""
        return self._counts[node], -self.free_bytes(node), node


def _written_at(found: tuple[NodeId, Leftover]) -> float:
    return found[1].written_at


def changed(before: ReplicatedVolume, after: ReplicatedVolume, now: float) -> ReplicatedVolume:
    """Return *after* as it is stored in the place of *before*."""
    assert not after.nodes or after.writer in after.in_sync
    assert set(after.in_sync) <= set(after.nodes) <= set(after.nodes) - set(after.discarded)
    assert after.writer == before.writer or after.epoch > before.epoch
    left = {**dict.fromkeys(before.in_sync, now), **before.stale_since}
    stale = {node: at for node, at in left.items() if node in after.nodes}
    holders = {*after.nodes, *after.discarded} - {*after.in_sync}
    return replace(
        after,
        displaced=tuple(node for node in after.displaced if node in holders and not after.removed),
        stale_since=frozendict({n: at for n, at in stale.items() if n not in after.in_sync}),
        revision=before.revision + 1,
        updated_at=now,
    )


def _without(nodes: Iterable[NodeId], gone: Collection[NodeId]) -> tuple[NodeId, ...]:
    return tuple(node for node in nodes if node not in gone)


def place(
    storage: Storage, volume: ReplicatedVolume, writer: NodeId, others: Iterable[NodeId]
) -> ReplicatedVolume:
    """Give a new volume its first copies. They are all empty, and so in sync."""
    able = (node for node in others if node != writer and not storage.why_no_copy(volume, node))
    nodes = (writer, *able)[: volume.copies]
    for node in nodes:
        storage.promise(volume, node)
    cluster = storage.view.state.cluster
    return replace(
        with_writer(volume, writer),
        nodes=nodes,
        in_sync=nodes,
        cluster_epoch=cluster.epoch if cluster is not None else 0,
    )


def with_writer(volume: ReplicatedVolume, writer: NodeId) -> ReplicatedVolume:
    """The old writer becomes the last of the nodes, so its copy is the first to be surplus."""
    nodes = sorted(volume.nodes, key=lambda node: node == volume.writer)
    return replace(
        volume,
        writer=writer,
        epoch=volume.epoch + 1,
        nodes=tuple(nodes),
        next_writer=NO_NODE,
        fenced=NO_NODE,
    )


def with_generations(storage: Storage, volume: ReplicatedVolume) -> ReplicatedVolume:
    """Let the copies store generations once none of their nodes can go back to release 1.0."""
    state = storage.view.state
    rows = filter(None, map(state.nodes.get, volume.nodes))
    is_known = all(row.facts.schema >= levels.RELEASE_1_1 for row in rows)
    return replace(volume, has_generations=is_known and levels.has(state, levels.RELEASE_1_1))


def with_proposal(storage: Storage, volume: ReplicatedVolume) -> ReplicatedVolume | None:
    """Return the record that the writer has asked for; None if it asks for nothing valid."""
    report = storage.report(volume, volume.writer)
    asked = report.proposal if report else None
    if asked is None or (asked.epoch, asked.revision) != (volume.epoch, volume.revision):
        return None
    members = set(volume.in_sync if asked.in_sync is None else asked.in_sync)
    if volume.writer not in members or not members <= set(volume.nodes):
        return None
    in_sync = tuple(node for node in volume.nodes if node in members)
    volume = replace(volume, in_sync=in_sync, formatted=volume.formatted or asked.formatted)
    volume = replace(volume, generation=asked.generation or volume.generation)
    if asked.released and volume.next_writer in members:
        return with_writer(volume, volume.next_writer)
    return volume


def confirmed(storage: Storage, volume: ReplicatedVolume) -> ReplicatedVolume:
    """End the doubt about a record once every copy has said that it knows no later writer.

    Copies may have left the in-sync set in the history that was lost, so all of them rejoin it.
    """
    cluster = storage.view.state.cluster
    is_known = all(storage.is_usable(volume, node) for node in volume.nodes)
    if cluster is None or not is_known or storage.is_ahead(volume):
        return volume
    return replace(
        volume,
        in_sync=(volume.writer,),
        cluster_epoch=cluster.epoch,
        next_writer=NO_NODE,
    )


def promoted(storage: Storage, volume: ReplicatedVolume, preferred: NodeId) -> ReplicatedVolume:
    """Make an in-sync copy the writer in the place of one that has failed, if there is any.

    The old writer stays in the set until the new one has answered. If both have lost power, either
    of them is then enough to go on.
    """
    able = [node for node in volume.in_sync if storage.is_usable(volume, node)]
    if volume.manual_failover or not able:
        return volume
    able.sort(key=lambda node: (storage.is_name_taken(volume, node), storage.is_drained(node)))
    writer = preferred if preferred in able else able[0]
    return replace(with_writer(volume, writer), fenced=volume.writer)


def without_failed(storage: Storage, volume: ReplicatedVolume) -> ReplicatedVolume:
    """Take out the copies for which a writer that works would wait in vain."""
    view = storage.view
    if not storage.is_usable(volume, volume.writer):
        return volume
    removed = {node for node in volume.nodes if node not in view.state.nodes}
    failed = removed | {node for node in volume.in_sync if storage.error(volume, node)}
    if volume.fenced and view.acknowledged.get(volume.writer, 0) >= volume.version:
        failed |= set() if view.is_up(volume.fenced) else {volume.fenced}
        volume = replace(volume, fenced=NO_NODE)
    return replace(
        volume, nodes=_without(volume.nodes, removed), in_sync=_without(volume.in_sync, failed)
    )


def with_enough_copies(
    storage: Storage,
    volume: ReplicatedVolume,
    target: NodeId,
    is_allowed: Callable[[NodeId], bool],
    candidates: Iterable[NodeId],
) -> ReplicatedVolume:
    """Start the copies that are missing, one on *target* among them, or discard surplus ones.

    New copies go to the first of the *candidates* that can take them. A copy that should not stay
    where it is remains until its replacement is in sync, and for good if there can be none.
    """

    def may_stay(node: NodeId) -> bool:
        is_welcome = node == target or (not storage.is_drained(node) and is_allowed(node))
        return is_welcome and not storage.is_lost(volume, node)

    staying = list(filter(may_stay, volume.nodes))
    if target not in volume.nodes or len(staying) < volume.copies:
        wanted = (target,) if target not in volume.nodes else _without(candidates, volume.nodes)
        new = next((node for node in wanted if not storage.why_no_copy(volume, node)), None)
        if new is not None and len(volume.nodes) >= NODES_MAX:
            return _discarding(volume, _without(volume.nodes, (*volume.in_sync, *staying))[:1])
        if new is not None:
            storage.promise(volume, new)
            return replace(volume, nodes=(*volume.nodes, new))
    whole = [node for node in volume.nodes if node in volume.in_sync]
    whole = [node for node in whole if storage.is_usable(volume, node)]
    kept = sorted(whole, key=lambda node: (node != target, node not in staying))[: volume.copies]
    is_awaited = not set(kept) <= set(staying) and not set(staying) <= set(kept)
    if target != volume.writer or target not in kept or len(kept) < volume.copies or is_awaited:
        return volume
    unknown = _without(storage.holders(volume), (*volume.nodes, *volume.discarded))
    reports = {node: storage.report(volume, node) for node in unknown}
    old = (node for node, report in reports.items() if report and report.epoch <= volume.epoch)
    return _discarding(volume, (*_without(volume.nodes, kept), *old))


def _discarding(volume: ReplicatedVolume, nodes: Collection[NodeId]) -> ReplicatedVolume:
    return replace(
        volume,
        nodes=_without(volume.nodes, nodes),
        in_sync=_without(volume.in_sync, nodes),
        discarded=(*volume.discarded, *nodes),
    )


def removed(storage: Storage, volume: ReplicatedVolume) -> ReplicatedVolume:
    """Hide the volume, and have every node delete its copy."""
    nodes = _without(sorted({*volume.nodes, *storage.holders(volume)}), volume.discarded)
    gone = with_writer(_discarding(volume, nodes), NO_NODE)
    return replace(gone, removed=True, moving_to=NO_NODE)


def without_deleted(storage: Storage, volume: ReplicatedVolume) -> ReplicatedVolume:
    """Forget the discarded copies that their nodes have deleted."""
    view = storage.view

    def is_gone(node: NodeId) -> bool:
        has_heard = node in view.storage and view.acknowledged.get(node, 0) >= volume.version
        return node not in view.state.nodes or (has_heard and not storage.report(volume, node))

    return replace(volume, discarded=tuple(node for node in volume.discarded if not is_gone(node)))


# What users are told.


def why_unavailable(storage: Storage, volume: ReplicatedVolume) -> str:
    """Say why no node can mount the volume now, and what to do; "" if its writer can."""
    writer, promote = storage.name(volume.writer), f"`swarmlet volume promote {volume.name} NODE`"
    if not volume.writer:
        reason = storage.why_not_new(volume.name)
        return reason or f"no node can hold it: {refusals(storage, volume)}"
    if storage.is_in_doubt(volume):
        return (
            "the managers were recovered and cannot tell which copy is the newest; bring all its "
            f"nodes back, or choose one with {promote}"
        )
    if not storage.has_failed(volume, volume.writer):
        return ""
    fault = "is down" if volume.writer in storage.view.state.nodes else "was removed"
    if error := storage.view.is_up(volume.writer) and storage.error(volume, volume.writer):
        fault = f"reports: {error}"
    others = [node for node in volume.nodes if storage.is_usable(volume, node)]
    if volume.manual_failover:
        return f"node {writer} {fault}; failover is manual: {promote}"
    if any(node in volume.in_sync for node in others):
        return f"node {writer} {fault}"
    advice = _advice(storage, volume, [node for node in others if node in volume.stale_since])
    return f"node {writer} {fault}, and no other node that is up has a copy in sync{advice}"


def _advice(storage: Storage, volume: ReplicatedVolume, stale: list[NodeId]) -> str:
    """What an operator may do about a volume whose copies in sync are all away or outdated."""
    outdated = [node for node in volume.nodes if storage.is_outdated(volume, node)]
    nodes = list(dict.fromkeys((*stale, *outdated)))
    consistent = [node for node in nodes if not storage.is_inconsistent(volume, node)]
    if not consistent:
        mixed = " and ".join(map(storage.name, nodes))
        return f"; the copy on {mixed} was catching up, and is inconsistent" if nodes else ""
    if len(consistent) > 1 and outdated:
        names = " or ".join(map(storage.name, consistent))
        return f"; choose {names} with `swarmlet volume promote {volume.name} NODE`"
    node, kind = (
        storage.name(consistent[0]),
        "the outdated" if consistent[0] in outdated else "a stale",
    )
    return f"; `swarmlet volume promote {volume.name} {node}` uses {kind} copy"


def lacks_copies(storage: Storage, volume: ReplicatedVolume) -> bool:
    """Whether it works, but with fewer copies in sync than are wanted."""
    whole = sum(not storage.has_failed(volume, node) for node in volume.in_sync)
    return whole < volume.copies and not why_unavailable(storage, volume)


def refusals(
    storage: Storage, volume: ReplicatedVolume, why_not: Callable[[NodeId], str] = lambda _: ""
) -> str:
    """Say why the nodes without a copy get none, as in `not enough disk space on 2 nodes`."""
    others = _without(storage.view.state.nodes, volume.nodes)
    counts = Counter(storage.why_no_copy(volume, node) or why_not(node) for node in others)
    texts = [f"{why} on {n} node{'s' * (n > 1)}" for why, n in sorted(counts.items()) if why]
    return "; ".join(texts) or ("no other node" if volume.nodes else "no node fits its tasks")


def state_of_copy(storage: Storage, volume: ReplicatedVolume, node: NodeId) -> str:
    if node not in storage.view.state.nodes:
        return "node removed"
    if not storage.view.is_up(node):
        return "node down"
    if error := storage.error(volume, node):
        return f"failed: {error}"
    if node in volume.in_sync:
        return "in sync"
    report = storage.report(volume, volume.writer)
    percent = report.progress.get(node) if report else None
    if percent is not None and not storage.has_failed(volume, volume.writer):
        return f"catching up, {percent}%"
    return "inconsistent" if storage.is_inconsistent(volume, node) else "out of sync"
