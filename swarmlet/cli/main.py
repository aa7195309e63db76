"""Click's side of the command line: what entry.py leaves to it, which is all that is not plain.

Click's commands are made of the declared ones when they are asked for. Exit codes: 0 done, 1
refused or failed, 2 wrong usage, 130 interrupted.
"""

from __future__ import annotations

import difflib
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import cache
from typing import TYPE_CHECKING, Any

import click

from swarmlet import VERSION
from swarmlet.cli import declare
from swarmlet.cli import help as helping
from swarmlet.cli.app import App, Misuse, complain, emit, guard, misused, prepare_streams
from swarmlet.cli.table import COMMANDS, GROUPS, SHORT, UPDATE, implied_command, load, own_name
from swarmlet.docker.units import NO, YES
lazy from swarmlet.cli.manysites import Run

if TYPE_CHECKING:
    ParamType = click.ParamType[Any]  # not subscriptable when it runs before click 8.4
else:
    ParamType = click.ParamType


class Command(click.Command):
    """Takes `--flag=false` and `-t=0` as Docker does, and names its arguments' end."""

    def __init__(self, name: str, declared: declare.Command) -> None:
        super().__init__(
            name,
            params=[*map(_option, declared.options), *map(_argument, declared.arguments)],
            callback=_callback(declared),
            context_settings={
                "allow_interspersed_args": not declared.options_first,
                "ignore_unknown_options": declared.any_options,
                "help_option_names": list(declared.help_flags),
            },
        )
        self.declared = declared

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, _spell_out(args, self.declared))
        except click.UsageError as exc:
            exc.ctx = exc.ctx or ctx  # click leaves it out when a flag has no value
            raise

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except Misuse as exc:
            raise click.UsageError(str(exc), ctx) from None

    def get_help(self, ctx: click.Context) -> str:
        return helping.command_help(ctx.command_path, self.declared)


def _callback(declared: declare.Command) -> Any:
    def call(**values: Any) -> Any:
        app = click.get_current_context().find_object(App) or App()
        app.check_values(values)
        return declared.call(app, values)

    return call


def _option(option: declare.Option) -> click.Option:
    words = ["/".join((option.flags[0], *option.off)), *option.flags[1:], option.name]
    more: dict[str, Any] = {"hidden": option.hidden, "help": option.help}
    if option.refusal:
        more |= {"expose_value": False, "callback": _refusing(option)}
    if option.is_switch:
        return click.Option(words, is_flag=True, default=option.default, **more)
    if option.bare:
        more |= {"is_flag": False, "flag_value": option.bare}
    if option.default not in (None, ()):
        more["default"] = option.default
    return click.Option(
        words, type=_type(option.type), multiple=option.many, required=option.required, **more
    )


def _refusing(option: declare.Option) -> Any:
    def refuse(ctx: click.Context, parameter: click.Parameter, value: Any) -> None:
        if bool(value) != bool(option.default):
            raise click.UsageError(f"{option.flags[0]}: {option.refusal}", ctx)

    return refuse


def _argument(argument: declare.Argument) -> click.Argument:
    more = {} if argument.default is None else {"default": argument.default}
    return click.Argument(
        [argument.name],
        type=_type(argument.type),
        metavar=argument.metavar,
        nargs=-1 if argument.many else 1,
        required=argument.required,
        **more,
    )


def _type(kind: Any) -> Any:
    match kind:
        case declare.Parsed():
            return Parsed(kind)
        case declare.Choice():
            return ChoiceOrEmpty(kind) if kind.or_empty else click.Choice(kind.words)
        case declare.Between() if kind.kind is int:
            return click.IntRange(int(kind.low), None if kind.high is None else int(kind.high))
        case declare.Between():
            return click.FloatRange(kind.low, kind.high)
        case declare.File():
            return click.File(kind.mode)
    return kind


