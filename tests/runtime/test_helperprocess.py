"""The supervisor of helper processes, with real processes."""

from __future__ import annotations

import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from swarmlet.runtime import helperprocess
from swarmlet.runtime.helperprocess import HelperProcess, Program, running_helpers
from tests.lab.waiting import eventually

MODULE = """
import os, signal, sys

def note(what):
    with open(sys.argv[1], "a") as file:
        print(what, os.getpid(), file=file)

def end(*_):
    note("stopped")
    sys.exit()

signal.signal(signal.SIGTERM, signal.SIG_IGN if "deaf" in sys.argv else end)
note("started")
if "fails" in sys.argv:
    sys.exit(3)
signal.pause()
"""


class Site:
    def __init__(self, folder: Path) -> None:
        self.run_dir = folder
        self._notes = folder / "notes"
        self.program = Program("example", "example", (str(self._notes),))

    def with_argument(self, word: str) -> Program:
        return replace(self.program, arguments=(str(self._notes), word), stop_seconds=0.1)

    def pids(self, what: str) -> list[int]:
        lines = self._notes.read_text().splitlines() if self._notes.exists() else []
        return [int(line.split()[1]) for line in lines if line.startswith(what)]

    async def started(self, count: int) -> int:
        found = await eventually(lambda: self.pids("started"), until=lambda it: len(it) >= count)
        return found[count - 1]

    @asynccontextmanager
    async def daemon(self, program: Program | None = None) -> AsyncIterator[HelperProcess]:
        helper = HelperProcess(self.run_dir, program or self.program)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(helper.run)
            yield helper
            nursery.cancel_scope.cancel()


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    (tmp_path / "example.py").write_text(MODULE)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    site = Site(tmp_path)
    try:
        yield site
    finally:
        with trio.CancelScope(shield=True):
            await HelperProcess(tmp_path, site.with_argument("")).stop()


def exists(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


async def test_it_outlives_the_daemon_and_is_adopted_and_restarted(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    async with site.daemon():
        first = await site.started(1)
    assert os.getsid(first) == first
    async with site.daemon() as helper:
        await eventually(lambda: "adopted" in caplog.text)
        assert site.pids("started") == running_helpers(site.run_dir) == [first]
        os.kill(first, signal.SIGKILL)
        second = await site.started(2)
        assert helper.pid == second
        assert not exists(first)
    os.kill(second, signal.SIGKILL)
    async with site.daemon() as helper:
        third = await site.started(3)
    await helper.stop()
    assert site.pids("stopped") == [third]
    assert not exists(third)
    assert not (site.run_dir / helperprocess.FOLDER).exists()


async def test_another_release_or_command_replaces_it(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with site.daemon():
        first = await site.started(1)
    monkeypatch.setattr(helperprocess, "VERSION", "next")
    async with site.daemon():
        second = await site.started(2)
    async with site.daemon(site.with_argument("other")):
        await site.started(3)
    assert site.pids("stopped")[0] == first
    assert not exists(first)
    assert not exists(second)


async def test_a_program_that_hands_over_runs_beside_those_that_it_replaces(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    pids: list[int] = []
    for word in ("first", "second", "third"):
        program = replace(site.with_argument(word), hands_over=True, stop_seconds=30)
        async with site.daemon(program):
            pids.append(await site.started(len(pids) + 1))
    assert sorted(running_helpers(site.run_dir)) == sorted(pids)
    for entry in (await trio.Path(f"/proc/{pids[2]}/environ").read_text()).split("\0"):
        if entry.startswith("SWARMLET_PREDECESSORS="):
            monkeypatch.setenv(*entry.split("="))
    assert {pid for pid, _ in helperprocess.predecessors()} == {*pids[:2]}
    async with site.daemon(program) as helper:
        os.kill(pids[0], signal.SIGKILL)
        await eventually(lambda: not exists(pids[0]))
    await helper.stop()
    assert sorted(site.pids("stopped")) == sorted(pids[1:])
    assert not (site.run_dir / helperprocess.FOLDER).exists()


async def test_one_that_ignores_sigterm_is_killed(site: Site) -> None:
    async with site.daemon(site.with_argument("deaf")) as helper:
        pid = await site.started(1)
    await helper.stop()
    assert not exists(pid)


async def test_one_that_fails_at_its_start_is_tried_again(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    async with site.daemon(site.with_argument("fails")):
        await site.started(3)
    assert "name=example reason=exit code 3" in caplog.text


async def test_a_process_that_cannot_be_recorded_does_not_run(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    obstacle = site.run_dir / helperprocess.FOLDER / ".example.new"
    obstacle.mkdir(parents=True)
    async with site.daemon() as helper:
        await eventually(lambda: "Is a directory" in caplog.text)
        obstacle.rmdir()
        assert await site.started(1) == helper.pid


async def test_a_recorded_pid_that_another_process_has_now_is_left_alone(site: Site) -> None:
    record = site.run_dir / helperprocess.FOLDER / "example"
    record.parent.mkdir()
    record.write_text(f"[{os.getpid()}, 1, []]")
    async with site.daemon() as helper:
        assert await site.started(1) == helper.pid
