"""Real daemons do not take a copy or a file system for more than it is."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.e2e.replicated import is_mounted, load_busybox, run_with_volume, signal_storage
from tests.e2e.test_volume_commands import COPIES, Shell
from tests.lab import Host, eventually

pytestmark = [pytest.mark.level5, pytest.mark.costly]


async def _restart(*hosts: Host) -> None:
    for host in hosts:
        await host.boot()
        await host.start_daemon()
    for host in hosts:
        await host.wait_ready()


async def _write(host: Host, text: str) -> None:
    script = f"echo {text} > /data/file; sync /data/file /data; echo done"
    await eventually(lambda: run_with_volume(host, "data", script), within=60)


async def _read(host: Host) -> str:
    return await eventually(lambda: run_with_volume(host, "data", "cat /data/file"), within=60)


async def test_an_old_image_gives_way_and_a_displaced_copy_is_kept() -> None:
    async with swarm(managers=1, workers=1, image=False) as s:
        h1, h2 = s.hosts
        run, copies, image = Shell(s, h1), h2.state_dir / "replicated", s.lab.folder / "image"

        async def conditions() -> str:
            return (await h1.run("swarmlet", "status", "--format", "json", check=False)).stdout

        await load_busybox(s, h1, h2)
        await run("volume", "create", *COPIES, "data")
        await run("volume", "move", "data", "h2")
        await _write(h2, "old")

        # The writer's copy goes back in time while the site is off.
        await h1.kill()
        await h2.kill()
        await trio.run_process(["cp", "-a", "--sparse=always", copies, image])
        await _restart(h2, h1)
        await _write(h2, "new")
        await h1.kill()
        await h2.kill()
        shutil.rmtree(copies)
        image.rename(copies)
        await _restart(h2, h1)
        assert await _read(h1) == "new\n"
        await run.healthy("data")
        await run("volume", "move", "data", "h2")
        assert await _read(h2) == "new\n"

        # What a forced promotion gives up can still be had from the old writer.
        signal_storage(h1, signal.SIGSTOP)
        await _write(h2, "given up")
        await h2.kill()
        signal_storage(h1, signal.SIGCONT)
        promote = "volume", "promote", "data", "h1"
        await eventually(lambda: run.refusal(*promote), until=lambda it: "--force" in it, within=60)
        await run(*promote, "--force", "--allow-inconsistent")
        await _restart(h2)
        await run.healthy("data")
        (kept,) = await eventually(lambda: _displaced(run))
        assert kept in await conditions()
        place = str(s.lab.folder / "kept")
        script = f"mkdir {place}; mount -o loop {kept}/data {place}; cat {place}/data/file"
        assert (await h2.run("sh", "-ec", f"{script}; umount {place}")).stdout == "given up\n"
        assert is_mounted(h1)

        # Its space and its size are those that the file system has.
        await run_with_volume(h1, "data", "cat /dev/zero > /data/filler; true")
        await eventually(conditions, until=lambda it: "volume-full/data" in it)
        said = await h1.run("swarmlet", "volume", "update", "--size", "128m", "data", check=False)
        mebibytes = int((await run_with_volume(h1, "data", "df -Pm /data")).split()[-5])
        shown = (await run.status("data"))["Size"] >> 20
        if said.code:  # a container may run the tests without the capability
            assert (mebibytes < 64, shown, "CAP_SYS_RESOURCE" in said.stderr) == (True, 64, True)
            assert "volume-growth/data" in await conditions()
        else:
            assert (mebibytes > 64, shown) == (True, 128)

        await run("volume", "rm", "data")
        await eventually(lambda: not Path(kept).exists() and not copies.exists())


async def _displaced(run: Shell) -> list[str]:
    return [one["Directory"] for one in (await run.status("data"))["Displaced"]]