class ChoiceOrEmpty(ParamType):
    """Click's choice, which also takes "" and does not name it in a refusal."""

    name = "choice"

    def __init__(self, kind: declare.Choice) -> None:
        self._words = click.Choice(kind.words)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value and self._words.convert(value, param, ctx)


class Parsed(ParamType):
    """A value that a function of parsing.py reads; its ValueError becomes a usage error."""

    def __init__(self, kind: declare.Parsed) -> None:
        self.parse = kind.read
        self.name = kind.name

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not isinstance(value, str):
            return value
        try:
            return self.parse(value)
        except ValueError as exc:
            self.fail(str(exc), param, ctx)


def _spell_out(args: list[str], command: declare.Command) -> list[str]:
    """Rewrite `--flag=false`, `-it=false` and `-t=0` into what click knows."""
    known = {flag: option for option in command.options for flag in option.flags}
    said: list[tuple[declare.Option | None, Sequence[str]]] = []
    left = list(args)
    # With options_first, what follows the first argument is another program's.
    while left and left[0] != "--" and (left[0].startswith("-") or not command.options_first):
        word = left.pop(0)
        is_short = not word.startswith("--")
        name = word[:2] if is_short else word.partition("=")[0]
        option, rest = known.get(name), word[len(name) :]
        words: Sequence[str] = [word]
        if option is None:
            pass
        elif not option.is_switch:
            if not rest and left:
                words = [word, left.pop(0)]
            elif is_short:
                words = [name + declare.value_in(word)]
        elif rest.startswith("=") and rest[1:].lower() in YES:
            words = [name]
        elif rest.startswith("=") and rest[1:].lower() in NO:
            said = [one for one in said if one[0] is not option]  # the last word counts
            words = option.off[:1]
        elif f"-{rest[:1]}" in known:
            words, left = [name], [f"-{rest}", *left]
        said.append((option, words))
    return [word for _, words in said for word in words] + left


class Updates(Command):
    """Two commands of one name: the first that can read the line is meant."""

    def __init__(self, name: str, found: list[declare.Command]) -> None:
        super().__init__(name, found[0])
        self._others = found[1:]

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        swarms, containers = self, Command(self.name or "", self._others[0])
        target: Command = swarms
        try:
            probe = click.Context(swarms, info_name=info_name, parent=parent)
            _, names, _ = swarms.make_parser(probe).parse_args(list(args))
            if names:
                target = containers
        except click.UsageError:
            probe = click.Context(containers, info_name=info_name, parent=parent)
            try:
                containers.make_parser(probe).parse_args(list(args))
                target = containers
            except click.UsageError:
                pass  # it fits neither: the swarm's says why
        if target is swarms:
            return super().make_context(info_name, args, parent, **extra)
        return target.make_context(info_name, args, parent, **extra)


def click_command(name: str, place: str) -> click.Command:
    """Make click's command of the declared one at *place*."""
    found = load(place)
    return Updates(name, found) if place == UPDATE else Command(name, found[0])


#: Docker's commands that are not here, and what does their work.
INSTEAD = {
    "buildx": "`swarmlet build` builds images",
    "checkpoint": "`swarmlet pause` freezes a container, and `swarmlet commit` keeps its files",
    "plugin": "the drivers of networks, volumes and logs are built in",
    "scout": "`swarmlet image scan` lists the known vulnerabilities of an image",
    "trust": "services are pinned to the digest of their image",
}


