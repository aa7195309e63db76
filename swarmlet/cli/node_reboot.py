"""`swarmlet node reboot` and `service rebalance`: start what the leader does, and follow it."""

from __future__ import annotations

import sys
import time

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.declare import Parsed, argument, command, option, pass_app
from swarmlet.cli.output import show
from swarmlet.client.sync import ClientError, Refused
from swarmlet.client.waiting import looks
from swarmlet.util.numerals import parse_duration

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from typing import Any

PATH, REBALANCE_PATH = "/swarmlet/reboot", "/swarmlet/rebalance"
#: Seconds for which the leader, or the node that this command talks to, may be away.
AWAY_SECONDS = 1200.0


def reboot_options[F: Callable[..., Any]](function: F) -> F:
    duration = Parsed(parse_duration, "duration")
    for one in (
        option("--timeout", type=duration, help="Time for each step of a node (default: 15m)."),
        option("--force", is_flag=True, help="Go on although a manager or a copy is missing."),
        option("--required", is_flag=True, help="The nodes that have /run/reboot-required."),
    ):
        function = one(function)
    return function


@command()
@option("--all", "is_all", is_flag=True, help="All nodes that are up.")
@reboot_options
@option("--plan", is_flag=True, help="Only show the order, and what would stop.")
@option("--cancel", is_flag=True, help="Reboot no further node, or dismiss a halted reboot.")
@option("-d", "--detach", is_flag=True, help="Do not wait for the nodes.")
@argument("nodes", metavar="[NODE...]", nargs=-1)
@pass_app
def reboot(app: App, nodes: tuple[str, ...], is_all: bool, **options: Any) -> None:
    """Reboot hosts, one at a time and the leader last. Exit with 1 if that halts.

    Each hands over its tasks and volumes first. The next one waits until it is back, its copies
    are in sync and the quorum is whole. Without a node, it shows the state of the last reboot.

    swarmlet node reboot --all
    """
    choices = bool(nodes) + is_all + options["required"]
    if choices + options["cancel"] > 1:
        raise Misuse("give only one of nodes, --all, --required and --cancel")
    for name in ("plan", "force", "timeout", "detach"):
        if options[name] and not choices:
            raise Misuse(f"--{name} needs nodes, --all or --required")
    if options["cancel"]:
        app.client.delete(PATH)
    if choices:
        body = {name.capitalize(): options[name] for name in ("required", "force", "timeout")}
        body |= {"Nodes": nodes, "All": is_all}
        if not _show_plan(app.client.post(f"{PATH}/plan", body)) or options["plan"]:
            return
        app.client.post(PATH, body)
        if options["detach"]:
            return
    status = _follow(app) if choices else app.client.get(PATH)
    show(status["Nodes"], (("NODE", "Name"), ("STATE", "State")), "")
    if status["Phase"] == "halted":
        ways = "Start it again for the remaining nodes, or dismiss it with --cancel."
        raise Failure(f"the reboot is halted: {status['Message']}\n{ways}")
    if choices and status["Phase"] == "cancelled":
        raise Failure("the reboot was cancelled")
    emit(f"The reboot is {': '.join(filter(None, (status['Phase'], status['Message'])))}.")


def _show_plan(plan: Any) -> bool:
    """Return whether any node is to reboot."""
    emit("These nodes reboot, in this order:" if plan["Nodes"] else "No node needs a reboot.")
    for node in plan["Nodes"]:
        emit(f"  {node['Name']}{'' if node['Effects'] else ': nothing stops'}")
        for effect in node["Effects"]:
            emit(f"    {effect}")
    if plan["Down"]:
        emit(f"Down, and so left out: {' '.join(plan['Down'])}")
    sys.stdout.flush()
    return bool(plan["Nodes"])


def _answers(app: App, path: str, kind: str) -> Iterator[Any]:
    answered = time.monotonic()
    for _ in looks(app.client, kind, every=1.0):
        try:
            answer = app.client.get(path)
        except ClientError as exc:
            if isinstance(exc, Refused) and exc.status < 500:
                raise
            if time.monotonic() - answered > AWAY_SECONDS:
                raise Failure(f"the swarm does not answer; its {kind} may be going on") from exc
        else:
            answered = time.monotonic()
            yield answer


def _follow(app: App) -> Any:
    shown: set[str] = set()
    for status in _answers(app, PATH, "reboot"):
        nodes = (one for one in status["Nodes"] if one["State"] not in ("pending", "not rebooted"))
        for line in (f"{node['Name']}: {node['State']}" for node in nodes):
            if line not in shown:
                progress(line)
                shown.add(line)
        if status["Phase"] != "rolling":
            break
    return status


@command()
@option("-d", "--detach", is_flag=True, help="Do not wait until the tasks have moved.")
@argument("names", metavar="[SERVICE...]", nargs=-1)
@pass_app
def rebalance(app: App, names: tuple[str, ...], detach: bool) -> None:
    """Spread the tasks of services evenly again; of all services if none is named.

    It moves as few tasks as it can, as an update of the service would replace them. Tasks with
    data stay where they are.

    swarmlet service rebalance web
    """
    left = set(app.client.post(REBALANCE_PATH, {"Services": names})["Services"])
    emit(f"Moving tasks of {', '.join(sorted(left))}." if left else "No move would spread better.")
    errors = []
    for rows in _answers(app, REBALANCE_PATH, "rebalance") if left and not detach else ():
        for row in (one for one in rows if one["Service"] in left and not one["Active"]):
            if row["Error"]:
                errors.append(f"{row['Service']} is not rebalanced: {row['Error']}")
            else:
                emit(f"{row['Service']}: moved {row['Moved']} task{'s' * (row['Moved'] != 1)}")
        if not (left := left & {one["Service"] for one in rows if one["Active"]}):
            break
    if errors:
        raise Failure("\n".join(errors))
