"""Logs that are sent to a server besides."""

from __future__ import annotations

import json
import os
import re
import socket
import ssl
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgpack
import pytest

from swarmlet.runtime import logstream
from swarmlet.runtime.logfile import JsonFileLog
from swarmlet.runtime.pump import Poller
from swarmlet.runtime.remotelog import RemoteLog
from tests.images.registries import make_certificate

SECOND = 1_000_000_000


@pytest.mark.parametrize(
    ("form", "head"),
    [
        ("unix", rb"<27>Jan  1 \d\d:\d\d:01 web\[\d+\]: "),
        ("rfc3164", rb"<27>Jan  1 \d\d:\d\d:01 box web\[\d+\]: "),
        ("rfc5424", rb"<27>1 1970-01-01T00:00:01Z box web \d+ web - "),
        ("rfc5424micro", rb"<27>1 1970-01-01T00:00:01\.000000Z box web \d+ web - "),
    ],
)
def test_syslog_gets_each_line(tmp_path: Path, form: str, head: bytes) -> None:
    path = str(tmp_path / "syslog")
    file = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind(path)
        log = RemoteLog(file, path, form, facility=3, host="box", tag="web", fields={})
        log.append("stderr", [b"two\nlines\n"], SECOND)
        heard = [server.recv(1000) for _ in range(2)]
    for datagram, line in zip(heard, (b"two", b"lines"), strict=True):
        assert re.fullmatch(head + line, datagram), datagram
    log.append("stdout", [b"nobody hears\n"], SECOND)
    assert log.dropped == 1
    log.close()
    assert (tmp_path / "log").read_text().count("\n") == 3


def test_gelf_comes_in_pieces_that_networks_carry(tmp_path: Path) -> None:
    file = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        log = RemoteLog(
            file, server.getsockname(), "gelf", facility=3, host="box", tag="", fields={"a": 'b"'}
        )
        log.append("stdout", [b"short\n", b"x" * 3000], SECOND)
        short, *pieces = [server.recv(2000) for _ in range(4)]
    log.close()
    common = {"version": "1.1", "host": "box", "timestamp": 1.0, "level": 6, "_a": 'b"'}
    assert json.loads(short) == {**common, "short_message": "short"}
    assert {piece[:10] for piece in pieces} == {pieces[0][:10]}
    assert [tuple(piece[10:12]) for piece in pieces] == [(0, 3), (1, 3), (2, 3)]
    whole = json.loads(b"".join(piece[12:] for piece in pieces))
    assert whole == {**common, "short_message": "x" * 3000}


@pytest.mark.parametrize(
    ("form", "expected"),
    [
        ("fluentd", ["web", 1, {"a": "b", "source": "stdout", "log": "late"}]),
        ("fluentd-nanoseconds", ["web", SECOND, {"a": "b", "source": "stdout", "log": "late"}]),
        ("gelf", b"\0"),
        ("rfc5424", b"<30>1 1970-01-01T00:00:01Z box web %d web - late\n" % os.getpid()),
    ],
    ids=["fluentd", "fluentd-nanoseconds", "gelf", "syslog"],  # the same in every process
)
def test_lines_wait_for_a_server_that_is_away(tmp_path: Path, form: str, expected: object) -> None:
    file = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    poller = Poller()
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(10)
        log = RemoteLog(
            file,
            server.getsockname(),
            form,
            facility=3,
            host="box",
            tag="web",
            fields={"a": "b"},
            connects=True,
            poller=poller,
        )
        log.append("stdout", [b"late\n"], SECOND)
        poller.turn(0.1)  # refused
        server.listen()
        log.close()  # the container has ended meanwhile
        until = time.monotonic() + 10
        while poller.blocked and time.monotonic() < until:
            poller.turn(0.1)
            poller.drop_stalled()
        accepted, _ = server.accept()
        with accepted, accepted.makefile("rb") as stream:
            heard = stream.read()
    if isinstance(expected, bytes):
        assert heard.endswith(expected)
    else:
        assert msgpack.unpackb(heard, ext_hook=_event_time) == expected


@pytest.mark.parametrize(
    ("form", "expected"),
    [("unix", rb"<30>.* web\[\d+\]: secret\n"), ("rfc5424", rb"(\d+) (<30>1 .* - secret)")],
)
def test_a_syslog_server_may_ask_for_tls(tmp_path: Path, form: str, expected: bytes) -> None:
    made = make_certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made.certificate, made.key)
    file = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    poller = Poller()
    heard: list[bytes] = []
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            with context.wrap_socket(server.accept()[0], server_side=True) as client:
                heard.append(client.recv(1000))

        thread = threading.Thread(target=serve)
        thread.start()
        address, tls = server.getsockname(), {"name": "127.0.0.1", "ca": str(made.certificate)}
        options: Any = {"connects": True, "poller": poller, "fields": {}, "tls": tls}
        log = RemoteLog(file, address, form, facility=3, host="box", tag="web", **options)
        log.append("stdout", [b"secret\n"], SECOND)
        while not heard:
            poller.turn(0.1)
        thread.join()
        log.close()
    found = re.fullmatch(expected, heard[0])
    assert found, heard
    assert form == "unix" or int(found[1]) == len(found[2])


def test_what_fluentd_does_not_confirm_is_sent_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logstream, "RETRY_SECONDS", 0)
    file = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    poller = Poller()
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        server.listen()
        server.settimeout(10)
        address = server.getsockname()
        options: Any = {"connects": True, "confirms": True, "poller": poller, "fields": {}}
        log = RemoteLog(file, address, "fluentd", facility=3, host="box", tag="web", **options)

        def heard(client: socket.socket, count: int) -> list[Any]:
            unpacker = msgpack.Unpacker()
            found: list[Any] = []
            client.settimeout(0.01)
            while len(found) < count:
                poller.turn(0.1)
                poller.drop_stalled()
                with suppress(TimeoutError):
                    unpacker.feed(client.recv(1000))
                found += unpacker
            return [(event[2]["log"], event[3]["chunk"]) for event in found]

        log.append("stdout", [b"one\ntwo\n"], SECOND)
        poller.turn(0.1)
        with server.accept()[0] as client:
            (_, first), (two, _) = heard(client, 2)
            client.sendall(msgpack.packb({"ack": first}))
            poller.turn(0.1)
        log.close()
        poller.turn(0.1)  # the connection has ended
        poller.drop_stalled()
        with server.accept()[0] as client:
            ((again, second),) = heard(client, 1)
            assert (two, again) == ("two", "two")
            client.sendall(msgpack.packb({"ack": second}))
            poller.turn(0.1)
            poller.drop_stalled()
            assert not poller.blocked


def _event_time(code: int, data: bytes) -> int:
    """Fluentd's EventTime, in nanoseconds."""
    assert code == 0
    return int.from_bytes(data[:4]) * SECOND + int.from_bytes(data[4:])
