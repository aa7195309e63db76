"""Commands that messages, help texts and the manual tell people to type are ones that we take."""

from __future__ import annotations

import ast
import re
import shlex
from pathlib import Path

import click
import pytest

from swarmlet.cli import main

ROOT = Path(__file__).parents[2]
#: In backticks, or as an example on a line of its own.
COMMAND = re.compile(
    r"`(?:sudo )?swarmlet ([a-z-][^`]*)`|\n *(?:(?:\[h\d\])?\$ |sudo )?swarmlet ([a-z-].*)"
)


def texts_in_source():
    for path in sorted((ROOT / "swarmlet").rglob("*.py")):
        tree = ast.parse(path.read_text())
        parts = {id(v) for n in ast.walk(tree) if isinstance(n, ast.JoinedStr) for v in n.values}
        for node in ast.walk(tree):
            if isinstance(node, ast.JoinedStr):
                words = (v.value if isinstance(v, ast.Constant) else "VALUE" for v in node.values)
                yield path, "".join(words)
            elif isinstance(node, ast.Constant) and id(node) not in parts:
                yield path, str(node.value)


def texts_in_manual():
    for path in (ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted(ROOT.glob("docs/**/*.md"))):
        # Prose may begin a line with the product's name. Commands are in blocks or in backticks.
        parts = re.split(r"(^```.*?^```$)", path.read_text(), flags=re.MULTILINE | re.DOTALL)
        for part in parts:
            yield path, part if part.startswith("```") else part.replace("\n", " ")


def words_of(line):
    """Up to where the shell takes over."""
    line = re.sub(r"\$\([^)]*\)", "VALUE", line).replace(" 2>", " >")
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    for word in lexer:
        if set(word) <= set(lexer.punctuation_chars):
            return
        yield word


def fault_of(words):
    """Why the command line would refuse *words*; "" if it takes them. It runs nothing."""
    command = main.cli
    while isinstance(command, click.Group):
        if not words or not words[0][0].islower():
            return ""
        if (command := command.get_command(click.Context(command), words[0])) is None:
            return f"no command {words[0]}"
        words = words[1:]
    others = command._others if isinstance(command, main.Updates) else ()
    meant = command, *(main.Command("update", one) for one in others)
    return min((fault_for(one, words) for one in meant), key=len)


def fault_for(command, words):
    """Texts also name a flag without its value, and a command without its arguments."""
    parser = command.make_parser(click.Context(command, **command.context_settings))
    try:
        given, rest, _ = parser.parse_args(main._spell_out(words, command.declared))
    except click.BadOptionUsage as exc:
        return "" if exc.option_name == words[-1] else exc.format_message()
    except click.UsageError as exc:
        return exc.format_message()
    missing = [p for p in command.params if p.required and not is_given(given.get(p.name))]
    if missing and words and all(isinstance(one, click.Option) for one in missing):
        return f"{missing[0].opts[-1]} is missing"
    return f"too much: {rest}" if rest else ""


def is_given(value):
    return isinstance(value, str | list | tuple | bool) and bool(value)


@pytest.mark.parametrize("texts", [texts_in_source, texts_in_manual])
def test_the_commands_that_we_name_are_taken(texts):
    named = [
        (path.name, found[1] or found[2])
        for path, text in texts()
        for found in COMMAND.finditer(text.replace("\\\n", " "))
    ]
    assert len(named) > 100
    assert [(*one, fault) for one in named if (fault := fault_of(list(words_of(one[1]))))] == []


@pytest.mark.parametrize(
    ("line", "fault"),
    [
        ("node readmit h2", "no command readmit"),
        ("service ls --all", "No such option"),
        ("volume backup data", "--output is missing"),
        ("network inspect a | grep --all", ""),
    ],
)
def test_a_wrong_command_is_found(line, fault):
    found = fault_of(list(words_of(line)))
    assert fault in found if fault else not found
