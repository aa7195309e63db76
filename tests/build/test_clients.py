"""Builds as people and programs ask for them: by docker's client, and by ours."""

from __future__ import annotations

import json
import os
import shutil
import signal
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.engine.box import Box, box
from tests.lab import Completed, eventually

pytestmark = pytest.mark.level5

SHOP = """# syntax=docker/dockerfile:1
FROM busybox AS kitchen
ARG DISH=soup
WORKDIR /out
COPY . .
RUN cat a && echo $DISH > menu
FROM busybox
COPY --from=kitchen /out/ /srv/
CMD ["cat", "/srv/menu"]
"""


@pytest.fixture
async def yard() -> AsyncIterator[tuple[Box, Path]]:
    async with box() as b:
        folder = Path(b.lab.folder) / "shop"
        folder.mkdir()
        (folder / "Dockerfile").write_text(SHOP)
        (folder / ".dockerignore").write_text("*.log\n!keep.log\nDockerfile\n")
        for name in ("a", "x.log", "keep.log"):
            (folder / name).write_text(f"{name}\n")
        yield b, folder


def read(folder: Path, beside: str) -> str:
    """A file whose name begins with the folder's."""
    return Path(f"{folder}.{beside}").read_text()


async def test_docker_builds_with_its_classic_builder(yard: tuple[Box, Path]) -> None:
    b, folder = yard

    async def build(*words: str, check: bool = True) -> Completed:
        words = ("env", "DOCKER_BUILDKIT=0", "docker", "build", *words, str(folder))
        return await b.host.run(*words, check=check)

    done = await build("-t", "shop:1", "-t", "shop", "--build-arg", "DISH=stew", "--label", "a=b")
    assert "Step 5/8 : RUN cat a && echo $DISH > menu\na\n" in done.stdout
    assert "Successfully tagged shop:1\nSuccessfully tagged shop:latest\n" in done.stdout
    assert await b.out("run", "--rm", "shop") == "stew"
    assert await b.out("run", "--rm", "shop", "ls", "/srv") == "a\nkeep.log\nmenu"
    id_ = await b.out("inspect", "-f", "{{.Id}}", "shop:1")
    again = await build("-q", "--build-arg", "DISH=stew", "--label", "a=b")
    assert again.stdout.strip() == id_
    (folder / "Dockerfile").write_text("FROM busybox\nUSER 7\n")
    await build("-t", "newest")
    assert (await b.out("images", "--format", "{{.Repository}}")).startswith("newest\n")
    (folder / "Dockerfile").write_text("FROM busybox\nRUN echo so; exit 7\n")
    failed = await build(check=False)
    assert failed.code == 7
    assert "   2 | >>> RUN echo so; exit 7\n" in failed.stderr
    assert "The command '/bin/sh -c echo so; exit 7' returned a non-zero code: 7" in failed.stderr
    failed = await build("-q", check=False)
    assert "Step 2/2 : RUN echo so; exit 7\nso\n" in failed.stderr  # quiet, but for a failure
    assert not failed.stdout


async def test_our_client_builds_and_gives_files_out(yard: tuple[Box, Path]) -> None:
    b, folder = yard
    words = ("build", "-t", "shop:1", "--iidfile", f"{folder}.id", str(folder))
    first = await b.swarmlet(*words)
    assert "[kitchen 4/4] RUN cat a" in first.stderr
    id_ = read(folder, "id")
    assert "CACHED" in (await b.swarmlet(*words)).stderr
    assert read(folder, "id") == id_
    await b.swarmlet("build", "--target", "kitchen", "-o", f"{folder}.out", str(folder))
    assert read(folder, "out/out/menu") == "soup\n"
    # Only made for its files: it goes when the client has hung up.
    dangling = partial(b.out, "images", "-q", "--filter", "dangling=true")
    assert len(json.loads((await b.swarmlet("image", "inspect", "shop:1")).stdout)) == 1
    await eventually(dangling, until=lambda ids: not ids)
    kitchen = ("build", "--target", "kitchen", str(folder))
    archive, files = ("-o", f"type=oci,dest={folder}.oci"), ("-o", f"{folder}.again")
    await b.swarmlet(*kitchen, *archive)
    await b.swarmlet(*kitchen, *files, *archive)  # nobody has asked to keep it
    await eventually(dangling, until=lambda ids: not ids)
    kept = (await b.swarmlet(*kitchen, "-q")).stdout.strip()
    await b.swarmlet(*kitchen, "-o", f"type=tar,dest={folder}.tar")
    await b.swarmlet("image", "rm", kept)
    text = "FROM busybox\nRUN --mount=type=secret,id=t cat /run/secrets/t\nRUN exit 7\n"
    (folder / "other").write_text(text)
    words = ("build", "-f", str(folder / "other"), "--secret", f"id=t,src={folder}/a", str(folder))
    failed = await b.swarmlet(*words, check=False)
    assert failed.code == 1
    assert f"\n{folder}/other:\n--------------------\n" in failed.stderr
    assert failed.stderr.endswith(
        "   3 | >>> RUN exit 7\n--------------------\n"
        "swarmlet: The command '/bin/sh -c exit 7' returned a non-zero code: 7\n"
    )
    (folder / "other").write_text("FROM busybox\nUSER\n")
    failed = await b.swarmlet(*words, check=False)
    assert failed.stderr.endswith(
        f"swarmlet: {folder}/other:2:1: USER requires at least one argument\n"
    )
    # Of several platforms each has a folder.
    both = ("--platform", "amd64,arm64", "-t", "both", "-o", f"{folder}.both")
    await b.swarmlet("build", *both, *archive, str(folder))
    await b.swarmlet("image", "rm", "both")
    await b.swarmlet("image", "load", "--platform", "linux/arm64", f"{folder}.oci")
    for platform in ("linux_amd64", "linux_arm64"):
        assert read(folder, f"both/{platform}/srv/menu") == "soup\n"
    (folder / "Dockerfile").rename(folder / "dockerfile")  # that name is found, too
    asked = await b.swarmlet("build", "--call", "outline", "--target", "kitchen", str(folder))
    assert "\nDISH        soup" in asked.stdout


