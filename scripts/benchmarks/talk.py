"""Programs that talk to each other by TCP, whichever network is between them.

    python -m scripts.benchmarks.talk serve PORT             answers at PORT, takes in at PORT + 1
    python -m scripts.benchmarks.talk send SECONDS TARGET…
    python -m scripts.benchmarks.talk ask SECONDS CLIENTS kept|new TARGET…
    python -m scripts.benchmarks.talk look-up NAME SECONDS TARGET…   asks their resolvers
    python -m scripts.benchmarks.talk await NAME PORT        until the name leads to a server

A target is NAMESPACE=ADDRESS[,ADDRESS…]=PORT: the client's network, and where it connects to, to
each address in turn. Each target gets SECONDS in short turns, and the median of those counts.

All but `serve` print JSON. Each is one thread, and client and server have a processor each: where
the kernel puts them would else decide more than the network does.
"""

from __future__ import annotations

import itertools
import json
import os
import selectors
import socket
import struct
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from dnslib import DNSRecord

from overlay import netns

PIECE_BYTES = 1 << 20
REQUEST = b"?" * 64
TIMEOUT = 20.0
RESOLVER = "127.0.0.11", 53
#: Seconds between two tries for a name that is awaited.
TRY_EVERY = 0.01
#: Seconds of a target's turn.
ASKING_TURN, SENDING_TURN = 0.05, 0.1
#: How many bytes came.
_RECEIPT = struct.Struct("!Q")
#: A connection that ends at once: its port is free for the next one, and nobody waits.
_NO_LINGER = struct.pack("ii", 1, 0)


class Target(NamedTuple):
    network: Path
    addresses: tuple[str, ...]
    port: int

    def __str__(self) -> str:
        return f"{self.network}={','.join(self.addresses)}={self.port}"


def _target(word: str) -> Target:
    network, addresses, port = word.rsplit("=", 2)
    return Target(Path(network), tuple(addresses.split(",")), int(port))


def serve(port: int) -> None:
    """Answer requests at *port*, one after the other; take in all that is sent to the next one."""
    with selectors.DefaultSelector() as selector:
        for number, is_sink in ((port, False), (port + 1, True)):
            listener = socket.create_server(("", number), backlog=1024)
            selector.register(listener, selectors.EVENT_READ, is_sink)
        while True:
            for key, _ in selector.select():
                sock = key.fileobj
                assert isinstance(sock, socket.socket)
                if key.data is True:
                    _take_in(sock.accept()[0])
                elif key.data is False:
                    selector.register(sock.accept()[0], selectors.EVENT_READ)
                elif not _answer(sock):
                    selector.unregister(sock)
                    sock.close()


def _answer(sock: socket.socket) -> bool:
    try:
        request = sock.recv(len(REQUEST))
        return bool(request) and sock.send(request) > 0
    except OSError:
        return False


def _take_in(sock: socket.socket) -> None:
    with sock:
        sock.settimeout(TIMEOUT)
        buffer, count = bytearray(PIECE_BYTES), 0
        while more := sock.recv_into(buffer):
            count += more
        sock.sendall(_RECEIPT.pack(count))


def in_turns[T](targets: list[Target], turns: int, turn: Callable[[Target], T]) -> list[list[T]]:
    """Take *turns* at each target, one after the other, so that all meet the machine's moods."""
    found: list[list[T]] = [[] for _ in targets]
    for _ in range(turns):
        for target, results in zip(targets, found, strict=True):
            netns.enter(target.network)
            results.append(turn(target))
    return found


def send(targets: list[Target], seconds: float) -> list[dict[str, float]]:
    return [
        {"bytes": median(rates)}
        for rates in in_turns(targets, round(seconds / SENDING_TURN), _send_a_turn)
    ]


def _send_a_turn(target: Target) -> float:
    """Return how many bytes arrived in a second."""
    piece = bytes(PIECE_BYTES)
    with socket.create_connection((target.addresses[0], target.port + 1), TIMEOUT) as sock:
        began = time.monotonic()
        while time.monotonic() - began < SENDING_TURN:
            sock.sendall(piece)
        sock.shutdown(socket.SHUT_WR)
        (count,) = _RECEIPT.unpack(sock.recv(_RECEIPT.size, socket.MSG_WAITALL))
        return int(count) / (time.monotonic() - began)


