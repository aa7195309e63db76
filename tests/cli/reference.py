"""Generate docs/cli.md from the texts of `--help`."""

from __future__ import annotations

from collections.abc import Iterator

import click

from swarmlet.cli import main

INTRODUCTION = """\
# Command line

This page has the `--help` text of every command. Docker's other names, such as `swarmlet rmi`,
`swarmlet container run` and `swarmlet swarm init`, are the same commands and are not repeated.

<!-- Generated. After changing a help text: .venv/bin/pytest tests/test_manual.py --rewrite -->

| Exit code | Meaning |
| --- | --- |
| 0 | The command succeeded. |
| 1 | The command failed or was refused. |
| 2 | Wrong usage, such as an unknown flag. |
| 125 | `run` or `exec` failed before it could start the container's command. |
| 126, 127 | The container's command cannot be executed, or does not exist. |
| 130 | The command was interrupted. |

Otherwise `run` and `exec` exit with the code of the container's command. `SWARMLET_HOST` selects
another daemon, and `NO_COLOR` turns colours off.
"""


def _contexts(context: click.Context) -> Iterator[click.Context]:
    """Yield *context*, and one for each command below it."""
    yield context
    if isinstance(group := context.command, click.Group):
        for name in group.list_commands(context):
            command = group.get_command(context, name)
            assert command is not None
            yield from _contexts(click.Context(command, context, name))


def page() -> str:
    """Return the page. The width of its texts follows the variable COLUMNS."""
    sections, seen = [INTRODUCTION], set()
    for context in _contexts(click.Context(main.cli, info_name="swarmlet")):
        path, text = context.command_path, context.get_help()
        if (body := text.replace(f"Usage: {path}", "")) not in seen:
            seen.add(body)
            level = "###" if path.count(" ") > 1 else "##"
            sections.append(f"{level} {path}\n\n```text\n{text}\n```\n")
    return "\n".join(sections)
