"""What a node tells the leader of a copy, and what it tells containers of a volume."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.agent.storage import displaced
from swarmlet.agent.storage.reports import MountFacts, report_copy
from swarmlet.engine.volumes.mounts import mount_volumes
from swarmlet.engine.volumes.replicated import Mounted
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import NodeId, ReplicatedVolume
from swarmlet.model.replicatedvolumes import FileSystemReport
from swarmlet.storage.control import CopyStatus, Proposal, State
from swarmlet.util.unusable import BadVolume

A, B = NodeId("a"), NodeId("b")
RECORD = ReplicatedVolume(
    id="v", name="data", nodes=(A, B), in_sync=(A, B), writer=A, epoch=2, revision=5, formatted=True
)
WRITING = CopyStatus(volume="v", state=State.WRITER, epoch=2)
DROP = Proposal(epoch=2, revision=5, in_sync=(A,))


def test_a_volume_is_released_only_when_it_is_unmounted_and_the_next_writer_has_it_all() -> None:
    moving, unmounted = replace(RECORD, next_writer=B), MountFacts(is_unmounted=True)

    def is_released(record: ReplicatedVolume, status: CopyStatus, facts: MountFacts) -> bool:
        proposal = report_copy(A, record, status, facts).proposal
        return proposal is not None and proposal.released

    assert is_released(moving, WRITING, unmounted)
    assert not is_released(RECORD, WRITING, unmounted)
    assert not is_released(moving, WRITING, MountFacts())
    assert not is_released(replace(moving, in_sync=(A,)), WRITING, unmounted)
    assert not is_released(moving, replace(WRITING, proposal=DROP), unmounted)
    assert not is_released(moving, replace(WRITING, state=State.WAITING), unmounted)


def test_a_proposal_is_not_passed_on_for_a_later_record() -> None:
    status = replace(WRITING, proposal=DROP)
    proposal = report_copy(A, RECORD, status, MountFacts()).proposal
    assert proposal is not None
    assert proposal.in_sync == (A,)
    assert report_copy(A, replace(RECORD, revision=6), status, MountFacts()).proposal is None
    new = replace(RECORD, formatted=False)
    assert report_copy(A, new, WRITING, MountFacts(formatted_in=1)).proposal is None


def test_an_empty_copy_is_a_fault_only_if_it_should_have_data() -> None:
    empty = replace(WRITING, state=State.EMPTY)
    assert report_copy(B, RECORD, empty, MountFacts()).error
    assert not report_copy(B, replace(RECORD, in_sync=(A,)), empty, MountFacts()).error
    assert not report_copy(B, replace(RECORD, formatted=False), empty, MountFacts()).error
    assert not report_copy(A, RECORD, replace(WRITING, error="cannot grow"), MountFacts()).error


def test_an_outdated_copy_is_a_fault_only_while_it_is_listed_as_in_sync() -> None:
    outdated = replace(WRITING, state=State.OUTDATED)
    assert "older disk image" in report_copy(B, RECORD, outdated, MountFacts()).error
    report = report_copy(B, replace(RECORD, in_sync=(A,)), outdated, MountFacts())
    assert (report.error, report.is_outdated, report.is_whole) == ("", True, True)


def test_a_copy_without_room_to_grow_is_a_failed_growth() -> None:
    facts = MountFacts(file_system=FileSystemReport(size=1))
    report = report_copy(A, replace(RECORD, size=2), replace(WRITING, error="full"), facts)
    assert report.file_system == FileSystemReport(size=1, failed_size=2, growth_error="full")


def test_a_displaced_copy_is_kept_once_and_while_there_is_room(tmp_path: Path) -> None:
    copies, record = displaced.DisplacedCopies(tmp_path), replace(RECORD, forced_epoch=2)
    data, too_much = tmp_path / "v/data", 2 * shutil.disk_usage(tmp_path).total

    def displace(contents: str, volume: ReplicatedVolume) -> list[str]:
        data.parent.mkdir(exist_ok=True)
        data.write_text(contents)
        copies.keep(volume, [volume])
        copies.prune((), [volume])
        return [Path(place, "data").read_text() for place in copies.kept]

    assert displace("old", replace(record, size=too_much)) == []
    assert data.exists()
    assert displace("old", record) == displace("half built", record) == ["old"]
    copies.prune((), [replace(record, size=too_much)])
    assert (copies.kept, [one.name for one in tmp_path.iterdir()]) == ({}, ["v"])
    assert displace("again", record) == ["again"]
    copies.prune(("v",), [])
    assert not list(tmp_path.iterdir())


def test_a_mount_of_an_earlier_epoch_or_before_the_format_is_given_to_nobody(
    tmp_path: Path,
) -> None:
    table = Volumes(tmp_path).replicated
    table.assign([RECORD], A, str)
    table.note("v", Mounted("data", 2))
    assert table.obstacle("data") is None
    for record in (
        replace(RECORD, epoch=4),
        replace(RECORD, formatted=False),
        replace(RECORD, writer=B),
        replace(RECORD, next_writer=B),
    ):
        table.assign([record], A, str)
        assert table.obstacle("data") is not None


async def test_a_reserved_name_gets_no_empty_volume_before_the_records_are_known(
    tmp_path: Path,
) -> None:
    Volumes(tmp_path).reserve(RECORD)
    after_boot = Volumes(tmp_path)
    with pytest.raises(BadVolume, match="is a replicated volume"):
        after_boot.create("data", labels={}, options={})
    with pytest.raises(BadVolume, match="is a replicated volume"):
        await mount_volumes(after_boot, ["data"], "user")
    assert not after_boot.data("data").exists()
