"""A start is answered, in whatever order the zygote hears of the child."""

from __future__ import annotations

import ctypes
import os
from contextlib import ExitStack

import pytest
import trio

from swarmlet.runtime.syscalls import pidfd_open
from tests.runtime.lab import Lab

pytestmark = pytest.mark.level4

PIDFD_GETFD = 438  # on every architecture


async def test_a_start_returns_while_another_process_has_the_childs_channel(lab: Lab) -> None:
    """As the helper has that enters a user namespace, if a busy host lets it end late."""
    async with lab.supervisor() as supervisor:
        await supervisor.create("c", lab.spec("true"))
        pid = supervisor.containers["c"].pid
        with ExitStack() as held:
            pidfd = pidfd_open(pid)
            held.callback(os.close, pidfd)
            for name in os.listdir(f"/proc/{pid}/fd"):
                if os.readlink(f"/proc/{pid}/fd/{name}").startswith("socket:"):
                    held.callback(
                        os.close, ctypes.CDLL(None).syscall(PIDFD_GETFD, pidfd, int(name), 0)
                    )
            with trio.fail_after(30):
                await supervisor.start("c")
        assert (await supervisor.wait("c")).code == 0
        assert supervisor.containers["c"].started_at
        await supervisor.remove("c")
