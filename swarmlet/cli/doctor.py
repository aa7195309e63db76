"""`swarmlet doctor`: what this machine has and lacks."""

from __future__ import annotations

import json
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any

from swarmlet.cli.app import App, Misuse, emit
from swarmlet.cli.declare import command, option, pass_app
from swarmlet.cli.terminal import paint
lazy from swarmlet.setup import doctor as examination
lazy from swarmlet.setup import install

#: How a status looks: a word for everybody, a colour for a terminal.
COLOURS = {"found": "green", "degraded": "yellow", "missing": "red", "unknown": "yellow"}
STATUS_WIDTH = 10
NAME_WIDTH = 28


@command()
@option("--json", "as_json", is_flag=True, help="Print one JSON object with all findings.")
@option("--problems", is_flag=True, help="Show only what is missing or degraded.")
@option("--state-dir", metavar="DIRECTORY", help="Directory of the daemon's data.")
@option("--run-dir", metavar="DIRECTORY", help="Directory of its sockets.")
@option("--port", type=int, metavar="PORT", help="Port for other nodes.")
@option(
    "--data-path-port", type=int, metavar="PORT", help="UDP port for traffic between containers."
)
@pass_app
def doctor(
    app: App,
    *,
    as_json: bool,
    problems: bool,
    state_dir: str | None,
    run_dir: str | None,
    port: int | None,
    data_path_port: int | None,
) -> int:
    """Check whether this machine has what swarmlet needs, and say how to get what is missing.

    Run it as root: only then can the kernel's features be tried. The exit code is 1 if something
    is missing. Directories and ports that are not given are those of the installed daemon.
    With --node, --site or a remote context, that daemon checks its machine.

    swarmlet doctor --problems
    swarmlet --node h2 doctor
    """
    if not app.is_remote:
        found = _examine(state_dir, run_dir, port, data_path_port)
    elif (state_dir, run_dir, port, data_path_port) == (None,) * 4:
        found = app.client.get("/swarmlet/nodes/self/doctor")
    else:
        raise Misuse("directories and ports can be given only for this machine")
    shown = [one for one in found["findings"] if not problems or one["fix"]]
    if as_json:
        emit(json.dumps({**found, "findings": shown}, indent=2))
    else:
        for group, members in groupby(shown, key=itemgetter("group")):
            emit(paint(group))
            for one in members:
                show(one["status"], one["name"], one["detail"], one["why"], one["fix"])
        emit(found["summary"])
    return int(found["exit_code"])


def _examine(
    state_dir: str | None, run_dir: str | None, port: int | None, data_path_port: int | None
) -> dict[str, Any]:
    settings = install.configured_settings()
    places, (own_port, own_data_port) = install.places_in(settings), install.ports_in(settings)
    findings = examination.examine(
        Path(state_dir or places.state_dir).absolute(),
        Path(run_dir or places.run_dir).absolute(),
        own_port if port is None else port,
        own_data_port if data_path_port is None else data_path_port,
    )
    return {
        "summary": examination.summary(findings),
        "exit_code": examination.exit_code(findings),
        "findings": [one.as_json() for one in findings],
    }


def show(status: str, name: str, detail: str, why: str, fix: str) -> None:
    word = paint(f"{status:{STATUS_WIDTH}}", COLOURS[status])
    emit(f"  {word}{name:{NAME_WIDTH}}{detail}")
    if fix:
        indent = " " * (2 + STATUS_WIDTH)
        emit(f"{indent}for {why}")
        emit(f"{indent}to get it: {fix}")
