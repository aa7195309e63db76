"""The zygote's side of its socket, with a client that is behind."""

from __future__ import annotations

import json
import os
import socket
from typing import Any

import pytest

from swarmlet.runtime.children import Reply
from swarmlet.runtime.logs.pump import Poller
from swarmlet.runtime.server import UNSENT_MAX, Clients


@pytest.mark.parametrize("reads", [True, False])
def test_an_answer_with_descriptors_waits_behind_unread_events(reads: bool) -> None:
    reader, writer = os.pipe2(os.O_NONBLOCK)

    def attach(request: dict[str, Any], _: list[int], reply: Reply) -> None:
        for _number in range(UNSENT_MAX - 1):
            clients.tell({"event": "x" * 1000})
        clients.answer(reply, {}, [writer])
        os.close(writer)

    kind = socket.AF_UNIX, socket.SOCK_SEQPACKET
    with (
        socket.socket(*kind) as listener,
        socket.socket(*kind) as client,
        open(reader, "rb") as pipe,
    ):
        listener.bind("")  # the kernel chooses a name
        listener.listen()
        poller = Poller()
        clients = Clients(listener, poller, lambda _: attach)
        client.connect(listener.getsockname())
        client.send(b'{"op": "attach", "seq": 1}')
        client.setblocking(False)
        poller.turn(0)
        poller.turn(0)
        if reads:
            for _ in range(UNSENT_MAX):
                poller.turn(0)
                data, descriptors, _flags, _address = socket.recv_fds(client, 2000, 1)
            assert data, "the zygote has hung up"
            assert json.loads(data) == {"seq": 1}
            os.write(descriptors[0], b"through")
            os.close(descriptors[0])
            assert os.read(pipe.fileno(), 100) == b"through"
        client.close()
        poller.turn(0)
        assert os.read(pipe.fileno(), 100) == b"", "no duplicate is left open"


def test_a_late_answer_does_not_reach_the_next_daemon() -> None:
    waiting: list[Reply] = []
    kind = socket.AF_UNIX, socket.SOCK_SEQPACKET
    with (
        socket.socket(*kind) as listener,
        socket.socket(*kind) as old,
        socket.socket(*kind) as new,
    ):
        listener.bind("")
        listener.listen()
        poller = Poller()
        clients = Clients(listener, poller, lambda _: lambda _r, _d, reply: waiting.append(reply))
        for daemon in (old, new):  # the second gets the descriptor of the first
            daemon.connect(listener.getsockname())
            daemon.send(b'{"op": "create", "seq": 1}')
            poller.turn(0)
            poller.turn(0)
            if daemon is old:
                old.shutdown(socket.SHUT_RDWR)
                poller.turn(0)
        for reply, name in zip(waiting, ("old", "new"), strict=True):
            clients.answer(reply, {"for": name})
        assert json.loads(new.recv(100)) == {"seq": 1, "for": "new"}
        new.close()
        poller.turn(0)


def test_a_client_that_cannot_be_told_of_a_failure_is_hung_up_on(monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise MemoryError

    kind = socket.AF_UNIX, socket.SOCK_SEQPACKET
    with socket.socket(*kind) as listener, socket.socket(*kind) as client:
        listener.bind("")
        listener.listen()
        poller = Poller()
        monkeypatch.setattr(Clients(listener, poller, lambda _: fail), "_send", fail)
        client.connect(listener.getsockname())
        client.send(b'{"op": "create", "seq": 1}')
        poller.turn(0)
        poller.turn(0)
        assert client.recv(100, socket.MSG_DONTWAIT) == b""
