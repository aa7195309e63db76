"""Scheduled backups with real daemons and restic, from the schedule to the loss of the site."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.e2e.cluster import swarm
from tests.lab import Completed, eventually

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(shutil.which("restic") is None, reason="needs restic"),
]

PASSWORD, KEY = "correct horse battery", "secret-access-key"


async def test_a_site_comes_back_from_its_scheduled_backups() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        folder = Path(s.lab.folder) / "backups"
        folder.mkdir()
        repository = folder / "repository"
        (folder / "password").write_text(f"{PASSWORD}\n")
        (folder / "variables").write_text(f"AWS_SECRET_ACCESS_KEY={KEY}\n")
        password = ("--password-file", str(folder / "password"))
        source = ("--from", str(repository), *password)

        async def backup(*words: str, check: bool = True) -> Completed:
            return await h1.run("swarmlet", "backup", *words, check=check)

        await h1.run("swarmlet", "node", "update", "--availability", "pause", "h1")
        await s.create("db", "--mount", "source=orders,target=/data")
        await h1.run("swarmlet", "node", "update", "--availability", "active", "h1")
        rows = os.urandom(3_000_000)
        (h2.state_dir / "volumes/orders/_data/rows").write_bytes(rows)
        await backup("-o", str(folder / "file"), "--passphrase-file", password[1])

        more = ("--keep", "1", "--allow-root-disk", "--env-file", str(folder / "variables"))
        await backup("schedule", "--to", str(repository), *password, *more)
        outcome = ("status", "--format", "{{if .Last}}{{.Last.Outcome}}{{end}}")
        said = await eventually(
            lambda: backup(*outcome, check=False), until=lambda it: it.stdout.strip(), within=90
        )
        assert (said.code, said.stdout.strip()) == (0, "complete"), said
        complete = (await backup("now")).stdout.strip()  # which pushes the first one out
        await backup("restore-volume", "orders", "--as", "copy", *source)
        assert (h1.state_dir / "volumes/copy/_data/rows").read_bytes() == rows
        await h1.run("swarmlet", "volume", "rm", "copy")

        # Without its disk a run fails, and starts no second repository.
        repository.rename(folder / "away")
        assert "is its disk mounted" in (await backup("now", check=False)).stderr
        assert not repository.exists()
        (folder / "away").rename(repository)

        # Without a node a run is partial, and the complete one stays although only one is kept.
        await h2.kill()
        partial = await backup("now", check=False)
        assert "partial" in partial.stderr, partial
        assert "volume orders of node h2 was not saved" in partial.stderr
        listed = (await backup("ls", *source, "--format", "{{.ID}} {{.Outcome}}")).stdout.split()
        assert (listed[:2], listed[3:]) == ([complete, "complete"], ["partial"])
        shown = await backup("status", check=False)
        assert (shown.code, "partial" in shown.stdout) == (1, True)
        seen = (await backup("status", "--format", "json", check=False)).stdout + s.logs()
        assert PASSWORD not in seen
        assert KEY not in seen

        image = str(folder / "image.tar")
        await h1.run("swarmlet", "image", "save", "--output", image, "busybox")
        digest = ("swarmlet", "image", "inspect", "--format", "{{.Id}}", "busybox")
        pinned = (await h1.run(*digest)).stdout
        await h1.kill()
        new = await s.lab.add_host()
        await new.start_daemon()
        await new.wait_ready()
        await new.run("swarmlet", "image", "load", "--input", image)
        assert (await new.run(*digest)).stdout == pinned
        done = await new.run("swarmlet", "backup", "restore-site", *source, "--replace-nodes")
        assert f"orders of node h2, from the older backup {complete}" in done.stdout
        await s.wait_running("db", 1, on=new)
        assert (new.state_dir / "volumes/orders/_data/rows").read_bytes() == rows
        await new.run("swarmlet", "backup", "unschedule")
        gone = await new.run("swarmlet", "backup", "status", check=False)
        assert "no backups are scheduled" in gone.stderr
