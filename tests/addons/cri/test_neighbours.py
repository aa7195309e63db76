"""A kubelet and a person share one daemon, and neither cleans up what is the other's."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from swarmlet.addons.cri.convert import write_container, write_sandbox
from swarmlet.addons.cri.images import Images
from swarmlet.addons.cri.messages import MESSAGES
from swarmlet.api.convert.create import read_create
from swarmlet.api.host import disk
from swarmlet.engine.spec import as_image
from swarmlet.grpc.connection import Status
from tests.agent.test_one_description import IMAGE

POD = MESSAGES["PodSandboxConfig"](metadata={"name": "web"})
MAIN = MESSAGES["ContainerConfig"](metadata={"name": "main"}, image={"image": "x"})
MADE: dict[str, dict[str, Any]] = {
    "pod": write_sandbox(POD)[1],
    "main": write_container("pod", MAIN, POD)[1],
    "mine": {"Image": "x", "Labels": {}},
}


async def test_a_prune_spares_pods(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk, "read_prune_filters", lambda _: {})
    engine = AsyncMock(containers={}, size_of=AsyncMock(return_value=(0, 0)))
    for name, made in MADE.items():
        record = Mock(id=name, config=read_create(made), created_at=0)
        ended = {"phase": Mock(value="exited"), "is_starting": False}
        engine.containers[name] = Mock(record=record, damage="", **ended)
    await disk.prune_containers(Mock(node=Mock(engine=engine, supervisor=Mock(containers={}))))
    engine.remove.assert_awaited_once_with(engine.containers["mine"])


def test_an_image_of_a_pods_container_is_not_of_the_pod() -> None:
    made = MADE["main"] | {"Labels": MADE["main"]["Labels"] | {"own": "1"}}
    assert as_image(read_create(made), IMAGE).labels == {"own": "1"}


async def test_a_kubelet_leaves_the_image_of_a_stopped_container_its_names() -> None:
    rows = [{"Names": [f"/{name}"], "ImageID": "i", **made} for name, made in MADE.items()]
    daemon = AsyncMock()
    answers = {"/containers/json": rows, "/images/x/json": {"Id": "i", "Size": 1}}
    daemon.ask.side_effect = lambda method, path, **query: answers.get(path)
    remove = Images(daemon).handlers["RemoveImage"]
    request = MESSAGES["RemoveImageRequest"](image={"image": "x"})
    with pytest.raises(Status, match="used by container mine"):
        await remove(request)
    rows[-1]["ImageID"] = "another"
    await remove(request)
    daemon.ask.assert_awaited_with("DELETE", "/images/i", force=True)
