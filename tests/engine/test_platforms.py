"""`run --platform`: the image for that processor, also where a name stands for several."""

from __future__ import annotations

import json
from pathlib import Path
from urllib.parse import quote

import pytest

from swarmlet.images.manifest import OCI_INDEX
from tests.engine.box import both_clients, box
from tests.images.busybox import busybox_rootfs
from tests.images.making import make_image, make_index, oci_archive, tar_of

pytestmark = pytest.mark.level5


@both_clients
async def test_each_platform_gets_its_own_files(client: str, tmp_path: Path) -> None:
    busybox_rootfs(tmp_path / "base.tar")
    base = (tmp_path / "base.tar").read_bytes()
    # The programs are this host's in all of them, so that no emulator is needed.
    images = [
        (make_image(base, tar_of(("for", name.encode())), compress=False, architecture=name), name)
        for name in ("amd64", "386", "arm64")
    ]
    (tmp_path / "all").write_bytes(oci_archive(make_index(*images), "app:1", media_type=OCI_INDEX))
    (tmp_path / "pi").write_bytes(oci_archive(images[2][0], "pi:1"))
    async with box(image=False, client=client) as b:
        await b.docker("load", "-i", str(tmp_path / "all"))
        run = ("run", "--rm", "--pull", "never")
        for asked, files in (
            ("linux/386", "386"),
            ("linux/x86_64", "amd64"),
            ("amd64", "amd64"),
            ("linux/aarch64", "arm64"),
        ):
            assert await b.out(*run, "--platform", asked, "app:1", "cat", "/for") == files
        assert await b.out(*run, "app:1", "cat", "/for") == "amd64"

        await b.docker("create", "--name", "kept", "--platform", "arm64", "app:1", "cat", "/for")
        listed = ("ps", "-a", "--filter", "ancestor=app:1", "--format", "{{.Names}} {{.Image}}")
        assert await b.out(*listed) == "kept app:1"
        await b.docker("image", "prune", "-f")
        assert await b.out("start", "-a", "kept") == "arm64"

        await b.docker("load", "-i", str(tmp_path / "pi"))
        other = await b.refused(*run, "--platform", "linux/amd64", "pi:1", "true", code=125)
        assert "was found but does not match the specified platform" in other
        warned = await b.docker(*run, "pi:1", "true")
        assert "platform (linux/arm64) does not match the detected host platform" in warned.stderr


async def test_platforms_are_listed_and_removed_apart(tmp_path: Path) -> None:
    busybox_rootfs(tmp_path / "base.tar")
    base = (tmp_path / "base.tar").read_bytes()
    images = [
        (make_image(base, tar_of(("for", name.encode())), compress=False, architecture=name), name)
        for name in ("amd64", "arm64")
    ]
    (tmp_path / "all").write_bytes(oci_archive(make_index(*images), "app:1", media_type=OCI_INDEX))
    (tmp_path / "pi").write_bytes(oci_archive(images[1][0], "pi:1"))
    async with box(image=False) as b:
        for archive in ("all", "pi"):
            await b.docker("load", "-i", str(tmp_path / archive))
        own = await b.out("create", "--name", "own", "--annotation", "a=b", "app:1", "true")
        (row,) = json.loads((await b.host.api("GET", "/containers/json?all=1")).body)
        assert row["ImageManifestDescriptor"]["platform"]["architecture"] == "amd64"
        assert row["HostConfig"]["Annotations"] == {"a": "b"}

        listed = await b.host.api("GET", "/images/json?manifests=1&shared-size=1")
        app, pi = sorted(json.loads(listed.body), key=lambda image: image["RepoTags"])
        assert (app["Containers"], pi["Containers"]) == (1, 0)
        assert len(base) // 2 < app["SharedSize"] < app["Size"]
        parts = [part["ImageData"] for part in app["Manifests"]]
        users = {part["Platform"]["architecture"]: part["Containers"] for part in parts}
        assert users == {"amd64": [own], "arm64": []}
        tree = await b.swarmlet("images", "--tree", "--format", "{{.Name}} {{.Containers}}", "app")
        assert tree.stdout.splitlines() == ["app:1 1", "  linux/amd64 1", "  linux/arm64 0"]

        async def remove(name: str, architecture: str) -> int:
            platform = quote(json.dumps({"os": "linux", "architecture": architecture}))
            target = f"/images/{name}?force=1&platforms={platform}"
            return (await b.host.api("DELETE", target)).status

        sizes = await b.swarmlet("images", "--tree", "--format", "{{.ContentSize}}", "app")
        whole, one, _ = (float(line.removesuffix("MB")) for line in sizes.stdout.split())
        assert whole < 1.1 * one, "the layer that both have is there once"
        assert await remove("app:1", "amd64") == 409  # a container has it
        assert await remove("app:1", "arm64") == 409  # pi:1 has it
        assert await remove("pi:1", "amd64") == 404
        assert await remove("pi:1", "arm64") == 200
        assert await b.out("images", "--format", "{{.Repository}}") == "app"

        async def platforms() -> list[str]:
            return (await b.swarmlet("images", "--tree", "--format", "{{.Name}}")).stdout.split()[
                1:
            ]

        both = ("--platform", "linux/amd64,linux/arm64")
        await b.swarmlet("save", *both, "-o", f"{b.lab.folder}/both", "app:1")
        await b.swarmlet("rmi", "--platform", "arm64", "app:1")
        assert await platforms() == ["linux/amd64"]
        await b.swarmlet("load", "--platform", "arm64", f"{b.lab.folder}/both")
        assert await platforms() == ["linux/amd64", "linux/arm64"]
