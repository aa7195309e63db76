"""What images take on the disk."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmlet.images.store import ImageStore
from tests.images.making import make_image, oci_archive, stream, tar_of


@pytest.mark.parametrize("compress", [True, False])
async def test_the_parts_of_an_image_are_all_that_it_has_on_the_disk(
    tmp_path: Path, compress: bool
) -> None:
    """Its files, and the layers as they came: a first one that is plain has one id for both."""
    store = ImageStore(tmp_path)
    await store.open()
    image = make_image(tar_of(("a", b"1" * 5000)), tar_of(("b", b"2" * 3000)), compress=compress)
    await store.load(stream(oci_archive(image, "x:1")))
    await store.unpack(image.digest)
    (listed,) = store.images()
    used = store.disk_usage()
    assert sum(listed.parts.values()) == used.blob_bytes + used.layer_bytes > 8000
