"""Builds the texts of `--help` from the commands' declarations and table.py. Pure but for the
width.

A docstring's paragraph that begins with a program's name is an example.
"""

from __future__ import annotations

import os

from swarmlet.cli.app import DEFAULT_HOST
from swarmlet.cli.declare import Between, Choice, Option, Parsed
from swarmlet.cli.table import GROUPS, SECTIONS
from swarmlet.util.numerals import is_number

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from swarmlet.cli.declare import Command

WIDTH_MAX = 100
#: A longer name of a flag has its text on the next line.
NAME_MAX = 30
OPTIONS = "Options"
#: What an example begins with.
PROGRAMS = ("swarmlet ", "source ", "docker ")
ROOT_OPTIONS = (
    Option(
        "-H",
        "--host",
        metavar="ADDRESS",
        help="The daemon: unix:///PATH, ssh://USER@HOST or https://HOST:PORT (default:"
        f" $SWARMLET_HOST, the current context, or {DEFAULT_HOST}).",
    ),
    Option("-c", "--context", metavar="NAME", help="The daemon of this context."),
    Option("--site", metavar="NAME", help="This site of the fleet whose hub that daemon is."),
    Option("--node", metavar="NAME", help="This node of that swarm, as if typed there."),
    Option("--sites", metavar="SELECTOR", help="Each of these sites: all, names, or labels."),
    Option("-y", "--yes", is_flag=True, help="With --sites: change them without asking."),
    Option("-v", "--version", is_flag=True, help="Show the version."),
)
PURPOSE = """A container swarm for the edge: one daemon a host, no Docker, no etcd, no kubelet.

swarmlet init
swarmlet service create --name web --replicas 3 --publish 8080:80 nginx
swarmlet run -it --rm debian bash
"""


def root_help() -> str:
    return _join(
        "Usage: swarmlet [OPTIONS] COMMAND [ARG...]",
        *_text(PURPOSE),
        *(_commands(title, rows) for title, rows in SECTIONS.items()),
        *_options(ROOT_OPTIONS, ("-h", "--help")),
        "`swarmlet COMMAND --help` shows the options of a command, and examples.",
    )


def group_help(name: str) -> str:
    purpose, rows = GROUPS[name]
    return _join(
        f"Usage: swarmlet {name} COMMAND [ARG...]",
        *_text(purpose),
        _commands("Commands", rows),
        f"`swarmlet {name} COMMAND --help` shows the options of a command, and examples.",
    )


def command_help(path: str, command: Command) -> str:
    usage = [f"Usage: {path} [OPTIONS]"]
    for argument in command.arguments:
        optional = not argument.required and "[" not in argument.metavar
        usage.append(f"[{argument.metavar}]" if optional else argument.metavar)
    return _join(
        " ".join(usage), *_text(command.help), *_options(command.options, command.help_flags)
    )


def _join(*blocks: str) -> str:
    return "\n\n".join(blocks)


def _text(text: str) -> list[str]:
    """The paragraphs, and the examples at their end."""
    paragraphs, examples = [], []
    for paragraph in text.strip().split("\n\n"):
        lines = [line.strip() for line in paragraph.strip().splitlines()]
        if lines[0].startswith(PROGRAMS):
            examples += [f"  {line}" for line in lines]
        else:
            paragraphs.append("\n".join(_wrap(" ".join(lines), 0)))
    title = "Example" if len(examples) == 1 else "Examples"
    return [*paragraphs, *(["\n".join([f"{title}:", *examples])] if examples else [])]


def _commands(title: str, rows: Mapping[str, tuple[str, str]]) -> str:
    return _rows(title, [(name, line) for name, (_, line) in rows.items()])


def _options(options: Iterable[Option], help_flags: tuple[str, ...]) -> list[str]:
    """A block for each group, in the order in which they come; help is the last of the first."""
    groups: dict[str, list[tuple[str, str]]] = {OPTIONS: []}
    for option in options:
        if not option.hidden:
            rows = groups.setdefault(option.group or OPTIONS, [])
            rows.append((_name(option), option.help))
    help_names = ", ".join(help_flags)
    groups[OPTIONS].append(
        (help_names if len(help_flags) > 1 else f"    {help_names}", "Show this help.")
    )
    return [_rows(title, rows) for title, rows in groups.items()]


def _name(option: Option) -> str:
    shorts = [flag for flag in option.flags if not flag.startswith("--")]
    off = option.off if option.default else ()  # what is so already needs the other name
    flags = ", ".join([*shorts, *(flag for flag in option.flags if flag not in shorts), *off])
    if not shorts:
        flags = f"    {flags}"
    if option.is_switch:
        return flags
    return f"{flags} {option.metavar or _value(option)}"


def _value(option: Option) -> str:
    kind = option.type
    if isinstance(kind, Choice):
        return "|".join(kind.words)
    if kind is int or isinstance(kind, Between):
        return "NUMBER"
    return kind.name.upper() if isinstance(kind, Parsed) else "TEXT"


def _rows(title: str, rows: list[tuple[str, str]]) -> str:
    width = min(NAME_MAX, max(len(name) for name, _ in rows)) + 4
    lines = [f"{title}:"]
    for name, text in rows:
        first, *more = _wrap(text, width) or [""]
        if len(name) + 4 > width:
            lines.append(f"  {name}")
            lines.append(f"{'':{width}}{first}")
        else:
            lines.append(f"  {name}".ljust(width) + first)
        lines += [f"{'':{width}}{line}" for line in more]
    return "\n".join(line.rstrip() for line in lines)


def _wrap(text: str, indent: int) -> list[str]:
    """(The standard library's textwrap loads `re`, and would be a third of the time.)"""
    lines: list[str] = []
    for word in text.split():
        if lines and indent + len(lines[-1]) + 1 + len(word) <= _width():
            lines[-1] += f" {word}"
        else:
            lines.append(word)
    return lines


def _width() -> int:
    asked = os.environ.get("COLUMNS", "")
    if is_number(asked) and int(asked) > 0:
        return min(int(asked), WIDTH_MAX)
    try:
        return min(os.get_terminal_size(1).columns, WIDTH_MAX) or WIDTH_MAX
    except OSError:
        return WIDTH_MAX
