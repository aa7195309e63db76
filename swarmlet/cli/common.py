"""What several commands share: common options, questions, and handling many names."""

from __future__ import annotations

import sys
import time

lazy import click

from swarmlet.cli.app import Failure
from swarmlet.cli.declare import Parsed, option, refused_flag, refused_option
lazy from swarmlet.client.sync import ClientError
lazy from swarmlet.client.updates import change
lazy from swarmlet.docker.parsing import NANOSECONDS
lazy from swarmlet.docker.times import parse_moment
lazy from swarmlet.files.bounded import read_stream
lazy from swarmlet.files.textfiles import decode
lazy from swarmlet.util.numerals import parse_duration

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping
    from typing import IO, Any, NoReturn

    from swarmlet.cli.app import App


def refused[F: Callable[..., Any]](
    options: Mapping[str, str], flags: Mapping[str, str] | None = None
) -> Callable[[F], F]:
    """Many of Docker's options and flags that do not work here, each with its reason."""

    def refuse(function: F) -> F:
        for name, reason in options.items():
            function = refused_option(name, reason=reason)(function)
        for name, reason in (flags or {}).items():
            function = refused_flag(name, reason=reason)(function)
        return function

    return refuse


def read_password(file: IO[bytes], flag: str) -> str:
    """Return the text in *file* without its last line's end. Raises Failure that names *flag*."""
    try:
        return decode(read_stream(file)).rstrip("\n")
    except OSError as exc:
        raise Failure(f"{flag}: {exc.strerror}") from None
    except ValueError as exc:
        raise Failure(f"{flag}: {exc}") from None


def format_option[F: Callable[..., Any]](function: F) -> F:
    text = "Output format: table, json, or a template such as '{{.ID}} {{.Name}}'."
    return option("--format", "format_", metavar="FORMAT", default="", help=text)(function)


def document_format_option[F: Callable[..., Any]](function: F) -> F:
    """Of commands that show whole documents: inspect, info, version."""
    text = "Output format: json, or a template."
    return option("-f", "--format", "format_", default="", help=text)(function)


def quiet_option[F: Callable[..., Any]](function: F) -> F:
    return option("-q", "--quiet", is_flag=True, help="Show ids only.")(function)


def no_trunc_option[F: Callable[..., Any]](function: F) -> F:
    return option("--no-trunc", is_flag=True, help="Do not shorten ids and texts.")(function)


def filter_option[F: Callable[..., Any]](function: F) -> F:
    return option(
        "-f",
        "--filter",
        "filters",
        type=Parsed(_parse_filter, "key=value"),
        multiple=True,
        help="Show only what matches, such as name=web.",
    )(function)


def tasks_options[F: Callable[..., Any]](function: F) -> F:
    """Of the commands `ps`, which show tasks: what service_show.show_tasks() takes."""
    text = "Show ids instead of names."
    function = no_trunc_option(option("--no-resolve", is_flag=True, help=text)(function))
    return filter_option(format_option(quiet_option(function)))


def _parse_filter(text: str) -> tuple[str, str]:
    """An empty one is none, as for `-f "$FILTER"` with Docker. A prune does not take it so."""
    key, separator, value = text.partition("=")
    if text and not (separator and key.strip()):
        raise ValueError(f"{text!r} is not a filter; write key=value, such as name=web")
    return key.strip().lower(), value.strip()


def filters_query(filters: tuple[tuple[str, str], ...]) -> dict[str, list[str]] | None:
    """The filters of flags as the API takes them."""
    query: dict[str, list[str]] = {}
    for key, value in filters:
        if key:
            query.setdefault(key, []).append(value)
    return query or None


def listed(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the values of a flag that may be repeated, or have several with commas between."""
    return tuple(one.strip() for text in texts for one in text.split(",") if one.strip())


def for_each(names: tuple[str, ...], act: Callable[[str], None]) -> None:
    """Act on every name, also after one has failed. Raises Failure if any has."""
    failed: list[str] = []
    for name in names:
        try:
            if not name:  # the path of an object without a name is that of the list
                raise Failure("a name or an id is empty")
            act(name)
        except (ClientError, Failure) as exc:
            failed.append(str(exc))
    if failed:
        raise Failure("\n".join(failed))


def fail(message: str) -> NoReturn:
    raise Failure(message)


def ask(warning: str, *, unasked: str) -> None:
    """Have somebody agree to the removal that *warning* tells of.

    *unasked* is the flag for scripts. Raises Failure: there was another answer than yes, or none.
    """
    sys.stderr.write(f"{warning}\nAre you sure you want to continue? [y/N] ")
    sys.stderr.flush()
    if read_line().lower() not in ("y", "yes"):
        raise Failure(f"nothing was removed; say yes, or use {unasked}")


def read_line() -> str:
    """A short answer from standard input, which may be a stream without any line end."""
    return sys.stdin.readline(4096).strip()


def prompt(title: str, *, hidden: bool = False, twice: bool = False) -> str:
    """Ask at the terminal. Raises KeyboardInterrupt: nobody wants to answer."""
    try:
        return str(click.prompt(title, hide_input=hidden, confirmation_prompt=twice))
    except click.Abort:
        raise KeyboardInterrupt from None


def confirm(question: str) -> None:
    """Raises KeyboardInterrupt for another answer than yes."""
    try:
        click.confirm(question, abort=True)
    except click.Abort:
        raise KeyboardInterrupt from None


def change_swarm(app: App, spec_for: Callable[[Any], Any] = dict, **query: Any) -> None:
    """Give the swarm the spec that *spec_for* makes of its present one."""

    def send(swarm: Any) -> None:
        version = swarm["Version"]["Index"]
        app.client.post("/swarm/update", spec_for(swarm["Spec"]), version=version, **query)

    change(app.client, "/swarm", send)


def own_or(app: App, name: str) -> str:
    """`self` is the node that answers."""
    return str(app.client.get("/info")["Swarm"]["NodeID"]) if name == "self" else name


def moment(text: str) -> str | None:
    """A time as the API takes it; `10m` is ten minutes ago, `-10m` in ten minutes.

    `0` is the beginning of Unix time. One without a zone is of the user's own, who may be elsewhere
    than the daemon.
    """
    if text in ("", "0"):
        return text or None

    try:
        ago = parse_duration(text.removeprefix("-")) / NANOSECONDS
        return f"{time.time() + (ago if text.startswith('-') else -ago):.6f}"
    except ValueError:
        pass

    try:
        at = parse_moment(text)
    except ValueError:
        return text
    return f"{at.timestamp():.6f}" if at.tzinfo is None else text
