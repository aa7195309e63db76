"""Containers that no signal ends, since a server of files has gone away."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from swarmlet.runtime import adoption, hoststeps, supervisor, table
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.spec import Mount
from swarmlet.runtime.syscalls import MNT_DETACH, umount
from tests.lab import eventually
from tests.runtime.lab import Lab

pytestmark = [
    pytest.mark.level4,
    pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="this kernel has no FUSE"),
]


@contextmanager
def served(folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Within the block a server that falls silent has *folder*."""
    folder.mkdir()
    command = [sys.executable, "-m", "tests.lab.silent", str(folder)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            yield server
        finally:
            server.kill()
            umount(str(folder), MNT_DETACH)


async def hang(
    lab: Lab, s: supervisor.Supervisor, folder: Path, server: subprocess.Popen[bytes]
) -> None:
    """Start the container "hangs", and return once it waits for the *server* of *folder*."""
    await eventually(folder.is_mount, until=bool)
    mounts = (Mount(target="/d", type="volume", source=str(folder)),)
    await s.create("hangs", lab.spec("cat", "/d/silence", mounts=mounts), start=True)
    assert server.stdout is not None
    with trio.fail_after(60):
        await trio.lowlevel.wait_readable(server.stdout)


async def test_what_hangs_in_the_kernel_is_said_and_removed(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(supervisor, "HANGS_AFTER", 0.2)
    monkeypatch.setattr(hoststeps, "EMPTY_TIMEOUT", 0.2)
    monkeypatch.setattr(table, "LOOK_AGAIN", 0.1)
    folder = tmp_path / "served"
    async with lab.supervisor() as s:
        with served(folder) as server:
            await hang(lab, s, folder, server)

            with pytest.raises(RuntimeFailure, match="was killed and does not end"):
                await s.stop("hangs", grace=0.0)
            with pytest.raises(RuntimeFailure, match="do not die"):
                await s.remove("hangs", force=True)
            assert s.containers["hangs"].spec.mounts == (), "its volumes are free"
            await s.create("other", lab.spec("true"), start=True)
            assert (await s.wait("other")).code == 0

            server.kill()  # who waited for it gets an error, and dies
            await eventually(lambda: "hangs" in s.containers, until=lambda there: not there)
            assert not (lab.state_dir / "containers" / "hangs").exists()


async def test_the_next_daemon_does_not_wait_for_what_hangs(
    lab: Lab, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hoststeps, "EMPTY_TIMEOUT", 0.1)
    monkeypatch.setattr(adoption, "DEATH_SECONDS", 0.1, raising=False)
    folder = tmp_path / "served"
    with served(folder) as server:
        async with lab.supervisor() as s:
            await hang(lab, s, folder, server)
            with pytest.raises(RuntimeFailure, match="do not die"):
                await s.remove("hangs", force=True)
        monkeypatch.setattr(hoststeps, "EMPTY_TIMEOUT", 30.0)
        began = trio.current_time()
        async with lab.supervisor():
            assert trio.current_time() - began < 30
    await eventually(lambda: s.driver.processes("hangs"), until=lambda pids: not pids)
    async with lab.supervisor():
        assert not (lab.state_dir / "containers" / "hangs").exists()


async def test_a_pause_of_what_hangs_takes_none_of_the_common_threads(
    lab: Lab, tmp_path: Path
) -> None:
    folder = tmp_path / "served"
    async with lab.supervisor() as s:
        with served(folder) as server:
            await hang(lab, s, folder, server)
            trio.to_thread.current_default_thread_limiter().total_tokens = 1
            async with trio.open_nursery() as nursery:
                nursery.start_soon(s.pause, "hangs")  # it raises if it has to give up
                await eventually(lambda: s.driver.is_frozen("hangs"), until=bool)
                await s.create("other", lab.spec("true"), start=True)
                server.kill()
            await s.remove("hangs", force=True)
