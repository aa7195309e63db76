"""What a call costs beside the containers of many tasks."""

from __future__ import annotations

import pytest

from swarmlet.api.containers import found
from tests.api.fake import H1
from tests.images.test_cost import count

TASKS = 8


@pytest.fixture
async def node(api):
    node = api.fake.nodes[H1]
    for number in range(TASKS):
        node.supervisor.add(f"task{number}", f"web.{number}.task{number}")
    return node


async def test_a_short_id_is_compared_with_ids_alone(node, monkeypatch):
    looks = [count(monkeypatch, found, name) for name in ("_name_of", "_is_of_task")]
    assert found.find_container(node, "task3").id == "task3.0"
    assert [one.call_count for one in looks] == [1, 1]
