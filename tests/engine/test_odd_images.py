"""Images that are unusual, and that Docker runs."""

from __future__ import annotations

import tarfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.engine.box import Box, box
from tests.images.busybox import busybox_rootfs
from tests.images.making import make_image, oci_archive, symlink, tar_of

pytestmark = pytest.mark.level5


async def load(b: Box, name: str, *layers: bytes, config: Mapping[str, Any] | None = None) -> None:
    archive = Path(b.lab.folder) / f"{name}.tar"
    archive.write_bytes(oci_archive(make_image(*layers, config=config), f"{name}:latest"))
    await b.swarmlet("load", str(archive))


def busybox(b: Box) -> bytes:
    return busybox_rootfs(Path(b.lab.folder) / "base.tar").read_bytes()


async def test_an_image_without_layers_takes_files_and_runs_them() -> None:
    async with box("swarmlet", image=False) as b:
        await load(b, "bare")
        await b.docker("create", "--name", "box", "-v", "seed:/data", "bare", "/bin/ls", "/data")
        assert (await b.put_archive("box", "/data", tar_of(("grain", b"")))).stdout == ""
        assert (await b.put_archive("box", "/", busybox(b))).stdout == ""
        assert await b.out("start", "--attach", "box") == "grain"

        # What one of them writes is not in the folder that they share.
        await b.docker("create", "--name", "other", "bare")
        exported = Path(b.lab.folder) / "other.tar"
        await b.docker("export", "-o", str(exported), "other")
        with tarfile.open(exported) as archive:
            assert archive.getnames() == []


async def test_commands_and_users_as_people_write_them() -> None:
    async with box("swarmlet", image=False) as b:
        base = busybox(b)
        await load(b, "reset", base, config={"Entrypoint": [""], "Cmd": ["echo", "own"]})
        assert await b.out("run", "--rm", "reset") == "own"
        assert await b.out("run", "--rm", "reset", "echo", "given") == "given"

        await load(b, "words", base, config={"Entrypoint": "echo", "Cmd": "a b"})
        assert await b.out("run", "--rm", "words") == "a b"

        accounts = tar_of(
            ("etc/passwd", b"#old:x:5:1::/:\napp\n app:x:5:6\r\nlong:x:7:8:a:/home:/bin/sh:\n"),
            ("etc/group", b"app:x:6\nstaff:x:50\n#was:x:9:app\ndialout:x:20:app \n"),
        )
        await load(b, "short", base, accounts)
        script = "echo $(grep -E '^(Uid|Gid|Groups)' /proc/self/status | cut -f2) $HOME"
        for user, found in (
            ("app", "5 6 6 20 /"),
            ("5", "5 6 6 20 /"),
            ("app:staff", "5 50 50 /"),
            ("long", "7 8 8 /home"),
        ):
            assert await b.out("run", "--rm", "-u", user, "short", "sh", "-c", script) == found

        context = Path(b.lab.folder) / "context"
        context.mkdir()
        (context / "Dockerfile").write_text("FROM short\nCOPY --chown=app:staff Dockerfile /f\n")
        await b.swarmlet("build", "-t", "owned", str(context))
        assert await b.out("run", "--rm", "owned", "stat", "-c", "%u:%g", "/f") == "5:50"


async def test_links_of_a_whole_system_do_not_take_the_name_servers_away() -> None:
    async with box("swarmlet", image=False) as b:
        links = tar_of(
            symlink("etc/resolv.conf", "../run/systemd/resolve/stub-resolv.conf"),
            symlink("etc/hosts", "hosts"),
        )
        await load(b, "system", busybox(b), links)
        hosts_run = Path(b.lab.folder) / "systemd"
        (hosts_run / "resolve").mkdir(parents=True)
        (hosts_run / "resolve/stub-resolv.conf").write_text("nameserver 127.0.0.53\n")
        requested = "--dns", "192.0.2.53", "--add-host", "plc:192.0.2.9"
        look = "system", "cat", "/etc/resolv.conf", "/etc/hosts"
        for more in (
            ("-v", f"{hosts_run}:/run/systemd"),
            ("-v", "empty:/run:ro", "--read-only"),
            ("--userns", "private"),
        ):
            said = await b.out("run", "--rm", *requested, *more, *look)
            assert "nameserver 192.0.2.53" in said
            assert "plc" in said

        await b.docker("run", "--name", "box", *requested, *look)
        assert await b.out("diff", "box") == ""
        copy = Path(b.lab.folder) / "copy"
        await b.docker("cp", "box:/etc/resolv.conf", str(copy))
        assert "nameserver 192.0.2.53" in copy.read_text()
