"""Jobs: services whose tasks end."""

from __future__ import annotations

import json

import pytest

from tests.e2e.cluster import swarm
from tests.e2e.shared import shared_swarm
from tests.lab import Host, eventually

pytestmark = pytest.mark.level5

LIST = ("docker", "service", "ls", "--format", "{{.Name}} {{.Mode}}: {{.Replicas}}")


async def ends(host: Host, *texts: str) -> None:
    """Wait until the docker client lists services as *texts*."""
    await eventually(
        lambda: host.run(*LIST), until=lambda d: sorted(texts) == d.stdout.splitlines()
    )


async def test_jobs_end_well_and_run_again_when_they_are_told_to() -> None:
    async with shared_swarm(workers=1) as s:
        h1 = s.first
        create = ("docker", "service", "create", "--name")
        mode = ("--mode", "replicated-job", "--replicas", "3", "--max-concurrent", "1")
        # The client waits for the end of it.
        done = await h1.run(*create, "one", *mode, "busybox", "echo", "done")
        assert "job complete" in done.stdout
        done = await h1.run(*create, "all", "--mode", "global-job", "busybox", "echo", "done")
        assert "job complete" in done.stdout
        await ends(
            h1, "all global job: 0/0 (2/2 completed)", "one replicated job: 0/1 (3/3 completed)"
        )
        tasks = await s.tasks("one")
        assert [task["Status"]["State"] for task in tasks] == ["complete"] * 3
        said = ("sh", "-c", "seq 1000")
        twice = ("--mode=replicated-job", "--replicas=2", "--mount=type=volume,target=/scratch")
        await s.create("count", *twice, command=said)
        (volume,) = (await h1.run("docker", "volume", "ls", "-q")).stdout.split()
        logs = await h1.run("docker", "service", "logs", "--raw", "count")
        assert len(logs.stdout.splitlines()) == 2000, "all that it wrote is kept when it is over"
        first = (await h1.run("docker", "ps", "-aqfname=count")).stdout.split()[0]
        await h1.run("docker", "diff", first)
        await h1.run("swarmlet", "service", "update", "--force", "count")
        await eventually(
            lambda: h1.run("docker", "cp", f"{first}:/scratch", "-", check=False),
            until=lambda said: "its volume at /scratch was removed" in said.stderr,
        )
        logs = await h1.run("docker", "service", "logs", "--raw", "count")
        assert len(logs.stdout.splitlines()) == 4000
        await eventually(
            lambda: h1.run("docker", "volume", "ls"), until=lambda said: volume not in said.stdout
        )
        await h1.run("swarmlet", "service", "rm", "count")
        again = await h1.run("swarmlet", "service", "update", "--force", "one")
        assert "job: complete" in again.stdout
        assert len(await s.tasks("one")) == 6
        # What fails is tried again: the file is there the second time.
        script = "test -e /data/tried || { touch /data/tried; exit 1; }"
        keep = ("--mount", "type=volume,source=data,target=/data", "--restart-delay", "0s")
        where = ("--constraint", "node.hostname==h1")
        job = ("--mode", "replicated-job")
        await s.create("try", *job, *keep, *where, command=("sh", "-c", script))
        # What is given up is said, with its last words.
        words = ["swarmlet", "service", "create", "--name", "bad", *job, "--restart-condition"]
        bad = await h1.run(*words, "none", "busybox", "sh", "-c", "echo no; exit 3", check=False)
        assert bad.code == 1
        assert "non-zero exit (3)" in bad.stderr


@pytest.mark.costly
async def test_a_job_survives_its_leader_and_the_node_that_ran_a_part_of_it() -> None:
    async with swarm(3, 0) as s:
        h1, h2, _ = s.hosts
        await s.create("fetch", "--mode", "global-job", command=("true",))  # the image, everywhere
        await h1.run("swarmlet", "service", "rm", "fetch")
        mode = ("--detach", "--mode", "replicated-job", "--replicas", "6", "--max-concurrent", "3")
        await s.create("work", *mode, "--offline", "move", command=("sleep", "3"))
        own = (await s.nodes())["h1"]["ID"]
        await eventually(
            lambda: s.tasks("work"),
            until=lambda tasks: own in {task.get("NodeID") for task in tasks},
        )
        await h1.kill()
        await ends(h2, "work replicated job: 0/3 (6/6 completed)")
        await h1.boot()
        await h1.start_daemon()
        await h1.wait_ready()
        await eventually(
            lambda: s.nodes(on=h2), until=lambda nodes: nodes["h1"]["Status"]["State"] == "ready"
        )
        await ends(h2, "work replicated job: 0/3 (6/6 completed)")

        async def running() -> list[object]:
            found: list[object] = json.loads((await h1.api("GET", "/containers/json")).body)
            return found

        # The host may begin again what it had, as it does offline. It counts for nothing.
        await eventually(running, until=lambda found: not found)
        await ends(h2, "work replicated job: 0/3 (6/6 completed)")