@pytest.mark.skipif(not shutil.which("docker-registry"), reason="needs docker-registry")
async def test_built_image_is_pushed_and_runs_from_the_registry(yard: tuple[Box, Path]) -> None:
    b, folder = yard
    configuration = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(folder.parent / "registry")}},
        "http": {"addr": "127.0.0.1:5001"},  # the node's own has 5000
    }
    written = folder.parent / "registry.yml"
    written.write_text(json.dumps(configuration))  # YAML reads JSON
    serving = await b.host.popen("docker-registry", "serve", str(written))
    await eventually(lambda: b.host.run("curl", "--silent", "--fail", "127.0.0.1:5001/v2/"))
    name = "localhost:5001/team/shop:1"
    done = await b.swarmlet("build", "--push", "-t", name, str(folder))
    assert "\n1: digest: sha256:" in done.stderr
    digest = done.stderr.partition("1: digest: ")[2].split()[0]
    await b.swarmlet("image", "rm", name)
    assert await b.out("run", "--rm", f"localhost:5001/team/shop@{digest}") == "soup"
    await serving.kill()


async def test_build_ends_when_its_client_goes(yard: tuple[Box, Path]) -> None:
    b, folder = yard
    (folder / "Dockerfile").write_text("FROM busybox\nRUN sleep 1000\n")
    client = await b.host.popen("swarmlet", "build", str(folder))
    await eventually(b.names, until=bool)
    client.send(signal.SIGINT)
    await client.wait()
    await eventually(lambda: b.names("-a"), until=lambda names: not names)


async def test_nothing_is_left_of_a_build_whose_daemon_was_killed(yard: tuple[Box, Path]) -> None:
    b, folder = yard
    (folder / "Dockerfile").write_text("FROM busybox\nRUN sleep 1000\n")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(b.swarmlet, "build", str(folder), check=False))
        await eventually(b.names, until=bool)
        await b.host.stop_daemon(signal.SIGKILL)
        await b.host.start_daemon()
        await b.host.wait_ready()
        await eventually(lambda: b.names("-a"), until=lambda names: not names)
        nursery.cancel_scope.cancel()
    # What it worked with goes with the next build.
    (folder / "Dockerfile").write_text("FROM busybox\nRUN true\n")
    await b.swarmlet("build", str(folder))
    assert os.listdir(b.host.state_dir / "build" / "run") == []


async def test_steps_get_the_proxies_of_dockers_settings(yard: tuple[Box, Path]) -> None:
    b, folder = yard
    proxies = {"httpProxy": "http://proxy.test:3128", "noProxy": "plant", "ftpProxy": 5}
    (folder / "config.json").write_text(json.dumps({"proxies": {"default": proxies}}))
    (folder / "Dockerfile").write_text("FROM busybox\nRUN env | grep -i _proxy > /seen\n")
    build = ("swarmlet", "build", "-t", "shop", "--build-arg", "NO_PROXY=mine", str(folder))
    await b.host.run("env", f"DOCKER_CONFIG={folder}", *build)
    assert (
        await b.out("run", "--rm", "shop", "sh", "-c", "sort /seen; env | grep -i proxy; :")
    ).split() == [
        "HTTP_PROXY=http://proxy.test:3128",
        "NO_PROXY=mine",
        "http_proxy=http://proxy.test:3128",
        "no_proxy=plant",
    ]
