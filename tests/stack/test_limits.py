"""Input beyond a limit is refused in one line, by a command that has little memory."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.stack.reading import container, read

MEMORY = 512 << 20
SWARMLET = Path(sys.executable).with_name("swarmlet")


def web(words: str) -> str:
    return f"services: {{web: {{image: a, {words}}}}}\n"


def services(words: str, count: int) -> str:
    """So many services with the same *words*, in which NEXT is the name of the next one."""
    lines = (f"  s{n}: {{{words.replace('NEXT', f's{n + 1}')}}}\n" for n in range(count))
    return f"services:\n{''.join(lines)}  s{count}: {{image: a}}\n"


def includes(count: int, times: int) -> dict[str, str]:
    names = ["compose.yaml", *map(str, range(count))]
    return {name: f"include: {[str(n)] * times}" for n, name in enumerate(names)}


LONG = "x" * 500_000
DOUBLING = "A=xxxxxxxxxx\n" + "A=$A$A\n" * 50
#: What is wrong -> the files, and words of the refusal.
FILES: dict[str, tuple[str | dict[str, str], str]] = {
    "variables that multiply": ({"compose.yaml": web("env_file: e"), "e": DOUBLING}, "longer than"),
    "many long variables": (
        {"compose.yaml": web("user: a"), ".env": f"A={LONG}\n" + "B=$A\n" * 10_000},
        "64 MiB",
    ),
    "a long variable in many places": (
        {"compose.yaml": services("image: $A", 2000), ".env": f"A={LONG}"},
        "64 MiB",
    ),
    "a long env file in many services": (
        {"compose.yaml": services("image: a, env_file: e", 2000), "e": f"A={LONG}"},
        "64 MiB",
    ),
    "nested defaults": (web(f"user: '{'${A:-' * 5000}x{'}' * 5000}'"), "50 deep"),
    "aliases of a long text": (f"x-a: &a {LONG}\nx-b: [{'*a,' * 50_000}]", "64 MiB"),
    "aliases of aliases": (
        "x0: &x0 [a]\n" + "".join(f"x{n + 1}: &x{n + 1} [{f'*x{n},' * 10}]\n" for n in range(9)),
        "500,000 values",
    ),
    "deep nesting": ("x-a: " + "[" * 1_000_000, "100 levels"),
    "deep nesting by aliases": (
        "x0: &x0 a\n" + "".join(f"x{n + 1}: &x{n + 1} [*x{n}]\n" for n in range(900)),
        "100 levels",
    ),
    "a chain of extends": (services("extends: NEXT", 1500), "50 services"),
    "a long base of many": (
        services("extends: base", 500) + f"  base: {{image: {LONG}}}",
        "64 MiB",
    ),
    "a chain of includes": (includes(60, 1), "50 files"),
    "includes that multiply": (includes(30, 2) | {"29": ""}, "1,000 files"),
    "ranges of ports": (web(f"ports: {['1-65535:1-65535'] * 50}"), "500,000 values"),
    "many GPUs": (web("gpus: [{count: 9999999999}]"), "write all"),
    "a long command": (web(f"command: {LONG}"), "128 KiB"),
    "an endless env file": (web("env_file: /dev/zero"), "16 MiB"),
    "an endless config": (web("user: a") + "configs: {c: {file: /dev/zero}}", "16 MiB"),
}


def refusal(directory: Path, words: str) -> str:
    """What the command says while its standard input never ends. It needs no daemon for that."""
    with open("/dev/zero", "rb") as endless:
        done = subprocess.run(
            [
                "prlimit",
                f"--as={MEMORY}",
                SWARMLET,
                "-H",
                f"unix://{directory}/none",
                *words.split(),
            ],
            cwd=directory,
            stdin=endless,
            capture_output=True,
            text=True,
            check=False,
            timeout=120,
        )
    assert done.returncode > 0
    assert len(done.stderr.splitlines()) == 1, done.stderr[-2000:]
    return done.stderr


@pytest.mark.parametrize("case", FILES)
def test_a_compose_file_that_expands_too_far_is_refused(case: str, tmp_path: Path) -> None:
    files, words = FILES[case]
    for name, text in (files if isinstance(files, dict) else {"compose.yaml": files}).items():
        (tmp_path / name).write_text(text)
    assert words in refusal(tmp_path, "stack deploy shop")


@pytest.mark.parametrize(
    ("words", "limit"),
    {
        "config create c big": "1,000 KiB",
        "secret create s -": "500 KiB",
        "stack deploy -c - shop": "16 MiB",
        "stack config --env-file big": "16 MiB",
        "apply -f big": "16 MiB",
        "create --env-file big a": "16 MiB",
        "login -u me --password-stdin localhost:1": "16 MiB",
        "image scan --db . --ignore-file big a": "16 MiB",
        "function invoke f": "256 MiB",
    }.items(),
)
def test_a_huge_file_or_an_endless_stream_is_refused(
    words: str, limit: str, tmp_path: Path
) -> None:
    with open(tmp_path / "big", "wb") as file:
        file.truncate(1 << 30)
    assert f"larger than the limit of {limit}" in refusal(tmp_path, words)


def test_input_at_the_limits_is_read() -> None:
    nested = "${A:-" * 50 + "x" + "}" * 50
    text = services("extends: NEXT", 50) + f"  web: {{image: a, user: '{nested}'}}\n"
    stack, said = read(f"{text}x-deep: {'[' * 99}{']' * 99}")
    assert said == []
    assert (container(stack, "s0")["Image"], container(stack)["User"]) == ("a:latest", "x")


def test_a_file_that_many_services_extend_is_read_once() -> None:
    base = web("user: a") + f"# {LONG}"
    stack, said = read(
        {"compose.yaml": services("extends: {file: b, service: web}", 200), "b": base}
    )
    assert (len(stack.services), said) == (201, [])
