"""Logs whose stream breaks, or comes from a terminal."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmlet.api.client import Unreachable
from swarmlet.cli import following
from swarmlet.docker.multiplexing import STDOUT, encode_frames
from swarmlet.docker.times import timestamp
from tests.api.fake import NOW
from tests.cli.world import open_shell


@pytest.mark.parametrize(
    ("since", "expected"),
    [(None, "100.000000"), ("1970-01-01T00:00:50Z", "100.000000"), ("200", "200")],
)
def test_a_follower_that_has_seen_no_line_goes_on_from_its_start(
    monkeypatch: pytest.MonkeyPatch, since: str | None, expected: str
) -> None:
    clock = SimpleNamespace(time=lambda: 100.0, monotonic=lambda: 0.0, sleep=lambda _: None)
    monkeypatch.setattr(following, "time", clock)
    asked: list[tuple[str, str]] = []

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        asked.append((query["tail"], query["since"]))
        if len(asked) == 1:
            raise Unreachable("gone")
        return iter(())

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    query = {"follow": True, "tail": "0", "since": since}
    following.print_log(client, "/services/web/logs", query)
    assert asked[1] == ("all", expected)


@pytest.mark.parametrize("timestamps", [False, True])
def test_a_follower_prints_each_line_once(
    monkeypatch: pytest.MonkeyPatch, capsysbinary: pytest.CaptureFixture[bytes], timestamps: bool
) -> None:
    monkeypatch.setattr(following, "LOOK_EVERY", 0)
    lines = [b"1 a\n", b"2 b c\n", b"2 d\n", b"2 e\n", b"3 f\n"]

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        assert query["timestamps"]
        if "since" in query:
            yield encode_frames(STDOUT, lines[1:])
            return
        yield encode_frames(STDOUT, lines[:4])[:-1]
        raise Unreachable("gone")

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    following.print_log(client, "/services/web/logs", {"follow": True}, timestamps=timestamps)
    assert capsysbinary.readouterr().out == b"".join(x if timestamps else x[2:] for x in lines)


def test_a_follower_does_not_print_later_what_its_tail_left_out(
    monkeypatch: pytest.MonkeyPatch, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    monkeypatch.setattr(following, "LOOK_EVERY", 0)
    lines = [b"1 a\n", b"1 b\n", b"1 c\n", b"2 d\n"]

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        yield encode_frames(STDOUT, lines if "since" in query else lines[2:3])
        if "since" not in query:
            raise Unreachable("gone")

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    following.print_log(client, "/containers/web/logs", {"follow": True, "tail": "1"})
    assert capsysbinary.readouterr().out == b"c\nd\n"


def test_a_follower_of_a_service_knows_that_each_task_has_its_tail(
    monkeypatch: pytest.MonkeyPatch, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    monkeypatch.setattr(following, "LOOK_EVERY", 0)
    texts = [(0, "of another task"), (1, "a"), (1, "b"), (1, "c"), (2, "d")]
    lines = [f"{timestamp(NOW + at)} {text}\n".encode() for at, text in texts]

    def stream(*_: str, query: dict[str, Any]) -> Iterator[bytes]:
        yield encode_frames(STDOUT, lines[1:] if "since" in query else [lines[0], lines[3]])
        if "since" not in query:
            raise Unreachable("gone")

    client: Any = SimpleNamespace(stream=stream, get=lambda _: None)
    following.print_log(client, "/services/web/logs", {"follow": True, "tail": "1"})
    assert capsysbinary.readouterr().out == b"of another task\nc\nd\n"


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
