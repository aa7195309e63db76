"""Clients that count every request to a published port or a virtual IP."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Final, NamedTuple

import trio

from overlay.netns import run_in_netns
from tests.lab import Dialer, Host

ANSWER_WITHIN: Final = 5.0
REQUEST: Final = b"GET / HTTP/1.0\r\n\r\n"


class Place(NamedTuple):
    """Where to ask, if it is no host."""

    name: str
    address: str


@dataclass(frozen=True)
class Failure:
    """A request that was not answered."""

    host: Host | Place = field(repr=False)
    name: str
    began: float
    at: float
    reason: str


@dataclass
class Client:
    """Asks a published port through every host in turn, and counts."""

    dialer: Dialer
    hosts: Sequence[Host | Place]
    port: int
    every: float = 0.05  # seconds between two requests
    answered: int = 0
    failures: list[Failure] = field(default_factory=list)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                for host in self.hosts:
                    nursery.start_soon(self.ask, host)
                    await trio.sleep(self.every)

    async def ask(self, host: Host | Place) -> None:
        began = time.monotonic()
        reason = f"no answer within {ANSWER_WITHIN:g} s"
        with trio.move_on_after(ANSWER_WITHIN):
            try:
                async with await self.dialer.connect(host.address, self.port) as stream:
                    await stream.send_all(REQUEST)
                    answer = b"".join([part async for part in stream])
                if _is_good(answer):
                    self.answered += 1
                    return
                reason = f"it answered {answer[:80]!r}"
            except (OSError, trio.BrokenResourceError) as exc:
                reason = f"{exc!r} {exc.__cause__ or ''}".strip()
        self.failures.append(Failure(host, host.name, began, time.monotonic(), reason))


async def failures_of_a_round(dialer: Dialer, hosts: Sequence[Host], port: int) -> list[Failure]:
    """Ask each of *hosts* often enough to meet every task that it sends to, and wait for all."""
    client = Client(dialer, hosts, port)
    async with trio.open_nursery() as nursery:
        for host in [*hosts] * 12:
            nursery.start_soon(client.ask, host)
    return client.failures


@dataclass
class Crowd:
    """Asks like a Client from the network *namespace*, at a fifth of its cost: by plain sockets.

    Each of its threads waits for its answer, so it is not for hosts that may hang. It asks 800
    times a second at most until *enough* were answered, and 200 times from then on.

    Two crowds have fewer threads than busybox's httpd has places in its queue, which are nine. More
    would overflow that of a starved server, and come again a second later, when it may be stopping.
    """

    namespace: Path
    hosts: Sequence[Host | Place]
    port: int
    enough: int
    failures: list[Failure] = field(default_factory=list)
    _answered: list[int] = field(default_factory=lambda: [0] * 4)  # by thread

    @property
    def answered(self) -> int:
        return sum(self._answered)

    async def run(self) -> None:
        ends = threading.Event()
        async with trio.open_nursery() as nursery:
            for thread in range(len(self._answered)):
                work = partial(self._keep_asking, thread, ends)
                nursery.start_soon(trio.to_thread.run_sync, run_in_netns, self.namespace, work)
            try:
                await trio.sleep_forever()
            finally:
                ends.set()

    def _keep_asking(self, thread: int, ends: threading.Event) -> None:
        for host in cycle(self.hosts):
            began = time.monotonic()
            if reason := self._ask(host):
                self.failures.append(Failure(host, host.name, began, time.monotonic(), reason))
            else:
                self._answered[thread] += 1
            every = 0.005 if self.answered < self.enough else 0.02
            if ends.wait(began + every - time.monotonic()):
                return

    def _ask(self, host: Host | Place) -> str:
        """Return why that failed, if it did."""
        try:
            with socket.socket(socket.AF_INET6 if ":" in host.address else socket.AF_INET) as sock:
                sock.settimeout(ANSWER_WITHIN)
                sock.connect((host.address, self.port))
                sock.sendall(REQUEST)
                answer = b"".join(iter(partial(sock.recv, 4096), b""))
        except OSError as exc:
            return repr(exc)
        return "" if _is_good(answer) else f"it answered {answer[:80]!r}"


def _is_good(answer: bytes) -> bool:
    return b" 200 " in answer.partition(b"\r\n")[0]
