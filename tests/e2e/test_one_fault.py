"""Faults of ours, in a real daemon: the object says why and can be removed, the others run on."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.engine.box import Box, box
from tests.lab import eventually

pytestmark = pytest.mark.level5

FAILING = Path(__file__).parents[1] / "lab/failing.py"
SLEEP = ("busybox", "sleep", "100000")


async def restart_with(b: Box, *orders: str) -> None:
    """Have another daemon, in which what *orders* say fails once."""
    await b.host.stop_daemon()
    program = [sys.executable, "-P", str(FAILING), " ".join(orders)]
    await b.host.start_daemon(command=[*program, *b.host.daemon_argv()[1:]])
    await b.host.wait_ready()


async def test_one_fault_is_one_objects() -> None:
    async with box("swarmlet") as b:
        await b.swarmlet("init")
        await b.swarmlet("service", "create", "--detach", "--name", "neighbour", *SLEEP)
        await b.swarmlet("run", "-d", "--name", "by-hand", *SLEEP)
        # A container that is just being made has a process, too.
        await eventually(lambda: b.out("ps", "-q"), until=lambda text: len(text.split()) == 2)
        running = await _pids(b)

        await restart_with(b, "victim", "swarmlet.agent.worker:Worker._create", "KeyError")
        await b.swarmlet("service", "create", "--detach", "--name", "victim", *SLEEP)
        said = await eventually(
            lambda: b.out("service", "ps", "victim", "--no-trunc"),
            until=lambda text: "KeyError: 'missing'" in text,
        )
        assert "the daemon's log has the details" in said
        # Another task is made of the service, and that one finds no fault.
        await eventually(lambda: _pids(b), until=lambda pids: len(pids) == 3)
        await b.swarmlet("service", "rm", "victim")
        await eventually(lambda: _pids(b), until=lambda pids: pids == running)

        await restart_with(b, "victim", "swarmlet.engine.start:Starter.spec", "AssertionError")
        said = await b.refused("run", "-d", "--name", "victim", *SLEEP, code=125)
        assert "AssertionError" in said
        await b.swarmlet("rm", "-f", "victim", check=False)
        await b.swarmlet("run", "-d", "--name", "victim", *SLEEP)
        await b.swarmlet("rm", "-f", "victim")
        assert await _pids(b) == running
        assert b.host.daemon is not None
        assert b.host.daemon.code is None


async def _pids(b: Box) -> list[int]:
    return sorted(b.host.main_pids())
