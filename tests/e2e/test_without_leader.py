"""Most managers are gone: what is left serves on, and tells what it knows."""

from __future__ import annotations

import json
from contextlib import closing
from functools import partial

import pytest
import trio

from tests.e2e.client import failures_of_a_round
from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5


@pytest.mark.costly
async def test_two_of_four_hosts_lose_their_power_and_the_others_serve_on() -> None:
    async with swarm(3, 1) as s:
        await s.create("web", "--mode", "global", "--publish", "8080:80")
        h1, h2, h3, h4 = s.hosts
        async with trio.open_nursery() as nursery:
            nursery.start_soon(h2.kill)
            nursery.start_soon(h3.kill)

        # Each host sends to every task that it believes in: none may be a dead one.
        with closing(s.lab.dialer()) as dialer:
            ask = partial(failures_of_a_round, dialer, [h1, h4], 8080)
            await eventually(ask, until=lambda failures: not failures)
        said = await eventually(
            lambda: h1.run("swarmlet", "service", "ls", "--format", "{{.Name}} {{.Replicas}}"),
            until=lambda done: done.stdout == "web 2/4\n",
        )
        assert "may be old: no manager leads" in said.stderr
        await eventually(  # by gossip, which suspects a busy node for a moment
            lambda: h1.run("swarmlet", "node", "ls", "--format", "{{.Hostname}} {{.Status}}"),
            until=lambda done: done.stdout == "h1 Ready\nh2 Down\nh3 Down\nh4 Ready\n",
        )
        backup = "echo a long passphrase | swarmlet backup --passphrase-file - -o /dev/null"
        refused = await h1.run("sh", "-c", backup, check=False)
        assert refused.code
        assert "--allow-stale" in refused.stderr
        saved = await h1.run("sh", "-c", f"{backup} --allow-stale")
        assert "may be old: no manager leads" in saved.stderr

        state = partial(h4.run, "swarmlet", "info", "--format", "{{.Swarm.LocalNodeState}}")
        await eventually(state, until=lambda done: done.stdout == "pending\n")
        for command in (["info"], ["node", "ls"]):
            await eventually(
                partial(h4.run, "swarmlet", *command, check=False),
                until=lambda said: "h2 and h3 cannot be reached" in said.stdout + said.stderr,
            )
        for host in (h1, h4):
            words = "network", "ls", "--filter", "scope=swarm", "--format", "{{.Name}} {{.Driver}}"
            said = await host.run("swarmlet", *words)
            assert said.stdout == "ingress overlay\n"
            assert "networks that this node knows" in said.stderr
            twin = await host.run("docker", "network", "create", "ingress", check=False)
            assert "already exists" in twin.stderr
            look = "network", "inspect", "ingress", "--format", "{{.Id}} {{len .Containers}}"
            said = await host.run("swarmlet", *look)
            id_, containers = said.stdout.split()
            assert containers == "1"
            assert ("no manager leads" if host is h1 else "no leader answers") in said.stderr
            await host.run("docker", "network", "inspect", id_[:12])
            assert (await host.api("GET", "/networks/other")).status == 404
            await host.run("docker", "network", "create", "yard")
            said = await host.run("swarmlet", "system", "prune", "--force", "--all")
            assert "yard" in said.stdout
            assert ("networks stay" in said.stderr) == (host is h1)
        await h4.run("docker", "network", "rm", "--force", "yard")


async def test_without_a_leader_tasks_are_shown_as_running_while_their_host_answers():
    async with swarm(3, 0) as s:
        h1, h2, h3 = s.hosts
        await s.create("far", "--constraint", "node.hostname==h2")

        async def states():
            answer = await h1.api("GET", "/tasks")
            assert answer.status == 200
            return [task["Status"]["State"] for task in json.loads(answer.body)]

        await h2.stop_daemon()
        await h3.stop_daemon()
        nodes = partial(h1.run, "swarmlet", "node", "ls", "--format", "{{.Status}}")
        await eventually(nodes, until=lambda done: done.stdout == "Ready\nDown\nDown\n")
        assert await states() == ["running"]
        await h2.kill()
        ps = partial(h1.run, "swarmlet", "service", "ps", "--no-trunc", "far")
        await eventually(ps, until=lambda done: "without a leader nothing is" in done.stdout)
        assert await states() == ["orphaned"]


async def test_dockers_client_follows_a_log_while_the_leader_hands_over() -> None:
    async with swarm(3, 0) as s:
        h1, h2, h3 = s.hosts
        count = "sh", "-c", "for n in $(seq 9999); do echo $n; sleep 0.05; done"
        await s.create("count", "--detach", "--constraint", "node.hostname==h3", command=count)
        shown = h2.folder / "home" / "shown"
        shown.touch()
        await h2.run("sh", "-c", f"docker service logs --raw -f count > {shown} 2>&1 &")
        await eventually(shown.read_text)
        await h1.stop_daemon()
        so_far = (await h3.run("docker", "service", "logs", "--raw", "count")).stdout
        await eventually(shown.read_text, until=lambda text: len(text) > len(so_far) + 20)
        lines = shown.read_text().split("\n")[:-1]
        assert lines == [str(n + 1) for n in range(len(lines))]


async def test_managers_do_not_wait_for_tcp_to_try_again_after_an_outage():
    async with swarm(3, 0, image=False) as s:
        await s.lab.partition(*([host] for host in s.hosts))
        for host in s.hosts:
            await eventually(host.log.read_text, until=lambda log: "raft stream stalled" in log)
        await s.lab.mend()
        await eventually(lambda: s.first.run("swarmlet", "update", "--task-history-limit", "7"))
