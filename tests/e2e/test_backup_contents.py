"""What a scheduled backup holds of bind mounts and `device` volumes, and how it is got back."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.e2e.cluster import swarm
from tests.lab import Completed, eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(shutil.which("restic") is None, reason="needs restic"),
]


async def test_all_that_services_write_is_saved_verified_and_restored() -> None:
    async with swarm(1, 0) as s:
        (h1,) = s.hosts
        root = Path(s.lab.folder) / "srv"
        photos, disk, later = root / "photos", root / "disk", root / "later"
        for file in (photos / "2026/cat", photos / "cache/big", disk / "rows", later / "x"):
            file.parent.mkdir(parents=True)
            file.write_text(file.name)
        (root / "password").write_text("correct horse")

        async def backup(*words: object, check: bool = True) -> Completed:
            return await h1.run("swarmlet", "backup", *map(str, words), check=check)

        device = f"volume-opt=type=none,volume-opt=o=bind,volume-opt=device={disk}"
        await s.create(
            "app",
            *("--mount", f"type=bind,src={photos},dst=/photos"),
            *("--mount", f"src=disk,dst=/disk,{device}"),
            *("--mount", f"type=bind,src={h1.state_dir}/volumes,dst=/state"),
        )
        to = ("--to", photos / "repo", "--password-file", root / "password", "--allow-root-disk")
        assert "is neither" in (await backup("schedule", *to, "--exclude", "x", check=False)).stderr
        said = (await backup("schedule", *to, "--exclude", photos / "cache")).stdout
        assert [row.split()[0] for row in said.splitlines()[1:-2]] == ["disk", str(photos)]
        await eventually(
            lambda: backup("status", check=False), until=lambda it: "(" in it.stdout, within=120
        )
        verified = (await backup("verify")).stdout
        assert "nodes: 1, services: 1" in verified
        # 2026, its file, and the two directories that are left out.
        assert f"directory {photos} of node h1: saved, 4 entries" in verified
        assert "none yet" not in (await backup("status")).stdout

        # One file comes back among the others, and replaces none.
        assert (await backup("ls", "-q", photos / "2026")).stdout.split() == ["2026/cat"]
        refused = await backup("restore-volume", "disk", "rows", check=False)
        assert "rows exists already" in refused.stderr
        shutil.rmtree(photos / "2026")
        await backup("restore-volume", photos / "2026/cat")
        assert (photos / "2026/cat").read_text() == "cat"
        assert sorted(one.name for one in photos.iterdir()) == ["2026", "cache", "repo"]
        assert "holds files" in (await backup("restore-volume", photos, check=False)).stderr

        # A new bind mount is not uploaded by itself.
        await h1.run("swarmlet", "service", "rm", "app")
        await s.create("new", "--mount", f"type=bind,src={later},dst=/data")

        async def warnings() -> str:
            return (await h1.run("swarmlet", "status", check=False)).stdout

        await eventually(warnings, until=lambda it: str(later) in it)
        await backup("include", "--all")
        assert str(later) not in await warnings()

        await eventually(
            lambda: h1.run("swarmlet", "volume", "rm", "disk", check=False),
            until=lambda it: it.code == 0,
        )
        shutil.rmtree(disk)
        await backup("restore-volume", "disk", "--as", "copy")
        assert not disk.exists()
        await backup("restore-volume", "disk")
        assert (disk / "rows").read_text() == "rows"

        # The volume is a new one now, and the swarm's last backup is remembered without a schedule.
        await backup("unschedule")
        ages = ("volume", "ls", "--all-nodes", "--format", "{{.LastBackup}}")
        assert (await h1.run("swarmlet", *ages)).stdout.split() == ["none", "none"]
        assert "Last backup" in await warnings()
