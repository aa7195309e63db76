"""Managers that lose their logs, and a cluster that loses most of its managers."""

from __future__ import annotations

import json
import shutil
from typing import Any

import pytest

from tests.e2e.cluster import STOPS_SOON, Swarm, swarm
from tests.lab import Host, eventually
from tests.pages import is_shown

pytestmark = pytest.mark.level5


async def info(host: Host) -> dict[str, Any]:
    found: dict[str, Any] = json.loads((await host.api("GET", "/info")).body)["Swarm"]
    return found


async def raft(host: Host) -> dict[str, Any]:
    answer = await host.api("GET", "/swarmlet/raft")
    assert answer.status == 200, answer.body
    found: dict[str, Any] = json.loads(answer.body)
    return found


def managers_in(table: str) -> list[str]:
    """The words under MANAGER STATUS."""
    return sorted(set(table.split()) & {"Leader", "Reachable", "Unreachable"})


async def have_log_key(number: int, *hosts: Host) -> None:
    for host in hosts:
        await eventually(
            lambda host=host: raft(host),
            until=lambda state: (state["LogKey"], state["LogKeyChanging"]) == (number, False),
        )


async def voters(host: Host, count: int) -> None:
    """Wait until *host* sees so many voters, and a leader."""
    await eventually(
        lambda: raft(host), until=lambda state: state["Voters"] == count and state["Leader"]
    )


async def standby_of(s):
    nodes = await eventually(s.nodes, until=lambda nodes: "stands by" in str(nodes))
    return next(host for host in s.hosts if "stands by" in str(nodes[host.name]))


async def role_on_disk(host: Host, *, has_log: bool) -> None:
    """Wait until *host* has a log of Raft, or none."""
    await eventually(lambda: (host.state_dir / "raft").exists() is has_log, until=bool)


@pytest.mark.costly
async def test_the_last_manager_goes_on_alone_and_the_others_come_back() -> None:
    async with swarm(3, 1) as s:
        h1, h2, h3, h4 = s.hosts
        await voters(h1, 3)
        await s.create("web", "--replicas", "2", "--constraint", "node.role==worker", on=h1)
        (before,) = {task["NodeID"] for task in await s.running("web", on=h1)}
        refused = await h1.run("swarmlet", "recover", "--yes", check=False)
        assert refused.code == 1
        assert "has a leader" in refused.stderr

        await h2.kill()
        await h3.kill()
        await eventually(lambda: raft(h1), until=lambda state: not state["Leader"])
        said = await eventually(
            lambda: h1.run("swarmlet", "node", "ls", check=False),
            until=lambda done: "2 of the 3 managers are needed" in done.stderr,
        )
        assert "h2 and h3 cannot be reached" in said.stderr
        assert "swarmlet recover" in said.stderr
        assert (await info(h1))["Error"] in said.stderr
        asked = await h1.run("swarmlet", "recover", check=False)  # and no answer is a no
        assert asked.code != 0
        assert "This manager has a log up to entry" in asked.stdout
        assert "What only h2, h3 had is lost" in asked.stdout
        done = await h1.run("swarmlet", "recover", "--yes")
        assert is_shown("backup.md", "swarmlet recover --yes", done.stdout), done

        await voters(h1, 1)
        nodes = await eventually(s.nodes)
        assert {name: node["Spec"]["Role"] for name, node in nodes.items()} == {
            "h1": "manager",
            "h2": "worker",
            "h3": "worker",
            "h4": "worker",
        }
        # The worker goes on with what it had, and heeds what the new epoch removes.
        assert {task["NodeID"] for task in await s.wait_running("web", 2)} == {before}
        await s.create("more", *STOPS_SOON, "--constraint", "node.hostname==h4")
        await s.wait_running("more", 1)
        await h1.run("swarmlet", "service", "rm", "more", "web")
        await eventually(lambda: h4.container_pids(), until=lambda pids: not pids)

        # One that was a manager comes back: it finds out that it is none, and may be one again.
        await h2.boot()
        await h2.start_daemon()
        await h2.wait_ready()
        await role_on_disk(h2, has_log=False)
        await h1.run("swarmlet", "node", "promote", "h2")
        await h1.run("swarmlet", "node", "promote", "h4")
        await voters(h1, 3)
        await voters(h2, 3)

        # Once more, as Docker's manual says it.
        anew = "docker", "swarm", "init", "--force-new-cluster", "--advertise-addr"
        assert "has a leader" in (await h2.run(*anew, "eth0", check=False)).stderr
        assert "a recovery keeps that" in (await h2.run(*anew, h1.address, check=False)).stderr
        h1.pause()  # both at once, and h2 is asked before it has noticed
        h4.pause()
        assert "swarm join --token" in (await h2.run(*anew, f"{h2.address}:2377")).stdout
        await voters(h2, 1)
        # A script that says it to be sure goes on, too.
        assert "swarm join --token" in (await h2.run(*anew, h2.address)).stdout
        assert "join --token" in (await h2.run("swarmlet", *anew[1:], h2.address)).stdout
        await voters(h2, 1)


