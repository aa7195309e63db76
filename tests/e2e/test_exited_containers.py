"""The containers of a task that have ended: their ids, and what can be copied from them."""

from __future__ import annotations

import re
from functools import partial

import pytest

from tests.e2e.cluster import swarm
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def test_the_files_of_a_task_that_crashed_or_was_replaced_can_be_read():
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts

        async def sh(host, line):
            said = await host.run("sh", "-c", line, check=False)
            return (said.stdout + said.stderr).strip()

        async def earlier_row(service):
            listing = (
                f"swarmlet service ps -f desired-state=shutdown --format {{{{.ID}}}} {service}"
            )
            return await eventually(partial(sh, h1, listing), until=bool)

        crash = "echo core > /dump; rm /bin/vi; echo row > /data/db; exit 3"
        there = "--detach", "--constraint=node.hostname==h2"
        options = "--restart-delay=1h", "--mount=src=data,dst=/data"
        await s.create("crash", *there, *options, command=("sh", "-c", crash))
        row = await earlier_row("crash")
        for host in h1, h2:
            assert await sh(host, f"docker cp {row}:/dump - | tar xO") == "core"
        assert await sh(h1, f"swarmlet cp {row}:/data/db - | tar xO") == "row"
        assert {"A /dump", "D /bin/vi"} <= set((await sh(h1, f"docker diff {row}")).splitlines())
        assert await sh(h1, f"docker export {row} | tar xO dump") == "core"
        await h1.run("docker", "commit", row, "crashed")
        assert await sh(h2, "docker run --rm crashed cat /dump") == "core"
        assert "Desired" in await sh(h1, f"docker inspect {row}"), "there the id means a task"

        # They hold no volume, and outlast the daemon.
        await h1.run("swarmlet", "service", "scale", "--detach", "crash=0")
        await eventually(
            partial(sh, h2, "docker volume rm data"), until=lambda said: said == "data"
        )
        await h2.stop_daemon()
        await h2.start_daemon()
        await h2.wait_ready()
        assert await sh(h2, f"docker cp {row}:/dump - | tar xO") == "core"
        assert "its volume at /data was removed" in await sh(h2, f"docker cp {row}:/data/db -")

        await s.create("web", *there, command=("sh", "-c", "echo photo > /upload; sleep 1000"))
        await s.wait_running("web", 1)
        await eventually(partial(sh, h1, "docker diff web.1"), until=lambda said: "upload" in said)
        await h1.run("swarmlet", "service", "update", "--force", "web")
        assert await sh(h1, f"docker cp {await earlier_row('web')}:/upload - | tar xO") == "photo"

        # A copy breaks off if its files go meanwhile: it must not pass for whole.
        many = "for n in $(seq 20); do head -c 1000000 /dev/zero > /tmp/$n; done; exit 1"
        await s.create("many", *there, "--restart-delay=1h", command=("sh", "-c", many))
        copy = f"docker cp {await earlier_row('many')}:/tmp - || echo broken off >&2"
        prune = "head -c 1 >/dev/null; swarmlet container prune -f; cat >/dev/null"
        said = await sh(h2, f"{{ {copy}; }} | {{ {prune}; }}")
        assert "Total reclaimed space: 20MB" in said
        assert "broken off" in said
        assert "only its log is kept" in await sh(h2, f"docker diff {row}")


async def test_a_volume_that_is_not_mounted_does_not_pass_for_an_empty_one():
    async with swarm(1, 0) as s:
        await s.first.run("mkdir", "/run/share")
        share = "volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/run/share"
        options = "--detach", "--restart-condition=none", f"--mount=src=share,dst=/data,{share}"
        await s.create("once", *options, command=("sh", "-c", "echo row > /data/db; exit 1"))
        find = partial(s.first.run, "docker", "ps", "-q", "-fname=once", "-fstatus=exited")
        ended = (await eventually(find, until=lambda said: said.stdout)).stdout.strip()
        copy = partial(s.first.run, "docker", "cp", f"{ended}:/data", "-", check=False)
        said = await eventually(copy, until=lambda said: "is not mounted" in said.stderr)
        advice = said.stderr.split("`")[1]
        saved = await s.first.run("sh", "-ec", f"cd /run; {advice}; tar xOf share.tar")
        assert "row" in saved.stdout


async def test_the_image_does_not_pass_for_files_that_are_gone():
    async with swarm(1, 0) as s:

        async def ended(name, code):
            command = "sh", "-c", f"echo result > /etc/passwd; exit {code}"
            await s.create(name, "--detach", "--restart-condition=none", command=command)
            find = partial(s.first.run, "docker", "ps", "-q", f"-fname={name}", "-fstatus=exited")
            return (await eventually(find, until=lambda said: said.stdout)).stdout.strip()

        good, bad = await ended("good", 0), await ended("bad", 1)
        writing = partial(s.first.run, "docker", "cp", "/etc/hosts", f"{bad}:/", check=False)
        await eventually(writing, until=lambda said: "can only be read" in said.stderr)
        await s.first.run("docker", "container", "prune", "-f")
        for words in ("cp", f"{bad}:/etc/passwd", "-"), ("export", bad), ("diff", bad):
            said = await s.first.run("docker", *words, check=False)
            assert "only its log is kept" in said.stderr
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
