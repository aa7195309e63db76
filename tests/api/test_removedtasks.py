"""Removing a volume waits for the ended containers of removed tasks that still have it."""

import time
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from swarmlet.api.host.removedtasks import GONE_WITHIN
from swarmlet.api.host.volumes import remove_volume
from swarmlet.engine.taskids import TASK_ID


@pytest.mark.parametrize(("users", "waited"), [([], 0), (["stuck"], GONE_WITHIN)])
async def test_only_containers_of_the_volume_are_waited_for(autojump_clock, users, waited):
    stuck = Mock(id="stuck", exit=Mock(finished_at=time.time()))
    stuck.spec.annotations = {TASK_ID: "removed"}
    call, containers = Mock(params={"name": "data"}), {"stuck": stuck}
    call.node.supervisor = Mock(containers=containers, state_of=containers.get)
    engine = call.node.engine = Mock(remove_volume=AsyncMock())
    engine.network.assignment.find.return_value = None
    engine.volume_users.of.return_value = users

    assert (await remove_volume(call)).status == 204
    assert trio.current_time() == waited
