"""From the first release to this one, a host after the other, and nobody notices."""

from __future__ import annotations

import os
import time
from functools import partial
from pathlib import Path

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.e2e.traffic import WATCHED_SECONDS, Excuses, traffic
from tests.lab import Host, eventually
from tests.lab.release import ROOT, install, write_command

pytestmark = pytest.mark.level5

#: Added to its files, so that its first leader stays: on a busy machine a daemon or a disk stands
#: still for the second or two after which it would elect another one.
PATIENT = {
    "raft/config.py": "LAN = Config(heartbeat_ticks=3, snapshot_ticks_max=200, election_ticks=200)",
    "raft/driver.py": "DISK_STALL = 60.0",
}


#: The distribution's, so the upgrade also moves each host to another Python.
OLD_PYTHON = ROOT / "build/release/bin/python"


@pytest.mark.skipif(not OLD_PYTHON.exists(), reason="scripts/test makes build/release")
async def test_an_upgrade_moves_no_task_and_loses_no_request(first_release: Path) -> None:
    """The release's own faults are excused, on each host until it is upgraded.

    It refuses, for a moment, what runs on a host whose daemon is away, and closes its resolver's
    sockets when it stops. As a leader that begins while another one restarts it would replace
    that one's tasks, so the leader is upgraded last.
    """
    for name, line in PATIENT.items():
        (first_release / name).write_text(f"{(first_release / name).read_text()}{line}\n")
    async with (
        swarm(3, 0, prepare=partial(_install_release, first_release), init=()) as s,
        traffic(s) as excuses,
    ):
        await s.first.run("swarmlet", "run", "-di", "--name", "shell", "busybox", "sh")
        for host in reversed(s.hosts):
            await _upgrade(host, excuses)
            await trio.sleep(WATCHED_SECONDS)
            if host is s.hosts[-1]:
                await _is_told_to_upgrade_the_leader(host)
        # Its input was open all the time, though the zygote that held it was replaced.
        typed = await s.first.run("swarmlet", "attach", "shell", stdin="exit 7\n", check=False)
        assert typed.code == 7


def _install_release(release: Path, host: Host) -> None:
    install(host, release)
    program = host.folder / "old/swarmlet"
    program.parent.mkdir()
    write_command(program, OLD_PYTHON)
    host.environment["PATH"] = f"{program.parent}:{os.environ['PATH']}"


async def _is_told_to_upgrade_the_leader(host: Host) -> None:
    """The first release describes an overlay, and gives no container an address on it."""
    await host.run("swarmlet", "network", "create", "-d", "overlay", "--attachable", "open")
    image = (await host.run("swarmlet", "image", "ls", "--all", "--quiet")).stdout.split()[0]
    refused = await host.run(
        "swarmlet", "run", "--rm", "--network=open", image, "true", check=False
    )
    assert "upgrade it first" in refused.stderr


async def _upgrade(host: Host, excuses: Excuses) -> None:
    await trio.to_thread.run_sync(install, host)
    del host.environment["PATH"]
    await host.stop_daemon()
    excuses.ports[host.name] = time.time()
    await host.start_daemon()
    await host.wait_ready()
    asked = ("swarmlet", "exec", f"asker.{host.name}", "nslookup", "only")
    await eventually(lambda: host.run(*asked))
    excuses.names[host.name] = time.time()
    # The first release leads while it has a majority, and has the logs of the nodes of both.
    logs = ("swarmlet", "service", "logs", "--tail", "1", "asker")
    await eventually(
        lambda: host.run(*logs), until=lambda said: said.stdout.count("@h") == 3 and not said.stderr
    )