async def test_the_second_of_two_managers_notices_that_the_first_is_gone_and_takes_over():
    """It has no vote, and a host without power does not even refuse connections."""
    async with swarm(2, 0) as s:
        h1, h2 = s.hosts
        await s.create("web", "--mode", "global")
        await h1.cut()
        await eventually(lambda: raft(h2), until=lambda state: not state["Leader"])
        said = await eventually(
            lambda: h2.run("swarmlet", "service", "ls"),
            until=lambda done: "h1 cannot be reached, and it is the only one" in done.stderr,
        )
        assert "web" in said.stdout
        said = await h2.run("swarmlet", "service", "logs", "web")
        # The reason depends on whether h2 has kept a connection to h1.
        assert f"the log on h1 ({h1.address}) is not whole" in said.stderr
        await h2.run("swarmlet", "recover", "--yes")
        await voters(h2, 1)
        await h2.run("swarmlet", "service", "rm", "--detach", "web")
        await eventually(h2.container_pids, until=lambda pids: not pids)

        await h1.heal()  # it was not lost after all, and has led all the while
        await eventually(lambda: info(h1), until=lambda now: "is now at h2" in now["Error"])
        assert not (await info(h2))["Error"]
        await h2.stop_daemon()  # h1 does not need it to remember
        await h1.stop_daemon()
        await h1.start_daemon()
        await h1.wait_ready()
        for command in ("config", "create", "late", "-"), ("recover", "--yes"):
            refused = await h1.run("swarmlet", *command, stdin="x", check=False)
            assert refused.code
            assert "`swarmlet node promote h1`" in refused.stderr
        await h2.start_daemon()
        await eventually(lambda: info(h1), until=lambda now: now["LocalNodeState"] == "active")
        assert list((h1.state_dir / "raft").glob("wal-*")), "its log is kept"

        await h2.run("swarmlet", "node", "promote", "h1")
        await eventually(lambda: h1.run("swarmlet", "config", "create", "late", "-", stdin="x"))
        await eventually(lambda: raft(h1), until=lambda state: state["Leader"])
        assert not (await info(h1))["Error"]

        # The other way round, and the old leader is removed while it is off.
        await h2.kill()
        await h1.run("swarmlet", "recover", "--yes", "--force")
        await h1.run("swarmlet", "node", "rm", "--force", "h2")
        await h2.boot()
        await h2.start_daemon()
        await h2.wait_ready()
        said = await eventually(lambda: info(h2), until=lambda now: "leave --force" in now["Error"])
        assert "`swarmlet recover`" not in said["Error"]
        assert (await h2.run("swarmlet", "config", "rm", "late", check=False)).code


async def test_four_managers_bear_the_loss_of_two_one_after_the_other():
    async with swarm(4, 0, image=False) as s:
        standby = await standby_of(s)
        first, second, last = (host for host in s.hosts if host is not standby)
        await first.kill()
        await eventually(lambda: "manager no longer votes" in s.logs())
        await second.kill()
        await eventually(lambda: last.run("swarmlet", "update", "--task-history-limit", "7"))


async def test_a_manager_without_a_vote_names_the_voters_that_are_locked():
    async with swarm(4, 0, image=False) as s:
        await have_log_key(1, s.first)  # which seals them
        await s.first.run("swarmlet", "update", "--autolock")
        key = (await s.first.run("swarmlet", "unlock-key", "-q")).stdout.strip()
        await have_log_key(2, *s.hosts)
        standby = await standby_of(s)
        voting = [host for host in s.hosts if host is not standby]
        a, b, c = (host.name for host in voting)
        for host in voting:
            await host.stop_daemon()
        for host in voting:
            await host.start_daemon()
            await host.wait_ready()
        for host, locked in zip(voting, (f"{a}, {b} and {c}", f"{b} and {c}"), strict=False):
            said = await eventually(
                lambda: standby.run("swarmlet", "node", "ls"),
                until=lambda done, locked=locked: f", and {locked} take no part" in done.stderr,
            )
            assert "`swarmlet unlock`" in said.stderr
            assert (await standby.run("swarmlet", "unlock-key", "-q")).stdout.strip() == key
            answer = await host.api(
                "POST", "/swarm/unlock", json.dumps({"UnlockKey": key}).encode()
            )
            assert answer.status == 200
        await voters(standby, 3)