def ask(targets: list[Target], seconds: float, clients: int, kept: bool) -> list[dict[str, float]]:
    """Have *clients* ask in a closed loop, each by one connection or by a new one each time."""
    turn = partial(_ask_a_turn, clients=clients, kept=kept)
    return _medians(in_turns(targets, round(seconds / ASKING_TURN), turn))


def _medians(found: list[list[dict[str, float]]]) -> list[dict[str, float]]:
    return [
        {figure: median(one[figure] for one in turns) for figure in turns[0]} for turns in found
    ]


def _ask_a_turn(target: Target, *, clients: int, kept: bool) -> dict[str, float]:
    waits: list[float] = []
    addresses = itertools.cycle(target.addresses)
    with selectors.DefaultSelector() as selector:

        def begin() -> None:
            sock = socket.socket()
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            sock.setblocking(False)
            since = time.monotonic()
            sock.connect_ex((next(addresses), target.port))
            selector.register(sock, selectors.EVENT_WRITE, since)

        began = time.monotonic()
        for _ in range(clients):
            begin()
        while selector.get_map():
            found = selector.select(TIMEOUT)
            if not found:
                raise TimeoutError(f"{target} does not answer")
            for key, event in found:
                sock, now = key.fileobj, time.monotonic()
                assert isinstance(sock, socket.socket)
                if event & selectors.EVENT_WRITE:
                    sock.sendall(REQUEST)
                    selector.modify(sock, selectors.EVENT_READ, now if kept else key.data)
                    continue
                if not sock.recv(len(REQUEST)):
                    raise ConnectionError(f"{target} has closed a connection")
                waits.append(now - key.data)
                goes_on = now - began < ASKING_TURN
                if kept and goes_on:
                    sock.sendall(REQUEST)
                    selector.modify(sock, selectors.EVENT_READ, now)
                    continue
                selector.unregister(sock)
                sock.close()
                if goes_on:
                    begin()
    return _summary(waits, time.monotonic() - began)


def _summary(waits: list[float], seconds: float) -> dict[str, float]:
    return {"requests": len(waits) / seconds, "p99": sorted(waits)[len(waits) * 99 // 100]}


def look_up(name: str, targets: list[Target], seconds: float) -> list[dict[str, float]]:
    """Ask for *name*, one question after the other."""
    return _medians(
        in_turns(targets, round(seconds / ASKING_TURN), lambda _: _look_up_a_turn(name))
    )


def _look_up_a_turn(name: str) -> dict[str, float]:
    waits: list[float] = []
    question = DNSRecord.question(name).pack()
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(TIMEOUT)
        ends = time.monotonic() + ASKING_TURN
        while (began := time.monotonic()) < ends:
            sock.sendto(question, RESOLVER)
            answer = sock.recv(512)
            waits.append(time.monotonic() - began)
    if not DNSRecord.parse(answer).rr:
        raise LookupError(f"{name} is not known")
    return _summary(waits, ASKING_TURN)


def await_name(name: str, port: int) -> dict[str, float]:
    """Return the time of day at which *name* first leads to a server at *port*."""
    question = DNSRecord.question(name).pack()
    print("trying", file=sys.stderr, flush=True)
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(TRY_EVERY)
        ends = time.monotonic() + 3 * TIMEOUT
        while time.monotonic() < ends:
            with suppress(OSError):
                sock.sendto(question, RESOLVER)
                for record in DNSRecord.parse(sock.recv(512)).rr:
                    socket.create_connection((str(record.rdata), port), 2 * TRY_EVERY).close()
                    return {"at": time.time()}
            time.sleep(TRY_EVERY)
    raise TimeoutError(f"{name}:{port} does not answer")


def main() -> None:
    processors = os.sched_getaffinity(0)
    match sys.argv[1:]:
        case ["serve", port]:
            os.sched_setaffinity(0, {max(processors)})
            serve(int(port))
        case ["send", seconds, *targets]:
            os.sched_setaffinity(0, {min(processors)})
            print(json.dumps(send(list(map(_target, targets)), float(seconds))))
        case ["ask", seconds, clients, kept, *targets]:
            os.sched_setaffinity(0, {min(processors)})
            found = ask(list(map(_target, targets)), float(seconds), int(clients), kept == "kept")
            print(json.dumps(found))
        case ["look-up", name, seconds, *targets]:
            print(json.dumps(look_up(name, list(map(_target, targets)), float(seconds))))
        case ["await", name, port]:
            print(json.dumps(await_name(name, int(port))))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
