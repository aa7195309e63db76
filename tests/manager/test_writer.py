"""What users ask for takes effect once, whatever becomes of the answers."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
import trio

from raft.machine import Committed, Dropped, Unknown
from swarmlet.cluster.state import ClusterState, Draft
from swarmlet.manager.errors import ControlError, Unclear
from swarmlet.manager.leadership import Leadership
from swarmlet.manager.writer import FORGOTTEN_MAX, REQUEST_LIFE, REQUESTS_MAX, Writer
from swarmlet.model import Config, Table
from tests.manager.leading import LogOfOne, lead
from tests.manager.world import World


def config(name: str) -> Config:
    return Config(id=name, name=name, data=b"x")


async def put(leadership: Leadership, name: str, request: str) -> None:
    def write(state: ClusterState, draft: Draft) -> Config:
        draft.put(row := config(name))
        return row

    await Writer(leadership, request).write(write)


async def test_the_next_leader_knows_what_a_request_made() -> None:
    world = World(1)
    leadership = lead(world)
    assert Writer(leadership, "r1").find_made(repeated=True) is None
    await put(leadership, "first", "r1")
    world.state = leadership.store.state
    later = Writer(lead(world), "r1")
    assert later.find_made(repeated=True) == "first"
    with pytest.raises(ControlError, match="another try"):
        await later.write(lambda state, draft: "")


async def test_a_change_after_the_clock_was_set_back_finds_no_stamp_in_the_future() -> None:
    """Also if it comes before the leader's loop has looked."""
    world = World(1)
    world.now += 86400
    leadership = lead(world)
    await put(leadership, "ahead", "r1")
    for number in range(3):  # more than one change holds
        draft = Draft(leadership.store.state)
        draft.put(replace(config(f"large{number}"), data=bytes(500_000), created_at=world.now))
        await leadership.commit(draft)
    world.now -= 86400
    await put(leadership, "after", "r2")
    requests = leadership.store.state.rows(Table.REQUEST)
    assert requests["r1"].created_at <= requests["r2"].created_at + 1 < world.now + 60


async def test_a_try_that_seemed_lost_and_comes_late_changes_nothing() -> None:
    """The leader gave up waiting and was asked again, before the first entry was committed."""
    leadership = lead(World(1))
    store = leadership.store
    late: list[bytes] = []

    class SlowLog(LogOfOne):
        async def propose(self, command: bytes, **options: float) -> Committed | Dropped | Unknown:
            await trio.lowlevel.checkpoint()
            if not late:
                late.append(command)
                return Unknown("no answer in time")
            index = store.state.index + 1
            store.apply(index, 0, 1, late[0])
            return await super().propose(command, timeout=1)

    store.attach(SlowLog(store))
    with pytest.raises(Unclear, match="may or may not have been made"):
        await put(leadership, "first", "r1")
    with pytest.raises(ControlError, match="another try"):
        await put(leadership, "second", "r1")
    assert list(store.state.rows(Table.CONFIG)) == ["first"]
    assert Writer(leadership, "r1").find_made(repeated=True) == "first"


async def test_requests_are_remembered_up_to_a_number_and_for_a_time() -> None:
    world = World(1)
    leadership = lead(world)
    for number in range(REQUESTS_MAX + 10):
        await put(leadership, f"c{number}", f"r{number}")
    requests = leadership.store.state.rows(Table.REQUEST)
    assert len(requests) == REQUESTS_MAX
    assert "r9" not in requests
    assert "r10" in requests
    # What may have been forgotten so soon is not made again on a guess; a first try is made.
    with pytest.raises(Unclear):
        Writer(leadership, "r9").find_made(repeated=True)
    assert Writer(leadership, "r9").find_made(repeated=False) is None
    # One that was first sent after the oldest that is remembered cannot have been forgotten.
    oldest = requests["r10"].version
    assert Writer(leadership, "new").find_made(repeated=True, after=oldest) is None
    with pytest.raises(Unclear):
        Writer(leadership, "r9").find_made(repeated=True, after=oldest - 2)

    world.now += REQUEST_LIFE + 1
    assert Writer(leadership, "other").find_made(repeated=True) is None
    index = leadership.store.state.index
    await put(leadership, "later", "later")
    assert leadership.store.state.index == index + 1, "nothing is written to forget"
    assert len(leadership.store.state.rows(Table.REQUEST)) == REQUESTS_MAX + 1 - FORGOTTEN_MAX


@pytest.mark.parametrize("time_limit", [1, 60], ids=["cancelled", "timed out"])
async def test_nothing_is_given_out_twice_while_the_log_stalls(
    autojump_clock: object, time_limit: float
) -> None:
    leadership = lead(World(1))
    store = leadership.store
    entries: list[bytes] = []

    class StalledLog(LogOfOne):
        async def propose(self, command: bytes, **options: float) -> Committed | Dropped | Unknown:
            if is_stalled:
                entries.append(command)
                await trio.sleep(options["timeout"])
                return Unknown("no answer in time")
            while entries:
                await super().propose(entries.pop(0), **options)
            return await super().propose(command, **options)

    def take_next(id_: str, state: ClusterState, draft: Draft) -> None:
        draft.put(replace(config(id_), name=f"number{len(state.rows(Table.CONFIG))}"))

    store.attach(StalledLog(store))
    is_stalled = True
    for id_ in "ab":
        with trio.move_on_after(time_limit), suppress(Unclear):
            await Writer(leadership).write(partial(take_next, id_))
    is_stalled = False
    await Writer(leadership).write(partial(take_next, "c"))
    assert [row.name for row in store.state.rows(Table.CONFIG).values()] == ["number0", "number1"]
