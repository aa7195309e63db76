"""`swarmlet system history` and `swarmlet service history`: the changes that users have made."""

from __future__ import annotations

import time

from swarmlet.cli.app import App
from swarmlet.cli.common import format_option, no_trunc_option
from swarmlet.cli.declare import Between, argument, command, option, pass_app
from swarmlet.cli.output import clean_texts, parse_time, show, show_documents

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any

PATH = "/swarmlet/history"
_COMMON = (("WHEN", "When"), ("WHO", "Who"), ("ACTION", "Action"))
SYSTEM_COLUMNS = (*_COMMON, ("OBJECT", "Object"), ("CHANGES", "Changes"))
SERVICE_COLUMNS = (("REVISION", "Revision"), *_COMMON, ("CHANGES", "Changes"))
#: Beginnings of a field's path that say nothing.
PREFIXES = ("TaskTemplate.", "ContainerSpec.", "Mode.Replicated.", "Swarmlet.")
#: Of a digest, and the differences of an entry, unless --no-trunc is given.
DIGEST_CHARACTERS, DIFFERENCES_SHOWN = 12, 6


@command()
@option("-n", "--last", type=Between(0), default=50, help="How many changes to show; 0 for all.")
@format_option
@no_trunc_option
@pass_app
def system(app: App, last: int, format_: str, no_trunc: bool) -> None:
    """Show who has changed what in the swarm, and when. The newest change is last.

    swarmlet system history
    """
    _show(app.client.get(PATH, limit=last), SYSTEM_COLUMNS, format_, no_trunc)


@command()
@format_option
@no_trunc_option
@argument("service_", metavar="SERVICE")
@pass_app
def service(app: App, service_: str, format_: str, no_trunc: bool) -> None:
    """Show the revisions of a service, each with its author, time and changes.

    swarmlet service history web
    """
    _show(app.client.get(PATH, service=service_ or " "), SERVICE_COLUMNS, format_, no_trunc)


def _show(
    entries: list[Any], columns: tuple[tuple[str, str], ...], format_: str, no_trunc: bool
) -> None:
    entries.reverse()
    if format_ == "json":
        show_documents(entries, format_)
    elif format_ not in ("", "table"):
        rows = [_row(one) | {"Changes": "; ".join(_changes(one, no_trunc))} for one in entries]
        show([clean_texts(row) for row in rows], columns, format_)
    else:
        lines = []
        for entry in entries:
            first, *others = _changes(entry, no_trunc) or [""]
            lines += [_row(entry) | {"Changes": first}, *({"Changes": text} for text in others)]
        show(lines, columns, "")


def _row(entry: Mapping[str, Any]) -> dict[str, str]:
    return {
        "ID": str(entry["ID"]),
        "Revision": str(entry["Revision"] or ""),
        "When": when(entry["At"]),
        "Who": who(entry["By"]),
        "Action": entry["Action"],
        "Object": f"{entry['Kind'].replace('_', ' ')} {entry['Name']}",
    }


def when(at: str) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(parse_time(at)))


def who(by: Mapping[str, str]) -> str:
    name, detail = by["Name"], by["Detail"]
    forms = {
        "token": f"{name} (token {detail})",
        "socket": f"{name} (on {detail})",
        "tcp": f"{name} (TCP to {detail})",
        "fleet": f"{name} (at the hub)",
        "site": f"{name} (site, token {detail})" if detail else f"{name} (site)",
        "anonymous": "(invited)",
    }
    return forms.get(by["Via"], name)


def _changes(entry: Mapping[str, Any], no_trunc: bool) -> list[str]:
    texts = [_change(one, no_trunc) for one in entry["Differences"]]
    shown = texts if no_trunc else texts[:DIFFERENCES_SHOWN]
    more = entry["Omitted"] + len(texts) - len(shown)
    return [*shown, f"and {more} more"] if more else shown


def _change(difference: Mapping[str, str], no_trunc: bool) -> str:
    field, old, new = difference["Field"], difference["Old"], difference["New"]
    if not no_trunc:
        old, new = _short(old), _short(new)
        for prefix in PREFIXES:
            field = field.removeprefix(prefix)
    if not new:
        return f"{field} removed"
    if difference["Old"] == difference["New"]:  # both are redacted
        return f"{field} changed"
    return f"{field}: {old} -> {new}" if old else f"{field}: {new}"


def _short(value: str) -> str:
    name, separator, digest = value.partition("@sha256:")
    return f"{name}@{digest[:DIGEST_CHARACTERS]}" if separator else value
