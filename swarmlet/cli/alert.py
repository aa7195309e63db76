"""`swarmlet alert`: add, ls, inspect, rm, test, silence, unsilence."""

from __future__ import annotations

import time

from swarmlet.cli.app import App, Misuse, emit
from swarmlet.cli.common import (
    document_format_option,
    for_each,
    format_option,
    quiet_option,
    read_password,
)
from swarmlet.cli.declare import File, Parsed, argument, command, option, pass_app
from swarmlet.cli.output import inspect_each, parse_time, show
from swarmlet.cli.settings import setting_options
from swarmlet.docker.times import duration
from swarmlet.docker.units import human_age
from swarmlet.sitefile.table import ALERT, write_document
from swarmlet.util.numerals import parse_duration

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import IO, Any

PATH = "/swarmlet/alerts"
COLUMNS = (
    ("NAME", "Name"),
    ("TO", "Receiver"),
    ("AFTER", "After"),
    ("HEARTBEAT", "Heartbeat"),
    ("FIRING", "Firing"),
    ("WAITING", "Waiting"),
    ("STATE", "State"),
)
DURATION = Parsed(parse_duration, "duration")
_names = argument("names", metavar="ALERT...", nargs=-1, required=True)
_condition = option("--condition", help="Only this kind of condition, or one such as node-down/h3.")


def _path_of(name: str) -> str:
    return f"{PATH}/{name}"


@command()
@setting_options(*ALERT)
@option(
    "--to-file", type=File("rb"), metavar="FILE", help="File with the URL; - is standard input."
)
@argument("name")
@pass_app
def add(app: App, name: str, to: str, to_file: IO[bytes] | None, **values: Any) -> None:
    """Send a message when a problem of `swarmlet status` has lasted, and when it has cleared.

    Use --to-file for a URL with credentials: other users of this host can read a command line.

    swarmlet alert add shop-12 --to https://example.com/hook
    swarmlet alert add mail --to-file url.txt --after 5m
    """
    if bool(to) == bool(to_file):
        raise Misuse("give the receiver with either --to URL or --to-file FILE")
    values["to"] = read_password(to_file, "--to-file").strip() if to_file else to
    body = write_document(ALERT, values) | {"Name": name}
    emit(app.client.post(PATH, body)["Name"])


@command(help="List alerts, and whether their messages arrive.\n\nswarmlet alert ls")
@format_option
@quiet_option
@pass_app
def ls(app: App, format_: str, quiet: bool) -> None:
    rows = [
        {
            "Name": row["Name"],
            "Receiver": row["Receiver"],
            "After": duration(row["After"] / 1e9),
            "Heartbeat": duration(row["Heartbeat"] / 1e9) if row["Heartbeat"] else "",
            "Firing": str(sum(not one["EndedAt"] for one in row["Incidents"])),
            "Waiting": str(sum(one["Waiting"] for one in row["Incidents"])),
            "State": _state_of(row, time.time()),
        }
        for row in app.client.get(PATH)
    ]
    show(rows, COLUMNS, format_, quiet=quiet, key="Name")


def _state_of(row: Mapping[str, Any], now: float) -> str:
    if row["Failure"]:
        return f"failing: {row['Failure']['Error']}"
    silences = (
        f"{one['Condition']} silenced for {human_age(parse_time(one['Until']) - now).lower()}"
        for one in row["Silences"]
    )
    return ", ".join(map(str.strip, silences)) or "active"


@command(help="Show alerts and their incidents, as JSON.\n\nswarmlet alert inspect shop-12")
@document_format_option
@_names
@pass_app
def inspect(app: App, names: tuple[str, ...], format_: str) -> None:
    inspect_each(names, lambda name: app.client.get(_path_of(name)), format_)


def _call_each(
    app: App, names: tuple[str, ...], method: str, end: str, body: Any = None, **query: Any
) -> None:
    def call(name: str) -> None:
        app.client.call(method, _path_of(name) + end, body, query=query)
        emit(name)

    for_each(names, call)


@command(help="Remove alerts, with the messages that wait.\n\nswarmlet alert rm shop-12")
@_names
@pass_app
def rm(app: App, names: tuple[str, ...]) -> None:
    _call_each(app, names, "DELETE", "")


@command(help="Send a test message now, or say why that fails.\n\nswarmlet alert test shop-12")
@_names
@pass_app
def test(app: App, names: tuple[str, ...]) -> None:
    _call_each(app, names, "POST", "/test")


@command()
@option("--for", "length", type=DURATION, default="1h", help="How long (default: 1h).")
@_condition
@_names
@pass_app
def silence(app: App, names: tuple[str, ...], length: int, condition: str | None) -> None:
    """Send nothing for a while, except heartbeats. Problems that outlast it are reported then.

    swarmlet alert silence shop-12 --for 2h
    swarmlet alert silence shop-12 --condition node-down/h3 --for 48h
    """
    _call_each(app, names, "POST", "/silence", {"Duration": length, "Condition": condition})


@command(help="End the silences of alerts.\n\nswarmlet alert unsilence shop-12")
@_condition
@_names
@pass_app
def unsilence(app: App, names: tuple[str, ...], condition: str | None) -> None:
    _call_each(app, names, "DELETE", "/silence", condition=condition)
