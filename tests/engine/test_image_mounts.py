"""`--mount type=image`, and parts of what is mounted while the container rests."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5

WHOLE = ("--mount", "type=image,source=model,target=/m")


async def make_model(b: Box, text: str) -> None:
    """An image of two layers; the upper one has deleted a file of the lower one."""
    script = f"mkdir -p /usr/w; echo {text} > /usr/w/f; ln -s /usr/w /link; rm /bin/yes"
    await b.docker("run", "--name", "maker", "busybox", "sh", "-c", script)
    await b.docker("commit", "maker", "model")
    await b.docker("rm", "maker")


async def left_on_host(b: Box) -> list[str]:
    table = (await b.host.run("cat", "/proc/self/mountinfo")).stdout
    return [line for line in table.splitlines() if "/local/mounts/" in line]


async def test_an_image_is_mounted_to_read_and_kept_for_the_container() -> None:
    async with box("swarmlet") as b:
        await make_model(b, "one")
        script = "cat /m/usr/w/f; ls /m/bin/yes /m/bin/sh; touch /m/x"
        done = await b.docker("run", "--rm", *WHOLE, "busybox", "sh", "-c", script, check=False)
        assert done.stdout.split() == ["one", "/m/bin/sh"]
        assert "Read-only file system" in done.stderr
        own = ("--userns", "private", *WHOLE)
        assert await b.out("run", "--rm", *own, "busybox", "cat", "/m/usr/w/f") == "one"

        # Not even with every privilege, and of a single layer.
        single = ("--privileged", "--mount", "type=image,source=busybox,target=/m")
        script = "mount -o remount,bind,rw /m; touch /m/x"
        assert "Read-only" in await b.refused("run", "--rm", *single, "busybox", "sh", "-c", script)

        # A link leads within the image, and a part may be a file.
        part = ("--mount", "type=image,source=model,target=/f,image-subpath=link/f")
        await b.docker("create", "--name", "box", *WHOLE, *part, "busybox", "cat", "/f")
        shown = await b.inspect("box")
        assert [(m["Type"], m["Name"], m["RW"]) for m in shown["Mounts"]] == 2 * [
            ("image", "model", False)
        ]
        assert shown["HostConfig"]["Mounts"][1]["ImageOptions"] == {"Subpath": "link/f"}
        assert "(box) is using" in await b.refused("image", "rm", "model")

        first = (await b.out("image", "ls", "-q", "model")).strip()
        await make_model(b, "two")
        kept = await b.host.run("swarmlet", "rmi", "--force", first)
        assert "the image stays" in kept.stderr
        await b.docker("image", "prune", "--all", "--force")
        await b.restart_daemon()
        assert await b.out("start", "--attach", "box") == "one"
        copy = Path(b.lab.folder) / "copy"
        await b.docker("cp", "box:/m/usr/w/f", str(copy))
        assert copy.read_text() == "one\n"
        # The client ends with the archive, and the daemon unmounts after that.
        await eventually(lambda: left_on_host(b), until=lambda found: not found)


async def test_what_cannot_be_mounted_is_said() -> None:
    async with box("swarmlet") as b:
        for words, reason in (
            ("source=nosuch", "No such image: nosuch"),
            ("source=busybox,image-subpath=gone", "gone in the image busybox: No such file"),
            ("source=busybox,image-subpath=../x", "relative path within the image"),
            ("readonly", "must name the image"),
        ):
            mount = ("--pull", "never", "--mount", f"type=image,target=/m,{words}")
            assert reason in await b.refused("run", "--rm", *mount, "busybox", "true", code=125)
        assert await left_on_host(b) == []
        await b.swarmlet("init")
        said = await b.refused("service", "create", "--detach", *WHOLE, "busybox")
        assert "'image' is not supported for services" in said


async def test_a_container_at_rest_has_the_part_of_a_volume_that_it_runs_with() -> None:
    async with box("swarmlet") as b:
        script = "mkdir /v/part; echo inner > /v/part/f; echo outer > /v/f; ln -s part /v/link"
        await b.docker("run", "--rm", "-v", "data:/v", "busybox", "sh", "-c", script)
        part = ("--mount", "source=data,target=/v,volume-subpath=link")
        await b.docker("create", "--name", "box", *part, "busybox", "cat", "/v/new")
        copy = Path(b.lab.folder) / "copy"
        await b.docker("cp", "box:/v/f", str(copy))
        assert copy.read_text() == "inner\n"
        await b.docker("cp", str(copy), "box:/v/new")
        assert await b.out("start", "--attach", "box") == "inner"
        (volume,) = json.loads(await b.out("volume", "inspect", "data"))
        names = (await b.host.run("ls", volume["Mountpoint"])).stdout.split()
        assert names == ["f", "link", "part"]
        await b.host.run("mkdir", f"{volume['Mountpoint']}/empty")
        part = ("--mount", "source=data,target=/etc,volume-subpath=empty")
        assert "root" in await b.out("run", "--rm", *part, "busybox", "cat", "/etc/passwd")
