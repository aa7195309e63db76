"""Many tasks given to one host at once. Level 5.

A usual run shows with a few what hundreds do: its daemon has as many files open as if they ran.
SWARMLET_LONG starts 400 tasks.
"""

from __future__ import annotations

import sys
import time
from functools import partial

import pytest

from tests.e2e.cluster import Swarm, swarm
from tests.lab import Host, Lab, eventually
from tests.seeds import IS_LONG

pytestmark = pytest.mark.level5

TASKS, SECONDS = (400, 300.0) if IS_LONG else (12, 60.0)

#: Becomes the daemon, which inherits what it has opened.
WITH_FILES = """
import os, resource, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (8192, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
for _ in range(1100):
    os.set_inheritable(os.open("/dev/null", os.O_RDONLY), True)
os.execvp(sys.argv[1], sys.argv[1:])
"""


async def test_one_host_takes_all_tasks_at_once() -> None:
    async with Lab(1) as lab:
        (host,) = lab.hosts
        argv = host.daemon_argv()
        more = [] if IS_LONG else [sys.executable, "-c", WITH_FILES]
        await host.start_daemon(command=[*more, *argv])
        await host.wait_ready()
        s = Swarm(lab)
        await s.load_busybox()
        await host.run("swarmlet", "init")
        await s.create("many", "--detach", f"--replicas={TASKS}", command=["sleep", "100000"])
        await s.wait_running("many", TASKS, within=SECONDS)
        tasks = await s.tasks("many")
        assert len(tasks) == TASKS, "some have failed on the way"
        assert host.daemon is not None
        assert host.daemon.code is None

        await host.reboot()  # all of them start at once again
        await host.start_daemon(command=[*more, *argv])
        await host.wait_ready()
        running = partial(host.run, "swarmlet", "ps", "--quiet")
        await eventually(running, until=lambda ps: len(ps.stdout.split()) == TASKS, within=SECONDS)
        assert host.daemon.code is None


#: More than a worker may have streams to another node, and than a stock kernel has inotifies.
CROWD = 200
#: Of the oldest process: a child of the daemon has its command line until it executes another.
INOTIFIES = "ls -l /proc/$(pgrep -of 'm swarmlet[.]daemon')/fd | grep -c inotify"


@pytest.mark.costly
async def test_a_crowd_of_tasks_on_another_node_is_heard_and_seen_whole() -> None:
    async with swarm(1, 1) as s:
        h1, h2 = s.hosts
        began, said = str(time.time()), ("sh", "-c", "echo hello; exec sleep 100000")
        options = ("--replicas", str(CROWD), "--constraint", "node.role==worker")
        await s.create("many", "--detach", *options, command=said)
        await s.wait_running("many", CROWD, within=300)

        async def shell(host: Host, script: str) -> str:
            return (await host.run("sh", "-c", script, within=120)).stdout.strip()

        async def lines(host: Host, file: str, word: str) -> int:
            return int(await shell(host, f"grep -c {word} /run/{file} || true"))

        await shell(h1, "docker service logs -f many > /run/followed 2>&1 < /dev/null &")
        await eventually(lambda: lines(h1, "followed", "hello"), until=CROWD.__eq__, within=120)
        assert await shell(h2, INOTIFIES) == "1"
        assert await shell(h1, "swarmlet exec many.1 echo still") == "still"
        assert await shell(h1, "swarmlet service logs --raw many 2>&1 | uniq") == "hello"
        stats = "docker stats --no-stream --format '{{.PIDs}}' | uniq -c"
        assert await shell(h2, stats) == f"{CROWD} 1"

        await shell(h2, f"docker events --since {began} > /run/events 2>&1 < /dev/null &")
        await eventually(lambda: lines(h2, "events", "start"))
        await h1.run("swarmlet", "service", "rm", "many", within=150)
        await eventually(lambda: lines(h2, "events", "destroy"), until=CROWD.__eq__, within=120)
        assert await lines(h2, "events", "container.die") == CROWD