class Group(click.Group):
    """The commands of the table's group *name*, or of the root, found when they are asked for."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in self.commands:  # a program's own, by click's add_command()
            return self.commands[cmd_name]
        if self._is_root and cmd_name in GROUPS:
            return click_group(cmd_name)
        name = cmd_name if self._is_root else own_name(self.name or "", cmd_name)
        place, _ = (
            self._rows().get(name) or (SHORT.get(name) if self._is_root else None) or ("", "")
        )
        return click_command(name, place) if place else None

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        implied = implied_command(self.name or "", args[0]) if args else ""
        return super().parse_args(ctx, [implied, *args] if implied else args)

    @property
    def _is_root(self) -> bool:
        return self.name not in GROUPS

    def _rows(self) -> Mapping[str, tuple[str, str]]:
        return COMMANDS if self._is_root else GROUPS[self.name or ""][1]

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list({**self._rows(), **self.commands})

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if self.get_command(ctx, name) is None:
            near = difflib.get_close_matches(name, self.list_commands(ctx), n=1)
            hint = f"; did you mean {near[0]}?" if near else ""
            if self._is_root and name in INSTEAD:
                hint = f": {INSTEAD[name]}"
            ctx.fail(f"there is no command {name!r}{hint}")
        if ctx.params.get("sites") is not None:
            ctx.exit(_run_at_sites(args, **ctx.params))
        return super().resolve_command(ctx, args)

    def get_help(self, ctx: click.Context) -> str:
        return helping.root_help() if self._is_root else helping.group_help(self.name or "")


@cache
def click_group(name: str) -> Group:
    return Group(name, help=GROUPS[name][0], no_args_is_help=True)


@click.group(cls=Group, context_settings={"help_option_names": ["-h", "--help"]})
@click.option("-H", "--host", default="")
@click.option("-c", "--context", default="")
@click.option("--site")
@click.option("--node")
@click.option("--sites")
@click.option("-y", "--yes", is_flag=True)
@click.version_option(VERSION, "-v", "--version", message="swarmlet %(version)s")
@click.pass_context
def cli(
    ctx: click.Context,
    host: str,
    context: str,
    site: str | None,
    node: str | None,
    sites: str | None,
    yes: bool,
) -> None:
    if yes:
        ctx.fail("--yes goes with --sites")
    if site == "":  # as from a variable that is not set: the command must not reach the hub itself
        ctx.fail("--site needs the name of a site")
    if node == "":
        ctx.fail("--node needs the name of a node")
    ctx.obj = ctx.obj or App(host, context, site or "", node or "")
    ctx.call_on_close(ctx.obj.close)


def _run_at_sites(
    words: list[str],
    host: str,
    context: str,
    site: str | None,
    node: str | None,
    sites: str,
    yes: bool,
) -> int:
    if site is not None or node is not None:
        raise click.UsageError(
            f"--{'node' if site is None else 'site'} and --sites exclude each other"
        )

    def run_at(app: App) -> int:
        return guard(lambda: _run(cli, list(words), "swarmlet", app))

    with closing(App(host, context)) as hub:
        return Run(hub, words, run_at, agreed=yes).at(sites)


def main(arguments: list[str] | None = None) -> None:
    """Run the command line and exit."""
    sys.exit(run(arguments))


def run(arguments: list[str] | None = None) -> int:
    """Run the command line; return the exit code."""
    return guard(lambda: _run(cli, arguments, "swarmlet"))


def _words(exc: click.UsageError) -> str:
    if not isinstance(exc, click.NoSuchOption):
        return exc.format_message()
    if exc.option_name in ("--node", "--site", "--sites"):
        return f"{exc.option_name} goes before the command"
    # Click's own words differ from release to release.
    near = " or ".join(f"'{name}'" for name in exc.possibilities or ())
    return f"No such option '{exc.option_name}'." + (f" Did you mean {near}?" if near else "")


def _run(
    command: click.Command, arguments: list[str] | None, name: str, app: App | None = None
) -> object:
    try:
        return command.main(arguments, prog_name=name, standalone_mode=False, obj=app)
    except click.exceptions.NoArgsIsHelpError as exc:
        emit(exc.format_message())
        return 2
    except click.UsageError as exc:
        path = exc.ctx.command_path if exc.ctx is not None else name
        return misused(path, _words(exc))
    except click.ClickException as exc:
        complain(f"swarmlet: {' '.join(exc.format_message().split()).removesuffix('.')}")
        return 1
    except click.Abort:
        return 130


if __name__ == "__main__":
    prepare_streams()
    main()
