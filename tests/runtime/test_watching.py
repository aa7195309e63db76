"""Many who wait for folders share one instance of inotify, and none misses a change."""

from __future__ import annotations

import errno
import os
import random
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from swarmlet.runtime import syscalls
from swarmlet.runtime.logs.follow import Watch, watching
from tests.seeds import run_seed


def instances() -> int:
    links = (os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd"))
    return sum(link.endswith("inotify") for link in links)


async def test_each_hears_of_its_own_folder_whoever_leaves(tmp_path: Path) -> None:
    rng, before = random.Random(run_seed()), instances()
    heard = {number: trio.Event() for number in range(200)}
    scopes = {number: trio.CancelScope() for number in heard}

    async def follow(number: int) -> None:
        (folder := tmp_path / str(number)).mkdir()
        with scopes[number], watching(str(folder)) as watch:
            await watch.wait()
            heard[number].set()

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            for number in heard:
                nursery.start_soon(follow, number)
            await wait_all_tasks_blocked()
            assert instances() == before + 1
            written = set()
            for number in rng.sample(list(heard), len(heard)):
                if rng.random() < 0.5:
                    scopes[number].cancel()
                    continue
                (tmp_path / str(number) / "log").touch()
                written.add(number)
                await heard[number].wait()
                assert {other for other, event in heard.items() if event.is_set()} == written
    assert instances() == before


async def test_one_that_is_slow_misses_nothing(tmp_path: Path) -> None:
    with trio.fail_after(60), watching(str(tmp_path)) as slow, watching(str(tmp_path)) as quick:
        for name in "abc":
            (tmp_path / name).touch()
            await quick.wait()
        await slow.wait()
        (tmp_path / "d").touch()
        await slow.wait()
        assert await sleeps(slow)


async def sleeps(watch: Watch) -> bool:
    with trio.move_on_after(0.1) as scope:
        await watch.wait()
    return scope.cancelled_caught


async def test_without_an_instance_it_looks_now_and_then(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def none_left() -> int:
        raise OSError(errno.EMFILE, "Too many open files")

    with trio.fail_after(60), ExitStack() as stack:
        with monkeypatch.context() as patch:
            patch.setattr(syscalls, "inotify", none_left)
            watch = stack.enter_context(watching(str(tmp_path)))
        assert watch.number is None
        await watch.wait()
        assert watch.number is not None, "it has tried again"
