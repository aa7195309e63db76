"""The containers of a task that have ended: their ids, and what can be copied from them."""

from __future__ import annotations

import re
from functools import partial

import pytest

from tests.lab import eventually
from tests.swarm.cluster import swarm

pytestmark = pytest.mark.level5


async def test_the_image_does_not_pass_for_files_that_are_gone():
    async with swarm(1, 0) as s:

        async def ended(name, code):
            command = "sh", "-c", f"echo result > /etc/passwd; exit {code}"
            await s.create(name, "--detach", "--restart-condition=none", command=command)
            find = partial(s.first.run, "docker", "ps", "-q", f"-fname={name}", "-fstatus=exited")
            return (await eventually(find, until=lambda said: said.stdout)).stdout.strip()

        good, bad = await ended("good", 0), await ended("bad", 1)
        for words in ("cp", f"{bad}:/etc/passwd", "-"), ("export", bad), ("diff", bad):
            ask = partial(s.first.run, "docker", *words, check=False)
            await eventually(ask, until=lambda said: "only its log is kept" in said.stderr)
        assert "result" in (await s.first.run("docker", "cp", f"{good}:/etc/passwd", "-")).stdout

        # As docker-gen finds its own container, and as Dozzle lists and stores all.
        async def docker(*words):
            return (await s.first.run("docker", *words)).stdout.strip()

        await s.create("web", "--detach", "--restart-delay=10ms", command=("sleep", "1000"))
        (task,) = await s.wait_running("web", 1)
        first = task["Status"]["ContainerStatus"]["ContainerID"]
        await docker("kill", first)
        listing = partial(docker, "ps", "-q", "--no-trunc", "-fname=web")
        latest = await eventually(listing, until=lambda id_: id_ not in ("", first))
        host_name = await docker("exec", latest, "hostname")
        mounts = await docker("exec", f"{task['ID']}.1", "cat", "/proc/self/mountinfo")
        assert set(re.findall(f"containers/({host_name}[0-9a-f]{{52}})/hosts", mounts)) == {latest}
        listed = (await listing("-a")).split()
        assert [len(id_) for id_ in listed] == [64, 64]
        assert len({id_[:12] for id_ in listed}) == 2
        shown = await docker("inspect", "-f", "{{.Id}}", *(id_[:12] for id_ in listed))
        assert shown.split() == listed

        # Filters take the first release's form of the id, too.
        old = f"{task['ID']}.1"
        assert await listing(f"-fid={old}") == latest
        past = "events", "--since=5m", "--until=0s", "-fevent=start", "--format={{.Actor.ID}}"
        starts = partial(docker, *past, f"-fcontainer={old}")
        # The client's "0s" is the beginning of this second.
        assert await eventually(starts, until=bool) == latest
