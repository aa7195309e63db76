"""`--cache-from` and `--cache-to`: steps that were done by another node, or before a clean-up."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from swarmlet.build.errors import BuildError
from swarmlet.build.progress import Noted
from swarmlet.build.request import CachePlace, read_cache_place
from swarmlet.images.manifest import Platform
from swarmlet.images.reference import digest_of, parse_reference
from tests.build.yard import Yard
from tests.images.registries import RunningRegistry, running_registry

pytestmark = [
    pytest.mark.level4,
    pytest.mark.skipif(
        not shutil.which("docker-registry"), reason="needs the package docker-registry"
    ),
]

STAGES = """FROM busybox AS kitchen
COPY a /a
RUN cat /a > /soup
FROM busybox
RUN mkdir /srv
COPY --from=kitchen /soup /srv/
RUN true
CMD ["cat", "/srv/soup"]
"""
FILES = {"a": "leek\n"}


@pytest.fixture
def registry(tmp_path: Path) -> Iterator[RunningRegistry]:
    with running_registry(tmp_path / "registry") as found:
        yield found


def place(text: str, *, writes: bool = False) -> tuple[CachePlace, ...]:
    options = dict(item.partition("=")[::2] for item in text.split(","))
    return (read_cache_place(options, writes=writes),)


async def forget(yard: Yard) -> None:
    """Have the node as if it had built nothing."""
    for image in yard.images.images():
        if image.references != ("busybox:latest",):
            await yard.images.remove(image.id, force=True)
    await yard.builder.prune()
    assert not len(yard.images.builds)


async def test_steps_of_the_target_come_from_a_folder(yard: Yard, tmp_path: Path) -> None:
    folder = tmp_path / "new/cache"
    written = place(f"type=local,dest={folder}", writes=True)
    first = await yard.build(STAGES, FILES, cache_to=written)
    await forget(yard)
    read = place(f"type=local,src={folder}")
    again = await yard.build(STAGES, FILES, cache_from=read)
    # The kitchen is not needed, though the cache has nothing of it.
    assert yard.done == ["FROM busybox AS kitchen", "FROM busybox"]
    assert again.digest == first.digest
    await forget(yard)
    await yard.build(STAGES.replace("mkdir /srv", "mkdir -p /srv"), FILES, cache_from=read)
    assert len(yard.done) == 7
    # A layer that is gone is made again.
    for blob in (folder / "blobs/sha256").iterdir():
        if blob.stat().st_size < 1000 and not blob.read_bytes().startswith(b"{"):
            blob.unlink()
    await forget(yard)
    await yard.build(STAGES, FILES, cache_from=read)
    assert "RUN mkdir /srv" in yard.done


async def test_steps_of_all_stages_come_from_a_registry(
    yard: Yard, registry: RunningRegistry
) -> None:
    name = f"ref={registry.host}/shop/cache:1"
    written = place(f"type=registry,mode=max,{name}", writes=True)
    await yard.build(STAGES, FILES, cache_to=written)
    await forget(yard)
    changed = STAGES.replace("/soup /srv/", "/soup /srv/dish")
    await yard.build(changed, FILES, cache_from=place(name))
    assert [step for step in yard.done if not step.startswith("FROM")] == [
        "COPY --from=kitchen /soup /srv/dish",
        "RUN true",
    ]
    # What is not there is told, and built without.
    await yard.build("FROM busybox\n", cache_from=place(f"ref={registry.host}/none:1"))
    assert any("none" in event.text for event in yard.events if isinstance(event, Noted))
    with pytest.raises(BuildError, match=r"--cache-to .*Name"):
        await yard.build(STAGES, FILES, cache_to=place("ref=Name", writes=True))
    await yard.build(STAGES, FILES, cache_to=place("ref=Name,ignore-error=true", writes=True))


async def test_an_image_brings_its_own_cache(yard: Yard, registry: RunningRegistry) -> None:
    from swarmlet.images.push import push

    name = parse_reference(f"{registry.host}/shop:1")
    inline = place("type=inline", writes=True)
    first = await yard.build(STAGES, FILES, names=(name,), cache_to=inline)
    await push(yard.images, name)
    await forget(yard)
    again = await yard.build(STAGES, FILES, cache_from=place(f"ref={name}"), cache_to=inline)
    assert yard.done == ["FROM busybox AS kitchen", "FROM busybox"]
    assert again.digest == first.digest


async def test_image_for_several_platforms_has_the_cache_of_each(
    yard: Yard, registry: RunningRegistry
) -> None:
    from swarmlet.images.push import push

    text = "FROM scratch\nARG TARGETARCH\nCOPY a /$TARGETARCH\n"
    both = (Platform("linux", "amd64"), Platform("linux", "arm64"))
    name = parse_reference(f"{registry.host}/shop:1")
    build = partial(
        yard.build, text, FILES, platforms=both, cache_to=place("type=inline", writes=True)
    )
    first = await build(names=(name,))
    await push(yard.images, name)
    await yard.builder.prune()
    assert (await build(cache_from=place(f"ref={name}"))).digest == first.digest
    await forget(yard)
    assert (await build(cache_from=place(f"ref={name}"))).digest == first.digest


async def test_steps_of_different_builds_are_not_mixed(yard: Yard, tmp_path: Path) -> None:
    text = "FROM busybox\nRUN head -c 9 /dev/urandom | base64 > /a\nRUN cp /a /b\n"
    folder = tmp_path / "cache"
    first = await yard.build(text, cache_to=place(f"type=local,dest={folder}", writes=True))
    await forget(yard)
    await yard.build(text)
    # This node has lost what the first step did, and the cache has another result of it.
    steps = yard.images.builds._steps
    del steps[next(iter(steps))]
    found = await yard.build(text, cache_from=place(f"type=local,src={folder}"))
    files = await yard.files(found)
    assert files["a"] == files["b"]
    assert found.digest == first.digest


async def test_stage_that_is_done_again_is_not_passed_over(yard: Yard) -> None:
    await yard.build(STAGES, FILES)
    await yard.build(STAGES, FILES)
    assert yard.done == ["FROM busybox AS kitchen", "FROM busybox"]
    await yard.build(STAGES, FILES, no_cache_of=("kitchen",))
    assert "RUN cat /a > /soup" in yard.done


async def test_older_form_of_buildkits_cache_is_read(yard: Yard, tmp_path: Path) -> None:
    written = place(f"type=local,dest={tmp_path / 'cache'}", writes=True)
    await yard.build(STAGES, FILES, cache_to=written)
    await forget(yard)
    blobs = tmp_path / "cache/blobs/sha256"
    index = json.loads((tmp_path / "cache/index.json").read_text())
    manifest = json.loads((blobs / index["manifests"][0]["digest"][7:]).read_text())
    config = json.loads((blobs / manifest["config"]["digest"][7:]).read_text())
    for layer in config["layers"]:
        if layer["parent"] == 0:
            del layer["parent"]  # Go writes no zero
    config["records"].append({"digest": "sha256:" + "0" * 64, "inputs": [[{"link": 0}]]})

    def put(document: object) -> dict[str, object]:
        data = json.dumps(document).encode()
        digest = digest_of(data)
        (blobs / digest[7:]).write_bytes(data)
        return {"digest": digest, "size": len(data)}

    described = put(config) | {"mediaType": "application/vnd.buildkit.cacheconfig.v0"}
    named = put({"schemaVersion": 2, "manifests": [*manifest["layers"], described]})
    read = place(f"type=local,src={tmp_path / 'cache'},digest={named['digest']}")
    await yard.build(STAGES, FILES, cache_from=read)
    assert yard.done == ["FROM busybox AS kitchen", "FROM busybox"]


async def test_a_prune_during_the_build_takes_nothing_from_its_cache(
    yard: Yard, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def prune(*_: object) -> None:
        await yard.builder.prune()

    text, folder = "FROM busybox\nCOPY a /\n", tmp_path / "cache"
    monkeypatch.setattr(
        "swarmlet.build.environment.BuildEnvironment.note", prune
    )  # "Writing the cache"
    await yard.build(text, FILES, cache_to=place(f"type=local,dest={folder}", writes=True))
    assert not len(yard.images.builds)
    await yard.build(text, FILES, cache_from=place(f"type=local,src={folder}"))
    assert yard.done == ["FROM busybox"]
