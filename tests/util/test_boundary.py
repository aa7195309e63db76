"""What goes wrong with one object is its own failure; what ended the daemon is held back."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from swarmlet.util.boundary import HOLD_FACTOR, HOLD_FIRST, HOLDS_APART, Boundary

KEY = "service/web@7"


class Clock:
    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


def dies(folder: Path, code: str, *, number: signal.Signals) -> None:
    """Let a process end by *number* in *code*, which has the boundary of *folder*."""
    start = (
        "import os, signal\nfrom pathlib import Path\nfrom swarmlet.util.boundary import Boundary\n"
        f"boundary = Boundary(Path({str(folder)!r}))\nboundary.watch_signals()\n"
    )
    ended = subprocess.run([sys.executable, "-c", start + code], capture_output=True, check=False)
    assert ended.returncode == -number, ended.stderr.decode()


def test_what_raised_the_end_of_the_daemon_is_held_back(tmp_path: Path, clock: Clock) -> None:
    boundary = Boundary(tmp_path, clock=clock)
    with boundary.handling("task/other"):
        with pytest.raises(TypeError) as caught, boundary.handling(KEY):
            raise TypeError("no number")
        boundary.blame(ExceptionGroup("nursery", [caught.value]))
        boundary = Boundary(tmp_path, clock=clock)  # the next daemon
    assert "TypeError: no number" in boundary.why_held(KEY)
    assert not boundary.why_held("task/other")
    assert not boundary.why_held("service/web@8")  # it was changed
    clock.now += HOLD_FIRST
    assert not boundary.why_held(KEY)


def test_a_crash_of_a_library_holds_what_was_in_hand(tmp_path: Path) -> None:
    dies(
        tmp_path,
        "with boundary.handling('task/a'): pass\n"
        "with boundary.handling('task/b'): os.kill(os.getpid(), signal.SIGSEGV)",
        number=signal.SIGSEGV,
    )
    boundary = Boundary(tmp_path)
    assert "Segmentation fault" in boundary.why_held("task/b")
    assert not boundary.why_held("task/a")
    boundary.release("task/b")  # a person starts it
    assert not boundary.why_held("task/b")
    assert not Boundary(tmp_path).why_held("task/b")


def test_a_kill_from_outside_holds_nothing_until_the_second_in_a_row(tmp_path: Path) -> None:
    for expected in (False, True):
        dies(
            tmp_path,
            "with boundary.handling('task/a'): os.kill(os.getpid(), signal.SIGKILL)",
            number=signal.SIGKILL,
        )
        assert bool(Boundary(tmp_path).why_held("task/a")) is expected


def test_holds_end_one_after_the_other_and_grow(tmp_path: Path, clock: Clock) -> None:
    def end() -> Boundary:
        boundary = Boundary(tmp_path, clock=clock)
        with boundary.handling("task/a"), boundary.handling("task/b"):
            (tmp_path / "fatal-signal").write_text("Fatal Python error: Aborted\n")
            return Boundary(tmp_path, clock=clock)

    def held(boundary: Boundary) -> list[str]:
        return [key for key in ("task/a", "task/b") if boundary.why_held(key)]

    boundary = end()
    assert len(held(boundary)) == 2
    clock.now += HOLD_FIRST
    assert len(held(boundary)) == 1
    clock.now += HOLDS_APART
    assert held(boundary) == []
    boundary = end()
    clock.now += HOLD_FIRST * HOLD_FACTOR - 1
    assert len(held(boundary)) == 2


async def test_a_cancellation_is_no_fault(tmp_path: Path) -> None:
    boundary = Boundary(tmp_path)
    with trio.move_on_after(0), boundary.handling(KEY):
        await trio.sleep_forever()
    assert not Boundary(tmp_path).why_held(KEY)


def test_a_traceback_is_logged_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    boundary = Boundary(tmp_path)
    for _ in range(3):
        try:
            with boundary.handling(KEY):
                dict[str, str]()["names"]
        except KeyError as exc:
            said = boundary.explain(KEY, exc)
    assert "KeyError: 'names'" in said
    assert len(caplog.records) == 1
    assert caplog.records[0].exc_info


def test_without_a_run_folder_nothing_is_marked_and_nothing_fails(tmp_path: Path) -> None:
    boundary = Boundary(tmp_path / "gone")
    boundary.watch_signals()
    with boundary.handling(KEY):
        pass
    (tmp_path / "ends.json").write_text('{"a": 1}')
    (tmp_path / "in-hand").write_bytes(os.urandom(4096))
    assert not Boundary(tmp_path).why_held("a")


def test_an_end_with_a_wrong_field_holds_nothing_back(tmp_path: Path) -> None:
    (tmp_path / "ends.json").write_text('{"a": {"at": null, "times": 1, "until": 9, "reason": ""}}')
    assert not Boundary(tmp_path).why_held("a")
