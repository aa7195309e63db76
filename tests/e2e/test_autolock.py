"""Managers that wait for a key: with autolock, or because they are sealed to another machine."""

from __future__ import annotations

import re
from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.test_recovery import have_log_key, info, managers_in, raft, voters
from tests.lab import Host, Lab, eventually
from tests.pages import is_shown

pytestmark = pytest.mark.level5


async def power_on(*hosts: Host, new_board: Host | None = None) -> None:
    if new_board is not None:
        (new_board.folder / "board").unlink()
    for host in hosts:
        await host.boot()
        await host.start_daemon()
    for host in hosts:
        await host.wait_ready()


async def test_sealed_managers_need_a_person_only_when_all_of_their_machines_are_lost() -> None:
    async with swarm(3, 0, image=False) as s:
        h1, h2, _ = s.hosts
        key = (await h1.run("swarmlet", "unlock-key", "-q")).stdout
        await h1.run("swarmlet", "secret", "create", "pw", "-", stdin="precious")
        await have_log_key(1, *s.hosts)
        list_secrets = "swarmlet", "secret", "ls"

        # After a power cut h3 stays off, so there is no leader until h2 has given h1 the key.
        for host in s.hosts:
            await host.kill()
        await power_on(h1, new_board=h1)
        assert (await info(h1))["LocalNodeState"] == "locked"
        status = await h1.run("swarmlet", "status", check=False)
        assert "sealed to another machine" in status.stdout
        await power_on(h2)
        await eventually(partial(h1.run, "swarmlet", "config", "create", "c", "-", stdin="x"))

        # It is now sealed to its new board, and opens there without the others.
        await h1.kill()
        await h2.kill()
        await power_on(h1)
        assert (await info(h1))["LocalNodeState"] != "locked"

        # Only one disk is left, in a third machine.
        await h1.kill()
        await power_on(h1, new_board=h1)
        assert (await h1.run(*list_secrets, check=False)).code
        await h1.run("swarmlet", "unlock", stdin=key)
        await h1.run("docker", "swarm", "init", "--force-new-cluster")
        assert "pw" in (await h1.run(*list_secrets)).stdout

        # A single manager is not sealed.
        await have_log_key(2, h1)
        await h1.kill()
        await power_on(h1, new_board=h1)
        await eventually(partial(h1.run, *list_secrets), until=lambda done: "pw" in done.stdout)


@pytest.mark.costly
async def test_a_locked_manager_runs_its_tasks_and_waits_for_the_key_with_all_else() -> None:
    async with swarm(3, 0) as s:
        h1, h2, h3 = s.hosts
        await have_log_key(1, h1)
        await s.create("web", "--constraint", "node.hostname==h3")
        done = await h1.run("swarmlet", "update", "--autolock")
        assert is_shown("security.md", "swarmlet update --autolock", done.stdout), done
        key = (await h1.run("swarmlet", "unlock-key", "-q")).stdout
        await have_log_key(2, h2, h3)  # the first sealed them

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
