"""`swarmlet upgrade`: starts, follows and ends a rolling upgrade of swarmlet itself."""

from __future__ import annotations

import hashlib
import time
from pathlib import Path

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.declare import Parsed, argument, command, option, pass_app
from swarmlet.cli.output import show
from swarmlet.client.sync import ClientError, Refused
from swarmlet.client.waiting import looks
from swarmlet.util.numerals import parse_duration
lazy from swarmlet.upgrade.archive import read_manifest_untrusted
lazy from swarmlet.upgrade.layout import UpgradeError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

PATH = "/swarmlet/upgrade"
DURATION = Parsed(parse_duration, "duration")
COLUMNS = (("NODE", "Name"), ("ROLE", "Role"), ("VERSION", "Version"), ("STATE", "State"))
#: Seconds between two looks, and for which this node's daemon or the leader may be away.
LOOK_EVERY, AWAY_SECONDS = 1.0, 1200.0
BY_PIP = """{Name} was installed by pip. Copy the package there, and type on it:
    sudo apt install ./swarmlet_*_{Architecture}.deb
  or, to stay with pip:
    sudo /opt/swarmlet/bin/pip install ./swarmlet && sudo systemctl restart swarmlet"""


@command()
@option("--plan", is_flag=True, help="Only show which nodes would be upgraded, in their order.")
@option("--rollback", is_flag=True, help="Go back to the versions from before the upgrade.")
@option("--finalize", is_flag=True, help="Give up the way back, and allow the new features.")
@option("--hold", is_flag=True, help="Do not finalize automatically after a day.")
@option("--timeout", type=DURATION, help="Time for a node to become healthy (default: 5m).")
@option("--monitor", type=DURATION, help="Time for which it must stay healthy (default: 10s).")
@option("-d", "--detach", is_flag=True, help="Do not wait for the nodes.")
@argument("files", metavar="[PACKAGE-FILE...]", nargs=-1)
@pass_app
def upgrade(app: App, files: tuple[str, ...], **options: Any) -> None:
    """Upgrade swarmlet on all nodes, one at a time, while containers keep running.

    Give a .deb or an archive for each architecture. Without one, it shows the state of the last
    upgrade. A node that does not become healthy goes back, and the upgrade halts.

    swarmlet upgrade swarmlet_1.0.1_amd64.deb
    swarmlet upgrade --rollback
    """
    actions = [name for name in ("rollback", "finalize") if options[name]]
    if len(actions) + bool(files) > 1:
        raise Misuse("give only one of a package, --rollback and --finalize")
    for name in ("plan", "hold", "timeout", "monitor"):
        if options[name] and not files:
            raise Misuse(f"--{name} needs a package")
    if files:
        packages = {file: describe_package(file) for file in files}
        order = {name.capitalize(): options[name] for name in ("hold", "timeout", "monitor")}
        order["Packages"] = list(packages.values())
        planned = app.client.post(PATH, order, plan=True)  # it refuses before a long upload
        if options["plan"]:
            emit(f"These nodes would be upgraded to {planned['Version']}, in this order:")
            _show_nodes(planned, {"receiving": "pending"})
            return
        for file, package in packages.items():
            upload_package(app, PATH, file, package)
        app.client.post(PATH, order)
    elif actions:
        app.client.post(f"{PATH}/{actions[0]}")
    if options["detach"] and (files or actions):
        return
    status = _follow(app) if files or actions else app.client.get(PATH)
    _show_nodes(status, {})
    if status["Halted"]:
        raise Failure(_why_halted(status))
    emit(_summary(status))


def describe_package(file: str) -> dict[str, Any]:
    path = Path(file)
    try:
        manifest = read_manifest_untrusted(path)
        with path.open("rb") as opened:
            digest = hashlib.file_digest(opened, "sha256").hexdigest()
    except OSError as exc:
        raise Failure(f"{file}: {exc.strerror}") from None
    except UpgradeError as exc:
        raise Failure(f"{file}: {exc}") from None
    return {
        "Version": manifest.version,
        "Architecture": manifest.architecture,
        "Level": manifest.level,
        "OldestLevel": manifest.oldest_level,
        "Digest": f"sha256:{digest}",
        "Size": path.stat().st_size,
    }


