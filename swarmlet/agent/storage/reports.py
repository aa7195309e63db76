"""What the leader is told of one copy. Pure."""

from __future__ import annotations

from dataclasses import replace

from swarmlet.model import NodeId, ReplicatedVolume
from swarmlet.model.replicatedvolumes import CopyReport, FileSystemReport, Proposal
from swarmlet.storage.control import CopyStatus, State
from swarmlet.util.records import dataclass

#: Progress is reported in steps of so many per cent.
PROGRESS_STEP = 5
OUTDATED = "its copy lacks writes that it once had, as after a restore of an older disk image"


@dataclass(frozen=True, slots=True, kw_only=True)
class MountFacts:
    """What the writer knows of the volume's file system."""

    formatted_in: int = 0  # the epoch in which it was found whole and flushed
    is_unmounted: bool = False
    in_use: bool = False
    used_bytes: int | None = None
    file_system: FileSystemReport | None = None
    error: str = ""  # why this node cannot mount it, though another one might


def report_copy(
    node: NodeId, record: ReplicatedVolume, status: CopyStatus, facts: MountFacts
) -> CopyReport:
    report = CopyReport(
        volume=record.id,
        epoch=status.epoch,
        error=_error_of(node, record, status) or facts.error,
        is_whole=status.state is not State.EMPTY,
        is_inconsistent=status.is_inconsistent,
        is_outdated=status.state is State.OUTDATED,
        damaged_blocks=status.damaged_blocks,
        repaired_blocks=status.repaired_blocks,
    )
    if record.writer != node:
        return report
    return replace(
        report,
        proposal=_proposal(record, status, facts),
        in_use=facts.in_use,
        used_bytes=facts.used_bytes,
        file_system=_file_system(record, status, facts),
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
    return OUTDATED if status.state is State.OUTDATED and node in record.in_sync else ""


def _file_system(
    record: ReplicatedVolume, status: CopyStatus, facts: MountFacts
) -> FileSystemReport | None:
    is_writing = status.state in (State.WRITER, State.WAITING)
    if facts.file_system and is_writing and status.error:  # the copy below it could not grow
        return replace(facts.file_system, failed_size=record.size, growth_error=status.error)
    return facts.file_system


def _proposal(record: ReplicatedVolume, status: CopyStatus, facts: MountFacts) -> Proposal | None:
    asked, now = status.proposal, (record.epoch, record.revision)
    in_sync = generation = None
    if asked is not None and (asked.epoch, asked.revision) == now:
        in_sync, generation = tuple(map(NodeId, asked.in_sync)), asked.generation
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
        generation=generation,
    )


def _per_cent(part: int, whole: int) -> int:
    return max(0, 100 * part // max(whole, 1)) // PROGRESS_STEP * PROGRESS_STEP
