"""The logs of many tasks between the leader and their nodes: on one stream, and bounded."""

from __future__ import annotations

import gzip
import time
from collections.abc import AsyncIterator, Callable
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from swarmlet.api.cluster import logs, nodelogs
from swarmlet.api.cluster.logmerge import PARTS_AT_ONCE, Merge, Source
from swarmlet.api.containers import logbundle
from swarmlet.api.containers.logbundle import HEAD, WINDOW_BYTES, Bundle, Kind
from swarmlet.api.containers.logoptions import LogOptions
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.api.http.router import Router
from swarmlet.api.server import EARLY_ROUTES
from swarmlet.docker.times import timestamp
from swarmlet.http.exchange import Answer, Peer, RawStream, Upgraded
from swarmlet.http.upstream import Upstream
from swarmlet.model import NodeId, Role, ServiceId, Task, TaskId
from swarmlet.runtime.logs.entries import Entries
from swarmlet.runtime.logs.jsonfile import JsonFileLog
from swarmlet.runtime.logs.reader import READ_BYTES
from tests.api.fake import H1, H2, H3, NOW
from tests.api.serving import Api
from tests.api.test_logs import ALL, follow, lines, lines_until
from tests.api.test_services import SPEC

TARGET = f"/services/web/logs?{ALL}"


@pytest.fixture
async def web(api: Api) -> Api:
    """A service with three tasks on each node."""
    await api.call("POST", "/services/create", {**SPEC, "Mode": {"Replicated": {"Replicas": 9}}})
    api.fake.run_containers()
    return api


def write_in_turns(api: Api, rounds: int) -> list[str]:
    """Let each task write a line after the other, so often; return the lines."""
    nodes = api.fake.nodes.values()
    folders = [n.supervisor.state_dir / id_ for n in nodes for id_ in n.supervisor.containers]
    files = [JsonFileLog(str(folder / "log.json"), 1 << 20, 2) for folder in folders]
    written = [f"{number:0100}" for number in range(rounds * len(files))]
    for number, line in enumerate(written):
        at = int(NOW) * 10**9 + number * 1000
        files[number % len(files)].append("stdout", [f"{line}\n".encode()], at)
    for file in files:
        file.close()
    return written


def answer_with(api: Api, node: NodeId, *bundled: Route) -> None:
    """Give *node* these routes in the place of that for bundles."""
    others = [route for route in EARLY_ROUTES if route.pattern != "/swarmlet/logs"]
    api.fake.routers[node] = Router(api.fake.nodes[node], (*others, *bundled))


async def test_a_node_is_dialled_once_for_all_its_tasks(web: Api) -> None:
    written = write_in_turns(web, 200)
    assert lines((await web.call("GET", TARGET)).text) == written
    assert len(web.fake.dialled) == 2


async def test_the_leader_holds_a_share_of_each_log_and_few_of_its_lines(
    web: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "PIECES_BYTES", 9 * 8192)
    written, pieces, held = write_in_turns(web, 300), [], []
    read, take_ready = logs.ServiceLogs._read, Source.take_ready

    async def measure_pieces(*arguments: Any) -> AsyncIterator[bytes]:
        async for data in read(*arguments):
            pieces.append(len(data))
            yield data

    def measure_lines(source: Source) -> None:
        take_ready(source)
        held.append(len(source.lines))

    monkeypatch.setattr(logs.ServiceLogs, "_read", measure_pieces)
    monkeypatch.setattr(Source, "take_ready", measure_lines)
    reply = await web.call("GET", f"{TARGET}&details=1")
    assert [line.split()[1] for line in lines(reply.text)] == written
    assert max(pieces) < 8192 + WINDOW_BYTES
    assert max(held) < 10


