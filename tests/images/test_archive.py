"""What is in an archive of images, beside what loads again."""

from __future__ import annotations

import io
import json
import tarfile
from pathlib import Path

from swarmlet.images.store import ImageStore
from tests.images.making import make_image, oci_archive, stream, tar_of


async def test_a_saved_archive_lists_names_with_their_last_layers(tmp_path: Path) -> None:
    """Scripts ask the file `repositories` what an archive holds."""
    store = ImageStore(tmp_path)
    await store.open()
    image = make_image(tar_of(("a", b"1")), tar_of(("b", b"2")))
    await store.load(stream(oci_archive(image, "x:1")))
    await store.tag("x:1", "registry.example:5000/team/x:2")

    async def saved(*names: str) -> dict[str, bytes]:
        data = b"".join([bytes(part) async for part in store.save(names)])
        with tarfile.open(fileobj=io.BytesIO(data)) as tar:
            members = {member.name: tar.extractfile(member) for member in tar}
            return {name: file.read() for name, file in members.items() if file}

    files = await saved("x:1", "registry.example:5000/team/x:2")
    layer = json.loads(files["manifest.json"])[0]["Layers"][-1].removeprefix("blobs/sha256/")
    named = {"x": {"1": layer}, "registry.example:5000/team/x": {"2": layer}}
    assert json.loads(files["repositories"]) == named
    assert "repositories" not in await saved(image.id)  # it has no name there
