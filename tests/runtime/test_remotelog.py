"""Logs that are sent to a server besides."""

from __future__ import annotations

import errno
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
from unittest.mock import Mock

import msgpack
import pytest

from swarmlet.engine.logoptions import log_config
from swarmlet.runtime.children import Container
from swarmlet.runtime.logs import connection
from swarmlet.runtime.logs.journald import JournalLog
from swarmlet.runtime.logs.jsonfile import JsonFileLog, LineSplitter
from swarmlet.runtime.logs.options import log_request
from swarmlet.runtime.logs.pump import Poller
from swarmlet.runtime.logs.remote import RemoteLog
from swarmlet.runtime.spec import LogConfig, LogServer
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
        log = RemoteLog(
            file, path, form, facility=3, host="box", tag="web", fields={}, poller=Poller()
        )
        log.append("stderr", [b"two\n\nlines\n"], SECOND)
        heard = [server.recv(1000) for _ in range(2)]
    for datagram, line in zip(heard, (b"two", b"lines"), strict=True):
        assert re.fullmatch(head + line, datagram), datagram
    log.append("stdout", [b"nobody hears\n"], SECOND)
    log.close()
    assert (tmp_path / "log").read_text().count("\n") == 4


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
    settle(poller)
    found = re.fullmatch(expected, heard[0])
    assert found, heard
    assert form == "unix" or int(found[1]) == len(found[2])


@pytest.mark.parametrize("confirms", [False, True])
def test_a_fluentd_server_may_ask_for_tls(tmp_path: Path, confirms: bool) -> None:
    """TLS 1.3 sends tickets after the handshake: there is something to read, and yet no data."""
    made = make_certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made.certificate, made.key)
    file = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    poller = Poller()
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(10)
        address, tls = server.getsockname(), {"name": "127.0.0.1", "ca": str(made.certificate)}
        options: Any = {"connects": True, "confirms": confirms, "poller": poller, "tls": tls}
        log = RemoteLog(file, address, "fluentd", 3, "box", "web", {}, **options)
        log.append("stdout", [b"secret\n"], SECOND)
        accepted, _ = server.accept()
        accepted.setblocking(False)
        with context.wrap_socket(accepted, True, do_handshake_on_connect=False) as client:
            heard = b""
            while not heard:
                poller.turn(0.01)
                with suppress(ssl.SSLWantReadError):
                    heard = client.recv(1000)
            poller.turn(0.1)
            _, _, record, *asked = msgpack.unpackb(heard)
            if confirms:  # in one record of TLS, which is more than is read at a time
                receipt = msgpack.packb({"ack": asked[0]["chunk"]})
                client.sendall(bytes(connection.HEARD_BYTES_MAX) + receipt)
            until = time.monotonic() + 60
            while poller.blocked and time.monotonic() < until:
                poller.turn(0.1)
                poller.drop_stalled()
            assert (record["log"], bool(poller.blocked)) == ("secret", False)
            log.close()
            # A reset would throw away what is still on its way.
            assert client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0
    settle(poller)


def test_what_fluentd_does_not_confirm_is_sent_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_SECONDS", 0)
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


def settle(poller: Poller) -> None:
    while poller.blocked:
        poller.turn(0.01)
        poller.drop_stalled()


def listening(path: Path, kind: int) -> socket.socket:
    server = socket.socket(socket.AF_UNIX, kind)
    server.bind(str(path))
    if kind == socket.SOCK_STREAM:
        server.listen()
    server.settimeout(10)
    return server


def take_all(poller: Poller, server: socket.socket) -> list[bytes]:
    """Read as a server does that has a turn only now and then, until nothing waits for it."""
    heard: list[bytes] = []
    server.setblocking(False)
    until = time.monotonic() + 60
    while poller.blocked and time.monotonic() < until:
        poller.turn(0)
        poller.drop_stalled()
        with suppress(BlockingIOError):
            while piece := server.recv(1 << 16):
                heard.append(piece)
    return heard


