"""Which containers of tasks `container prune` removes."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from swarmlet.agent.assignment import Assignment
from swarmlet.model import Desired
from tests.api.fake import H1
from tests.api.serving import Api
from tests.api.test_services import SPEC


@pytest.mark.parametrize(
    ("desired", "gone"), [(Desired.RUNNING, 1), (None, 1), (Desired.SHUTDOWN, 2)]
)
async def test_the_last_container_stays_until_the_managers_know_that_its_task_is_over(
    api: Api, monkeypatch: pytest.MonkeyPatch, desired: Desired | None, gone: int
) -> None:
    await api.call("POST", "/services/create", SPEC)
    api.fake.run_containers()
    node = api.fake.nodes[H1]
    containers = node.supervisor.containers
    (first,) = containers
    node.supervisor.end(first, 0)
    second = f"{first.partition('.')[0]}.1"
    containers[second] = containers[first].changed(id=second)
    monkeypatch.setattr(Assignment, "find", lambda *_: desired and Mock(desired=desired))
    monkeypatch.setattr(node.standalone, "sizes_of", AsyncMock(return_value=[(5, 0, 0)]))
    await api.call("POST", '/containers/prune?filters={"label":["other"]}')
    done = (await api.call("POST", "/containers/prune")).json
    assert done == {"ContainersDeleted": [first, second][:gone], "SpaceReclaimed": 5 * gone}
    assert list(containers) == [first, second][gone:]
