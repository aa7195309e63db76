"""How many tasks a service gets by what they use."""

from __future__ import annotations

import pytest

from swarmlet.manager.autoscaling import CALM_SECONDS, Calm, Usage, needed
from swarmlet.model import Autoscale

SCALE = Autoscale(least=2, most=10, nano_cpus=500, memory_bytes=100)


@pytest.mark.parametrize(
    ("cpus", "memory", "wanted"),
    [
        ([500, 500, 500], 100, 3),
        ([540, 540, 540], 90, 3),  # near enough
        ([1000, 1000, 1000], 10, 6),
        ([100, 100, 100], 200, 6),  # the greater need counts
        ([10, 10, 10], 10, 2),
        ([9000, 9000, 9000], 10, 10),
        ([], 0, 3),  # nothing is known
    ],
)
def test_as_many_as_keep_each_at_its_target(cpus: list[int], memory: int, wanted: int) -> None:
    assert needed(SCALE, 3, [Usage(one, memory) for one in cpus]) == wanted


def test_tasks_without_figures_are_no_reason_for_fewer() -> None:
    assert needed(SCALE, 8, [Usage(750, 10)] * 2) == 8, "the few that run are too busy"
    assert needed(SCALE, 8, [Usage(250, 10)] * 2, unknown=6) == 7
    assert needed(SCALE, 8, [Usage(250, 10)] * 2) == 2, "the others wait for a node"


def test_more_come_at_once_and_fewer_after_a_while() -> None:
    calm = Calm()
    assert calm.settle(0, 2, 5) == 5
    assert calm.settle(15, 5, 2) == 5
    assert calm.settle(CALM_SECONDS, 5, 3) == 5, "five were needed within that time"
    assert calm.settle(CALM_SECONDS + 10, 5, 2) == 3
    assert Calm().settle(1e6, 5, 2) == 5, "a new leader waits as well"
