"""What the leader is told of one copy. Pure."""

from __future__ import annotations

from swarmlet.model import NodeId, ReplicatedVolume
from swarmlet.model.replicatedvolumes import CopyReport, Proposal
from swarmlet.storage.control import CopyStatus, State
from swarmlet.util.records import dataclass

#: Progress is reported in steps of so many per cent.
PROGRESS_STEP = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class MountFacts:
    """What the writer knows of the volume's file system."""

    formatted_in: int = 0  # the epoch in which it was found whole and flushed
    is_unmounted: bool = False
    in_use: bool = False
    used_bytes: int | None = None
    error: str = ""  # why this node cannot mount it, though another one might


def report_copy(
    node: NodeId, record: ReplicatedVolume, status: CopyStatus, facts: MountFacts
) -> CopyReport:
    error = _error_of(node, record, status) or facts.error
    is_whole = status.state is not State.EMPTY
    if record.writer != node:
        return CopyReport(volume=record.id, epoch=status.epoch, error=error, is_whole=is_whole)
    return CopyReport(
        volume=record.id,
        epoch=status.epoch,
        error=error,
        proposal=_proposal(record, status, facts),
        is_whole=is_whole,
        in_use=facts.in_use,
        used_bytes=facts.used_bytes,
        progress={
            NodeId(one.node): _per_cent(record.size - one.bytes_left, record.size)
            for one in status.catching_up
        },
    )


def _error_of(node: NodeId, record: ReplicatedVolume, status: CopyStatus) -> str:
    if status.state is State.FAILED:
        return status.error or "the copy has failed"
    if status.state is State.EMPTY and record.formatted and node in record.in_sync:
        return status.error or "the copy is missing or incomplete"
    return ""


def _proposal(record: ReplicatedVolume, status: CopyStatus, facts: MountFacts) -> Proposal | None:
    asked, now = status.proposal, (record.epoch, record.revision)
    in_sync = None
    if asked is not None and (asked.epoch, asked.revision) == now:
        in_sync = tuple(map(NodeId, asked.in_sync))
    formatted = not record.formatted and facts.formatted_in == record.epoch
    # While the storage process wants another in-sync set, the next writer may lack something.
    is_settled = asked is None and (status.state, status.epoch) == (State.WRITER, record.epoch)
    released = facts.is_unmounted and is_settled and record.next_writer in record.in_sync
    if in_sync is None and not formatted and not released:
        return None
    return Proposal(
        epoch=record.epoch,
        revision=record.revision,
        in_sync=in_sync,
        formatted=formatted,
        released=released,
    )


def _per_cent(part: int, whole: int) -> int:
    return max(0, 100 * part // max(whole, 1)) // PROGRESS_STEP * PROGRESS_STEP
