"""A daemon's restart is nobody's business: not that of clients, of tasks, or of names."""

from __future__ import annotations

import signal
from functools import partial

import pytest
import trio

from tests.e2e.cluster import swarm
from tests.e2e.traffic import WATCHED_SECONDS, traffic
from tests.lab import Completed, Host, eventually

pytestmark = pytest.mark.level5

KILLS = [signal.SIGKILL] * 3
#: systemd starts a daemon again after this time.
RESTART_SECONDS = 2.0


@pytest.mark.costly
async def test_a_restart_of_each_daemon_moves_no_task_and_loses_no_request() -> None:
    async with swarm(3, 0) as s, traffic(s):
        follow = ("sh", "-c", "swarmlet service logs -f --raw writer > $HOME/followed")
        follower = await s.first.popen(*follow)
        read = partial(s.first.run, "sh", "-c", "cat $HOME/followed")
        await eventually(read, until=lambda followed: followed.stdout)
        for host, number in zip([*s.hosts, s.first], [*KILLS, signal.SIGTERM], strict=True):
            await _restart(host, number)
            await trio.sleep(WATCHED_SECONDS)
        log = (await s.first.run("swarmlet", "service", "logs", "--raw", "writer")).stdout
        await eventually(read, until=partial(_begins_with, log))
        await follower.kill()


def _begins_with(log: str, followed: Completed) -> bool:
    return followed.stdout.startswith(log)


async def _restart(host: Host, number: int) -> None:
    await host.stop_daemon(number)
    if number == signal.SIGKILL:  # systemctl restart does not wait
        await trio.sleep(RESTART_SECONDS)
    await host.start_daemon()
    await host.wait_ready()
