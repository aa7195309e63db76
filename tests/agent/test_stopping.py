"""How long a task serves on after it was told to stop."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from swarmlet.agent.assignment import Assignment
from swarmlet.agent.lifecycle import LINGER_SECONDS
from swarmlet.model import Desired, NetworkId, ServiceId
from swarmlet.session import ItemKey, Kind, ServiceNetwork, ServiceView
from tests.agent.test_worker_faults import VICTIM, Host, assigned, until


@pytest.mark.parametrize(("virtual_ip", "serves_on"), [("", True), ("10.128.0.2", False)])
async def test_a_task_without_a_virtual_ip_outlives_its_name(
    autojump_clock: MockClock, tmp_path: Path, virtual_ip: str, serves_on: bool
) -> None:
    on = ServiceNetwork(network=NetworkId("shop"), address=virtual_ip)
    service = ServiceView(id=ServiceId("s1"), name="web", networks=(on,))
    stopped = assigned(VICTIM, desired=Desired.SHUTDOWN).records
    host = Host(tmp_path)
    async with host.daemon(assigned(VICTIM)) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        worker.assign(Assignment(records={**stopped, ItemKey(Kind.SERVICE, "s1"): service}))
        await trio.sleep(0.9 * LINGER_SECONDS)
        assert host.runtime.containers[f"{VICTIM}.0"].status.running == serves_on
        await until(lambda: worker.observations[VICTIM].state.is_terminal)
