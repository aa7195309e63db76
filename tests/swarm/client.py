"""A client on the lab's LAN that counts every request to a published port."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import trio

from tests.lab import Door, Host

ANSWER_WITHIN: Final = 5.0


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

    door: Door
    hosts: Sequence[Host | Place]
    port: int
    every: float = 0.05  # seconds between two requests
    answered: int = 0
    failures: list[Failure] = field(default_factory=list)

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                for host in self.hosts:
                    nursery.start_soon(self._ask, host)
                    await trio.sleep(self.every)

    async def _ask(self, host: Host | Place) -> None:
        began = time.monotonic()
        reason = f"no answer within {ANSWER_WITHIN:g} s"
        with trio.move_on_after(ANSWER_WITHIN):
            try:
                async with await self.door.connect(host.address, self.port) as stream:
                    await stream.send_all(b"GET / HTTP/1.0\r\n\r\n")
                    answer = b"".join([part async for part in stream])
                if b" 200 " in answer.partition(b"\r\n")[0]:
                    self.answered += 1
                    return
                reason = f"it answered {answer[:80]!r}"
            except (OSError, trio.BrokenResourceError) as exc:
                reason = f"{exc!r} {exc.__cause__ or ''}".strip()
        self.failures.append(Failure(host, host.name, began, time.monotonic(), reason))