@pytest.mark.parametrize(
    ("form", "kind", "line"),
    [
        ("journal", socket.SOCK_DGRAM, rb"MESSAGE=(\d+)\n"),
        ("unix", socket.SOCK_DGRAM, rb": (\d+)(?=<|\Z)"),
        ("unix", socket.SOCK_STREAM, rb": (\d+)\n"),
        ("gelf", socket.SOCK_STREAM, rb'"short_message":"(\d+)"'),
    ],
    ids=["journal", "syslog-datagrams", "syslog-stream", "gelf"],
)
def test_a_burst_arrives_whole(tmp_path: Path, form: str, kind: int, line: bytes) -> None:
    """Also when its messages together are far more than may wait."""
    poller, path, fields = Poller(), tmp_path / "server", {"NAME": "x" * 1000}
    numbers = [b"%d" % number for number in range(3000)]
    with listening(path, kind) as server:
        log: JournalLog | RemoteLog = JournalLog(str(path), fields, poller)
        if form != "journal":
            file = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
            log = RemoteLog(file, str(path), form, 3, "box", "web", fields, poller=poller)
        log.append("stdout", LineSplitter().feed(b"\n".join(numbers) + b"\n"), SECOND)
        log.close()
        with server.accept()[0] if kind == socket.SOCK_STREAM else server as client:
            assert re.findall(line, b"".join(take_all(poller, client))) == numbers


def test_a_server_that_keeps_pace_loses_nothing_of_more_than_may_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "WAITING_BYTES_MAX", 100)
    with listening(tmp_path / "journal", socket.SOCK_DGRAM) as server:
        log = JournalLog(str(tmp_path / "journal"), {}, Poller())
        for _ in range(50):
            log.append("stdout", [b"one\ntwo\n"], SECOND)
            assert [server.recv(100)[-4:] for _ in range(2)] == [b"one\n", b"two\n"]
        log.close()


def test_lines_that_found_no_room_are_told_of(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(connection, "WAITING_BYTES_MAX", 1000)
    monkeypatch.setattr(connection, "RETRY_SECONDS", 0)
    poller, path = Poller(), tmp_path / "journal"
    log = JournalLog(str(path), {}, poller)
    for _ in range(100):
        log.append("stdout", [b"one\ntwo\n"], SECOND)
    with listening(path, socket.SOCK_DGRAM) as server:
        *kept, note = take_all(poller, server)
        assert note == b"PRIORITY=3\nMESSAGE=" + connection.LEFT_OUT % (200 - len(kept))
        log.append("stdout", [b"next\n"], SECOND)
        assert take_all(poller, server) == [b"PRIORITY=6\nMESSAGE=next\n"]
    log.close()
    assert capfd.readouterr().err.splitlines() == [
        f"the log's server {path} cannot be reached",
        f"lines were lost that the log's server {path} did not take",
    ]


def test_more_lines_wait_if_a_container_asks_and_the_host_has_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "ALL_BYTES_MAX", 5 << 20)
    poller, path = Poller(), tmp_path / "server"
    options = {"syslog-address": f"unix://{path}", "mode": "non-blocking", "max-buffer-size": "4m"}
    for name, size, dropped in ("first", 3 << 20, 0), ("second", 3 << 20, 1), ("small", 10, 0):
        container = ended_run(poller, name, log_config("syslog", options), path, b"x" * size)
        assert isinstance(container.log, RemoteLog)
        assert container.log.dropped == dropped
        container.close(poller)


def test_each_address_of_a_server_gets_some_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmlet.runtime.logs.connection.ServerName.look_up", Mock())
    stream = connection.LogStream(Poller(), ("", 514), Mock(), name="sink.invalid")
    assert stream._name is not None
    tried = []

    def hang(_: int) -> None:
        tried.append((now, stream._address[0]))
        stream._socket = Mock()

    monkeypatch.setattr(stream, "_connect", hang)
    for now in range(12):
        stream.tend(now)
        stream._name.addresses = ["first", "second"]
    assert tried == [(1, "first"), (6, "second"), (11, "first")]


def test_lines_wait_while_no_descriptor_is_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "RETRY_SECONDS", 0)
    poller, path = Poller(), tmp_path / "journal"
    with listening(path, socket.SOCK_DGRAM) as server:
        log = JournalLog(str(path), {}, poller)
        with monkeypatch.context() as patch:
            patch.setattr(socket, "socket", Mock(side_effect=OSError(errno.EMFILE, "too many")))
            log.append("stdout", [b"one\n"], SECOND)
        assert take_all(poller, server) == [b"PRIORITY=6\nMESSAGE=one\n"]
        log.close()


