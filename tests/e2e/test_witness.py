"""Two hosts and a witness, on real daemons."""

from __future__ import annotations

import json

import pytest

from tests.e2e.cluster import Swarm
from tests.lab import Host, Lab, eventually

pytestmark = pytest.mark.level5

SLEEP = ("sleep", "100000")


async def test_the_other_host_takes_over_when_the_leader_loses_power() -> None:
    async with Lab(3) as lab:
        s, (h1, h2, witness) = Swarm(lab), lab.hosts
        for host in lab.hosts:
            await host.start_daemon()
        for host in lab.hosts:
            await host.wait_ready()
        await h1.run("swarmlet", "init")
        join = "swarmlet", "join", h1.address, "--token"
        token = await s.token("manager")
        assert "cannot survive the loss of a manager" in (await h2.run(*join, token)).stderr
        refused = await witness.run(*join, await s.token("worker"), "--witness", check=False)
        assert "needs a manager token" in refused.stderr
        joined = await witness.run(*join, token, "--witness")
        assert "joined a swarm as a witness" in joined.stdout
        assert "cannot survive" not in joined.stderr
        assert "manager (witness)" in (await witness.run("swarmlet", "info")).stdout
        await eventually(s.voters, until=lambda count: count == 3)

        await h1.run("docker", "node", "update", "--label-add", "site=cloud", "h3")
        refused = await h1.run(
            "docker", "node", "update", "--availability=active", "h3", check=False
        )
        assert "h3 is a witness" in refused.stderr

        for host in h1, h2:
            await s.load_busybox(host)
        await s.create("web", "--replicas", "2", command=SLEEP)
        await s.create("agent", "--mode", "global", command=SLEEP)
        assert await s.hosts_of("web") == await s.hosts_of("agent") == ["h1", "h2"]

        # With the longer log, the witness is the only one that can win the next election.
        await h2.stop_daemon()
        await h1.run("swarmlet", "node", "update", "--label-add", "missed=h2", "h1")
        await h1.kill()
        await h2.start_daemon()
        await h2.wait_ready()
        await eventually(lambda: _raft_role(h2), until=lambda role: role == "leader")
        await eventually(lambda: s.hosts_of("web", on=h2), until=lambda on: on == ["h2", "h2"])
        listed = await h2.run("swarmlet", "node", "ls")
        assert "Drain (witness)" in listed.stdout
        assert "Bring h1 back" in listed.stderr
        assert not (await witness.run("swarmlet", "ps", "-aq")).stdout
        assert not (await witness.run("swarmlet", "image", "ls", "-q")).stdout

        await h2.run("swarmlet", "node", "update", "--witness=false", "--availability=active", "h3")
        await eventually(lambda: s.hosts_of("agent", on=h2), until=lambda on: "h3" in on)


async def _raft_role(host: Host) -> str:
    return str(json.loads((await host.api("GET", "/swarmlet/raft")).body)["Role"])
