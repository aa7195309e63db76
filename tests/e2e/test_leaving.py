"""A host leaves its swarm: its tasks have ended by then, what was run by hand goes on."""

from __future__ import annotations

import time

import pytest
import trio

from swarmlet.daemon.config import Membership
from swarmlet.engine.taskids import with_key
from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5
#: Longer than a host has ever waited that gave up.
WORK_SECONDS = 11
SLOW_END = f"""trap 'touch /data/ends; sleep {WORK_SECONDS}; echo done > /data/work; exit' TERM
touch /data/ready; while :; do sleep 0.1; done"""


async def begin(b: Box, *options: str) -> None:
    """A swarm of one with one task, which takes its time to end."""
    await b.swarmlet("init")
    mount = ("--mount", "type=volume,source=data,target=/data")
    words = ("--detach", "--name", "db", *mount, *options, "busybox", "sh", "-c", SLOW_END)
    await b.swarmlet("service", "create", *words)
    await eventually((b.host.state_dir / "volumes/data/_data/ready").exists)
    # Its program may be quicker than the daemon's note that it runs.
    await eventually(lambda: b.out("ps", "-q", "--filter", "name=db"))


async def test_who_leaves_gives_each_task_its_time() -> None:
    async with box("swarmlet") as b:
        await b.docker("run", "-d", "--name", "by-hand", "busybox", "sleep", "100000")
        await begin(b, "--stop-grace-period", "60s")
        refused = await b.refused("leave")
        assert "--force" in refused
        assert "Waiting" not in refused
        assert (await b.host.api("POST", "/swarm/leave")).status == 503  # as Docker's
        async with trio.open_nursery() as nursery:
            # A second request hears of the same end.
            nursery.start_soon(b.swarmlet, "leave", "--force")
            await eventually((b.host.state_dir / "volumes/data/_data/ends").exists)
            done = await b.swarmlet("leave", "--force")
        assert done.stderr == "Waiting for 1 container to end, 60 s at most.\n"
        assert (b.host.state_dir / "volumes/data/_data/work").read_text() == "done\n"
        assert await b.names("-a") == ["by-hand"]
        assert len(b.host.main_pids()) == 1


async def test_what_a_swarm_has_left_over_can_be_removed() -> None:
    async with box() as b:
        await begin(b)
        before = await b.out("ps", "-q", "--no-trunc")
        assert "stop it first" in await b.refused("rm", before)
        await b.docker("kill", before)
        await eventually(
            lambda: b.out("ps", "-q", "--no-trunc"), until=lambda now: now not in ("", before)
        )
        running, ended = (
            await b.out("ps", "-q", "--no-trunc"),
            await b.out("ps", "-qf", "exited=137"),
        )
        assert await b.out("inspect", "-f", "{{.Id}}", ended) == with_key(before)
        past = "events", "--since", "5m", "--until", str(time.time())
        assert " die " in await b.out(*past, "-f", f"container={ended}")
        ours = "swarmlet", "ps", "-aqf", f"id={ended}"
        assert (await b.host.run(*ours)).stdout.split() == [ended]
        assert (await b.host.run(*ours, "--no-trunc")).stdout.split() == [before]
        await b.docker("rm", ended)
        assert await b.out("ps", "-aq", "--no-trunc") == running
        await b.host.stop_daemon(9)
        Membership.forget(b.host.state_dir)
        await b.host.start_daemon()
        await b.host.wait_ready()
        (name,) = await b.names()
        await b.docker("image", "prune", "-af")
        assert "busybox" in await b.out("image", "ls")
        assert "stop it first" in await b.refused("rm", name)
        await b.docker("rm", "-f", name)
        assert await b.names("-a") == []
        assert b.host.main_pids() == []
