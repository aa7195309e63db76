"""`swarmlet recover`: go on with this manager alone when most of them are lost for good."""

from __future__ import annotations

from swarmlet.cli.app import App, emit
from swarmlet.cli.base import confirm
from swarmlet.cli.declare import command, option, pass_app

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


@command()
@option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@option(
    "-f", "--force", is_flag=True, help="Do it even though this manager still hears from a leader."
)
@pass_app
def recover(app: App, yes: bool, force: bool) -> None:
    """Make this manager the only one, when most managers are lost for good.

    Run it on the surviving manager that has the newest log; it says what the others have. Changes
    that only the lost managers had are lost. The nodes of the other managers come back as workers;
    `swarmlet node promote` makes them managers again. An old leader that comes back steps down as
    soon as it reaches this node.

    swarmlet recover
    """
    found = app.client.get("/swarmlet/recovery")
    for line in describe(found):
        emit(line)
    if not yes:
        confirm("Go on with this manager alone?")
    app.client.post("/swarmlet/recovery", force=force or None)
    emit("This manager goes on alone. See `swarmlet node ls`; promote others when they are back.")


def describe(found: dict[str, Any]) -> list[str]:
    """Say what is here, what others have, and what will be lost as far as anybody knows."""
    here = found["Here"]
    lines = [f"This manager has {_log(here)}."]
    if here["Fault"]:
        lines.append(f"It does not take part now: {here['Fault']}")
    if found["Damage"]:
        lines.append(f"Its log is damaged, and ends before that: {found['Damage']}")
    better = []
    for other in found["Others"]:
        if other["Error"]:
            lines.append(f"{other['Name']} at {other['Addr']} cannot be asked: {other['Error']}")
            continue
        lines.append(f"{other['Name']} at {other['Addr']} has {_log(other['Raft'])}.")
        if _rank(other["Raft"]) > _rank(here):
            better.append(other["Name"])
    if better:
        lines.append(f"WARNING: {better[0]} has more than this one: run it there instead.")
    if here["LastIndex"] > here["CommitIndex"]:
        count = here["LastIndex"] - here["CommitIndex"]
        lines.append(f"The last {count} entries here may never have been confirmed; they are kept.")
    unknown = [other["Name"] for other in found["Others"] if other["Error"]]
    if unknown:
        lines.append(
            f"What only {', '.join(unknown)} had is lost; how much that is cannot be known."
        )
    return lines


def _log(raft: dict[str, Any]) -> str:
    return f"a log up to entry {raft['LastIndex']} of term {raft['LastTerm']}"


def _rank(raft: dict[str, Any]) -> tuple[int, int]:
    return raft["LastTerm"], raft["LastIndex"]