def test_a_datagram_that_is_too_long_holds_up_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    poller, path = Poller(), tmp_path / "journal"
    with listening(path, socket.SOCK_DGRAM) as server:
        size = server.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
        monkeypatch.setattr(connection, "WAITING_BYTES_MAX", 2 * size)
        log = JournalLog(str(path), {}, poller)
        log.append("stdout", [b"x" * size, b"next\n"], SECOND)
        log.close()
        assert take_all(poller, server) == [b"PRIORITY=6\nMESSAGE=next\n"]


def ended_run(poller: Poller, id_: str, log: LogConfig, server: Path, line: bytes) -> Container:
    request = log_request(id_, log, str(server.with_name(id_)), str(server))
    container = Container(id_)
    container.open_streams(poller, {"folder": "", "terminal": True, "log": request})
    assert container.log is not None
    container.log.append("stdout", [line], SECOND)
    container.finish(0, 0)
    return container


@pytest.mark.parametrize("driver", ["journald", "syslog"])
def test_lines_wait_beyond_a_restart_but_not_a_removal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, driver: str
) -> None:
    monkeypatch.setattr(connection, "RETRY_SECONDS", 0)
    monkeypatch.setattr(connection, "LINGER_SECONDS", -1)
    poller, path = Poller(), tmp_path / "server"
    log = LogConfig(driver="journald")
    if driver == "syslog":
        log = LogConfig(server=LogServer(address=str(path), form="unix"))
    for id_, line in (("gone", b"run0\n"), ("web", b"run1\n"), ("web", b"run2\n")):
        ended_run(poller, id_, log, path, line).close(poller)
    last = ended_run(poller, "web", log, path, b"run3\n")
    with listening(path, socket.SOCK_DGRAM) as server:
        assert re.findall(rb"run(\d)", b"".join(take_all(poller, server))) == [b"1", b"2", b"3"]
    last.close(poller)


def test_a_container_that_has_ended_keeps_no_connection(tmp_path: Path) -> None:
    poller, path = Poller(), tmp_path / "server"
    log = LogConfig(server=LogServer(address=str(path), form="unix"))
    with listening(path, socket.SOCK_STREAM) as server:
        container = ended_run(poller, "web", log, path, b"last\n")
        with server.accept()[0] as client:
            assert client.recv(1000).endswith(b"last\n")
            assert client.recv(1000, socket.MSG_DONTWAIT) == b""
    container.close(poller)


@pytest.mark.parametrize("server_closes", [True, False])
def test_a_container_that_ends_amid_the_handshake_loses_no_line(
    tmp_path: Path, server_closes: bool
) -> None:
    made = make_certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made.certificate, made.key)
    file, poller = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1), Poller()
    with socket.create_server(("127.0.0.1", 0)) as server:
        tls = {"name": "127.0.0.1", "ca": str(made.certificate)}
        options: Any = {"connects": True, "poller": poller, "tls": tls}
        log = RemoteLog(file, server.getsockname(), "unix", 3, "box", "web", {}, **options)
        log.append("stdout", [(b"x" * 999 + b"\n") * 200], SECOND)
        log.finish()
        accepted, _ = server.accept()
    accepted.setblocking(False)
    (stream,) = poller.minded
    # As rsyslog, which takes an end without TLS's farewell for an error.
    context.options &= ~getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", ssl.Options(0))
    with context.wrap_socket(accepted, True, False, suppress_ragged_eofs=False) as client:
        heard, piece = b"", None
        while piece != b"":
            for _ in range(3):  # the server is the slower one
                poller.turn(0)
            with suppress(ssl.SSLWantReadError):
                heard += (piece := client.recv(1 << 16))
        assert heard.count(b"\n") == 200
        if not server_closes:
            stream.tend(time.monotonic() + connection.LINGER_SECONDS)
            assert not stream.blocked
    settle(poller)
    log.close()


