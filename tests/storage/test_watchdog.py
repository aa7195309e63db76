"""A disk that hangs is told from one that is slow."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import pytest

from swarmlet.storage.watchdog import Watchdog

PATIENCE = 30


def looks_until_hung(watchdog: Watchdog, steps: int, writes: Callable[[], int | None]) -> int:
    watchdog.look(steps, writes, PATIENCE)
    assert not watchdog.is_hung
    for looks in range(1, 10_000):
        watchdog.look(steps, writes, PATIENCE)
        if watchdog.is_hung:
            return looks
    return 0


@pytest.mark.parametrize(
    ("writes", "looks"),
    [(lambda: 7, 31), (itertools.count().__next__, 300), (lambda: None, 60)],
    ids=["silent", "busy", "unknown"],
)
def test_a_disk_that_completes_other_writes_is_waited_for_longer(
    writes: Callable[[], int | None], looks: int
) -> None:
    assert looks_until_hung(Watchdog(), 1, writes) == looks


def test_a_thread_whose_every_step_is_slow_does_not_hang() -> None:
    watchdog = Watchdog()
    for look in range(1000):
        watchdog.look(look // (PATIENCE - 1), lambda: 7, PATIENCE)
        assert not watchdog.is_hung


def test_a_disk_that_has_recovered_is_waited_for_longer_the_next_time() -> None:
    watchdog = Watchdog()
    looks = [looks_until_hung(watchdog, steps, lambda: 7) for steps in range(5)]
    assert looks == [31, 60, 120, 240, 240]
