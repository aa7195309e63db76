"""Looking at a container's sockets: over a long time, and when the container ends."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from swarmlet.agent import readiness
from swarmlet.agent.doors import PATIENCE
from swarmlet.agent.entry import Entry
from swarmlet.agent.readiness import count_ports, wait_unused
from swarmlet.model import TaskId
from swarmlet.runtime.spec import ContainerSpec, Process, Root
from swarmlet.runtime.state import ContainerState, Status

#: More than the kernel gives: no process has it.
GONE = 1 << 23


async def test_a_container_that_ends_while_it_is_drained_has_no_connections() -> None:
    spec = ContainerSpec(process=Process(args=("web",)), root=Root(layers=("/",)))
    ended = ContainerState(id="web.0", spec=spec, status=Status.RUNNING, created_at=0.0, pid=GONE)
    with trio.fail_after(60):
        await wait_unused(ended)


class Aging:
    """A container that was started with the test's clock."""

    @property
    def seconds_up(self) -> float:
        return trio.current_time()


@pytest.mark.parametrize(
    ("opens_at", "counts", "looks_max"),
    [([3], [1], 20), ([1, 10], [1, 2], 20), ([100], [0, 1], 25), ([math.inf], [0], 55)],
)
async def test_ports_are_counted_ever_more_rarely_and_told_when_they_change(
    opens_at: list[float],
    counts: list[int],
    looks_max: int,
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    looks: list[float] = []
    told: list[int | None] = []

    async def look(container: Aging, *_: object) -> set[int]:
        looks.append(container.seconds_up)
        return {80 + n for n, at in enumerate(opens_at) if at <= container.seconds_up}

    def tell(entry: Entry) -> None:
        told.append(entry.observation().listens)
        assert told[-1] or trio.current_time() >= PATIENCE, "it may listen yet"

    monkeypatch.setattr(readiness, "_look", look)
    supervisor: Any = SimpleNamespace(state_of=lambda _: Aging())
    with trio.move_on_after(24 * 3600):
        await count_ports(supervisor, Entry(TaskId("web1"), None), tell)
    assert told == counts
    assert len(looks) <= looks_max
