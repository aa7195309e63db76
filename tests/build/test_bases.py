"""What a Dockerfile takes from elsewhere: contexts with names, and images for other platforms."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from swarmlet.build.bases import can_run
from swarmlet.build.errors import BuildError
from swarmlet.build.ocilayout import FolderStore
from swarmlet.build.plan import platform_arguments
from swarmlet.engine import host
from swarmlet.images.manifest import (
    DOCKER_LAYER,
    OCI_LAYER,
    Descriptor,
    Platform,
    read_platform,
    read_platforms,
)
from swarmlet.images.pull import pull
from swarmlet.images.reference import digest_of, parse_reference
from tests.build.yard import Yard
from tests.images.busybox import busybox_rootfs
from tests.images.making import make_image, make_index, tar_of
from tests.images.test_naming import OLD, Outside
from tests.images.test_naming import outside as outside

HERE, ARM = Platform("linux", "amd64"), Platform("linux", "arm64")
SAME_TIME = {"SOURCE_DATE_EPOCH": "1"}


@pytest.mark.level4
async def test_named_contexts_stand_for_images_and_stages(yard: Yard, tmp_path: Path) -> None:
    (tmp_path / "lib/in").mkdir(parents=True)
    for name in ("a", "b.log", "in/c"):
        (tmp_path / "lib" / name).write_text(f"{name}\n")
    (tmp_path / "lib/.dockerignore").write_text("*.log\n")
    text = (
        "FROM nowhere AS tools\nRUN false\n"
        "FROM base\nCOPY --from=lib a /x\nCOPY --from=tools a /y\n"
        "RUN --mount=from=lib,target=/m ls /m && cat /m/in/c\n"
    )
    folder = f"local:{tmp_path}/lib"
    contexts = {"lib": folder, "tools": folder, "base": "docker-image://busybox"}
    image = await yard.build(text, contexts=contexts)
    assert await yard.files(image) == {"x": "a\n", "y": "a\n"}
    assert yard.said == "a\nin\nin/c\n"
    await yard.build(text, contexts=contexts)
    assert all(step.startswith("FROM") for step in yard.done)
    (tmp_path / "lib/a").write_text("new\n")
    image = await yard.build(text, contexts=contexts)
    assert (await yard.files(image))["x"] == "new\n"
    # A folder as the base is all that is in it.
    image = await yard.build("FROM lib\nCOPY --from=lib a /z\n", contexts=contexts)
    assert len(image.manifest.layers) == 2
    nothing = {"busybox": "docker-image://scratch"}
    image = await yard.build("FROM busybox\nCOPY a /\n", {"a": "1"}, contexts=nothing)
    assert len(image.manifest.layers) == 1
    with pytest.raises(BuildError, match="none is not a directory"):
        await yard.build("FROM lib\n", contexts={"lib": f"local:{tmp_path}/none"})


@pytest.mark.level4
async def test_context_in_an_oci_layout_is_an_image(yard: Yard, tmp_path: Path) -> None:
    image = await yard.build("FROM busybox\nRUN echo 1 > /one\n")
    store = FolderStore(str(tmp_path / "layout"))
    for blob in image.content:
        async with yard.images.open_blob(blob.digest) as stream:
            await store.put(blob, stream.chunks)
    await store.name(Descriptor(image.digest, 0, image.target.media_type), "v1")
    await yard.images.remove(image.id)
    contexts = {"base": f"oci-layout://{tmp_path}/layout:v1"}
    await yard.build("FROM base\nRUN cat /one\n", contexts=contexts)
    assert yard.said == "1\n"


CROSS = """FROM --platform=$BUILDPLATFORM busybox AS compiler
ARG TARGETARCH
RUN echo $TARGETARCH > /program
FROM scratch
COPY --from=compiler /program /
"""


@pytest.mark.level4
async def test_images_for_other_platforms_are_copied_together(yard: Yard) -> None:
    name = parse_reference("cross:1")
    image = await yard.build(CROSS, platforms=(ARM,))
    assert image.config.platform == ARM
    await yard.images.remove(image.id)
    with pytest.raises(BuildError, match=r":9:1: this node .* cannot run programs for"):
        await yard.build(f"{CROSS}\nFROM scratch\nCOPY a /\nRUN a\n", {"a": ""}, platforms=(ARM,))
    both = await yard.build(CROSS, platforms=(HERE, ARM), names=(name,), no_cache=True)
    assert both.target.media_type.endswith("index.v1+json")
    assert both.config.platform == HERE
    assert both.references == ("cross:1",)
    found = await yard.images.fetch_for(ARM, both.digest)
    assert found.config.platform == ARM
    # What it is made of is in no list.
    assert {one.references for one in yard.images.images()} == {("busybox:latest",), ("cross:1",)}
    # The local image is for one platform only; what is made of it is for the one that is asked for.
    image = await yard.build("FROM busybox\nCOPY a /a\n", {"a": ""}, platforms=(ARM,))
    assert image.config.platform == ARM


def offer(outside: Outside, folder: Path, *platforms: str) -> None:
    """Let every name mean an index of busybox, whose file /for names the platform."""
    busybox_rootfs(folder / "base.tar")
    base = (folder / "base.tar").read_bytes()
    parts = []
    for platform in platforms:
        name, _, variant = platform.partition("/")
        layer = tar_of(("for", platform.encode()))
        image = make_image(base, layer, compress=False, architecture=name, variant=variant)
        parts.append((image, platform))
    outside.means = index = make_index(*parts)
    outside.blobs.update(index.blobs)


@pytest.mark.level4
@pytest.mark.parametrize("has_own", [False, True])
@pytest.mark.parametrize("asked", ["386", "amd64/v2"])
async def test_a_platform_that_runs_here_has_its_own_base(
    yard: Yard, outside: Outside, tmp_path: Path, asked: str, has_own: bool
) -> None:
    offer(outside, tmp_path, "amd64", "amd64/v2", "386")
    if has_own:
        await pull(yard.images, parse_reference("base"))
    platform = read_platform(f"linux/{asked}", HERE)
    image = await yard.build("FROM base\nRUN cat /for\n", platforms=(platform,))
    assert (yard.said, image.platform) == (asked, platform)
    image = await yard.build(f"FROM --platform=linux/{asked} base\nRUN cat /for /for\n")
    assert (yard.said, image.platform) == (asked * 2, platform)


@pytest.mark.level4
async def test_files_of_an_image_are_for_the_result_in_every_stage(
    yard: Yard, outside: Outside, tmp_path: Path
) -> None:
    offer(outside, tmp_path, "amd64", "arm64")
    text = "FROM --platform=$BUILDPLATFORM base\nCOPY --from=base /for /copied\n"
    text += "RUN --mount=from=base,target=/m grep -h . /for /copied /m/for\n"
    await yard.build(text, platforms=(ARM,))
    assert yard.said.split() == ["amd64", "arm64", "arm64"]


@pytest.mark.level4
@pytest.mark.parametrize("asked", ["darwin/arm64", "windows/amd64", "wasi/wasm", "js/wasm"])
async def test_programs_are_compiled_for_other_systems(yard: Yard, asked: str) -> None:
    text = CROSS.replace("TARGETARCH", "TARGETPLATFORM").replace("> /program", "| tee /program")
    image = await yard.build(text, platforms=read_platforms(asked, HERE))
    assert yard.said.strip() == str(image.platform) == asked
    image = await yard.build(f"FROM --platform={asked} scratch\nCOPY a /\n", {"a": ""})
    assert str(image.platform) == asked


@pytest.mark.level4
async def test_only_the_result_that_was_asked_for_is_kept_without_a_tag(
    yard: Yard, outside: Outside
) -> None:
    text = f"FROM base:1@{OLD.digest} AS amd64\nFROM scratch AS arm64\nCOPY a /\nFROM $TARGETARCH\n"
    text += "LABEL a=1\n"
    with pytest.raises(BuildError, match="a: not found"):
        await yard.build(text, platforms=(HERE, ARM))
    assert len((await yard.images.collect((), by_hand=False)).deleted) == 2  # base and platform
    one = await yard.build(text, platforms=(HERE,), arguments=SAME_TIME)
    both = await yard.build(text, {"a": ""}, platforms=(HERE, ARM), arguments=SAME_TIME)
    assert both.manifest_digest == one.digest
    await yard.images.collect((), by_hand=False)
    nameless = {image.digest for image in yard.images.images() if not image.references}
    assert nameless == {one.digest, both.digest}


@pytest.mark.level4
async def test_pull_leaves_a_base_of_the_site_as_it_is(yard: Yard) -> None:
    base = yard.images.resolve("busybox")
    await yard.images.tag(base.digest, "localhost/base")
    image = await yard.build("FROM localhost/base\nLABEL a=1\n", pull=True)
    assert image.manifest.layers == base.manifest.layers
    with pytest.raises(BuildError, match="never pulled"):
        await yard.build("FROM localhost/other\n", pull=True)


@pytest.mark.level4
async def test_an_image_on_one_of_dockers_has_layers_of_one_family(
    yard: Yard, outside: Outside
) -> None:
    manifest = OLD.manifest.replace(f"{OCI_LAYER}+".encode(), f"{DOCKER_LAYER}.".encode())
    outside.means = replace(OLD, digest=digest_of(manifest), manifest=manifest)
    outside.blobs[digest_of(manifest)] = manifest
    image = await yard.build("FROM base\nCOPY a /\n", {"a": ""})
    assert [layer.media_type for layer in image.manifest.layers] == [f"{OCI_LAYER}+gzip"] * 2


def test_platforms_as_people_write_them() -> None:
    pi = Platform("linux", "arm64", "v8")
    for text in ("linux", "linux/arm64", "arm64", "linux/arm64/v8", "aarch64"):
        assert read_platform(text, pi) == pi
    assert platform_arguments(HERE, pi)["BUILDPLATFORM"] == "linux/arm64"
    assert read_platform("linux/arm64/v8", HERE) == ARM
    assert read_platform("linux/arm64", HERE) == ARM
    assert read_platforms("local, arm64", HERE) == (HERE, ARM)
    assert read_platform("linux/arm", HERE) == Platform("linux", "arm", "v7")
    for text in ("windows/amd64", "linux/arm/v7/x", "linux/z80"):
        with pytest.raises(ValueError, match=text):
            read_platform(text, HERE)


def test_emulators_count_if_containers_can_use_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host, "EMULATORS", tmp_path)
    monkeypatch.setattr(host, "FILE_SYSTEMS", tmp_path / "filesystems")
    (tmp_path / "filesystems").write_text("nodev\tbinfmt_misc\n")
    assert can_run(HERE, Platform("linux", "386"))
    assert not can_run(HERE, ARM)
    said = "enabled\ninterpreter /usr/bin/qemu-aarch64-static\nflags: {}\noffset 0\n"
    (tmp_path / "qemu-aarch64").write_text(said.format("OC"))
    assert not can_run(HERE, ARM)
    (tmp_path / "qemu-aarch64").write_text(said.format("OCF"))
    assert can_run(HERE, ARM)
    assert not can_run(HERE, Platform("darwin", "arm64"))
    assert host.emulated() == ("arm64",)
