"""What goes when the disk is nearly full, and what never does."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from swarmlet.images import eviction
from swarmlet.images.eviction import relieve
from swarmlet.images.store import ImageStore
from tests.images.making import make_image, oci_archive, stream, tar_of


async def test_images_go_that_are_elsewhere_and_that_nothing_needs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    images = {name: make_image(tar_of((name, name.encode()))) for name in "abcd"}
    there, here = ImageStore(tmp_path / "there"), ImageStore(tmp_path / "here")
    for store in (there, here):
        await store.open()
    for name, image in images.items():
        await there.load(stream(oci_archive(image, f"{name}:1")))
        if name != "a":
            await here.fetch(image.digest, there, reference=f"{name}:1")
            await here.tag(image.digest, f"{name}:1")
            await here.tag(image.digest, f"{name}:2")
    await here.load(stream(oci_archive(images["a"], "a:1")))
    free: list[float] = []

    async def say(_: Path) -> float:
        return free.pop(0)

    monkeypatch.setattr(eviction, "_free", say)
    assert (
        await relieve(here, tmp_path, [images["b"].digest], AsyncMock()) == 0
    )  # they have just come
    monkeypatch.setattr(eviction, "SPARED", -1.0)
    free[:] = [0.05, 0.05]
    nowhere = AsyncMock(return_value=False)
    assert await relieve(here, tmp_path, [images["b"].digest], nowhere) == 0
    # a was loaded and b is needed; after c there is room enough for d.
    free[:] = [0.05, 0.16]
    assert await relieve(here, tmp_path, [images["b"].digest], AsyncMock()) == 1
    assert [one.references[0] for one in here.images()] == ["b:1", "d:1", "a:1"]
