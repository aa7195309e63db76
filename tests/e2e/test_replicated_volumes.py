"""The life of a replicated volume on real daemons, from its creation to `uninstall`."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.e2e.cluster import Swarm, swarm
from tests.e2e.replicated import (
    copy_of,
    is_mounted,
    load_busybox,
    run_with_volume,
    storage_pids,
)
from tests.lab import Host, LabError, eventually, residue
from tests.seeds import IS_LONG

pytestmark = pytest.mark.level5


async def create_volume(host: Host, name: str, size: str, copies: int = 2) -> None:
    options = "--opt", f"copies={copies}", "--opt", f"size={size}"
    await host.run("swarmlet", "volume", "create", *options, name)


async def _writer_first(s: Swarm, name: str = "data") -> tuple[Host, Host]:
    (writer,) = await eventually(lambda: [host for host in s.hosts if is_mounted(host, name)])
    return writer, next(host for host in s.hosts if host is not writer)


async def _restart(*hosts: Host) -> None:
    for host in hosts:
        await host.boot()
        await host.start_daemon()
    for host in hosts:
        await host.wait_ready()


def _loop_devices(host: Host) -> list[Path]:
    """Those that are attached to the volume of which *host* has a copy."""
    files = Path("/sys/block").glob("loop*/loop/backing_file")
    mounts = Path(f"/proc/{host.pid}/mountinfo").read_text()
    return [
        file
        for file in files
        if f" /dev/{file.parts[3]} " in mounts and "disk-" in file.read_text()
    ]


def _traces_on(host: Host) -> list[object]:
    places = host.state_dir / "replicated", host.outside(host.run_dir / "replicated")
    return [*storage_pids(host), *filter(Path.exists, places)]


def _files_of_copies(s: Swarm) -> list[Path]:
    return [path for host in s.hosts for path in sorted(host.state_dir.glob("replicated/*/*"))]


async def test_it_is_used_moved_saved_and_removed() -> None:
    async with swarm(managers=1, workers=1, image=False) as s:
        h1, h2 = s.hosts
        await load_busybox(s, h1, h2)
        for host in s.hosts:
            assert not storage_pids(host)
            assert not (host.state_dir / "replicated").exists()
        await create_volume(h1, "data", "64m")
        writer, other = await _writer_first(s)

        # It begins with the image's files, and without lost+found.
        assert await run_with_volume(writer, "data", "ls -A /var/www", "/var/www") == "index.html\n"
        with pytest.raises(LabError, match=f"volume data is mounted on {writer.name}"):
            await run_with_volume(other, "data", "true")

        # Neither is flushed by its writer.
        await run_with_volume(writer, "data", "echo saved > /data/file")
        archive = str(s.lab.folder / "data.tar")
        await writer.run("swarmlet", "volume", "backup", "-o", archive, "data")
        with pytest.raises(LabError, match=f"volume data is mounted on {writer.name}"):
            await other.run("swarmlet", "volume", "backup", "-o", f"{archive}.2", "data")
        await run_with_volume(writer, "data", "echo moved > /data/file")
        await h1.run("swarmlet", "volume", "move", "data", other.name)
        assert await run_with_volume(other, "data", "cat /data/file") == "moved\n"
        assert not is_mounted(writer)

        # After an error of the file system its containers are killed, and it is checked.
        detached = "run", "-d", "--rm", "--network=none", "-v", "data:/data", "busybox"
        await other.run("swarmlet", *detached, "sleep", "999")
        (loop,) = _loop_devices(other)
        if IS_LONG:  # the marks of the last writes are cleared within a minute
            await trio.sleep(75)
            before = [copy.stat().st_mtime_ns for copy in _files_of_copies(s)]
            await trio.sleep(45)
            assert [copy.stat().st_mtime_ns for copy in _files_of_copies(s)] == before
        # As on Debian's kernels, the mount's options then do not show it.
        place = str(other.state_dir / "volumes/data/_data")
        await other.run("mount", "-o", "remount,errors=continue", place)
        await other.run("sh", "-c", f"echo test > /sys/fs/ext4/{loop.parts[3]}/trigger_fs_error")
        await eventually(other.main_pids, until=lambda pids: not pids)
        assert await run_with_volume(other, "data", "touch /data/file; cat /data/file") == "moved\n"

        # The writer's copy is lost. It never stands in for the data, and is built again.
        await h1.run("swarmlet", "volume", "move", "data", "h2")
        await run_with_volume(h2, "second", "echo local > /data/file")
        await h2.kill()
        shutil.rmtree(h2.state_dir / "replicated")
        await create_volume(h1, "second", "32m", copies=1)  # h2 cannot object
        await _restart(h2)
        assert await eventually(lambda: run_with_volume(h1, "data", "cat /data/file")) == "moved\n"
        copies = partial(h2.state_dir.glob, "replicated/*/data")
        await eventually(lambda: any(b"moved\n" in copy.read_bytes() for copy in copies()))

        # A local volume of the same name is neither used nor hidden.
        use = "swarmlet", "run", "--rm", "--network=none", "-v", "second:/d", "busybox", "true"
        await eventually(
            lambda: h2.run(*use, check=False),
            until=lambda said: "also has a local volume of that name" in said.stderr,
        )
        assert (h2.state_dir / "volumes/second/_data/file").read_text() == "local\n"
        await h2.run("swarmlet", "volume", "rm", "second")
        writer, _ = await _writer_first(s, "second")
        await writer.run("swarmlet", "volume", "restore", "second", archive)
        assert await run_with_volume(writer, "second", "cat /data/file") == "saved\n"

        await h1.run("swarmlet", "volume", "rm", "data", "second")
        for host in s.hosts:
            await eventually(partial(_traces_on, host), until=lambda traces: not traces)
            assert not await run_with_volume(host, "data", "ls -A /data")


async def test_it_lasts_through_a_shutdown_without_managers_and_stays_after_leave() -> None:
    async with swarm(managers=1, workers=1, image=False) as s:
        h1, h2 = s.hosts
        await load_busybox(s, h1, h2)
        await create_volume(h1, "data", "64m", copies=1)
        await _writer_first(s)
        await h1.run("swarmlet", "volume", "move", "data", "h2")
        script = "trap 'echo stopped >> /data/log; exit' TERM; echo started >> /data/log; "
        script += "sleep 999 & wait"
        await s.create("db", "--mount=src=data,dst=/data", command=("sh", "-c", script))
        by_hand = "run", "-d", "--restart=always", "--stop-timeout=0", "-v", "data:/data", "busybox"
        await h2.run("swarmlet", *by_hand, "sh", "-c", "cat /data/log > /data/seen; sleep 999")
        data = h2.state_dir / "volumes/data/_data"
        await eventually(lambda: h2.outside(data / "log").read_text())

        await h1.kill()
        await h2.shut_down()
        await _restart(h2)
        await eventually(
            lambda: h2.outside(data / "log").read_text().split(),
            until=lambda words: words == ["started", "stopped", "started"],
        )
        await eventually(lambda: "stopped" in h2.outside(data / "seen").read_text())

        assert "local container not started" not in h2.log.read_text()  # it has waited

        # The lab leaves no loop device behind.
        (loop,) = _loop_devices(h2)
        attached = (loop.parents[1] / "diskseq").read_text()
        await h2.kill()
        await eventually(lambda: (loop.parents[1] / "diskseq").read_text() != attached)

        await _restart(h1, h2)
        await eventually(lambda: len(h2.main_pids()) == 2)
        await h2.run("swarmlet", "leave")
        assert not storage_pids(h2)
        assert not is_mounted(h2)
        assert b"stopped\nstarted\n" in copy_of(h2).read_bytes()
        with pytest.raises(LabError, match="this node has no swarm that knows it"):
            await run_with_volume(h2, "data", "true")
        await h2.run("sh", "-c", "swarmlet rm -f $(swarmlet ps -aq); swarmlet volume rm data")
        assert not list(h2.state_dir.glob("replicated/*"))

        await create_volume(h1, "other", "32m", copies=1)
        await run_with_volume(h1, "other", "true")
        await h1.stop_daemon()
        assert "unmounted 1 replicated volumes" in await h1.uninstall()
        assert await residue(h1, purged=True) == []
