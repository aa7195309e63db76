"""Autolock: a manager that is restarted runs its tasks, and takes part once it is unlocked."""

from __future__ import annotations

import re
from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.test_recovery import info, managers_in, raft, voters
from tests.lab import Lab, eventually
from tests.pages import is_shown

pytestmark = pytest.mark.level5


@pytest.mark.costly
async def test_a_locked_manager_runs_its_tasks_and_waits_for_the_key_with_all_else() -> None:
    async with swarm(3, 0) as s:
        h1, h2, h3 = s.hosts
        await voters(h1, 3)
        await s.create("web", "--constraint", "node.hostname==h3")
        done = await h1.run("swarmlet", "update", "--autolock")
        assert is_shown("security.md", "swarmlet update --autolock", done.stdout), done
        key = (await h1.run("swarmlet", "unlock-key", "-q")).stdout
        for host in (h2, h3):
            await eventually(
                partial(raft, host),
                until=lambda state: (state["LogKey"], state["LogKeyChanging"]) == (1, False),
            )

        await h3.kill()
        await h3.boot()
        await h3.cut()  # nobody is in reach who could help
        await h3.start_daemon()
        await h3.wait_ready()
        (pid,) = await eventually(lambda: h3.container_pids(), until=lambda pids: len(pids) == 1)
        assert (await info(h3))["LocalNodeState"] == "locked"
        refused = await h3.run("swarmlet", "node", "ls", check=False)
        assert "`swarmlet unlock-key` on another manager shows the key" in refused.stderr

        await h3.heal()
        pretty = await eventually(
            lambda: h1.run("swarmlet", "node", "inspect", "--pretty", "h3"),
            until=lambda done: "run `swarmlet unlock` on it" in done.stdout,
        )
        assert "unreachable" in pretty.stdout
        assert (await raft(h1))["Voters"] == 3
        wrong = await h3.run("sh", "-c", f"echo {key.strip()[:-1]} | swarmlet unlock", check=False)
        assert "invalid key: an unlock key is" in wrong.stderr

        # With a second one locked none leads, though gossip hears all three.
        await h2.stop_daemon()
        await h2.start_daemon()
        await h2.wait_ready()
        await eventually(lambda: info(h1), until=lambda it: "h2 and h3 take no part" in it["Error"])
        listed = await h1.run("swarmlet", "service", "ls")
        assert "web" in listed.stdout
        assert "`swarmlet unlock`" in listed.stderr

        for host in (h2, h3):
            await host.run("sh", "-c", f"echo {key.strip()} | swarmlet unlock")
        await voters(h3, 3)
        await eventually(
            lambda: h3.run("swarmlet", "node", "ls"),
            until=lambda done: managers_in(done.stdout) == ["Leader", "Reachable"],
        )
        assert h3.container_pids() == [pid]


async def test_a_swarm_that_began_locked_can_be_left_without_its_key() -> None:
    async with Lab(1) as lab:
        (host,) = lab.hosts
        await host.start_daemon()
        await host.wait_ready()
        done = await host.run("docker", "swarm", "init", "--autolock")
        key = (await host.run("swarmlet", "unlock-key", "-q")).stdout.strip()
        assert key in done.stdout
        await eventually(lambda: raft(host), until=lambda state: state["LogKey"] == 1)
        await host.stop_daemon()
        await host.start_daemon()
        await host.wait_ready()
        assert re.search("Role: +manager", (await host.run("swarmlet", "info")).stdout)
        refused = await host.run("docker", "node", "ls", check=False)
        assert "This manager has been locked since its start" in refused.stderr
        await host.run("swarmlet", "leave", "--force")
        await host.run("swarmlet", "init")
        await voters(host, 1)
