"""What the console script calls. A plain line is read and done at once; everything else is click's.

Loading click takes longer than `docker ps`. So the flags are read here, by the same records from
which click's commands are made. Only what is plain is read: at the first word that is not (an
unknown flag, a wrong value, `--flag=true`) all is left to click, which says what is wrong. Nothing
has been asked of the daemon by then.
"""

from __future__ import annotations

import os
import sys

from swarmlet import VERSION
from swarmlet.cli.app import App, emit, guard, prepare_streams
from swarmlet.cli.declare import value_in
from swarmlet.cli.table import GROUPS, find, load
lazy from swarmlet.cli import help as helping
lazy from swarmlet.cli import main as by_click
lazy from swarmlet.cli.completion import propose

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

    from swarmlet.cli.declare import Argument, Command, Option

#: The flags before a command, each with the place of its value among the arguments of App.
TARGET_FLAGS = {"-H": 0, "--host": 0, "-c": 1, "--context": 1, "--site": 2, "--node": 3}


def main() -> None:
    """Run the command line and exit."""
    prepare_streams()
    code = run(sys.argv[1:])
    if "threading" not in sys.modules:
        # Nothing else runs, and all is written: to take the interpreter apart would be 3 ms.
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(code)
    sys.exit(code)


def run(words: list[str]) -> int:
    """Run the command line; return the exit code."""
    flags, rest = _read_target(words)
    if rest[:1] == ["help"]:
        rest = [*rest[1:], "--help"]
    if (text := _read_help(rest)) is not None:
        asked = bool(rest) and rest[-1].startswith("-")
        return guard(lambda: emit(text)) or (0 if asked else 2)
    if rest in (["--version"], ["-v"]):
        return guard(lambda: emit(f"swarmlet {VERSION}"))
    if rest[0] == "__complete" and len(rest) > 1:
        return guard(lambda: propose(App(*flags), rest[1:]))
    name, place, taken = find(rest)
    for command in load(place) if place else ():
        values = read_plain(rest[taken:], command)
        if values is not None:
            return _call(App(*flags), command, values, name)

    return by_click.run(words)


def _read_help(words: list[str]) -> str | None:
    """The text that a plain question for help gets; also a group alone is one."""
    is_asked = words[-1:] in (["--help"], ["-h"])
    names = words[:-1] if is_asked else words
    name, place, taken = find(names)
    if taken != len(names) or (names and name not in GROUPS and not (is_asked and place)):
        return None

    if not names:
        return helping.root_help()
    if name in GROUPS:
        return helping.group_help(name)
    command = load(place)[0]
    is_help = words[-1] in command.help_flags  # -h may mean another thing: `run -h NAME`
    return helping.command_help(f"swarmlet {name}", command) if is_help else None


def _read_target(words: list[str]) -> tuple[list[str], list[str]]:
    """Return the values of --host, --context, --site and --node, and the other words."""
    values = ["", "", "", ""]
    while words:
        flag, equals, value = words[0].partition("=")  # as Docker 28.5 calls us by ssh
        taken = 1 if equals else 2
        if flag not in TARGET_FLAGS or len(words) <= taken:
            break
        if flag in ("--site", "--node") and not words[1]:
            break
        if equals and not (value and flag.startswith("--")):
            break
        values[TARGET_FLAGS[flag]], words = value or words[1], words[taken:]
    return values, words


def _call(app: App, command: Command, values: dict[str, Any], name: str) -> int:
    try:
        return guard(lambda: command.call(app, values), f"swarmlet {name}")
    finally:
        app.close()


def read_plain(words: Sequence[str], command: Command) -> dict[str, Any] | None:
    """Return the values of *command*'s options and arguments by their names.

    None if anything is not plain.
    """
    known = {text: option for option in command.options for text in option.flags}
    off = {text: one for one in command.options if not one.refusal for text in one.off}
    given: dict[str, list[str]] = {}
    switched: dict[str, bool] = {}
    arguments: list[str] = []
    left = list(words)
    while left:
        word = left.pop(0)
        if not word.startswith("-") or word == "-":
            arguments.append(word)
            if command.options_first:
                arguments += left
                break
            continue
        name, equals, value = word.partition("=") if word.startswith("--") else (word[:2], "", "")
        if word in off:
            switched[off[word].name] = False
            continue
        option = known.get(name)
        if option is None or option.refusal or option.bare or (option.is_switch and equals):
            return None
        if option.is_switch:
            switched[option.name] = True
            if not word.startswith("--") and len(word) > 2:
                left.insert(0, f"-{word[2:]}")  # -it
            continue
        if not equals:
            value = "" if word.startswith("--") else value_in(word)
            if not value and not left:
                return None
            value = value or left.pop(0)
        given.setdefault(option.name, []).append(value)
    values: dict[str, Any] = {}
    try:
        for option in command.options:
            if not option.refusal:
                values[option.name] = _value(option, given.get(option.name), switched)
        values |= _read_arguments(arguments, command.arguments)
    except ValueError:
        return None
    return values


def _value(option: Option, texts: list[str] | None, switched: dict[str, bool]) -> Any:
    """Raises ValueError: it is missing, or wrong."""
    if option.is_switch:
        return switched.get(option.name, option.default)
    if texts is None:
        if option.required:
            raise ValueError(option.name)
        is_text = isinstance(option.default, str)
        return _read(option, option.default) if is_text else option.default
    read = [_read(option, text) for text in texts]
    return tuple(read) if option.many else read[-1]


def _read_arguments(texts: list[str], arguments: list[Argument]) -> dict[str, Any]:
    """Raises ValueError: there are too few, too many, or a wrong one."""
    values: dict[str, Any] = {}
    left = list(texts)
    for argument in arguments:
        if argument.many:
            if argument.required and not left:
                raise ValueError(argument.name)
            values[argument.name], left = tuple(_read(argument, text) for text in left), []
        elif left:
            values[argument.name] = _read(argument, left.pop(0))
        elif argument.required:
            raise ValueError(argument.name)
        else:
            values[argument.name] = argument.default
    if left:
        raise ValueError(left[0])
    return values


def _read(param: Option | Argument, text: str) -> Any:
    """Raises ValueError; a File is always click's to open."""
    kind = param.type
    if kind is str:
        return text
    if kind is int:
        return int(text)
    if not hasattr(kind, "read"):
        raise ValueError(text)
    return kind.read(text)