@pytest.mark.costly
async def test_a_manager_whose_log_is_gone_says_so_and_begins_anew() -> None:
    """The node goes on: gossip, containers, the API; only its vote is missing."""
    async with swarm(3, 0) as s:
        h1, h2, h3 = s.hosts
        await voters(h1, 3)
        await s.create("web", "--constraint", "node.hostname==h3")
        (pid,) = h3.main_pids()
        # With a damaged log it counts as missing, though gossip hears it.
        await h2.stop_daemon()
        await h3.stop_daemon()
        for segment in (h3.state_dir / "raft").glob("wal-*"):
            segment.write_bytes(b"rot " * 1024)
        await h3.start_daemon()
        await h3.wait_ready()
        await eventually(lambda: raft(h3), until=lambda state: "is damaged" in state["Fault"])
        lacks = "h2 cannot be reached, and h3 takes no part"
        await eventually(lambda: info(h1), until=lambda state: lacks in state["Error"])

        await h3.stop_daemon()
        shutil.rmtree(h3.state_dir / "raft")
        for host in (h2, h3):
            await host.start_daemon()
        for host in (h2, h3):
            await host.wait_ready()
        said = await eventually(lambda: info(h3), until=lambda state: state["Error"])
        assert "is gone" in said["Error"]
        assert "swarmlet node promote" in said["Error"]
        assert (await raft(h3))["Fault"] == said["Error"]
        assert "manager does not take part" in h3.last_words(200)
        # And every manager shows it, to both clients.
        for host, client in ((h1, "swarmlet"), (h2, "swarmlet"), (h2, "docker")):
            await eventually(
                lambda host=host, client=client: host.run(client, "node", "ls"),
                until=lambda done: (
                    managers_in(done.stdout) == ["Leader", "Reachable", "Unreachable"]
                ),
            )
        # Its own words come once it has a session again; until then it is "disconnected".
        await eventually(
            lambda: h2.run("swarmlet", "node", "inspect", "--pretty", "h3"),
            until=lambda done: said["Error"] in done.stdout,
        )
        assert h3.container_pids() == [pid]
        assert set(await eventually(lambda: _members(h3))) == {"h1", "h2", "h3"}

        await h1.run("swarmlet", "node", "demote", "h3")
        await role_on_disk(h3, has_log=False)
        await eventually(lambda: info(h3), until=lambda state: not state["Error"])
        await _until_done(s, h1, "swarmlet", "node", "promote", "h3")
        await voters(h3, 3)
        assert h3.container_pids() == [pid]


@pytest.mark.costly
async def test_every_manager_changes_the_key_of_its_log_also_one_that_was_away() -> None:
    def keys(host: Host) -> set[str]:
        return {path.name for path in (host.state_dir / "identity").glob("log-[0-9]*.key")}

    async with swarm(3, 0) as s:
        h1, h2, h3 = s.hosts
        await have_log_key(1, *s.hosts)  # which seals them
        await h3.stop_daemon()
        done = await h1.run("swarmlet", "update", "--rotate-log-key")
        assert is_shown("security.md", "swarmlet update --rotate-log-key", done.stdout), done
        await have_log_key(2, h1, h2)
        assert [keys(host) for host in s.hosts] == [{"log-2.key"}, {"log-2.key"}, {"log-1.key"}]
        await h3.start_daemon()
        await h3.wait_ready()
        await have_log_key(2, h3)
        assert keys(h3) == {"log-2.key"}
        await h2.kill()
        await h2.boot()
        await h2.start_daemon()
        await h2.wait_ready()
        await have_log_key(2, h2)
        await s.create("web")


async def _members(host: Host) -> list[str]:
    answer = await host.api("GET", "/swarmlet/members")
    names = [member["Name"] for member in json.loads(answer.body) if member["State"] == "alive"]
    assert len(names) == 3, names
    return names


async def _until_done(s: Swarm, host: Host, *argv: str) -> None:
    async def attempt() -> bool:
        await host.run(*argv)
        return True

    await eventually(attempt, until=bool)