@pytest.mark.parametrize(("piece_bytes", "asked_ahead"), [(READ_BYTES, 0), (2 * READ_BYTES, 1)])
async def test_a_second_piece_is_asked_for_only_where_there_is_room_for_it(
    piece_bytes: int, asked_ahead: int
) -> None:
    link, piece = nodelogs._Link(), bytes(WINDOW_BYTES)
    sent = link._bundle = Mock()

    def asked() -> int:
        return sum(call.args[0] is Kind.TAKEN for call in sent.send.call_args_list)

    async def read() -> None:
        async for _ in link.read("task", LogOptions(piece_bytes=piece_bytes)):
            assert asked() == asked_ahead

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read)
        await trio.testing.wait_all_tasks_blocked()
        link._note(Kind.DATA, 1, piece)
        await trio.testing.wait_all_tasks_blocked()
        assert asked() == 1
        link._note(Kind.END, 1, b"")


async def test_the_merge_makes_the_lines_of_few_sources_in_one_round() -> None:
    merge, made = Merge(time_limit=1), list[None]()

    def part() -> list[Entries]:
        made.append(None)
        return [("stdout", "1", [b"line"])]

    async with trio.open_nursery() as nursery:
        for _ in range(3 * PARTS_AT_ONCE):
            source = Source(Task(id=TaskId("t"), service=ServiceId("s"), spec_version=1), "t")
            merge.add(source)
            nursery.start_soon(source.send, part)
        await trio.testing.wait_all_tasks_blocked()
        for rounds in (1, 2):
            assert (merge.take(1), len(made)) == ([], rounds * PARTS_AT_ONCE)
            with trio.testing.assert_checkpoints():
                await merge.wait()
        assert merge.take(1) == [b"line"]


def read_by(api: Api, patch: pytest.MonkeyPatch, log: Callable[[str], Any]) -> None:
    """No files and no threads: a clock that jumps would not wait for them."""
    for node in api.fake.nodes.values():
        patch.setattr(node.supervisor, "log_pieces", lambda id_, **_: log(id_))


