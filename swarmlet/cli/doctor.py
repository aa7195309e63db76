"""`swarmlet doctor`: what this machine has and lacks."""

from __future__ import annotations

import json
from itertools import groupby
from pathlib import Path

from swarmlet.cli.app import emit
from swarmlet.cli.declare import command, option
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
def doctor(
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

    swarmlet doctor --problems
    """
    settings = install.configured_settings()
    places, (own_port, own_data_port) = install.places_in(settings), install.ports_in(settings)
    findings = examination.examine(
        Path(state_dir or places.state_dir).absolute(),
        Path(run_dir or places.run_dir).absolute(),
        own_port if port is None else port,
        own_data_port if data_path_port is None else data_path_port,
    )
    code: int = examination.exit_code(findings)
    shown = [finding for finding in findings if not problems or finding.fix]
    if as_json:
        summary = {"summary": examination.summary(findings), "exit_code": code}
        emit(json.dumps({**summary, "findings": [one.as_json() for one in shown]}, indent=2))
    else:
        for group, members in groupby(shown, key=lambda finding: finding.group):
            emit(paint(group))
            for finding in members:
                show(finding.status.value, finding.name, finding.detail, finding.why, finding.fix)
        emit(examination.summary(findings))
    return code


def show(status: str, name: str, detail: str, why: str, fix: str) -> None:
    word = paint(f"{status:{STATUS_WIDTH}}", COLOURS[status])
    emit(f"  {word}{name:{NAME_WIDTH}}{detail}")
    if fix:
        indent = " " * (2 + STATUS_WIDTH)
        emit(f"{indent}for {why}")
        emit(f"{indent}to get it: {fix}")
