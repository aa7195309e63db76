"""A disk of a manager that was removed: what it was once trusted with opens nothing any more."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5

LOGS = ("swarmlet", "service", "logs", "--raw", "web")


@pytest.mark.costly
async def test_a_removed_managers_old_disk_reads_nothing_of_a_worker() -> None:
    async with swarm(2, 1) as s:
        h1, h2, h3 = s.hosts
        only = ("--constraint", "node.hostname==h3")
        await s.create("web", *only, command=("sh", "-c", "echo hello; exec sleep 1000"))
        await eventually(lambda: h2.run(*LOGS), until=lambda done: done.stdout == "hello\n")
        await h2.stop_daemon(9)
        shutil.copytree(h2.state_dir, h2.folder / "stolen", symlinks=True)
        await h1.run("swarmlet", "node", "demote", "h2")
        await eventually(s.nodes, until=lambda nodes: "ManagerStatus" not in nodes["h2"])
        await h1.run("swarmlet", "node", "rm", "--force", "h2")
        await eventually(  # the worker has heard of it
            lambda: h3.api("GET", "/swarmlet/members"),
            until=lambda got: {row["Name"] for row in json.loads(got.body)} == {"h1", "h3"},
        )

        # Whoever has the disk keeps it from the managers, who would tell it.
        await s.lab.partition([h2], [h1])
        shutil.rmtree(h2.state_dir)
        (h2.folder / "stolen").rename(h2.state_dir)
        await h2.start_daemon()
        await h2.wait_ready()
        await h2.run("swarmlet", "recover", "--yes")
        read = await h2.run(*LOGS, check=False)
        assert "hello" not in read.stdout
        assert "is not a member of this cluster" in read.stdout + read.stderr
        entered = await h2.run("swarmlet", "exec", "web.1", "true", check=False)
        assert entered.code
        assert len(h3.main_pids()) == 1
