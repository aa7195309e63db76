"""What a node remembers of the replicas whose volumes it has."""

from contextlib import asynccontextmanager, closing
from dataclasses import replace

import msgpack
import pytest
import trio

from swarmlet.agent.bindings import LOOK, Replicas
from swarmlet.agent.journal import Journal
from swarmlet.engine.volumes.store import Volumes
from swarmlet.model import Desired, Observation, TaskState
from swarmlet.model.localvolumes import RAN_AFTER
from tests.agent.test_claims import with_volumes
from tests.agent.test_persistence import Plain
from tests.agent.test_worker_faults import VICTIM


@pytest.fixture
def volumes(tmp_path, monkeypatch):
    async def without_thread(function, *arguments):
        return function(*arguments)  # the clock would not wait for one

    monkeypatch.setattr(trio.to_thread, "run_sync", without_thread)
    volumes = Volumes(tmp_path / "volumes")
    (volumes.folder / "data-1").mkdir(parents=True)
    volumes.claims[VICTIM] = {"data-1"}
    return volumes


@asynccontextmanager
async def daemon(volumes):
    with closing(Journal(volumes.folder.parent / "agent.db", Plain())) as journal:
        journal.load_assignment()
        replicas = Replicas("n1", journal, volumes, lambda: None)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(replicas.run)
            yield replicas
            await trio.sleep(2 * LOOK)
            nursery.cancel_scope.cancel()


def report(replicas, index, desired=Desired.RUNNING, **fields):
    assignment = replace(with_volumes(desired), epoch=1, index=index)
    replicas.see(
        VICTIM, Observation(state=TaskState.RUNNING, at=0, **fields), assignment, {"data-1"}
    )
    return [replica.since for replica in replicas.told]


async def test_a_replica_is_remembered_for_as_long_as_its_volume_is_there(volumes, autojump_clock):
    async with daemon(volumes) as first:
        assert report(first, 5) == report(first, 6) == [(1, 5)]
    volumes.claims.clear()
    async with daemon(volumes) as second:
        assert second.told == first.told
        (volumes.folder / "data-1").rmdir()
    assert not second.told


async def test_a_volume_without_a_name_does_not_count(volumes, autojump_clock):
    volumes.claims[VICTIM] = {f"{VICTIM}-1"}
    async with daemon(volumes) as replicas:
        assert report(replicas, 5) == []


async def test_a_task_that_fails_early_counts_only_once_it_has_lasted(volumes, autojump_clock):
    async with daemon(volumes) as replicas:
        report(replicas, 5)
        assert report(replicas, 6, restarts_at=1) == report(replicas, 7, attempt=1) == [()]
        await trio.sleep(RAN_AFTER + 2 * LOOK)
        assert report(replicas, 8, restarts_at=1) == report(replicas, 9, attempt=2) == [(1, 7)]


async def test_a_sidecar_may_make_its_volume_after_the_task_has_begun(volumes, autojump_clock):
    (volumes.folder / "data-1").rmdir()
    async with daemon(volumes) as replicas:
        report(replicas, 5)
    assert replicas.told


async def test_a_task_that_is_replaced_while_it_starts_is_not_the_latest(volumes, autojump_clock):
    """As on a node that boots, and then hears that another has taken over."""
    async with daemon(volumes) as replicas:
        report(replicas, 5)
    async with daemon(volumes) as replicas:
        assert report(replicas, 9, Desired.SHUTDOWN) == [(1, 5)]


async def test_the_list_of_the_last_release_moves_beside_the_volumes(volumes, autojump_clock):
    journal_file = volumes.folder.parent / "agent.db"
    with closing(Journal(journal_file, Plain())) as journal:
        journal.load_assignment()
        journal.set_note(
            "replicas", msgpack.packb([[[["db", 1, "t1", [7], [1, 5], "s1"], ["data-1"]]]])
        )
    async with daemon(volumes) as first:
        assert [(one.key, one.node, one.volumes) for one in first.told] == [(("db", 1), "n1", None)]
    journal_file.unlink()  # as when the node leaves its swarm
    async with daemon(volumes) as second:
        assert second.told == first.told
