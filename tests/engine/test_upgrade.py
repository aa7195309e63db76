"""A release takes the place of another under containers in use, which do not notice."""

from __future__ import annotations

import sys
from typing import Any

import pytest

from tests.engine.box import Box, box
from tests.engine.terminals import terminal
from tests.lab import eventually

pytestmark = pytest.mark.level5
#: A program: the daemon of the release before, whose zygote speaks another version.
EARLIER = """
import os, runpy, sys
from swarmlet.runtime import client

ZYGOTE = "import sys; sys.path.insert(0, sys.argv[1]); from swarmlet.runtime import zygote; "
ZYGOTE += "zygote.VERSION -= 1; sys.exit(zygote.main(sys.argv[2]))"

def become(_, argv):
    sys.argv = argv[2:]
    runpy.run_module("swarmlet.daemon", run_name="__main__", alter_sys=True)
    sys.exit()

client.VERSION -= 1
client._BOOTSTRAP = ZYGOTE
os.execv = become
sys.argv = ["swarmlet", *sys.argv[1:]]
runpy.run_module("swarmlet.cli.main", run_name="__main__")
"""
COUNT = "n=0; while :; do echo $n; n=$((n+1)); sleep 0.05; done"


async def lives(b: Box) -> dict[str, tuple[Any, ...]]:
    """What would tell that a container has noticed."""
    found = {}
    for name in await b.names():
        seen = await b.inspect(name)
        state = seen["State"]
        found[name] = (state["Pid"], state["StartedAt"], seen["RestartCount"], state["Status"])
    return found


def zygotes(b: Box) -> list[int]:
    return [process.pid for process in b.host.processes() if "zygote" in process.command]


async def is_healthy(b: Box) -> bool:
    return bool((await b.inspect("count"))["State"]["Health"]["Status"] == "healthy")


async def test_containers_in_use_do_not_notice_an_upgrade() -> None:
    async with box() as b:
        host = b.host
        await host.stop_daemon()
        await host.start_daemon(command=[sys.executable, "-Pc", EARLIER, *host.daemon_argv()[1:]])
        await host.wait_ready()
        old = zygotes(b)
        always = ("--restart", "always", "busybox", "sh")
        health = ("--health-cmd", "test -e /tmp", "--health-interval", "100ms")
        await b.docker("run", "-d", "--name", "count", *health, *always, "-c", COUNT)
        await b.docker("run", "-dit", "--name", "shell", *always)
        await eventually(lambda: is_healthy(b))
        async with (
            terminal(host, b.client, "logs", "--follow", "count") as follower,
            terminal(host, b.client, "exec", "-it", "count", "sh") as entered,
            terminal(host, b.client, "attach", "shell") as attached,
        ):
            await follower.see("1")
            entered.type("echo en$((1))tered\n")
            await entered.see("en1tered")
            attached.type("echo at$((1))tached; kept=here\n")
            await attached.see("at1tached")
            before = await lives(b)

            await b.restart_daemon()
            for one in (follower, entered, attached):
                await one.end()  # and does not hang
        assert zygotes(b) != old
        assert await lives(b) == before
        async with terminal(host, b.client, "attach", "shell") as attached:
            attached.type("echo still $kept\n")
            await attached.see("still here")
        await eventually(lambda: is_healthy(b))
        await b.docker("exec", "count", "true")
        await b.docker("stop", "-t", "0", "count")
        said = (await b.out("logs", "count")).split()
        assert said == [str(number) for number in range(len(said))], "no line twice, none lost"
