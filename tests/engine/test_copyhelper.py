"""The process that copies for the daemon."""

from __future__ import annotations

import os
import signal
from functools import partial

import pytest

from swarmlet.engine.files import copyhelper
from swarmlet.util.waiting import Stopped


def test_after_an_upgrade_the_daemon_copies_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    assert copyhelper.in_process(os.getpid, lambda: None) != os.getpid()
    monkeypatch.setattr(copyhelper, "VERSION", "0.0.0")
    assert copyhelper.in_process(os.getpid, lambda: None) == os.getpid()


def test_a_process_that_is_killed_is_a_failure() -> None:
    with pytest.raises(OSError, match="the process of the copy has ended"):
        copyhelper.in_process(partial(signal.raise_signal, signal.SIGKILL), lambda: None)


def test_a_copy_that_is_not_wanted_any_more_ends() -> None:
    wanted = iter([True] * 3)

    def go_on() -> None:
        if not next(wanted, False):
            raise Stopped

    with pytest.raises(Stopped):
        copyhelper.in_process(signal.pause, go_on)
