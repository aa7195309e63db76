"""Servers that listen by IPv6: when they are ready, and that their connections are waited for."""

from __future__ import annotations

import math
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from overlay.netns import run_in_netns
from swarmlet.agent import readiness
from swarmlet.agent.readyports import TIMEOUT, TIMEOUT_WITH_IPV6, ReadyPorts
from swarmlet.agent.task import LocalTask
from swarmlet.model import TaskId
from tests.agent.test_readiness import Aging
from tests.doubles import do_without_threads

pytestmark = pytest.mark.level4

ADDRESS = "fd00::2"
#: Later than a task is waited for that listens on some of its ports.
OPENS_AT = 10.0


class Container(Aging):
    def __init__(self, pid: int, stack: ExitStack) -> None:
        self.pid, self._stack = pid, stack

    def give_ipv6(self) -> None:
        # The kernel adds its route later, from a work queue.
        routed = f"ip -6 route show table local | grep -q {ADDRESS}"
        add = f"ip address add {ADDRESS} dev lo nodad; until {routed}; do sleep 0.01; done"
        words = "nsenter", "--net", f"--target={self.pid}", "sh", "-ec", add
        subprocess.run(words, check=True, timeout=60)

    def open(self, make: Callable[[], socket.socket]) -> socket.socket:
        return self._stack.enter_context(run_in_netns(Path(f"/proc/{self.pid}/ns/net"), make))

    def listen(self, at: str, *, both: bool = False) -> socket.socket:
        family = socket.AF_INET6 if ":" in at else socket.AF_INET
        return self.open(
            partial(socket.create_server, (at, 80), family=family, dualstack_ipv6=both)
        )


@pytest.fixture
def container(monkeypatch: pytest.MonkeyPatch) -> Iterator[Container]:
    do_without_threads(monkeypatch)
    script = "sysctl -qw net.ipv6.conf.lo.disable_ipv6=0; ip link set lo up; echo; exec cat"
    words, pipe = ("unshare", "--net", "sh", "-ec", script), subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe) as process, ExitStack() as stack:
        assert process.stdout
        process.stdout.readline()
        yield Container(process.pid, stack)


@pytest.mark.parametrize(
    ("has_ipv6", "at", "ipv4_after", "ready_at", "ending"),
    [
        (
            True,
            "::",
            math.inf,
            OPENS_AT + TIMEOUT_WITH_IPV6,
            "nothing listens over IPv4 on port 80",
        ),
        (True, "::", 1, OPENS_AT + 1, "started"),
        (True, "::1", math.inf, TIMEOUT, "only on loopback: make it listen on 0.0.0.0"),
        (False, "::", math.inf, TIMEOUT, "nothing listens on port 80"),
    ],
)
async def test_a_port_of_ipv6_counts_when_none_of_ipv4_follows(
    container: Container,
    has_ipv6: bool,
    at: str,
    ipv4_after: float,
    ready_at: float,
    ending: str,
    autojump_clock: MockClock,
) -> None:
    async def serve() -> None:
        await trio.sleep(OPENS_AT)
        container.listen(at)
        await trio.sleep(ipv4_after)
        container.listen("0.0.0.0")

    if has_ipv6:
        container.give_ipv6()
    entry, said = LocalTask(TaskId("web1"), None), list[str]()
    entry.awaits = ReadyPorts(published=frozenset({80}))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        await readiness._wait_open(entry, cast("Any", container), lambda _, text: said.append(text))
        nursery.cancel_scope.cancel()
    assert ready_at <= trio.current_time() <= ready_at + 2 * readiness.LOOK_LAST
    assert said[0].endswith(ending)


@pytest.mark.parametrize("both", [False, True])
async def test_connections_of_ipv6_are_drained(
    container: Container, both: bool, autojump_clock: MockClock
) -> None:
    container.give_ipv6()
    server = container.listen("::", both=both)
    client = container.open(partial(socket.create_connection, (ADDRESS, 80)))
    with client, server.accept()[0], trio.move_on_after(5) as waiting:
        await readiness.wait_unused(cast("Any", container))
    assert waiting.cancelled_caught
    with trio.fail_after(600):
        await readiness.wait_unused(cast("Any", container))
