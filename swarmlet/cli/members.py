"""`swarmlet members | monitor | broadcast`: what gossip knows, and what it tells."""

from __future__ import annotations

import base64
import json
import sys
import time

from swarmlet.cli.app import App, Misuse, emit
from swarmlet.cli.common import document_format_option, format_option, quiet_option
from swarmlet.cli.container_info import lines_of
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import (
    ago,
    clean_texts,
    compile_template,
    facts,
    parse_time,
    short_id,
    show,
    show_documents,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


COLUMNS = (
    ("ID", "ShortID"),
    ("NAME", "Name"),
    ("STATE", "State"),
    ("ADDRESS", "Addr"),
    ("ROLE", "Role"),
    ("RTT", "RTT"),
    ("HEALTH", "Health"),
    ("INCARNATION", "Incarnation"),
    ("SINCE", "Since"),
    ("LEARNED", "Learned"),
)
SETTINGS_COLUMNS = (("KNOB", "Knob"), ("VALUE", "Value"), ("ORIGIN", "Origin"))
#: What only one kind of news has; empty in the other, so that one template fits both.
NEWS = ("ID", "Before", "After", "Reason", "Incarnation", "Addr", "Payload", "Clock")


@command()
@format_option
@quiet_option
@option("--counters", is_flag=True, help="Show the counters of gossip instead.")
@option("--settings", is_flag=True, help="Show the settings of gossip instead.")
@pass_app
def members(app: App, format_: str, quiet: bool, counters: bool, settings: bool) -> None:
    """List the nodes as this node's gossip sees them. It needs no manager.

    swarmlet members
    """
    if quiet + counters + settings > 1:
        raise Misuse("--quiet, --counters and --settings exclude each other")
    if settings:
        show(app.client.get("/swarmlet/gossip/settings"), SETTINGS_COLUMNS, format_)
        return
    if counters:
        _show_counters(app.client.get("/swarmlet/gossip"), format_)
        return
    now = time.time()
    found = app.client.get("/swarmlet/members")
    if format_ == "json":
        for member in found:
            emit(json.dumps(member))
        return
    show([_row(m, now) for m in found], COLUMNS, format_, quiet=quiet)
    for member in map(clean_texts, found):
        if member["Conflict"] and not quiet:
            emit(
                f"WARNING: {member['Conflict']} has the identity of {member['Name']} as well as "
                f"{member['Addr']}: stop one of the two and remove its state directory before it "
                "joins again"
            )


def _row(member: Mapping[str, Any], now: float) -> dict[str, str]:
    return {
        **{name: str(value) for name, value in member.items()},
        "ShortID": short_id(member["ID"]),
        "Since": ago(parse_time(member["Since"]), now),
        "RTT": human_rtt(member["RTT"]),
        "Health": "" if member["Health"] is None else str(member["Health"]),
        "Incarnation": _incarnation(member["Incarnation"]),
        "Accusers": ", ".join(member["Accusers"]),
        "Learned": _learned(member),
    }


def _learned(member: Mapping[str, Any]) -> str:
    accusers = ", ".join(member["Accusers"])
    by = accusers or member["By"]
    return f"{member['Reason']} (by {by})" if by and by != member["Name"] else member["Reason"]


def human_rtt(nanoseconds: int | None) -> str:
    """`0.42 ms`, `5087 ms`; nothing while it is not known."""
    if nanoseconds is None:
        return ""
    milliseconds = nanoseconds / 1e6
    return f"{milliseconds:.3g} ms" if milliseconds < 100 else f"{milliseconds:.0f} ms"


def _incarnation(number: int) -> str:
    """The start of the node, and how often it refuted since."""
    return f"{number >> 32}.{number & 0xFFFFFFFF}"


def _show_counters(counters: Mapping[str, Any], format_: str) -> None:
    if format_:
        show_documents([counters], format_)
        return
    for line in facts((name, _count(value)) for name, value in counters.items()):
        emit(line)


def _count(value: Any) -> str:
    if isinstance(value, dict):
        return " ".join(f"{key}={count}" for key, count in value.items())
    return str(len(value) if isinstance(value, list) else value)


@command()
@document_format_option
@pass_app
def monitor(app: App, format_: str) -> None:
    """Follow gossip: nodes that join, fail, return or leave, and events.

    swarmlet monitor
    """
    if format_.partition(" ")[0] == "table":
        raise Misuse(
            "--format: events have no table format; write json, or a template such as "
            "'{{.Time}} {{.Type}} {{.Name}}'"
        )
    if format_ not in ("", "json"):
        compile_template(format_)  # a mistake is told now, not with the first news
    for line in lines_of(app.client.stream("GET", "/swarmlet/monitor")):
        news = json.loads(line)
        if format_ == "json":
            emit(json.dumps(news))
        elif format_:
            show_documents([dict.fromkeys(NEWS, "") | clean_texts(news)], format_)
        else:
            emit(_line(clean_texts(news)))
        sys.stdout.flush()  # a pipe's reader waits for it


def _line(news: Mapping[str, Any]) -> str:
    by = f" by={news['By']}" if news["By"] else ""
    if news["Type"] == "user":
        return f"{news['Time']} event {news['Name']} {news['Payload']!r} clock={news['Clock']}{by}"
    change = f"{news['Before'] or '-'} -> {news['After'] or 'forgotten'}"
    return (
        f"{news['Time']} {news['Name']} {change} ({news['Reason']}){by} addr={news['Addr']} "
        f"incarnation={_incarnation(news['Incarnation'])}"
    )


@command()
@argument("name")
@argument("payload", default="")
@pass_app
def broadcast(app: App, name: str, payload: str) -> None:
    """Send an event, a name and a few words, to the `swarmlet monitor` of every node.

    swarmlet broadcast deploy "release 12"
    """
    document = {"Name": name, "Payload": base64.b64encode(payload.encode()).decode()}
    app.client.post("/swarmlet/broadcast", document)
