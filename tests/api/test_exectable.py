"""Which execs are remembered: all that a client may still ask for, and not too many."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from swarmlet.api.containers.exectable import (
    EXECS_KEPT,
    EXECS_MAX,
    IDLE_BYTES_MAX,
    KEPT_SECONDS,
    Exec,
    ExecTable,
)
from swarmlet.engine.errors import NoSuch
from swarmlet.http.exchange import ApiError
from swarmlet.runtime.spec import Process

TRUE = Process(args=("true",))
TENTH = ("A=" + "x" * 100_000,) * (IDLE_BYTES_MAX // 1_010_000)


def add(table: ExecTable, process: Process = TRUE) -> Exec:
    return table.add("c", 7, process, with_stdin=False, outputs=(True, True))


async def test_an_exec_is_kept_until_its_client_had_time_to_ask(autojump_clock: MockClock) -> None:
    table = ExecTable()
    long = add(table)
    long.is_starting = True
    many = [add(table) for _ in range(2 * EXECS_KEPT)]
    assert all(table.find(one.id) for one in many)
    await trio.sleep(KEPT_SECONDS + 1)
    long.is_starting = False
    table.note_end(long)
    for _ in range(EXECS_KEPT):
        add(table)
    assert table.find(long.id) is long
    with pytest.raises(NoSuch):
        table.find(many[-1].id)


async def test_there_is_a_bound() -> None:
    table = ExecTable()
    first, *others = [add(table) for _ in range(EXECS_MAX)]
    for one in others:
        one.is_starting = True
    add(table).is_starting = True
    with pytest.raises(NoSuch):
        table.find(first.id)
    with pytest.raises(ApiError, match="execs run at once"):
        add(table)


async def test_an_ended_exec_keeps_no_environment() -> None:
    table = ExecTable()
    one = add(table)
    one.process = Process(args=("true",), env=("A=1",))
    table.note_end(one)
    assert table.find(one.id).process == Process(args=("true",), env=())


@pytest.mark.parametrize("large", [Process(args=("true",), env=TENTH), Process(args=TENTH)])
async def test_large_execs_that_do_not_run_make_room_for_each_other(large: Process) -> None:
    table = ExecTable()
    small, running = add(table), add(table, large)
    running.is_starting = True
    first, *others = [add(table, large) for _ in range(11)]
    assert all(table.find(one.id) for one in (small, running, *others))
    with pytest.raises(NoSuch):
        table.find(first.id)


async def test_the_environment_of_an_ended_exec_takes_no_room() -> None:
    table, ended = ExecTable(), []
    for _ in range(11):
        ended.append(add(table, Process(args=("true",), env=TENTH)))
        table.note_end(ended[-1])
    assert all(table.find(one.id) for one in ended)
