"""Click's commands and groups, and some functions, as the first release had them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pkgutil import resolve_name
from typing import Any

import click

from swarmlet.api.client import Client
from swarmlet.cli import declare, main
from swarmlet.cli.app import App, Failure
from swarmlet.cli.output import port_texts
from swarmlet.cli.parsing import complete_variable
from swarmlet.cli.table import UPDATE
from swarmlet.cli.watching import Watcher
from swarmlet.docker import loglines, template

container = main.click_group("container")
image = main.click_group("image")
network = main.click_group("network")
node = main.click_group("node")
service = main.click_group("service")
swarm = main.click_group("swarm")
system = main.click_group("system")
token = main.click_group("token")
volume = main.click_group("volume")
update = main.click_command("update", UPDATE)


class _Shown(click.ClickException, Failure):
    """A failure that click prints, where app.guard() is not around to."""


class _Command(main.Command):
    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except Failure as exc:
            shown = _Shown(str(exc))
            vars(shown).update(code=exc.code, exit_code=exc.code)
            raise shown from exc


@cache
def as_click(declared: declare.Command) -> click.Command:
    """Return the command to which *declared* hands what is asked of click's."""
    name = declared.act.__name__.rstrip("_").replace("_", "-")
    made = _Command("prune" if name.startswith("prune-") else name, declared)
    made.help = declared.help
    return made


def pass_app(function: Callable[..., Any]) -> Any:
    """Give the function of a command of click the App as its first argument."""
    return click.make_pass_decorator(App)(function)


def load_command(place: str) -> click.Command:
    """Import the command that *place*, "module:object", names."""
    command = resolve_name(place)
    assert isinstance(command, click.Command)
    return command


def complete_env(text: str, environment: dict[str, str]) -> list[str]:
    """`KEY=value` as it is; `KEY` alone with its value here, or nothing if it has none."""
    variable = complete_variable(text, environment)
    return [variable] if "=" in variable else []


def read_frames(pieces: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Cut (stream, line) out of the pieces of an answer, as they come."""
    for lines in loglines.read_frames(pieces):
        yield from lines


def ports_text(ports: Iterable[dict[str, Any]]) -> str:
    return ", ".join(port_texts(ports))


def watch_service(
    client: Client,
    id_: str,
    name: str,
    *,
    quiet: bool,
    fresh: bool = True,
    wants_rollback: bool = False,
) -> None:
    """Wait until the service has converged. Raises Failure if it will not."""
    watcher = Watcher(client, quiet=quiet)
    watcher.add(id_, name, fresh=fresh, wants_rollback=wants_rollback)
    watcher.wait(name)


class Template(template.Template):
    """Reads the escapes for tab and line end, as --format does."""

    def __init__(self, text: str) -> None:
        super().__init__(text.replace("\\t", "\t").replace("\\n", "\n"))
