"""`swarmlet status`: whether the swarm is well. The daemon decides; this only shows it."""

from __future__ import annotations

import sys
import time
lazy import re
lazy import shutil
lazy import textwrap

from swarmlet.cli.app import App, emit
from swarmlet.cli.common import document_format_option
from swarmlet.cli.declare import command, option, pass_app
from swarmlet.cli.output import ago, clean_texts, facts, parse_time, show_documents
from swarmlet.cli.terminal import can_redraw, paint
from swarmlet.client.sync import Unreachable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping
    from typing import Any

EXIT_CODES = {"well": 0, "warning": 1, "critical": 2}
COLOURS = {"well": "green", "warning": "yellow", "critical": "red"}
#: So many conditions fit on a screen with their causes and commands.
SHOWN_MAX = 5
WATCH_SECONDS = 2.0
INDENT = " " * len("CRITICAL  ")


@command()
@document_format_option
@option("-a", "--all", "all_", is_flag=True, help="Show every problem, not only the worst ones.")
@option("-w", "--watch", is_flag=True, help="Keep running, and show each change.")
@pass_app
def status(app: App, format_: str, all_: bool, watch: bool) -> int:
    """Show whether the swarm is well, and each problem with its cause and a command that helps.

    It exits with 0 if all is well, 1 for a warning, and 2 if something is critical.

    swarmlet status
    swarmlet status --format json
    """
    shown: object = None
    while True:
        document = _ask(app)
        if app.site and not format_:
            for one in document["Conditions"]:
                one["Command"] = _through_hub(one["Command"], app.site)
                one["Cause"] = _through_hub(one["Cause"], app.site)
        lines = [] if format_ else list(describe(document, time.time(), all_=all_))
        redraws = watch and not format_ and can_redraw()
        # A log gets no new entry only because an age in a text has grown.
        news = (
            lines if redraws else [(one["ID"], one["Severity"]) for one in document["Conditions"]]
        )
        if news != shown:
            if format_:
                show_documents([document], format_)
            elif redraws:
                sys.stdout.write("\033[H\033[J")
            elif watch:
                emit(time.strftime("--- %Y-%m-%d %H:%M:%S"))
            for line in lines:
                emit(line)
            sys.stdout.flush()
        if not watch:
            return EXIT_CODES[document["Verdict"]]
        shown = news
        time.sleep(WATCH_SECONDS)  # noqa: TID251 (the command line has no event loop)


def _ask(app: App) -> dict[str, Any]:
    try:
        document: dict[str, Any] = app.client.get("/swarmlet/status")
    except Unreachable as exc:
        app.client.close()
        condition = {
            "ID": "no-daemon",
            "Kind": "no-daemon",
            "Subject": "",
            "Severity": "critical",
            "Summary": f"{app.host if app.site or app.node else 'the daemon'} cannot be reached",
            "Cause": str(exc),
            "Command": "swarmlet fleet ls  # on the hub"
            if app.site
            else "swarmlet node ls"
            if app.node
            else "systemctl status swarmlet",
        }
        return {
            "Verdict": "critical",
            "Conditions": [condition],
            "Node": "",
            "Source": "local",
            "Overview": None,
        }
    return document


def _through_hub(text: str, site: str) -> str:
    """Send the commands in *text* to the site. One with a comment says where it is to run."""
    return re.sub(r"(^|`)swarmlet (?![^`]* # |fleet ls)", rf"\1swarmlet --site {site} ", text)


def describe(document: Mapping[str, Any], now: float, *, all_: bool = False) -> Iterator[str]:
    conditions, verdict = document["Conditions"], document["Verdict"]
    problems = sum(one["Severity"] != "note" for one in conditions)
    headline = (
        f"{verdict.capitalize()}: {_count(problems, 'problem')}." if problems else "All is well."
    )
    yield paint(headline, COLOURS[verdict])
    shown = conditions if all_ else conditions[:SHOWN_MAX]
    if shown:
        yield ""
    for one in map(clean_texts, shown):
        severity = one["Severity"]
        yield paint(severity.upper().ljust(len(INDENT)), COLOURS.get(severity, "")) + one["Summary"]
        yield from _wrapped(one["Cause"])
        yield f"{INDENT}$ {one['Command']}"
    if len(shown) < len(conditions):
        yield f"{INDENT}... and {len(conditions) - len(shown)} more: see `swarmlet status --all`"
    if document["Overview"]:
        yield ""
        yield from facts(_overview(document, now))


def _wrapped(text: str) -> list[str]:
    if not sys.stdout.isatty():
        return [INDENT + text] if text else []
    width = max(40, shutil.get_terminal_size().columns)
    return textwrap.wrap(
        text, width, initial_indent=INDENT, subsequent_indent=INDENT, break_on_hyphens=False
    )


def _overview(document: Mapping[str, Any], now: float) -> Iterator[tuple[str, str]]:
    seen, source, node = document["Overview"], document["Source"], clean_texts(document)["Node"]
    yield "Nodes", f"{seen['ReadyNodes']} of {seen['Nodes']} ready"
    if source == "local":
        yield "Managers", f"{seen['Managers']}, no leader; this is what {node} knew last"
    else:
        yield (
            "Managers",
            f"{seen['Managers']}, led by {node}; {seen['SpareManagers'] or 'none'} may be lost",
        )
    scope = " (a worker sees only those that it runs)" if source == "worker" else ""
    yield (
        "Services",
        f"{seen['Services']}, with {_count(seen['RunningTasks'], 'running task')}{scope}",
    )
    if seen["ReplicatedVolumes"]:
        yield "Volumes", f"{seen['ReplicatedVolumes']} replicated"
    if seen["LastBackup"]:
        yield "Last backup", ago(parse_time(seen["LastBackup"]), now).lower()


def _count(number: int, word: str) -> str:
    return f"{number} {word}{'' if number == 1 else 's'}"
