"""How often the host's network is worked out for containers that are run by hand."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.records import Attachment, ContainerConfig, ContainerRecord
from tests.api.fake import H1
from tests.api.serving import open_api


async def test_once_for_all_that_end_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = ContainerConfig(image="a", attachments=(Attachment(network="bridge"),))
    async with open_api(tmp_path) as api:
        engine = api.fake.nodes[H1].engine
        for number in range(20):
            record = ContainerRecord(
                id=f"{number:064}",
                name=f"c{number}",
                created_at=0,
                image="",
                image_id="",
                config=config,
            )
            engine.table[record.id] = engine.new(record, Stage.RUNNING)
            engine.table[record.id].is_up = True
        monkeypatch.setattr(engine.network, "set_local", told := Mock())
        _, *ending = engine.table.values()
        async with trio.open_nursery() as nursery:
            for container in ending:
                nursery.start_soon(engine.sandboxes.disconnect, container)
        assert [len(call.args[0].sandboxes) for call in told.call_args_list] == [1]
