"""A task's network stays until its last answers have arrived."""

from __future__ import annotations

import socket
import subprocess
from unittest.mock import AsyncMock

import pytest
import trio

from overlay.netns import enter_new, run_in_thread
from overlay.sockets import stop_refusing
from swarmlet.agent import readiness
from swarmlet.agent.worker import DELIVERY_SECONDS
from swarmlet.model import Desired
from tests.agent.test_worker_faults import VICTIM, Host, assigned, until
from tests.doubles import do_without_threads


@pytest.mark.parametrize("arrives", [True, False])
async def test_a_lost_answer_is_waited_for_a_while(
    tmp_path, autojump_clock, monkeypatch, arrives
) -> None:
    host, connected = Host(tmp_path), [80]
    do_without_threads(monkeypatch)
    monkeypatch.setattr(host.network, "attach", AsyncMock(return_value=str(tmp_path)))
    async with host.daemon(assigned(VICTIM)) as worker:
        await until(lambda: worker.observations[VICTIM].ready)
        monkeypatch.setattr(readiness, "look_inside", look := AsyncMock(return_value=connected))
        worker.assign(assigned(VICTIM, desired=Desired.SHUTDOWN))
        await trio.sleep(DELIVERY_SECONDS / 2)
        assert worker.observations[VICTIM].exit_code is not None
        assert not worker.observations[VICTIM].state.is_terminal, "that takes its endpoints away"
        look.assert_any_await(tmp_path, stop_refusing, None)
        if arrives:
            connected.clear()
        await trio.sleep(2 * readiness.LOOK_LAST if arrives else DELIVERY_SECONDS)
        assert worker.observations[VICTIM].state.is_terminal


@pytest.mark.level4
def test_no_client_is_refused_meanwhile() -> None:
    def knock() -> None:
        enter_new()
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        stop_refusing()
        socket.create_connection(("127.0.0.1", 80), timeout=0.1)

    with pytest.raises(TimeoutError):
        run_in_thread(knock)