async def test_a_node_that_is_at_work_is_not_given_up(
    web: Api, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    """Its logs wait for their turns, or it searches them for a rare line."""

    async def slow(_: str) -> AsyncIterator[list[Entries]]:
        for at in range(2):
            await trio.sleep(1.5 * logs.NODE_SECONDS_MAX)
            yield [("stdout", timestamp(NOW + at), [b"found\n"])]

    read_by(web, monkeypatch, slow)
    assert lines((await web.call("GET", TARGET)).text) == ["found"] * 18


async def test_a_log_that_hangs_on_a_node_that_answers_is_given_up(
    web: Api, monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    hanging = next(iter(web.fake.nodes[H2].supervisor.containers))

    async def log(id_: str) -> AsyncIterator[list[Entries]]:
        if id_ == hanging:
            await trio.sleep(3600)
        yield [("stdout", timestamp(NOW), [b"fine\n"])]

    read_by(web, monkeypatch, log)
    *good, warning = sorted(lines((await web.call("GET", TARGET)).text))
    assert good == ["fine"] * 8
    assert "read nothing of it for 60 seconds" in warning


async def test_a_log_that_cannot_be_read_harms_no_other(
    web: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    damaged = [next(iter(web.fake.nodes[node].supervisor.containers)) for node in (H1, H2)]

    async def log(id_: str) -> AsyncIterator[list[Entries]]:
        if id_ in damaged:
            raise OSError("Input/output error")
        yield [("stdout", timestamp(NOW), [b"fine\n"])]

    read_by(web, monkeypatch, log)
    said = sorted(lines((await web.call("GET", TARGET)).text))
    assert said[:7] == ["fine"] * 7
    assert [("h1" in line, "Input/output" in line) for line in said[7:]] == [(1, 1), (0, 1)]


async def test_lines_that_are_longer_than_a_message_come_whole(
    web: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logbundle, "MESSAGE_BYTES_MAX", 5000)

    async def log(_: str) -> AsyncIterator[list[Entries]]:
        yield [("stdout", timestamp(NOW), [b"x" * 16000 + b"\n"])]

    read_by(web, monkeypatch, log)
    assert lines((await web.call("GET", TARGET)).text) == ["x" * 16000] * 9


def message(kind: int, number: int, data: bytes = b"") -> bytes:
    return HEAD.pack(kind, number, len(data)) + data


@pytest.mark.parametrize(
    ("sent", "why"),
    [
        (message(99, 1) + message(Kind.DATA, 77, b"?"), "it did not answer within 5.2 seconds"),
        (HEAD.pack(Kind.DATA, 1, 1 << 30), "a message of 1073741824 bytes"),
        (message(Kind.DATA, 1, b"x" * WINDOW_BYTES) * 2, "more than it was asked for"),
        (message(Kind.DATA, 1, b"no frame"), "stream 110"),
    ],
    ids=["silence", "long", "flood", "no frame"],
)
async def test_a_node_that_talks_nonsense_is_named(
    web: Api,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
    sent: bytes,
    why: str,
) -> None:
    async def log(_: str) -> AsyncIterator[list[Entries]]:
        yield [("stdout", timestamp(NOW), [b"fine\n"])]

    async def talk(stream: RawStream) -> None:
        await stream.send_all(sent)
        await trio.sleep_forever()

    async def answer(_: Call) -> Answer:
        return Upgraded(talk)

    read_by(web, monkeypatch, log)
    answer_with(web, H2, Route("GET", "/swarmlet/logs", answer, Right.NODE))
    said = sorted(lines((await web.call("GET", TARGET)).text))
    assert said[:6] == ["fine"] * 6
    assert [line.startswith("warning: the log on h2") for line in said[6:]] == [True] * 3
    assert any(why in line for line in said)


async def test_a_follower_goes_on_where_its_stream_broke(
    web: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "NEW_TASKS_SECONDS", 0.01)
    supervisor = web.fake.nodes[H3].supervisor
    id_, *_ = supervisor.containers
    supervisor.write(id_, "before the tail", at=NOW)
    supervisor.write(id_, "one", at=NOW)
    upstream = await follow(web, "tail=1")
    assert await lines_until(upstream, "one") == ["one"]
    for stream in list(web.fake.dialled):
        await stream.aclose()
    supervisor.write(id_, "two", at=NOW + 1)
    assert await lines_until(upstream, "two") == ["two"]
    await upstream.aclose()


async def test_a_node_reads_as_far_as_it_was_taken_and_until_it_is_closed(
    web: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logbundle, "LOGS_MAX", 1)
    read = list[str]()

    async def endless(_: str) -> AsyncIterator[list[Entries]]:
        try:
            while True:
                read.append("piece")
                yield [("stdout", timestamp(NOW), [bytes(WINDOW_BYTES)])]
        finally:
            read.append("closed")

    read_by(web, monkeypatch, endless)
    refused = await web.call("GET", "/swarmlet/logs", node=H3, peer=Peer(H1, Role.WORKER))
    assert refused.status == 403
    upstream = Upstream(web.connect(H3, Peer(H1, Role.MANAGER)))
    await upstream.request("GET", "/swarmlet/logs", upgrade=True)
    stream, bundle = upstream.raw(), Bundle()

    async def tell(kind: Kind, number: int, data: bytes = b"") -> None:
        await stream.send_all(message(kind, number, data))
        await trio.testing.wait_all_tasks_blocked()

    async def hear() -> tuple[int, int, bytes]:
        (only,) = bundle.feed(await stream.receive_some(logbundle.RECEIVE_BYTES))
        return only

    id_, *_ = web.fake.nodes[H3].supervisor.containers
    await tell(Kind.OPEN, 1, b"\xff?tail")
    assert (await hear())[:2] == (Kind.END, 1)
    await tell(Kind.OPEN, 2, f"{id_}?{ALL}".encode())
    _, _, data = await hear()
    await tell(Kind.OPEN, 3, f"{id_}?{ALL}".encode())
    assert await hear() == (Kind.END, 3, b"it reads 1 logs already")
    assert read == ["piece"]
    await tell(Kind.TAKEN, 2, len(data).to_bytes(4, "big"))
    await tell(Kind.CLOSE, 2)
    assert read == ["piece", "piece", "closed"]
    await upstream.aclose()


@pytest.fixture
def eager(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logs, "NEW_TASKS_SECONDS", 0.01)
    monkeypatch.setattr(logs, "ORDER_SECONDS", 0.01)


async def test_an_entry_of_the_wrong_types_harms_no_other_log(web: Api) -> None:
    for node in (H1, H2):
        supervisor = web.fake.nodes[node].supervisor
        damaged, sound, _ = supervisor.containers
        (supervisor.state_dir / damaged / "log.json").write_text('{"log":"","stream":1,"time":1}\n')
        supervisor.write(sound, "fine", at=NOW)
    said = lines((await web.call("GET", TARGET)).text)
    assert said.count("fine") == 2


@pytest.mark.parametrize("cut", [True, False], ids=["cut short", "garbled"])
async def test_a_damaged_compressed_file_harms_no_other_log(web: Api, cut: bool) -> None:
    packed = gzip.compress(bytes(1000))
    for node in (H1, H2):
        supervisor = web.fake.nodes[node].supervisor
        damaged, sound, _ = supervisor.containers
        text = packed[:15] if cut else packed[:10] + b"\xff" * 20
        (supervisor.state_dir / damaged / "log.json.1.gz").write_bytes(text)
        supervisor.write(sound, "fine", at=NOW)
    said = sorted(lines((await web.call("GET", TARGET)).text))
    assert said[:2] == ["fine"] * 2
    assert ["a compressed file of the log is damaged" in line for line in said[2:]] == [True] * 2


@pytest.mark.usefixtures("eager")
@pytest.mark.parametrize("node", [H1, H2])
@pytest.mark.parametrize("at", ["never", "9e99"])
async def test_a_line_without_a_time_does_not_end_a_follower(
    web: Api, node: NodeId, at: str
) -> None:
    supervisor = web.fake.nodes[node].supervisor
    damaged, sound, _ = supervisor.containers
    entry = f'{{"log":"odd\\n","stream":"stdout","time":"{at}"}}\n'
    (supervisor.state_dir / damaged / "log.json").write_text(entry)
    supervisor.end(damaged, 0)
    upstream = await follow(web, "")
    assert "has no proper time" in (await lines_until(upstream, "warning"))[-1]
    supervisor.write(sound, "fine", at=NOW)
    assert await lines_until(upstream, "fine") == ["fine"]
    await upstream.aclose()


@pytest.mark.usefixtures("eager")
async def test_a_node_that_is_back_does_not_show_what_the_tail_left_out(web: Api) -> None:
    supervisor = web.fake.nodes[H2].supervisor
    id_, *_ = supervisor.containers
    for line in "abc":
        supervisor.write(id_, line, at=NOW)
    web.fake.unreachable.add(H2)
    upstream = await follow(web, "tail=2")
    await lines_until(upstream, "warning")
    supervisor.write(id_, "new", at=time.time())
    web.fake.unreachable.clear()
    said = await lines_until(upstream, "new")
    assert [line for line in said if "warning" not in line] == ["c", "new"]
    await upstream.aclose()


@pytest.mark.parametrize("following", [0, 1])
async def test_tasks_that_are_left_out_are_warned_of(web: Api, monkeypatch, following) -> None:
    monkeypatch.setattr(logs, "SOURCES_MAX", 2)
    warning = b"only the newest 2 of %d tasks" % len(web.fake.cluster.state.tasks)
    upstream = Upstream(web.connect())
    await upstream.request("GET", f"{TARGET}&tail=0&follow={following}")
    with trio.fail_after(60):
        assert warning in await upstream.receive()
    await upstream.aclose()
