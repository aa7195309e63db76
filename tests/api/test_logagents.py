"""Logs as agents read them: a chunk and a time for each line."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from swarmlet.client.asyncclient import HEADERS
from swarmlet.client.sync import target_of
from swarmlet.http.serving import serve_stream
from swarmlet.http.upstream import Upstream
from swarmlet.runtime.logs.follow import read_pieces
from swarmlet.runtime.logs.jsonfile import JsonFileLog, timestamp
from tests.api.fake import H1
from tests.api.serving import Api
from tests.api.test_logs import lines, web  # noqa: F401

#: One write, which is read in several pieces and reaches into the next second.
COUNT, AT = 3000, 1_798_700_000_999_997_500


@pytest.fixture
async def path(web: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:  # noqa: F811
    """Where to ask for the log of a container that has a real file."""
    log = JsonFileLog(str(tmp_path / "log"), 1 << 20, 1)
    log.append("stdout", [b"%d\n" % n for n in range(COUNT)], AT)
    log.close()
    supervisor = web.fake.nodes[H1].supervisor
    monkeypatch.setattr(supervisor, "log_pieces", lambda _, **asked: read_pieces(log.path, **asked))
    (id_,) = supervisor.containers
    return f"/containers/{id_}/logs"


async def chunks(api: Api, target: str, headers=()) -> list[list[str]]:
    """Those of the first two lines."""
    upstream = Upstream(api.connect())
    found: list[list[str]] = []
    await upstream.request("GET", target, headers=headers)
    while sum(map(len, found)) < 2 and (chunk := await upstream.receive()):
        found.append(lines(chunk))
    await upstream.aclose()
    return found


async def test_each_line_that_is_followed_has_a_chunk(api: Api, path: str) -> None:
    for each in (path, "/services/web/logs"):
        assert await chunks(api, f"{each}?stdout=1&tail=2&follow=1") == [["2998"], ["2999"]]
        assert await chunks(api, f"{each}?stdout=1&tail=2") == [["2998", "2999"]]


async def test_each_line_has_a_time(api: Api, path: str) -> None:
    reply = await api.call("GET", f"{path}?stdout=1&timestamps=1")
    assert lines(reply.text) == [f"{timestamp(AT + n)} {n}" for n in range(COUNT)]


@pytest.mark.parametrize("first", [0, 1, 2499, 2500, COUNT - 1, COUNT])
async def test_since_and_until_are_exact(api: Api, path: str, first: int) -> None:
    since = "{}.{:09d}".format(*divmod(AT + first, 10**9))
    query = f"stdout=1&since={since}&until={timestamp(AT + first + 1)}"
    reply = await api.call("GET", f"{path}?{query}")
    assert lines(reply.text) == [str(n) for n in range(COUNT)[first : first + 2]]


async def test_our_own_clients_get_a_write_as_it_is(api: Api, path: str) -> None:
    target = target_of(path, {"stdout": True, "timestamps": True, "tail": 2})
    assert await chunks(api, target, HEADERS) == [[f"{timestamp(AT)} {n}" for n in (2998, 2999)]]


async def test_details_stand_between_time_and_line(api: Api, path: str) -> None:
    reply = await api.call("GET", f"{path}?stdout=1&timestamps=1&details=1")
    assert lines(reply.text)[1] == f"{timestamp(AT + 1)}  1"  # it has none


async def test_no_read_of_rsyslog_ends_inside_of_a_line(api: Api, path: str) -> None:
    mine, theirs = map(trio.SocketStream, trio.socket.socketpair())
    async with mine, theirs, trio.open_nursery() as nursery:
        nursery.start_soon(serve_stream, theirs, api.fake.router(H1).respond)
        query = "stdout=1&follow=1&timestamps=1"
        await mine.send_all(
            f"GET {path}?{query} HTTP/1.1\r\nHost: a\r\nAccept: */*\r\n\r\n".encode()
        )
        read = b""
        while b" %d\n" % (COUNT - 1) not in read:
            await wait_all_tasks_blocked()
            read = await mine.receive_some(16_384)
            assert read.endswith(b"\n\r\n")
        nursery.cancel_scope.cancel()


async def test_other_clients_without_a_name_are_not_paced(api: Api, path: str) -> None:
    mine, theirs = map(trio.SocketStream, trio.socket.socketpair())
    async with mine, theirs, trio.open_nursery() as nursery:
        nursery.start_soon(serve_stream, theirs, api.fake.router(H1).respond)
        head, read = f"GET {path}?stdout=1&follow=1 HTTP/1.1\r\nHost: a\r\n\r\n", b""
        with patch.object(theirs, "wait_send_all_might_not_block") as wait:
            await mine.send_all(head.encode())
            while b"%d\n" % (COUNT - 1) not in read:
                read += await mine.receive_some()
        wait.assert_not_called()
        nursery.cancel_scope.cancel()
