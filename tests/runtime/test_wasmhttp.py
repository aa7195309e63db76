"""The server around a component that answers HTTP requests: without a container."""

from __future__ import annotations

import errno
import os
import socket
import threading
from contextlib import suppress
from unittest.mock import Mock

import h11
import pytest

from swarmlet.runtime.wasm import engine, wasihttp
from tests.runtime.modules import FAILING_SITE, SITE, WAITING_SITE

GET = b"GET / HTTP/1.1\r\nHost: site\r\n\r\n"
LAST_CHUNK = b"0\r\n\r\n"


def answers(*received: bytes, site: bytes = SITE) -> bytes:
    """All that is sent on a connection from which these pieces are *received*."""
    code = engine.Code(site)
    stream = Mock(recv=Mock(side_effect=[*received, b""]))
    wasihttp.converse(wasihttp.Handler(code.engine, code.made, {}), stream)
    return b"".join(call.args[0] for call in stream.sendall.call_args_list)


def instances() -> int:
    """Each has the root folder open."""
    count = 0
    for fd in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            count += os.readlink(f"/proc/self/fd/{fd}") == "/"
    return count


def test_an_instance_ends_with_its_request() -> None:
    before = instances()
    assert answers(GET, GET).count(LAST_CHUNK) == 2
    answers(GET, site=FAILING_SITE)
    assert instances() <= before


def test_half_an_answer_does_not_look_whole() -> None:
    assert answers(GET, site=FAILING_SITE).endswith(b"hello\n\r\n")


def test_a_component_may_answer_head_as_it_does_get() -> None:
    said = answers(GET.replace(b"GET", b"HEAD"), GET)
    assert (said.count(b"HTTP/1.1 201"), said.count(b"hello")) == (2, 1)


def test_a_client_that_asks_is_told_to_send_its_body() -> None:
    head = b"PUT / HTTP/1.1\r\nHost: site\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n"
    assert answers(head, b"x").startswith(b"HTTP/1.1 100 \r\n\r\nHTTP/1.1 201")


def test_another_method_keeps_its_case() -> None:
    request = h11.Request(method="PROPFIND", target="/", headers=[("host", "site")])
    assert wasihttp.Exchange(request, b"", print).method().payload == "PROPFIND"


def test_a_connection_waits_for_a_descriptor_and_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    start = Mock(side_effect=[RuntimeError("can't start new thread"), None])
    monkeypatch.setattr(threading.Thread, "start", start)
    with socket.socket() as stream:
        accepted = [OSError(errno.EMFILE, "too many"), (stream, ""), SystemExit]
        with pytest.raises(SystemExit):
            wasihttp.serve(Mock(), Mock(accept=Mock(side_effect=accepted)))
        assert start.call_count == 2
        assert stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_a_component_may_wait_for_the_trailers(capfd: pytest.CaptureFixture[str]) -> None:
    answers(GET, site=WAITING_SITE)
    assert capfd.readouterr().err == ""


def test_a_header_may_have_spaces_around_it() -> None:
    request, send = h11.Request(method="GET", target="/", headers=[("host", "site")]), Mock()
    head = wasihttp.Head(wasihttp.Fields([("set-cookie", b"a=b; ")]))
    wasihttp.Exchange(request, b"", send).answer(head)
    assert list(send.call_args.args[0].headers) == [(b"set-cookie", b"a=b;")]
