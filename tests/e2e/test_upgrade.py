"""Upgrades to this release: from the last one host by host, from the first one all at once."""

from __future__ import annotations

import json
import os
import sys
from functools import partial
from pathlib import Path

import pytest
import trio

from swarmlet.cluster.state import SCHEMA
from tests.e2e.cluster import Swarm, a_few_at_once, swarm
from tests.e2e.traffic import WATCHED_SECONDS, traffic
from tests.lab import Host, eventually
from tests.lab.release import ROOT, install, write_command

pytestmark = pytest.mark.level5

#: The distribution's Python, so that the upgrade also moves each host to another one.
OLD_PYTHON = ROOT / "build/release/bin/python"
LEVEL_RAISED = f"all managers know what this release keeps level={SCHEMA}"
#: Serves the task's secret and config.
SERVE_FILES = "cat /run/secrets/token /etc/shop > /tmp/index.html; exec httpd -f -p 80 -h /tmp"


async def test_a_rolling_upgrade_moves_no_task_and_loses_no_request(last_release: Path) -> None:
    prepare = partial(_install_release, last_release, sys.executable)
    async with swarm(3, 0, prepare=prepare, init=()) as s, traffic(s):
        await s.first.run("swarmlet", "run", "-di", "--name", "shell", "busybox", "sh")
        for host in reversed(s.hosts):
            await _install_current(host)
            await host.stop_daemon()
            await _start(host)
            await _has_logs_of_all_hosts(host)
            await trio.sleep(WATCHED_SECONDS)
            if host is s.hosts[-1]:  # the new command line waits, with a leader of the old release
                await s.create("mixed", "--mode", "global", on=host)
        await _wait_level_raised(s)
        # Its input was open all the time, though the zygote that held it was replaced.
        typed = await s.first.run("swarmlet", "attach", "shell", stdin="exit 7\n", check=False)
        assert typed.code == 7


@pytest.mark.skipif(not OLD_PYTHON.exists(), reason="scripts/test makes build/release")
async def test_the_first_release_opens_after_all_daemons_were_upgraded_together(
    first_release: Path,
) -> None:
    prepare = partial(_install_release, first_release, OLD_PYTHON)
    async with swarm(2, 1, prepare=prepare, init=()) as s:
        run = partial(s.first.run, "swarmlet")
        s.image_options = ()  # the first release refuses them
        await run("network", "create", "--driver", "overlay", "shop")
        await run("secret", "create", "token", stdin="secret ")
        await run("config", "create", "shop", stdin="config")
        await run("node", "update", "--label-add", "zone=a", "h3")
        options = "--mode", "global", "--network", "shop", "--publish", "8080:80"
        files = "--secret", "token", "--config", "source=shop,target=/etc/shop"
        await s.create("web", *options, *files, command=("sh", "-c", SERVE_FILES))
        await s.wait_running("web", 3)
        before = await _stored(s)

        for host in s.hosts:
            await host.stop_daemon()
        await a_few_at_once(_install_current, s.hosts)
        await a_few_at_once(_start, s.hosts)
        await _wait_level_raised(s)
        await s.wait_nodes_ready()
        await s.wait_running("web", 3)
        assert await _stored(s) == before
        assert "too old" not in (await run("node", "ls")).stdout
        assert (await s.nodes())["h3"]["Spec"]["Labels"] == {"zone": "a"}
        await s.ask_until(s.hosts[-1], {"secret config"})

        # New tasks get the stored secret and config, too.
        at_once = "--update-parallelism", "0", "--update-monitor", "1s"
        await run("service", "update", "--force", *at_once, "web")
        assert not {task["ID"] for task in await s.running("web")} & before["tasks"]
        await s.ask_until(s.hosts[-1], {"secret config"})


def _install_release(release: Path, python: str | Path, host: Host) -> None:
    install(host, release)
    program = host.folder / "old/swarmlet"
    program.parent.mkdir()
    write_command(program, python)
    host.environment["PATH"] = f"{program.parent}:{os.environ['PATH']}"


async def _install_current(host: Host) -> None:
    await trio.to_thread.run_sync(install, host)
    del host.environment["PATH"]


async def _start(host: Host) -> None:
    await host.start_daemon()
    await host.wait_ready()


async def _has_logs_of_all_hosts(host: Host) -> None:
    logs = ("swarmlet", "service", "logs", "--tail", "1", "asker")
    await eventually(
        lambda: host.run(*logs), until=lambda said: said.stdout.count("@h") == 3 and not said.stderr
    )


async def _wait_level_raised(s: Swarm) -> None:
    await eventually(lambda: any(LEVEL_RAISED in host.last_words(1000) for host in s.hosts))


async def _stored(s: Swarm) -> dict[str, set[str]]:
    """The ids of the swarm's objects and running tasks, and its join token."""
    found = {"tasks": {task["ID"] for task in await s.running("web")}}
    for kind in ("nodes", "services", "secrets", "configs"):
        rows = json.loads((await s.first.api("GET", f"/{kind}")).body)
        found[kind] = {row["ID"] for row in rows}
    return found | {"token": {await s.token("worker")}}
