"""The record of a run: what is written to the disk, what outlives a reboot, and older files."""

from __future__ import annotations

import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from swarmlet.engine.records import BY_USER, NO_CAUSE, WITH_HOST, Cause, Health, SavedHealth
from swarmlet.engine.runrecords import RunRecords
from swarmlet.runtime.state import Status

HEALTHY = SavedHealth(health=Health.HEALTHY)


@pytest.fixture
def runtime(tmp_path: Path) -> Any:
    """Has one container, `c`."""
    place = SimpleNamespace(run=tmp_path / "run", state=tmp_path / "state")
    place.run.mkdir()
    place.state.mkdir()
    containers = {"c": SimpleNamespace(id="c", created_at=5.0, status=Status.EXITED)}
    table = SimpleNamespace(place_of=lambda _: place)
    return SimpleNamespace(containers=containers, state_of=containers.get, table=table, place=place)


def test_what_changes_while_it_runs_is_not_written_to_the_disk(runtime: Any) -> None:
    records = RunRecords(runtime)
    records.expect_cause("c", BY_USER)
    records.note("c", checks=HEALTHY, most_ports=0)
    assert not list(runtime.place.state.iterdir())
    found = RunRecords(runtime).of("c")
    assert (found.checks, found.most_ports, found.cause) == (HEALTHY, 0, NO_CAUSE)


async def test_the_cause_of_an_end_outlives_a_reboot_and_health_does_not(runtime: Any) -> None:
    records = RunRecords(runtime)
    records.note("c", checks=HEALTHY)
    await records.store("c", cause=WITH_HOST)
    shutil.rmtree(runtime.place.run)
    found = RunRecords(runtime).of("c")
    assert (found.cause, found.checks) == (WITH_HOST, SavedHealth())


async def test_another_container_with_the_same_id_inherits_nothing(runtime: Any) -> None:
    records = RunRecords(runtime)
    await records.store("c", cause=WITH_HOST)
    runtime.containers["c"].created_at += 1
    assert records.cause_of("c") == NO_CAUSE


async def test_the_files_of_the_last_release_count_until_a_record_is_written(runtime: Any) -> None:
    run, state = runtime.place.run, runtime.place.state
    for path, fields in {
        run / "standing": ["healthy"],
        run / "signalled": [12.5],
        run / "ports": [1],
        state / "cause": ["unhealthy"],
        state / "earlier": [[[3, 100.0]]],
        state / "removed": [5.0],
    }.items():
        path.write_bytes(msgpack.packb(fields))
    records = RunRecords(runtime)
    await records.load()
    found = records.of("c")
    assert (found.checks, found.grace_ends, found.most_ports) == (HEALTHY, 12.5, 1)
    assert (found.cause, found.is_removed) == (Cause(fault="unhealthy"), True)
    assert [(end.attempt, end.at) for end in found.earlier] == [(3, 100.0)]

    records.note("c", checks=SavedHealth())
    await records.store("c", cause=WITH_HOST)
    assert RunRecords(runtime).of("c") == found.changed(checks=SavedHealth(), cause=WITH_HOST)
