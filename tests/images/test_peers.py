"""The parts of an image for several platforms, which different nodes have."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmlet.agent.link import HeldImages
from swarmlet.images.manifest import OCI_INDEX, Platform
from swarmlet.images.peers import fetch_parts
from swarmlet.images.store import ImageStore
from swarmlet.manager.observations import Observations
from swarmlet.model import ARCHITECTURES, NodeId
from tests.images.making import make_image, make_index, oci_archive, stream, tar_of

KINDS = "amd64", "riscv64", "s390x"
IMAGE = make_index(*((make_image(tar_of((one, b"")), architecture=one), one) for one in KINDS))


async def test_parts_are_gathered_and_the_leader_knows_which_are_missing(tmp_path: Path) -> None:
    *others, store = [ImageStore(tmp_path / one, platform=Platform("linux", one)) for one in KINDS]
    await store.open()
    for other in others:
        await other.open()
        await other.load(stream(oci_archive(IMAGE, "x:1", media_type=OCI_INDEX)), [other.platform])
    leader, node, held = Observations(), NodeId("n1"), HeldImages(store)
    for without in ("riscv64",), ():
        await fetch_parts(store, IMAGE.digest, others, "x:1", without)
        leader.hold_images(node, held.current())
        assert leader.lacks == {node: {IMAGE.digest: (*without, "s390x")}}
    assert len(store.resolve("x:1").variants) == 2


@pytest.mark.parametrize(
    ("variant", "served"), [("v6", {"armv6l"}), ("v7", {"armv7l", "armv8l", "aarch64"})]
)
async def test_a_part_counts_for_the_machines_that_would_fetch_it(
    tmp_path: Path, variant: str, served: set[str]
) -> None:
    parts = [(make_image(tar_of((v, b"")), architecture="arm"), f"arm/{v}") for v in ("v6", "v7")]
    image = make_index(*parts)
    pi = ImageStore(tmp_path / "pi", platform=Platform("linux", "arm", variant))
    box = ImageStore(tmp_path / "box")
    for store in pi, box:
        await store.open()
    await pi.load(stream(oci_archive(image, "x:1", media_type=OCI_INDEX)), [pi.platform])
    (held,) = HeldImages(pi).current()
    machines = "armv6l", "armv7l", "armv8l", "aarch64"
    assert {one for one in machines if ARCHITECTURES.get(one, one) not in held.lacks} == served
    await fetch_parts(box, image.digest, [pi], "x:1", held.lacks)
    assert box.resolve("x:1").lacks == held.lacks
