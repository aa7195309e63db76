"""Many who ask for the same kind of thing at the same time, and many things for one who asks."""

from __future__ import annotations

import threading

import pytest
import trio
import trio.testing

from swarmlet.util.waiting import (
    LONG_AT_ONCE,
    LONG_TIMEOUT,
    TCP_NOTSENT_LOWAT,
    Batcher,
    FairSemaphore,
    Turns,
    for_each,
    run_long,
    run_program,
    run_stoppable,
    sleep_about,
)


async def test_who_comes_while_work_is_done_shares_the_next_go() -> None:
    goes: list[set[int]] = []
    may_end = trio.Semaphore(0)

    async def double(numbers: set[int]) -> dict[int, int]:
        goes.append(set(numbers))
        await may_end.acquire()
        return {number: 2 * number for number in numbers}

    together = Batcher(double)
    answers: dict[int, int] = {}
    scopes = {number: trio.CancelScope() for number in range(5)}

    async def ask(number: int) -> None:
        with scopes[number]:
            answers[number] = (await together.ask([number]))[number]

    async with trio.open_nursery() as nursery:
        for number in scopes:
            nursery.start_soon(ask, number)
            await trio.testing.wait_all_tasks_blocked()
        assert goes == [{0}]
        may_end.release()
        await trio.testing.wait_all_tasks_blocked()
        assert goes == [{0}, {1, 2, 3, 4}]
        scopes[1].cancel()  # who began that go: the others are not let down
        await trio.testing.wait_all_tasks_blocked()
        may_end.release()
    assert answers == {0: 0, 2: 4, 3: 6, 4: 8}
    assert len(goes) == 3


async def test_some_are_done_at_a_time_until_one_fails() -> None:
    begun: list[int] = []
    may_end = trio.Semaphore(0)

    async def work(number: int) -> None:
        begun.append(number)
        await may_end.acquire()
        if number == 2:
            raise ValueError("the third")

    async with trio.open_nursery() as nursery:

        async def wait() -> None:
            with pytest.raises(ValueError, match="the third"):
                await for_each(range(9), work, at_once=2)

        nursery.start_soon(wait)
        for count in (2, 3, 4):
            await trio.testing.wait_all_tasks_blocked()
            assert begun == list(range(count))
            may_end.release()
    assert begun == [0, 1, 2, 3]


async def test_a_crowd_does_not_keep_another_group_waiting(autojump_clock) -> None:
    turns, entered = FairSemaphore(2), []

    async def work(group):
        async with turns.take(group):
            entered.append((group, int(trio.current_time())))
            await trio.sleep(1)

    async def give_up():
        with trio.move_on_after(0.1):
            await work("impatient")

    async with trio.open_nursery() as nursery:
        for _ in range(9):
            nursery.start_soon(work, "crowd")
        await trio.sleep(0.5)
        await give_up()
        nursery.start_soon(work, "one")
        assert turns.is_crowded
    assert ("one", 1) in entered
    assert [at for _, at in entered] == [0, 0, 1, 1, 2, 2, 3, 3, 4, 4]
    assert not turns.is_crowded


async def test_long_work_keeps_no_short_work_waiting() -> None:
    may_end = threading.Event()
    async with trio.open_nursery() as nursery:
        for _ in range(45):  # more than trio's own pool has threads
            nursery.start_soon(run_stoppable, lambda _: may_end.wait())
        await trio.testing.wait_all_tasks_blocked()
        try:
            with trio.fail_after(30):
                assert await trio.to_thread.run_sync(int, "1") == await run_long(lambda: 1)
        finally:
            may_end.set()


async def test_the_wait_for_a_thread_is_bounded_by_the_clock_though_turns_are_long(mock_clock):
    may_end, begun = threading.Event(), threading.Semaphore(0)

    def work() -> None:
        begun.release()
        may_end.wait()

    async with trio.open_nursery() as nursery:
        try:
            for _ in range(LONG_AT_ONCE + 20):
                nursery.start_soon(run_long, work)
            await trio.testing.wait_all_tasks_blocked()
            assert all(begun.acquire(timeout=10) for _ in range(LONG_AT_ONCE))
            assert not begun.acquire(blocking=False)
            mock_clock.jump(21 * LONG_TIMEOUT)
            await trio.testing.wait_all_tasks_blocked()
            assert all(begun.acquire(timeout=10) for _ in range(20))
        finally:
            may_end.set()


async def test_a_key_is_for_one_at_a_time_and_is_forgotten_afterwards(autojump_clock) -> None:
    turns, entered = Turns(), []

    async def use(key: str, time_limit: float = 10) -> None:
        with trio.move_on_after(time_limit):
            async with turns.take(key):
                entered.append((key, trio.current_time()))
                await trio.sleep(1)

    async with trio.open_nursery() as nursery:
        for key in "aab":
            nursery.start_soon(use, key)
        await trio.testing.wait_all_tasks_blocked()
        await use("a", time_limit=0.5)
        assert turns.is_taken("a")
    assert sorted(entered) == [("a", 0), ("a", 1), ("b", 0)]
    assert not turns.is_taken("a")
    assert "b" not in turns._locks


def test_little_waits_in_the_kernel_for_any_stream_of_a_program(monkeypatch) -> None:
    monkeypatch.setattr(trio.socket, "TCP_NOTSENT_LOWAT", 0, raising=False)  # so that it is undone
    monkeypatch.delattr(trio.socket, "TCP_NOTSENT_LOWAT")  # as in conda's Python
    monkeypatch.setattr("resource.setrlimit", lambda *_: None)

    async def look() -> None:
        async with trio.SocketStream(trio.socket.socket()) as stream:
            assert 0 < stream.getsockopt(trio.socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT) <= 16 * 1024

    run_program(look)


async def test_polls_that_began_at_different_times_wake_together(autojump_clock) -> None:
    woken = set()

    async def poll(begins: float, seconds: float) -> None:
        await trio.sleep(begins)
        for _ in range(3):
            await sleep_about(seconds)
            woken.add(trio.current_time())

    async with trio.open_nursery() as nursery:
        for begins, seconds in (0.1, 1), (0.3, 1), (0.7, 1), (0.4, 2):
            nursery.start_soon(poll, begins, seconds)
    assert woken == {1, 2, 3, 4, 6}
