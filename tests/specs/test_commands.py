"""Every option with odd values: done, or refused in one line that says what to change."""

from __future__ import annotations

import random
import shlex
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from swarmlet.cli.main import cli
from tests.cli.world import Shell, open_shell
from tests.seeds import IS_LONG, fresh
from tests.specs.odd import TEXTS

#: Command lines that are right, without the options: {} is where those go.
LINES = (
    "service create -d {} --name odd busybox:1 true",
    "service update -d {} good",
    "network create -d overlay {} odd",
    "network create {} odd",
    "volume create {} odd",
    "secret create {} odd file",
    "config create {} odd file",
    "node update {} h3",
    "update {}",
    "token create {}",
    "create --pull never {} busybox:1 true",
    "service ls {}",
    "service ps {} good",
    "ps {}",
    "node ls {}",
    "node ps {} h1",
    "node inspect {} h1",
    "service inspect {} good",
    "network ls {}",
    "network prune -f {}",
    "network connect {} ingress absent",
    "secret ls {}",
    "token ls {}",
    "stack ls {}",
    "stack ps {} absent",
    "images {}",
    "image history {} busybox:1",
    "image prune -f {}",
    "volume ls {}",
    "volume prune -f {}",
    "container prune -f {}",
    "container update {} absent",
    "stop {} absent",
    "kill {} absent",
    "logs {} absent",
    "exec {} absent true",
    "commit {} absent",
    "inspect {} good",
    "info {}",
    "system df {}",
)
#: The same for arguments.
ARGUMENTS = (
    "service scale -d good={}",
    "service scale -d -- {}",
    "service inspect -- {}",
    "service ps -- {}",
    "service create -d --name odd busybox:1 {}",
    "node inspect -- {}",
    "network inspect -- {}",
    "volume inspect -- {}",
    "secret rm -- {}",
    "token rm -- {}",
    "stack ps -- {}",
    "images -- {}",
    "image tag -- busybox:1 {}",
    "inspect -- {}",
    "port -- absent {}",
    "rename -- absent {}",
    "rm -- {}",
)
#: What can be typed: an argument of a program has no NUL, and may be no UTF-8.
VALUES = ("\udcff", *(t for t in TEXTS if "\0" not in t and t != "\ud800" and len(t) < 100_000))
#: These write a file, or ask a registry.
PASSED_OVER = {"cidfile", "pull"}
COUNT = 6


def options_of(line: str) -> list[click.Option]:
    """The options with a value of the command that *line* calls."""
    command: click.Command = cli
    for word in line.split():
        if not isinstance(command, click.Group):
            break
        found = command.get_command(click.Context(command), word)
        assert found is not None, line
        command = found
    return [
        param
        for param in command.params
        if isinstance(param, click.Option) and not param.is_flag and param.name not in PASSED_OVER
    ]


def lines(rng: random.Random) -> Iterator[str]:
    every = IS_LONG
    for line in LINES:
        options = options_of(line)
        pairs = [(option, value) for option in options for value in VALUES]
        for option, value in pairs if every else rng.sample(pairs, min(COUNT, len(pairs))):
            words = f"{max(option.opts, key=len)}={value}"
            yield f"swarmlet {line.format(shlex.quote(words))}"
    for line in ARGUMENTS:
        for value in VALUES if every else rng.sample(VALUES, COUNT):
            yield f"swarmlet {line.format(shlex.quote(value))}"


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    with open_shell(tmp_path, monkeypatch) as opened:
        (tmp_path / "file").write_text("x")
        yield opened


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("service create -d --entrypoint 'a\\' busybox:1", "ends in a backslash"),
        ("service update -d --entrypoint '\"' good", "an unclosed quote"),
        ('service update -d --args "it\'s" good', "an unclosed quote"),
        ("service update -d --publish-rm ² good", "²"),
        (f"service update -d --publish-rm {'1' * 5000} good", "111"),
        ("service create -d --publish 000080000:80 busybox:1", "000080000"),
    ],
    ids=lambda value: value[:40],
)
def test_what_cannot_be_split_or_counted_is_refused(shell: Shell, line: str, said: str) -> None:
    assert shell.type("swarmlet service create -d --name good busybox:1")[0] == 0
    code, _, stderr = shell.type(f"swarmlet {line}")
    assert code in (1, 2)
    assert said in stderr


def test_odd_values_are_taken_or_refused_in_words(shell: Shell) -> None:
    (seed,) = fresh("odd command lines")
    assert shell.type("swarmlet service create -d --name good busybox:1")[0] == 0
    for line in lines(random.Random(seed)):
        code, _, stderr = shell.type(line)
        assert code in (0, 1, 2) or (code == 125 and "exec" in line.split()[:3]), line
        assert "a bug" not in stderr, f"{line}\n{stderr}"
        assert "Traceback" not in stderr, f"{line}\n{stderr}"
        assert bool(stderr.strip()) or code == 0, f"{line!r} fails and says nothing"
        if code == 0:
            for kind in ("service", "network", "volume", "secret", "config"):
                shell.type(f"swarmlet {kind} rm odd")
        if code == 0 and line.startswith(("swarmlet service update", "swarmlet service scale")):
            # Else the changes add up, and all later lines work on thousands of tasks and ports.
            assert shell.type("swarmlet service rm -d good")[0] == 0, line
            assert shell.type("swarmlet service create -d --name good busybox:1")[0] == 0, line
