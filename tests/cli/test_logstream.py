"""Logs whose stream breaks, or comes from a terminal."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmlet.cli import logstream
from swarmlet.client.sync import Client, Unreachable, target_of
from swarmlet.docker.multiplexing import PREFIX, STDOUT, encode_frames, read_places, write_places
from swarmlet.docker.times import timestamp
from swarmlet.http.serving import HEAD_BYTES_MAX
from swarmlet.model import NodeId
from tests.api.fake import H1, H2, H3, NAMES, NOW
from tests.cli.world import open_shell


@pytest.mark.parametrize(
    ("since", "expected"),
    [(None, "100.000000"), ("1970-01-01T00:00:50Z", "100.000000"), ("200", "200")],
)
def test_a_follower_that_has_seen_no_line_goes_on_from_its_start(
    monkeypatch: pytest.MonkeyPatch, since: str | None, expected: str
) -> None:
    clock = SimpleNamespace(time=lambda: 100.0, monotonic=lambda: 0.0, sleep=lambda _: None)
    monkeypatch.setattr(logstream, "time", clock)
    asked: list[tuple[str, str]] = []

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        asked.append((query["tail"], query["since"]))
        if len(asked) == 1:
            raise Unreachable("gone")
        return iter(())

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    query = {"follow": True, "tail": "0", "since": since}
    logstream.print_log(client, "/services/web/logs", query)
    assert asked[1] == ("all", expected)


@pytest.mark.parametrize("timestamps", [False, True])
def test_a_follower_prints_each_line_once(
    monkeypatch: pytest.MonkeyPatch, capsysbinary: pytest.CaptureFixture[bytes], timestamps: bool
) -> None:
    monkeypatch.setattr(logstream, "LOOK_EVERY", 0)
    lines = [b"1 a\n", b"2 b c\n", b"2 d\n", b"2 e\n", b"3 f\n"]

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        assert query["timestamps"]
        if "since" in query:
            yield encode_frames(STDOUT, lines[1:])
            return
        yield encode_frames(STDOUT, lines[:4])[:-1]
        raise Unreachable("gone")

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    logstream.print_log(client, "/containers/web/logs", {"follow": True}, timestamps=timestamps)
    assert capsysbinary.readouterr().out == b"".join(x if timestamps else x[2:] for x in lines)


def test_a_follower_does_not_print_later_what_its_tail_left_out(
    monkeypatch: pytest.MonkeyPatch, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    monkeypatch.setattr(logstream, "LOOK_EVERY", 0)
    lines = [b"1 a\n", b"1 b\n", b"1 c\n", b"2 d\n"]

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        yield encode_frames(STDOUT, lines if "since" in query else lines[2:3])
        if "since" not in query:
            raise Unreachable("gone")

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    logstream.print_log(client, "/containers/web/logs", {"follow": True, "tail": "1"})
    assert capsysbinary.readouterr().out == b"c\nd\n"


def test_a_follower_of_a_service_knows_that_each_task_has_its_tail(
    monkeypatch: pytest.MonkeyPatch, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    monkeypatch.setattr(logstream, "LOOK_EVERY", 0)
    texts = [(0, "one x"), (1, "two a"), (1, "two b"), (1, "two c"), (2, "two d")]
    lines = [f"{timestamp(NOW + at)} {PREFIX}task.id={text}\n".encode() for at, text in texts]

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        yield encode_frames(STDOUT, lines[1:] if "since" in query else [lines[0], lines[3]])
        if "since" not in query:
            raise Unreachable("gone")

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    logstream.print_log(client, "/services/web/logs", {"follow": True, "tail": "1"})
    assert capsysbinary.readouterr().out.split()[1::2] == [b"x", b"c", b"d"]


@pytest.mark.parametrize("tail", ["all", "1"])
@pytest.mark.parametrize("knows_places", [True, False], ids=["leader", "older leader"])
def test_a_follower_that_asks_again_misses_nothing_of_nodes_that_were_away(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tail: str, knows_places: bool
) -> None:
    """h3 is away from the start, h2 from the first break until after the second."""
    monkeypatch.setattr(logstream, "LOOK_EVERY", 0)
    monkeypatch.setattr("swarmlet.api.cluster.logs.NEW_TASKS_SECONDS", 0.01)
    monkeypatch.setattr("swarmlet.api.cluster.logs.ORDER_SECONDS", 0.01)
    soon, answers, ask = time.time() + 3600, list[bytes](), Client.stream

    def write(node: NodeId, line: str, at: float) -> None:
        supervisor = shell.fake.nodes[node].supervisor
        supervisor.write(next(iter(supervisor.containers)), line, at=at)

    def until(pieces: Iterator[bytes], *words: bytes) -> Iterator[bytes]:
        while not all(word in answers[-1] for word in words):
            answers[-1] += (piece := next(pieces))
            yield piece

    def stream(client: Client, *call: str, query: dict[str, Any]) -> Iterator[bytes]:
        pieces: Any = ask(client, *call, query=query if knows_places else query | {"places": None})
        answers.append(b"")
        with closing(pieces):
            if len(answers) == 1:
                yield from until(pieces, b"h1-old", b"h2-old", b"log on h3")
                shell.fake.unreachable.add(H2)
                for at, node in enumerate((H2, H3, H1)):
                    write(node, f"{NAMES[node]}-new", soon + 10 * at)
            elif len(answers) == 2:
                yield from until(pieces, b"h1-new", b"log on h2", b"log on h3")
            else:
                yield from until(pieces, b"h1-new", b"log on h2", b"log on h3")
                shell.fake.unreachable.clear()
                for node in (H2, H3):
                    write(node, f"{NAMES[node]}-last", soon + 30)
                yield from until(pieces, b"h2-last", b"h3-last")
                return
        raise Unreachable("gone")

    with open_shell(tmp_path, monkeypatch) as shell:
        shell.type("swarmlet service create --detach --mode global --name web busybox")
        shell.fake.run_containers()
        for at, node in enumerate((H3, H2, H1)):
            write(node, f"{NAMES[node]}-old", NOW + 10 * at)
        shell.fake.unreachable.add(H3)
        monkeypatch.setattr(Client, "stream", stream)
        code, shown, warned = shell.type(f"swarmlet service logs -f --raw --tail {tail} web")
    expected = ["h1-old", "h1-new", "h2-old", "h2-new", "h2-last", "h3-old", "h3-new", "h3-last"]
    if tail != "all":
        expected.remove("h3-old")  # only the first answer has tails
    assert (code, sorted(shown.split(), key=lambda line: line[:2])) == (0, expected)
    assert warned.count("waiting for the log on h2") == 2
    assert (b"h1-old" in answers[-1]) is not knows_places, "what was shown is not read again"


def test_a_follower_names_the_latest_places_that_fit_into_a_request() -> None:
    seconds = {f"{number:012}side.car": int(NOW) + number for number in range(5000)}
    text = write_places(seconds)
    assert len(target_of("/services/web/logs", {"places": text})) < HEAD_BYTES_MAX
    named = read_places(text)
    assert len(named) > 1000
    assert named == dict(list(seconds.items())[-len(named) :])


def test_one_container_of_a_task_with_a_terminal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_shell(tmp_path, monkeypatch) as shell:
        shell.type("swarmlet service create --detach --tty --name web busybox")
        shell.fake.run_containers()
        (task,) = shell.fake.cluster.state.tasks.values()
        supervisor = shell.fake.nodes[task.node].supervisor
        (id_,) = supervisor.containers
        supervisor.write(id_, "hello there", at=NOW)
        assert shell.type(f"swarmlet logs -c web {id_}") == (0, "hello there\n", "")
