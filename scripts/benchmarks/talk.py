"""Programs that talk to each other by TCP, whichever network is between them.

    python -m scripts.benchmarks.talk serve PORT             answers at PORT, takes in at PORT + 1
    python -m scripts.benchmarks.talk send ADDRESS PORT SECONDS
    python -m scripts.benchmarks.talk ask ADDRESS PORT SECONDS CLIENTS kept|new
    python -m scripts.benchmarks.talk look-up NAME SECONDS   asks a container's resolver
    python -m scripts.benchmarks.talk await NAME PORT        until the name leads to a server

All but `serve` print JSON. Each is one thread, so that two processors are enough for both ends.
"""

from __future__ import annotations

import json
import selectors
import socket
import struct
import sys
import time
from contextlib import suppress

from dnslib import DNSRecord

PIECE_BYTES = 1 << 20
REQUEST = b"?" * 64
PATIENCE = 20.0
RESOLVER = "127.0.0.11", 53
#: Seconds between two tries for a name that is awaited.
TRY_EVERY = 0.01
#: How many bytes came.
_RECEIPT = struct.Struct("!Q")
#: A connection that ends at once: its port is free for the next one, and nobody waits.
_NO_LINGER = struct.pack("ii", 1, 0)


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
        sock.settimeout(PATIENCE)
        buffer, count = bytearray(PIECE_BYTES), 0
        while more := sock.recv_into(buffer):
            count += more
        sock.sendall(_RECEIPT.pack(count))


def send(address: str, port: int, seconds: float) -> dict[str, float]:
    piece = bytes(PIECE_BYTES)
    with socket.create_connection((address, port + 1), timeout=PATIENCE) as sock:
        began = time.monotonic()
        while time.monotonic() - began < seconds:
            sock.sendall(piece)
        sock.shutdown(socket.SHUT_WR)
        (count,) = _RECEIPT.unpack(sock.recv(_RECEIPT.size, socket.MSG_WAITALL))
        return {"bytes": count, "seconds": time.monotonic() - began}


def ask(address: str, port: int, seconds: float, clients: int, kept: bool) -> dict[str, float]:
    """Have *clients* ask in a closed loop, each by one connection or by a new one each time."""
    waits: list[float] = []
    with selectors.DefaultSelector() as selector:

        def begin() -> None:
            sock = socket.socket()
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            sock.setblocking(False)
            sock.connect_ex((address, port))
            selector.register(sock, selectors.EVENT_WRITE, time.monotonic())

        for _ in range(clients):
            begin()
        ends = time.monotonic() + seconds
        while time.monotonic() < ends:
            found = selector.select(PATIENCE)
            if not found:
                raise TimeoutError(f"{address}:{port} does not answer")
            for key, event in found:
                sock = key.fileobj
                assert isinstance(sock, socket.socket)
                if event & selectors.EVENT_WRITE:
                    sock.sendall(REQUEST)
                    selector.modify(sock, selectors.EVENT_READ, key.data)
                    continue
                if not sock.recv(len(REQUEST)):
                    raise ConnectionError(f"{address}:{port} has closed a connection")
                waits.append(time.monotonic() - key.data)
                if kept:
                    sock.sendall(REQUEST)
                    selector.modify(sock, selectors.EVENT_READ, time.monotonic())
                else:
                    selector.unregister(sock)
                    sock.close()
                    begin()
    return _summary(waits, seconds)


def _summary(waits: list[float], seconds: float) -> dict[str, float]:
    return {"requests": len(waits) / seconds, "p99": sorted(waits)[len(waits) * 99 // 100]}


def look_up(name: str, seconds: float) -> dict[str, float]:
    """Ask for *name*, one question after the other."""
    waits: list[float] = []
    question = DNSRecord.question(name).pack()
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(PATIENCE)
        ends = time.monotonic() + seconds
        while (began := time.monotonic()) < ends:
            sock.sendto(question, RESOLVER)
            answer = sock.recv(512)
            waits.append(time.monotonic() - began)
    if not DNSRecord.parse(answer).rr:
        raise LookupError(f"{name} is not known")
    return _summary(waits, seconds)


def await_name(name: str, port: int) -> dict[str, float]:
    """Return the time of day at which *name* first leads to a server at *port*."""
    question = DNSRecord.question(name).pack()
    print("trying", file=sys.stderr, flush=True)
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(TRY_EVERY)
        ends = time.monotonic() + 3 * PATIENCE
        while time.monotonic() < ends:
            with suppress(OSError):
                sock.sendto(question, RESOLVER)
                for record in DNSRecord.parse(sock.recv(512)).rr:
                    socket.create_connection((str(record.rdata), port), 2 * TRY_EVERY).close()
                    return {"at": time.time()}
            time.sleep(TRY_EVERY)
    raise TimeoutError(f"{name}:{port} does not answer")


def main() -> None:
    match sys.argv[1:]:
        case ["serve", port]:
            serve(int(port))
        case ["send", address, port, seconds]:
            print(json.dumps(send(address, int(port), float(seconds))))
        case ["ask", address, port, seconds, clients, kept]:
            found = ask(address, int(port), float(seconds), int(clients), kept == "kept")
            print(json.dumps(found))
        case ["look-up", name, seconds]:
            print(json.dumps(look_up(name, float(seconds))))
        case ["await", name, port]:
            print(json.dumps(await_name(name, int(port))))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
