"""Long lists of a host do not hold up its other work."""

from __future__ import annotations

from types import ModuleType
from typing import Any

import pytest
import trio

from swarmlet.api.host import batches, disk, images
from tests.api.fake import H1
from tests.api.serving import Api
from tests.images.making import make_image, oci_archive, stream, tar_of


@pytest.mark.parametrize(
    ("path", "module", "writer"),
    [
        ("/system/df?type=container", disk, "write_row"),
        ("/system/df?type=image", disk, "write_image_row"),
        ("/images/json", images, "write_image_row"),
    ],
)
async def test_other_work_has_its_turn_between_the_rows(
    api: Api, monkeypatch: pytest.MonkeyPatch, path: str, module: ModuleType, writer: str
) -> None:
    node = api.fake.nodes[H1]
    for number in range(3):
        node.supervisor.add(f"task{number}", f"web.{number}")
        await node.images.load(stream(oci_archive(make_image(tar_of((f"{number}", b""))))))
    write, steps, seen = getattr(module, writer), [0], []

    def watched(*args: Any) -> Any:
        seen.append(steps[0])
        return write(*args)

    async def other_work() -> None:
        while True:
            steps[0] += 1
            await trio.lowlevel.checkpoint()

    monkeypatch.setattr(module, writer, watched)
    monkeypatch.setattr(batches, "ROWS_AT_ONCE", 1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(other_work)
        assert (await api.call("GET", path)).status == 200
        nursery.cancel_scope.cancel()
    assert len(seen) == 3
    assert seen[0] < seen[2]
