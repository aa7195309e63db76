"""Feeds damaged frames to both ends of HTTP/2: `python -m tests.addons.proxy.fuzzing SEED ROUNDS`.

A client's requests go through real relays to a task's connection. Only the sockets are left out.
The library is in C, so a fault may end the process, or make it grow or spin up to its limits.
"""

from __future__ import annotations

import gc
import random
import resource
import struct
import sys
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import patch

from swarmlet.addons.proxy import http2
from swarmlet.addons.proxy.backends import Backend
from swarmlet.addons.proxy.exchange import Client, Exchange
from swarmlet.addons.proxy.loop import Receiver
from swarmlet.addons.proxy.nghttp2 import Session
from swarmlet.addons.proxy.relay import Relay
from tests.addons.proxy import frames
from tests.addons.proxy.frames import frame, head

#: Beyond what the process has at its start: bytes of address space, and CPU seconds for a round.
MEMORY_BYTES, ROUND_SECONDS = 12 << 20, 0.05
REQUESTS = (
    head(),
    head((b"cookie", b"a" * 300), (b"cookie", b"b"), method=b"HEAD"),
    head((b"content-length", b"3"), (b"expect", b"100-continue"), method=b"POST"),
    head(method=b"CONNECT", protocol=b"websocket"),
    head((b"content-type", b"application/grpc"), method=b"POST"),
    [(b"a", b"b")],
)
ANSWERS = (
    *([(b":status", status)] for status in (b"200", b"200", b"100", b"404")),
    [(b":status", b"200"), (b"content-length", b"3")],
    [(b"grpc-status", b"0")],
)


class Loop:
    def __init__(self) -> None:
        self.held: list[Any] = []
        self.timed: set[object] = set()
        self.hold, self.time = self.held.append, self.timed.add

    def release(self) -> None:
        while self.held:
            self.held.pop(0).release()


class Link:
    def __init__(self, loop: Loop, _: object = None, receiver: Any = None) -> None:
        self.loop, self.receiver = loop, receiver or Receiver()
        self.is_full = self.is_closed = self.has_eof = False

    def write(self, data: bytes = b"") -> None:
        pass

    pause = resume = write_eof = write

    def close(self) -> None:
        receiver, self.receiver, self.is_closed = self.receiver, Receiver(), True
        receiver.on_closed()

    def finish(self) -> None:
        self.is_closed = True


class Relayed(Relay):
    def ended(self) -> None:
        pass

    def again(self) -> None:
        self.refuse(503, "")

    def refuse(self, status: int, reason: str) -> None:
        self.exchange.refuse(status, reason)


def some_frame(rng: random.Random, peer: frames.Frames, id_: int, blocks: Any) -> bytes:
    end, number = rng.random() < 0.4, rng.choice([0, 1, 7, 8, 20_000, 20_000, (1 << 31) - 1])
    match rng.randrange(12):
        case 0 | 1 | 2 | 3 | 4:
            data = peer.fields(id_, rng.choice(blocks), end=end)
        case 5 | 6 | 7:
            data = frame(frames.DATA, end, id_, bytes(rng.choice([0, 3, 3, 16_000])))
        case 8 | 9:
            data = frame(rng.choice([frames.RESET, frames.WINDOW]), 0, id_, number.to_bytes(4))
        case 10:
            data = frame(frames.SETTINGS, 0, 0, struct.pack(">HI", rng.choice([1, 3, 4]), number))
        case _:
            kind, size = rng.randrange(12), rng.choice([4, 5, 8])
            data = frame(kind, rng.randrange(64), rng.choice([0, id_]), rng.randbytes(size))
            data = data if rng.random() < 0.3 else frame(frames.PING, 0, 0, bytes(8))
    if rng.random() < 0.03:
        at = rng.randrange(min(len(data), 60))
        data = data[:at] + rng.randbytes(rng.randrange(3)) + data[at + 1 :]
    return data


def play(rng: random.Random, statuses: Counter[int]) -> None:
    loop: Any = Loop()
    backend, exchanges, tunnels = Backend(loop, "task", "", 0), list[Exchange](), list[Any]()
    task = backend.adopt_multiplexed(None)  # type: ignore[arg-type]

    def handle(exchange: Exchange) -> None:
        exchanges.append(exchange)
        relay = Relayed(exchange, backend)
        if exchange.upgrade:
            tunnels.append(Link(loop))
            relay.on_switched([], tunnels[-1], b"hello")
        elif task.has_room and not task.link.is_closed:
            relay.start(exchange.target, exchange.fields, is_multiplexed=True)
        else:
            exchange.answer(503, [], bytes(rng.choice([0, 100_000])))

    link: Any = Link(loop)
    client = link.receiver = http2.ClientConnection(link, Client("", 0), handle)
    client.on_data(frames.PREFACE + frame(frames.SETTINGS, 0, 0))
    task.on_data(frame(frames.SETTINGS, 0, 0))
    peers, last = {client: frames.Frames(), task: frames.Frames()}, -1
    for _ in range(40):
        one: Any = rng.choice([client, client, task]) if task.streams else client
        if one is client and (not client.streams or rng.random() < 0.3):
            last += 2
            data = peers[one].fields(last, rng.choice(REQUESTS), end=rng.random() < 0.4)
        else:
            blocks = REQUESTS if one is client else ANSWERS
            data = some_frame(rng, peers[one], rng.choice([*one.streams]), blocks)
        cut = rng.randrange(len(data) + 1)
        for piece in data[:cut], data[cut:]:
            if not one.link.is_closed:
                one.on_data(piece)
            if rng.random() < 0.8:
                loop.release()
        if rng.random() < 0.1:
            one.link.is_full = not one.link.is_full
            events = [one.on_drained, one.on_timeout, one.end, client.retire, one.link.close]
            events += [tunnel.receiver.on_eof for tunnel in tunnels]
            rng.choice(events)()
        if link.is_closed:
            break
    for end in rng.sample([link, task.link, *tunnels], 2 + len(tunnels)):
        end.close()
        loop.release()
    assert all(exchange.is_over for exchange in exchanges)
    assert not backend.users
    statuses.update(exchange.status for exchange in exchanges)


def main(seed: int, rounds: int) -> None:
    size = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (size + MEMORY_BYTES,) * 2)
    resource.setrlimit(resource.RLIMIT_CPU, (10 + int(rounds * ROUND_SECONDS),) * 2)
    statuses = Counter[int]()
    gc.freeze()
    with patch.object(http2, "Link", Link):
        for number in range(rounds):
            play(random.Random(f"{seed} {number}"), statuses)
            gc.collect()
    assert sum(isinstance(one, Session) for one in gc.get_objects()) <= 1, "the one used last"
    assert statuses.keys() >= {0, 101, 200, 502, 503}, "each kind of outcome was reached"
    print(statuses)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
