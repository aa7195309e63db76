"""A program that opens hundreds of connections at once does not hold up the others."""

from __future__ import annotations

import socket
from contextlib import ExitStack

import trio

from swarmlet.http import connections
from swarmlet.http.exchange import Response, Streamed
from swarmlet.http.listeners import serve_unix

CROWD, OTHER = 1, 2


class Line:
    def __init__(self):
        self.entrance = connections.Entrance()
        self.begun = []

    async def connect(self, pid):
        await self.entrance.wait_turn(pid)
        self.begun.append(pid)

    async def fill(self, nursery):
        for _ in range(200):
            nursery.start_soon(self.connect, CROWD)
        await pass_turns(3)


def ask_at_once(stack, path, count):
    for _ in range(count):
        client = stack.enter_context(socket.socket(socket.AF_UNIX))
        client.connect(str(path))
        client.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")


async def pass_turns(count):
    for _ in range(count):
        await trio.lowlevel.checkpoint()


async def test_another_program_does_not_wait_behind_the_crowd(mock_clock):
    line = Line()
    async with trio.open_nursery() as nursery:
        await line.fill(nursery)
        await line.connect(OTHER)
    assert line.begun.index(OTHER) < 20
    assert len(line.begun) == 201


async def test_long_turns_of_the_loop_do_not_starve_the_crowd(mock_clock, nursery):
    line = Line()
    await line.fill(nursery)
    mock_clock.jump(200 * connections.SECONDS_EACH)
    await pass_turns(3)
    assert len(line.begun) == 200


async def test_the_line_is_bounded(mock_clock, nursery, monkeypatch):
    monkeypatch.setattr(connections, "CLIENTS_MAX", 50)
    line = Line()
    await line.fill(nursery)
    assert 150 <= len(line.begun) < 200


async def test_connections_at_the_socket_begin_a_few_at_a_time(mock_clock, nursery, tmp_path):
    requests = []

    async def respond(request):
        requests.append(request)
        return Response(204)

    path = await nursery.start(serve_unix, tmp_path / "s", respond)
    with ExitStack() as stack:
        ask_at_once(stack, path, 40)
        for _ in range(100):
            before = len(requests)
            await pass_turns(1)
            assert len(requests) - before < 10
    assert len(requests) == 40


async def test_the_streams_of_a_program_that_ends_are_taken_down_a_few_at_a_time(
    mock_clock, nursery, tmp_path
):
    streaming = set()

    async def produce(_send):
        streaming.add(task := trio.lowlevel.current_task())
        try:
            await trio.sleep_forever()
        finally:
            streaming.remove(task)

    async def respond(_request):
        return Streamed(200, produce)

    path = await nursery.start(serve_unix, tmp_path / "s", respond)
    with ExitStack() as stack:
        ask_at_once(stack, path, 40)
        await pass_turns(100)
        assert len(streaming) == 40
    for _ in range(100):
        before = len(streaming)
        await pass_turns(1)
        assert before - len(streaming) < 10
    assert not streaming


async def test_a_crowd_that_leaves_a_busy_daemon_does_not_go_in_one_turn(mock_clock, nursery):
    left = []

    async def leave():
        await connections.wait_to_leave()
        left.append(None)

    for _ in range(500):
        nursery.start_soon(leave)
    await pass_turns(2)
    mock_clock.jump(2)
    await pass_turns(3)
    assert 2 / connections.SECONDS_EACH < len(left) < 250
