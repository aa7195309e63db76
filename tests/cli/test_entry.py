"""`run` and `exec` without click: the flags mean what they mean to click, and nothing is loaded."""

from __future__ import annotations

import json
import os
import random
import select
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.cli import declare, main, table
from swarmlet.cli.app import Failure
from swarmlet.cli.container_options import create_body, read_env
from swarmlet.cli.entry import read_plain
from swarmlet.cli.entry import run as run_line
from swarmlet.cli.run import exec_, run
from swarmlet.util import plainjson
from tests.seeds import fresh

#: What a test gives to flags: right for some, wrong for others, and odd for all.
VALUES = ("1", "64m", "30s", "80:80", "a=b", "always", "type=tmpfs,target=/t", "-x", "", "=", "é")
#: For each command.
LINES = 100


def read_by_click(command: declare.Command, words: list[str]) -> dict[str, Any]:
    """Raises click.UsageError."""
    return main.Command("it", command).make_context("it", list(words)).params


def draw_line(rng: random.Random, command: declare.Command) -> list[str]:
    words = []
    options = [option for option in command.options if not isinstance(option.type, declare.File)]
    for option in rng.choices(options, k=rng.randint(0, 5)) if options else ():
        text = rng.choice([*option.flags, *option.off])
        if option.is_switch:
            words.append(text + rng.choice(["", "", "", "=true", "=false"]))
            continue
        value = rng.choice(VALUES)
        joined = [text + ("=" if text.startswith("--") else rng.choice(["", "="])) + value]
        words += rng.choice([[text, value], joined])
    return words + rng.choices(["box", "-it", "--", "--rm", "sh"], k=rng.randint(0, 3))


@pytest.mark.parametrize("place", table.PLACES)
def test_what_is_read_without_click_is_what_click_reads(place: str) -> None:
    """Without Hypothesis, which takes many times as long to draw a line as we take to read it."""
    (command,) = table.load(place)
    rng = random.Random(fresh(place)[0])
    for _ in range(LINES):
        words = draw_line(rng, command)
        plain = read_plain(words, command)
        if plain is not None:  # else it is left to click
            assert plain == read_by_click(command, words), words


def test_common_lines_need_no_click() -> None:
    line = "--rm -it -e A=1 -p 80:80 --name web -m64m --network=none box sh -c -- x"
    words = line.split()
    options = read_plain(words, run)
    assert options is not None
    assert (options["rm"], options["tty"], options["interactive"]) == (True, True, True)
    assert (options["detach"], options["memory"], options["env"]) == (False, 64 << 20, ("A=1",))
    assert (options["image"], options["command"]) == ("box", ("sh", "-c", "--", "x"))
    assert read_plain(["-it", "box", "sh"], exec_) is not None


@pytest.mark.parametrize(
    ("line", "same"),
    [
        ("-m=64m -e=A=1 -u=5 -w=/x box", "-m 64m -e A=1 -u 5 -w /x box"),
        ("-itp=80 box", "-i -t -p 80 box"),
        ("-it=false --rm=T --init=F box", "-i --rm box"),
        ("--privileged -d --privileged=false --detach=0 box", "box"),
        ("--rm=false --rm box", "--rm box"),
        ("-ip 80 --rm=true box", "-i -p 80 --rm box"),
        ("--sig-proxy=f box", "--no-sig-proxy box"),
    ],
)
def test_flags_are_spelled_as_for_dockers_client(line: str, same: str) -> None:
    wanted = read_plain(same.split(), run)
    assert read_by_click(run, line.split()) == wanted
    assert read_plain(line.split(), run) in (None, wanted)


def test_values_and_commands_are_not_taken_for_flags() -> None:
    options = read_by_click(run, ["-ie", "-t=false", "--rm=1", "box", "-p=80", "--rm=false"])
    assert (options["env"], options["rm"]) == (("-t=false",), True)
    assert options["command"] == ("-p=80", "--rm=false")