def upload_package(app: App, path: str, file: str, package: dict[str, Any]) -> None:
    progress(f"sending {file} to the leader")
    target, query = f"{path}/packages/{package['Digest']}", {"size": package["Size"]}
    with Path(file).open("rb") as body:
        b"".join(app.client.stream("PUT", target, body=body, query=query))


def _follow(app: App) -> Any:
    """Tell of each change until nothing is under way, and return the last status."""
    states: dict[str, str] = {}
    waiting = ""
    for status in _statuses(app):
        for node in status["Nodes"]:
            state = node["State"]
            if states.get(node["ID"], "") != state and state in ("receiving", "switching"):
                what = "the package" if state == "receiving" else "its version"
                progress(f"{node['Name']}: {state} {what}")
            elif states.get(node["ID"]) == "switching" and state == "done":
                progress(f"{node['Name']}: healthy on {node['Version']}")
            states[node["ID"]] = state
        if status["Waiting"] not in ("", waiting) and "switching" not in states.values():
            progress(f"waiting: {status['Waiting']}")
        waiting = status["Waiting"] or waiting
        if status["Idle"]:
            return status
    raise Failure("the swarm does not answer; the upgrade goes on, see `swarmlet upgrade`")


def _statuses(app: App) -> Iterator[Any]:
    answered = time.monotonic()
    for _ in looks(app.client, "upgrade", every=LOOK_EVERY):
        try:
            status = app.client.get(PATH)
        except ClientError as exc:  # this node's daemon restarts, too
            if isinstance(exc, Refused) and exc.status < 500:
                raise
            if time.monotonic() - answered > AWAY_SECONDS:
                return
        else:
            answered = time.monotonic()
            yield status


def _show_nodes(status: Any, words: dict[str, str]) -> None:
    nodes = status["Nodes"]
    show([node | {"State": words.get(node["State"], node["State"])} for node in nodes], COLUMNS, "")
    for node in nodes:
        if node["State"] == "offline":
            emit(f"{node['Name']} does not answer. It catches up when it is back.")
        elif node["State"] != "manual":
            continue
        elif status["Phase"].startswith("roll"):
            emit(f"{node['Name']} has no earlier version to go back to; install one there.")
        elif node["Packaged"]:
            emit(f"{node['Name']} needs a package for {node['Architecture']}.")
        else:
            emit(BY_PIP.format(**node))


def _why_halted(status: Any) -> str:
    if status["Phase"].startswith("roll"):
        return f"the rollback is halted: {status['Halted']}\nRun it again when that is solved."
    ways = "Run `swarmlet upgrade PACKAGE` to try again"
    if status["Phase"] != "finalized":
        ways += ", or `swarmlet upgrade --rollback`"
    return f"the upgrade to {status['Version']} is halted: {status['Halted']}\n{ways}."


def _summary(status: Any) -> str:
    version, phase = status["Version"], status["Phase"]
    if phase == "upgraded":
        when = "only by `swarmlet upgrade --finalize`"
        if status["FinalizesAt"]:
            when = f"at {status['FinalizesAt'][:16].replace('T', ' ')} UTC, or by --finalize"
        elif status["AwaitsFleet"] and not status["Hold"]:
            when = "when the fleet's upgrade is complete, or by --finalize"
        elif not status["Hold"]:
            when = "a day after all nodes are healthy on it, or by --finalize"
        return f"Upgraded to {version}. It is finalized {when}; until then --rollback undoes it."
    text = {
        "upgrading": f"Upgrading to {version}.",
        "finalized": f"The upgrade to {version} is finalized.",
        "rolling back": f"Rolling back the upgrade to {version}.",
        "rolled back": f"The upgrade to {version} is rolled back.",
    }[phase]
    return f"{text} Waiting: {status['Waiting']}." if status["Waiting"] else text
