"""The signals that operators send to dockerd do not end the daemon."""

from __future__ import annotations

import signal

import pytest
import trio

from tests.engine.box import box
from tests.lab import eventually

pytestmark = pytest.mark.level5


async def test_it_goes_on_after_sighup_and_logs_its_stacks_at_sigusr1():
    async with box() as scenario:
        host = scenario.host
        await host.stop_daemon()  # the tests may run under nohup
        await host.start_daemon(command=("env", "--default-signal=HUP", *host.daemon_argv()))
        await host.wait_ready()
        await scenario.docker(
            "run", "-d", "--name", "idle", "-e", "A=hush", "busybox", "sleep", "999"
        )
        assert host.daemon is not None

        async def log_after(number):
            before = len(host.log.read_text())
            host.daemon.send(number)
            return await eventually(lambda: host.log.read_text()[before:])

        await eventually(
            lambda: log_after(signal.SIGHUP), until=lambda log: "restart the daemon" in log
        )
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(scenario.docker, "wait", "idle")
            said = await eventually(
                lambda: log_after(signal.SIGUSR1),
                until=lambda log: any(
                    stack.startswith("3\n") and "wait_container" in stack
                    for stack in log.split("tasks: ")
                ),
            )
            await scenario.docker("kill", "idle")
        assert "hush" not in said
