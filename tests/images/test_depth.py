"""An image that is made here has no more layers than a container can run on."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.images.errors import BadManifest
from swarmlet.runtime.spec import Root
from swarmlet.runtime.validation import validate_root
from tests.images.making import make_image, oci_archive, stream, tar_of
from tests.images.test_store import open_store


async def test_an_image_that_could_not_run_is_not_made(tmp_path: Path) -> None:
    store = await open_store(tmp_path)
    await store.load(stream(oci_archive(make_image(tar_of(("a", b"1"))), "x:1")))
    base = store.resolve("x:1")

    async def make(count: int) -> None:
        config = replace(base.config, diff_ids=base.config.diff_ids * count)
        await store.make(config, base.manifest.layers * count, base.names)

    validate_root(Root(layers=("/layer",) * 128))
    await make(128)
    with pytest.raises(SpecError):
        validate_root(Root(layers=("/layer",) * 129))
    with pytest.raises(BadManifest, match="would have 129 layers"):
        await make(129)
    assert len(store.resolve("x:1").manifest.layers) == 128