def test_files_and_folders_are_those_of_this_side(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("marked.env").write_bytes(b"\xef\xbb\xbfA=1\r\nB=2 \n")
    Path("bad.env").write_bytes(b"A=1\n\xff=2\n")
    line = "--env-file marked.env -v ./x:/x:ro -v y:/y --mount type=bind,source=./z,target=/z box"
    options = read_plain(line.split(), run)
    assert options is not None
    body = create_body(options, "box", ())
    assert body["Env"] == ["A=1", "B=2 "]
    assert body["HostConfig"]["Binds"] == [f"{tmp_path}/x:/x:ro", "y:/y"]
    assert body["HostConfig"]["Mounts"][0]["Source"] == f"{tmp_path}/z"
    with pytest.raises(Failure, match=r"bad.env: line 2 is not in UTF-8"):
        read_env((), ("bad.env",))


def test_help_is_the_same_by_click_and_without(capsys: pytest.CaptureFixture[str]) -> None:
    lines = ("--help", "run --help", "ps -h", "service --help", "service", "service create -h", "")
    for line in lines:
        codes = run_line(line.split()), main.run(line.split())
        text = capsys.readouterr().out
        assert codes[0] == codes[1], line
        assert text[: len(text) // 2] == text[len(text) // 2 :], line
    assert run_line(["help", "run"]) == 0
    assert capsys.readouterr().out.startswith("Usage: swarmlet run ")


MAIN = "from swarmlet.cli.entry import main; main()"
#: What takes longer to load than a usual command should last.
HEAVY = {"click", "dataclasses", "datetime", "http.client", "inspect", "re", "threading", "typing"}


@pytest.mark.parametrize(
    ("line", "heavy"),
    [
        ("--help", HEAVY | {"enum", "json", "socket"}),
        ("ps", HEAVY | {"enum", "json", "socket"}),
        ("images", HEAVY | {"enum", "json", "socket"}),
        ("service ls", HEAVY | {"enum", "json", "socket"}),
        ("service ps web", HEAVY | {"enum", "json", "socket"}),
        ("node ls", HEAVY | {"enum", "json", "socket"}),
        ("run --rm box", HEAVY | {"json", "socket"}),
        ("exec box true", HEAVY | {"json", "socket"}),
    ],
)
def test_usual_commands_load_little(line: str, heavy: set[str]) -> None:
    """No time is asserted; what it is spent on is."""
    program = (
        "import sys; before = set(sys.modules); from swarmlet.cli.entry import run; "
        "import swarmlet.cli.app; swarmlet.cli.app.DEFAULT_HOST = 'unix:///gone'; "
        f"run({line.split()!r}); "
        "print(*sorted(set(sys.modules) - before))"
    )
    words = [sys.executable, "-S", "-c", program]  # without what other packages load at the start
    environment = {"PYTHONPATH": ":".join(sys.path), "HOME": "/gone"}
    done = subprocess.run(words, capture_output=True, text=True, env=environment)
    assert line == "--help" or "no daemon at unix:///gone" in done.stderr
    modules = set(done.stdout.splitlines()[-1].split())
    assert "swarmlet.cli.entry" in modules
    assert not heavy & modules


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    )
)
def test_plain_json_is_json(value: Any) -> None:
    text = plainjson.dumps(value)
    assert text == json.dumps(value)
    assert plainjson.dumps(value, tight=True) == json.dumps(value, separators=(",", ":"))
    assert plainjson.loads(f" {text}\n".encode()) == json.loads(text)


def test_without_the_part_of_cpython_json_itself_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plainjson, "_scan", None)
    assert plainjson.loads(plainjson.dumps({"a": [1, None]}).encode()) == {"a": [1, None]}
    assert plainjson.dumps({"a": [1, None]}, tight=True) == '{"a":[1,null]}'


@pytest.mark.parametrize("text", ["", "{", "[1,", "{} x", '{"a" 1}', '"a', "nul"])
def test_what_is_not_json_is_a_value_error(text: str) -> None:
    with pytest.raises(ValueError, match=r"."):
        plainjson.loads(text.encode())


@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        ("swarmlet --version >&-", 0, ""),
        ("swarmlet stack config -c c.yml 2>&- <&-", 0, "A: ü€"),
        ("swarmlet stack config -c - <&-", 1, "services:"),
        ("swarmlet --version >/dev/full", 1, "swarmlet: No space left on device\n"),
        ("swarmlet service create --help >/dev/full", 1, "swarmlet: No space left on device\n"),
        ("PYTHONIOENCODING=ascii swarmlet stack config -c c.yml", 0, r"A: \xfc\u20ac"),
        ("mkdir a; cd a; rmdir ../a; swarmlet stack config -c /c.yml", 1, "has been removed"),
    ],
)
def test_odd_environments_cause_no_traceback(
    tmp_path: Path, line: str, code: int, said: str
) -> None:
    stack = "services: {a: {image: b, environment: [A=ü€]}}"
    (tmp_path / "c.yml").write_text(stack, encoding="utf-8")
    command = f'swarmlet() {{ {sys.executable} -c "{MAIN}" "$@"; }}; {line}'
    environment = {"PYTHONPATH": ":".join(sys.path), "LANG": "C.UTF-8", "PATH": os.defpath}
    done = subprocess.run(
        ["bash", "-c", command], capture_output=True, text=True, cwd=tmp_path, env=environment
    )
    assert "Traceback" not in done.stderr
    assert done.returncode == code
    assert said in done.stdout + done.stderr


def test_an_input_that_was_left_non_blocking_is_read_to_its_end() -> None:
    reading, writing = os.pipe()
    os.set_blocking(reading, False)
    words = [sys.executable, "-c", MAIN, "stack", "config", "-c", "-"]
    with (
        subprocess.Popen(words, stdin=reading, stdout=subprocess.PIPE, text=True) as process,
        open(reading, "rb") as theirs,
        open(writing, "wb", buffering=0) as ours,
    ):
        ours.write(b"services:\n  first: {image: a}\n")
        while select.select([theirs], [], [], 0)[0] and process.poll() is None:
            time.sleep(0.01)  # until it has taken that
        ours.write(b"  second: {image: b}\n")
        ours.close()
        assert "second:" in process.communicate()[0]
