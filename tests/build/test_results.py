"""Equal builds make one image: it stays until each of them has delivered it."""

from __future__ import annotations

import json
import shutil
import subprocess
import tarfile
from functools import partial

import pytest

from swarmlet.build.buildkit.control import Solving
from swarmlet.build.buildkit.frontend import read_exporter
from swarmlet.build.request import BuildRequest
from tests.build.test_buildkit import Client
from tests.build.yard import archive
from tests.engine.box import box
from tests.images.registries import running_registry
from tests.lab import eventually

DOCKERFILE = "FROM busybox\nCOPY Dockerfile /\n"


async def solve(yard, *names, session="", **options):
    """Without a name the image is not for the store."""

    async def context():
        yield archive({"Dockerfile": DOCKERFILE})

    exporters = [read_exporter(0, "moby", {"name": name, **options}) for name in names]
    solving = Solving("r", session=session, exporters=exporters)
    return await yard.builder.kit.solve(solving, BuildRequest(), context(), lambda *_: None)


@pytest.mark.level4
@pytest.mark.parametrize("other", ["build", "rmi"])
async def test_a_result_stays_until_it_has_its_name(yard, monkeypatch, other):
    if other == "rmi":
        await solve(yard, "old")

    async def overtaken(*words):
        monkeypatch.undo()
        await (yard.images.remove("old") if other == "rmi" else solve(yard))
        await yard.images.tag(*words)

    monkeypatch.setattr(yard.images, "tag", overtaken)
    image = yard.images.resolve(await solve(yard, "new"))
    assert list(image.references) == ["new:latest"]
    assert await yard.files(image) == {"Dockerfile": DOCKERFILE}
    await yard.images.remove("new")
    await solve(yard)
    assert len(yard.images.images()) == 1


@pytest.mark.level5
async def test_a_result_stays_until_its_last_output_is_written(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/Dockerfile").write_text(DOCKERFILE)
    build = ("build", str(tmp_path / "shop"))
    async with box() as b:
        outputs = ("-o", "-", "-o", f"type=tar,dest={tmp_path}/slow.tar")
        slow = await b.host.popen("swarmlet", *build, *outputs, stdout=subprocess.PIPE)
        assert slow.outer.stdout is not None
        async with slow.outer.stdout as pipe:
            await pipe.receive_some(1)  # the rest does not fit into the pipe
            await b.swarmlet(*build, "-o", f"type=tar,dest={tmp_path}/quick.tar")
            await b.docker("image", "prune", "--force")
            while await pipe.receive_some():
                pass
        assert await slow.wait() == 0
        with tarfile.open(tmp_path / "slow.tar") as tar:
            assert "Dockerfile" in tar.getnames()
        await eventually(partial(b.out, "images", "-q"), until=lambda ids: len(ids.split()) == 1)


@pytest.mark.level5
async def test_a_build_delivers_its_own_image_when_another_takes_its_name(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/Dockerfile").write_text(DOCKERFILE)
    names = ["localhost:5000/shop:1", "localhost:5000/shop:2"]  # the node's own registry
    build = ("build", "-t", names[0], "-t", names[1], str(tmp_path / "shop"))
    async with box() as b:
        outputs = ["-o", "-", "-o", f"type=docker,dest={tmp_path}/saved.tar", "--push"]
        outputs += ["--iidfile", f"{tmp_path}/id"]
        slow = await b.host.popen("swarmlet", *build, *outputs, stdout=subprocess.PIPE)
        assert slow.outer.stdout is not None
        async with slow.outer.stdout as pipe:
            await pipe.receive_some(1)  # the rest does not fit into the pipe
            await b.swarmlet(*build, "--label", "other=yes")
            while await pipe.receive_some():
                pass
        assert await slow.wait() == 0
        saved = await b.host.run("tar", "xOf", f"{tmp_path}/saved.tar", "manifest.json")
        pushed = await b.swarmlet("manifest", "inspect", names[0])
        (image,), id_ = json.loads(saved.stdout), (tmp_path / "id").read_text()
        assert id_ in pushed.stdout
        assert (image["Config"][-64:], image["RepoTags"]) == (id_[-64:], names)


@pytest.mark.level4
@pytest.mark.skipif(not shutil.which("docker-registry"), reason="needs docker-registry")
async def test_buildx_pushes_its_own_image_when_another_takes_its_name(yard, tmp_path, monkeypatch):
    async def overtaken(_digest, name):
        monkeypatch.undo()
        await yard.images.tag("busybox", name)

    monkeypatch.setattr(yard.images, "tag", overtaken)
    with running_registry(tmp_path / "registry") as registry:
        async with Client(yard, {}).connected():
            id_ = await solve(yard, f"{registry.host}/shop:1", session="s", push="true")
    assert any((tmp_path / "registry").rglob(id_.removeprefix("sha256:")))
