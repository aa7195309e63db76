"""A restart gives the next run the id of the last. What was meant for the last does not harm it."""

from __future__ import annotations

import pytest
import trio

from swarmlet.runtime import adoption
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.state import Status
from tests.runtime.lab import kill_zygote
from tests.runtime.test_adoption import wait_for

pytestmark = pytest.mark.level4


async def assert_runs(supervisor, lab):
    assert supervisor.containers["c"].status is Status.RUNNING
    async with await supervisor.exec("c", lab.spec("true").process) as session:
        assert (await session.wait()).code == 0


async def test_a_second_removal_that_has_waited_for_the_first(lab):
    spec = lab.spec("sleep", "100")

    async def restart():
        await supervisor.remove("c", force=True)
        await supervisor.create("c", spec, start=True)

    async with lab.supervisor() as supervisor:
        await supervisor.create("c", spec, start=True)
        record, removals = supervisor.table.find("c"), []
        remove_leftovers = supervisor.table.remove_leftovers

        async def slower_the_second_time(container_id):
            await trio.sleep(len(removals))
            removals.append(container_id)
            await remove_leftovers(container_id)

        supervisor.table.remove_leftovers = slower_the_second_time
        async with trio.open_nursery() as nursery:
            nursery.start_soon(restart)
            await wait_for(record.lock.locked)
            await supervisor.remove("c", force=True)
        await assert_runs(supervisor, lab)
        del supervisor.table.remove_leftovers
        await supervisor.remove("c", force=True)


async def test_a_new_zygote_that_is_still_at_other_containers(lab, monkeypatch):
    spec, reached, go_on = lab.spec("sleep", "100"), trio.Event(), trio.Event()
    compare = adoption._compare_freezer

    async def held_up(table, record):
        reached.set()
        await go_on.wait()
        await compare(table, record)

    async with lab.supervisor() as supervisor, trio.open_nursery() as nursery:
        for name in ("first", "c"):
            await supervisor.create(name, spec, start=True)
        monkeypatch.setattr(adoption, "_compare_freezer", held_up)
        kill_zygote(supervisor.table.zygote_pid)
        await reached.wait()
        lab.zygotes.add(supervisor.table.zygote_pid)
        await supervisor.remove("c", force=True)
        nursery.start_soon(lambda: supervisor.create("c", spec, start=True))
        await wait_for(lambda: "c" in supervisor.containers)
        await trio.sleep(0.2)  # its folders are made, and it waits for the zygote
        go_on.set()
        await wait_for(lambda: supervisor.containers["c"].status is not Status.CREATING)
        await assert_runs(supervisor, lab)
        for name in ("first", "c"):
            await supervisor.remove(name, force=True)


async def test_a_later_try_to_remove_what_was_left(lab):
    spec, reached, go_on = lab.spec("sleep", "100"), trio.Event(), trio.Event()

    async def refuse(container_id):
        raise RuntimeFailure(container_id, "busy")

    async def held_up(container_id):
        reached.set()
        await go_on.wait()
        await type(table).sweep(table, container_id)

    async with lab.supervisor() as supervisor:
        table = supervisor.table
        for name in ("first", "c"):
            await supervisor.create(name, lab.spec("true"), start=True)
            await supervisor.wait(name)
        table.remove_leftovers, table.sweep = refuse, held_up
        with pytest.raises(RuntimeFailure):
            await supervisor.remove("first")
        table.change(table.find("c"), status=Status.REMOVING)  # as if it had failed, too
        del table.remove_leftovers
        await reached.wait()
        await supervisor.remove("c")
        await supervisor.create("c", spec, start=True)
        await supervisor.stop("c", grace=0)  # a container with processes is passed over anyway
        go_on.set()
        await wait_for(lambda: "first" not in supervisor.containers)
        await trio.sleep(0.2)
        assert supervisor.containers["c"].status is Status.EXITED
        await supervisor.remove("c")
