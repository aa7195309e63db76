"""What is in an archive of images, and which of its two lists is read."""

from __future__ import annotations

import io
import json
import tarfile
from pathlib import Path

import pytest

from swarmlet.addons.scan.filesystem import read_images
from swarmlet.images.errors import ImageError
from swarmlet.images.manifest import OCI_MANIFEST
from swarmlet.images.reference import digest_of, parse_reference
from swarmlet.images.store import ImageStore
from tests.images.making import (
    MadeImage,
    describe,
    make_image,
    oci_archive,
    referrer_of,
    stream,
    tar_of,
)
from tests.images.test_store import open_store

ONE, TWO, THREE = (make_image(tar_of((n, b"1")), tar_of((n, b"2"))) for n in "abc")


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


def with_both_lists(indexed: list[bytes] | None) -> bytes:
    """An archive whose manifest.json lists ONE and TWO, and whose index.json these manifests."""

    def path(digest: str) -> str:
        return f"blobs/sha256/{digest[7:]}"

    blobs = ONE.blobs | TWO.blobs | THREE.blobs | {digest_of(one): one for one in indexed or ()}
    entries = [describe(one, OCI_MANIFEST) for one in indexed or ()] or None
    listed = [
        {
            "Config": path(image.id),
            "Layers": [path(layer["digest"]) for layer in json.loads(image.manifest)["layers"]],
        }
        for image in (ONE, TWO)
    ]
    return tar_of(
        *((path(digest), data) for digest, data in blobs.items()),
        ("index.json", json.dumps({"schemaVersion": 2, "manifests": entries}).encode()),
        ("manifest.json", json.dumps(listed).encode()),
    )


def garbled(**members: object) -> list[bytes]:
    return [json.dumps(json.loads(ONE.manifest) | members).encode(), TWO.manifest]


@pytest.mark.parametrize(
    "indexed",
    [
        None,
        [TWO.manifest],
        garbled(schemaVersion=0),
        garbled(layers=[]),
        garbled(layers=json.loads(ONE.manifest)["layers"][::-1]),
    ],
    ids=["no image", "one of two", "no version", "no layers", "layers in another order"],
)
async def test_a_faulty_index_gives_way_to_dockers_list(
    tmp_path: Path, indexed: list[bytes] | None
) -> None:
    store = await open_store(tmp_path)
    assert await store.load(stream(with_both_lists(indexed))) == (ONE.id, TWO.id)
    layers = [layer["digest"] for layer in json.loads(ONE.manifest)["layers"]]
    assert [layer.digest for layer in store.resolve(ONE.id).manifest.layers] == layers


@pytest.mark.parametrize("indexed", [[ONE.manifest, TWO.manifest], [THREE.manifest]], ids=len)
async def test_an_index_that_agrees_or_has_other_images_is_believed(
    tmp_path: Path, indexed: list[bytes]
) -> None:
    store = await open_store(tmp_path)
    await store.load(stream(with_both_lists(indexed)))
    assert [image.digest for image in store.images()] == [*map(digest_of, indexed)]


async def test_what_was_saved_is_loaded_however_many_names_it_has(tmp_path: Path) -> None:
    """More than a thousand, in an index that is larger than a manifest may be."""
    here, there = await open_store(tmp_path / "here"), await open_store(tmp_path / "there")
    await here.load(stream(oci_archive(ONE, "x:1")))
    names = [parse_reference(f"{'x' * 230}:{number:0128}") for number in range(4500)]
    data = b"".join([part async for part in here.save([ONE.id], names=names)])
    assert tarfile.TarFile(fileobj=io.BytesIO(data)).getmember("index.json").size > 4 << 20
    await there.load(stream(data))
    assert set(there.resolve(ONE.id).names) == set(names)
    assert len(read_images([data], lambda *_: False)[0].names) == len(names)


async def test_a_signature_beside_its_image_is_left_out(tmp_path: Path) -> None:
    store = await open_store(tmp_path)
    await store.load(stream(with_both_lists([THREE.manifest, referrer_of(THREE)])))
    assert [image.digest for image in store.images()] == [THREE.digest]


async def test_null_stands_for_no_layers_only_if_the_image_has_none(tmp_path: Path) -> None:
    def archive(image: MadeImage) -> bytes:
        listed = [{"Config": "c.json", "RepoTags": ["bare:1"], "Layers": None}]
        return tar_of(("c.json", image.config), ("manifest.json", json.dumps(listed).encode()))

    store = await open_store(tmp_path / "images")
    with pytest.raises(ImageError, match="layers"):
        await store.load(stream(archive(ONE)))
    await store.load(stream(archive(make_image())))
    (lower,) = await store.unpack(store.resolve("bare:1").digest)
    assert (list(lower.iterdir()), lower.stat().st_mode & 0o777) == ([], 0o755)


async def test_a_name_with_a_tag_and_a_digest_is_that_tag(tmp_path: Path) -> None:
    store = await open_store(tmp_path)
    await store.load(stream(oci_archive(ONE, f"x:1@{ONE.digest}")))
    assert store.resolve("x:1").references == ("x:1",)
    assert store.resolve(f"x:1@{ONE.digest}").id == ONE.id