@pytest.mark.parametrize("ends", [True, False])
def test_it_is_told_that_a_server_wants_a_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ends: bool
) -> None:
    made = make_certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made.certificate, made.key)
    context.verify_mode = ssl.CERT_REQUIRED
    file, poller = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1), Poller()
    monkeypatch.setattr(poller, "tell", tell := Mock())
    with socket.create_server(("127.0.0.1", 0)) as server:
        tls = {"name": "127.0.0.1", "ca": str(made.certificate)}
        options: Any = {"connects": True, "poller": poller, "tls": tls}
        log = RemoteLog(file, server.getsockname(), "unix", 3, "box", "web", {}, **options)
        log.append("stdout", [b"x\n"], SECOND)
        if ends:
            log.finish()
        accepted, _ = server.accept()
    accepted.setblocking(False)
    accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with context.wrap_socket(accepted, True, False) as client, suppress(ssl.SSLError):
        while True:
            for _ in range(3):  # the server is the slower one
                poller.turn(0)
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
    poller.turn(10)
    log.close()
    settle(poller)
    assert "refuses the connection: certificate required" in str(tell.call_args_list)


def test_it_is_told_which_server_is_not_trusted(tmp_path, monkeypatch) -> None:
    made = make_certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made.certificate, made.key)
    file, poller = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1), Poller()
    monkeypatch.setattr(poller, "tell", tell := Mock())
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = server.getsockname()
        options: Any = {"connects": True, "poller": poller, "tls": {"name": "127.0.0.1"}}
        log = RemoteLog(file, address, "unix", 3, "box", "web", {}, **options)
        log.append("stdout", [b"x\n"], SECOND)
        accepted, _ = server.accept()
    accepted.setblocking(False)
    with context.wrap_socket(accepted, True, False) as client, suppress(OSError):
        while True:
            poller.turn(0.01)
            with suppress(ssl.SSLWantReadError):
                client.do_handshake()
    (stream,) = poller.minded
    log.close()
    stream.tend(float("inf"))
    told = tell.call_args_list[0].args[0]
    assert f"server 127.0.0.1:{address[1]}" in told
    assert "certificate verify failed" in told


def test_a_server_with_tls_may_come_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "RETRY_SECONDS", 0)
    file, poller = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1), Poller()
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        tls = {"name": "127.0.0.1", "ca": str(make_certificate(tmp_path).certificate)}
        options: Any = {"connects": True, "poller": poller, "tls": tls}
        log = RemoteLog(file, server.getsockname(), "unix", 3, "box", "web", {}, **options)
        log.append("stdout", [b"x\n"], SECOND)
        (stream,) = poller.minded
        poller.turn(10)  # refused
        server.listen()
        stream.tend(time.monotonic())  # with the same number as its descriptor
        poller.turn(10)
        with server.accept()[0] as client:
            client.settimeout(10)
            assert client.recv(1) == b"\x16"  # a handshake
    log.close()
    stream.tend(float("inf"))


def test_a_server_may_say_farewell_and_wait_for_the_close(tmp_path: Path) -> None:
    made = make_certificate(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(made.certificate, made.key)
    file, poller = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1), Poller()
    with socket.create_server(("127.0.0.1", 0)) as server:
        tls = {"name": "127.0.0.1", "ca": str(made.certificate)}
        options: Any = {"connects": True, "poller": poller, "tls": tls}
        log = RemoteLog(file, server.getsockname(), "unix", 3, "box", "web", {}, **options)
        log.append("stdout", [b"x\n"], SECOND)
        accepted, _ = server.accept()
    accepted.setblocking(False)
    accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    (stream,) = poller.minded
    with context.wrap_socket(accepted, True, False) as client:
        heard = b""
        while not heard:
            poller.turn(0)
            with suppress(ssl.SSLWantReadError):
                heard = client.recv()
        with suppress(ssl.SSLWantReadError):
            client.unwrap()
        poller.turn(10)
        log.append("stdout", [b"y\n"], SECOND)
        assert stream.blocked  # the line waits for the next connection
    log.close()
    stream.tend(float("inf"))


def _event_time(code: int, data: bytes) -> int:
    """Fluentd's EventTime, in nanoseconds."""
    assert code == 0
    return int.from_bytes(data[:4]) * SECOND + int.from_bytes(data[4:])
