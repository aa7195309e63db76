"""`swarmlet fleet rollout`, and what `fleet deploy` and `fleet upgrade` have in common."""

from __future__ import annotations

import sys
import textwrap
import time
from collections import Counter
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.common import format_option
from swarmlet.cli.declare import Between, Choice, Parsed, argument, command, option, pass_app
from swarmlet.cli.fleet import DURATION, PAIR, PATH
from swarmlet.cli.output import parse_time, show
from swarmlet.client.sync import ClientError, Unreachable
from swarmlet.client.waiting import looks
from swarmlet.docker.units import parse_size

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

STACKS = f"{PATH}/stacks"
COLUMNS = (
    ("STACK", "Name"),
    ("REVISION", "Revision"),
    ("TO", "Selector"),
    ("PHASE", "Phase"),
    ("WAVE", "Wave"),
    ("SITES", "Sites"),
)
LOOK_SECONDS = 1.0
#: A hub that runs 1.0.0 tells only the phase.
OUTCOMES_OF_1_0 = {"rolling": "", "complete": "succeeded", "rolled back": "succeeded"}
#: For how long the hub may be without a leader before the command gives up watching.
PATIENCE_SECONDS = 120.0


def wave_options[F: Callable[..., Any]](function: F, *, fetches: bool = True) -> F:
    size = Parsed(parse_size, "bytes")
    limit = option("--bandwidth", type=size, help="Bytes a second that each site may fetch.")
    plan = "Only check the files, and show the waves." if fetches else "Only show the waves."
    waves = "Sites that have it after each (default: 1,25%,100%)."
    soak = "How long a wave must be healthy (default: 1m)."
    for one in (
        option("-d", "--detach", is_flag=True, help="Do not wait for the rollout."),
        option("--plan", is_flag=True, help=plan),
        *[limit] * fetches,
        option("--soak", type=DURATION, default="1m", help=soak),
        option("--waves", default="1,25%,100%", help=waves),
        option("--now", is_flag=True, help="Do not wait for the sites' maintenance windows."),
        option("--first", type=PAIR, multiple=True, help="The first wave: sites with this label."),
        option("--to", type=PAIR, multiple=True, help="Only sites with this label, or name=SITE."),
    ):
        function = one(function)
    return function


def read_selector(to: tuple[tuple[str, str], ...]) -> dict[str, str]:
    if len(dict(to)) < len(set(to)):
        raise Misuse("a site must have all of the labels, so a key can have only one value")
    return dict(to)


def rollout_body(selector: Mapping[str, str], options: Mapping[str, Any]) -> dict[str, Any]:
    """*options* are flags by their names. A hub that runs 1.0.0 refuses the newer ones."""
    body = {name.title().replace("_", ""): value for name, value in options.items()}
    body |= {"Selector": selector, "First": read_selector(body["First"])}
    return {key: it for key, it in body.items() if it or key not in ("First", "Now", "BackupFirst")}


def show_groups(changes: Mapping[str, Sequence[str]]) -> None:
    """Sites that get the same changes are shown together."""
    groups: dict[tuple[str, ...], list[str]] = {}
    for site, some in sorted(changes.items()):
        groups.setdefault(tuple(some), []).append(site)
    for lines, names in groups.items():
        emit(f"At site{'s' * (len(names) > 1)} {', '.join(names)}:")
        for line in lines or ["Nothing would change."]:
            emit(f"  {line}")


def selected_sites(app: App, selector: Mapping[str, str]) -> list[str]:
    """Raises Failure if there is none."""
    sites = [
        site["Name"]
        for site in app.client.get(f"{PATH}/sites")
        if selector.items() <= {**site["Labels"], "name": site["Name"]}.items()
        and not site["ViewOnly"]
    ]
    if not sites:
        which = "has those labels" if selector else "has joined"
        raise Failure(f"no site that accepts deployments {which}; see `swarmlet fleet ls`")
    return sites


def show_waves(plan: Mapping[str, Any]) -> None:
    for number, sites in enumerate(plan["Waves"], 1):
        if sites:
            emit(f"Wave {number}:  {' '.join(sites)}")
    if plan["Offline"]:
        emit(f"Offline: {' '.join(plan['Offline'])}")
    if plan["Ahead"]:
        emit(f"Newer:   {' '.join(plan['Ahead'])}")


def watch(app: App, stack: str, number: int) -> None:
    """Until the rollout has ended. Raises Failure unless it has succeeded."""
    sys.stdout.flush()  # in a log, what was printed so far comes before the progress
    shown: dict[str, str] = {}
    warned: set[str] = set()
    answered_at = time.monotonic()
    for _ in looks(app.client, every=LOOK_SECONDS):
        try:
            rollout = app.client.get(f"{STACKS}/{stack}")
        except ClientError as exc:
            may_pass = isinstance(exc, Unreachable) or getattr(exc, "status", 0) >= 500
            if not may_pass or time.monotonic() > answered_at + PATIENCE_SECONDS:
                raise
        else:
            answered_at = time.monotonic()
            if rollout["Revision"] != number:
                raise Failure(f"revision {rollout['Revision']} has replaced this rollout")
            for site in rollout["Sites"]:
                line = ": ".join(filter(None, (site["Name"], site["State"], site["Message"])))
                is_news = not shown.get(site["Name"], "").startswith(line)
                if is_news and site["State"] != "waiting":
                    progress(line)
                    shown[site["Name"]] = line
                for warning in (one for one in site.get("Warnings", ()) if one not in warned):
                    progress(f"{site['Name']}: {warning}")
                    warned.add(warning)
            if outcome := rollout.get("Outcome", OUTCOMES_OF_1_0.get(rollout["Phase"], "failed")):
                _conclude(rollout, outcome)
                return


def _conclude(rollout: Mapping[str, Any], outcome: str) -> None:
    if offline := [site["Name"] for site in rollout["Sites"] if site["State"] == "offline"]:
        progress(f"Offline, and so not reached: {' '.join(offline)}")
    if outcome == "scheduled":
        emit("The rollout goes on in the maintenance windows of these sites:")
        for site in (site for site in rollout["Sites"] if site["DueAt"]):
            emit(f"  {site['Name']}: {due_text(site)}")
        if later := [site["Name"] for site in rollout["Sites"] if site["State"] == "waiting"]:
            emit(f"In later waves: {' '.join(later)}")
        return
    if outcome == "succeeded":
        emit(f"The rollout is {rollout['Phase']}: {_counts(rollout)}.")
        return
    _show_evidence(rollout)
    if rollout["Phase"] in ("complete", "rolled back"):
        raise Failure(f"{rollout['Message']}; so not all sites are well: {_counts(rollout)}")
    raise Failure(f"the {_phase(rollout)}")


def due_text(site: Mapping[str, Any]) -> str:
    """In the time zone of this machine."""
    return time.strftime("due %Y-%m-%d %H:%M %Z", time.localtime(parse_time(site["DueAt"])))


def _show_evidence(rollout: Mapping[str, Any]) -> None:
    for site in rollout["Sites"]:
        if site.get("Evidence"):
            progress(f"{site['Name']}:\n{textwrap.indent(site['Evidence'], '  ')}")


def _phase(rollout: Mapping[str, Any]) -> str:
    what = rollout["Release"] or f"revision {rollout['Revision']}"
    text = f"rollout of {what} is {rollout['Phase']}"
    if rollout["Phase"] == "rollback failed":
        text = f"rollback of {what} has failed"
    return f"{text}: {rollout['Message']}" if rollout["Message"] else text


def _counts(rollout: Mapping[str, Any]) -> str:
    states = Counter(site["State"] for site in rollout["Sites"])
    return ", ".join(f"{count} {state}" for state, count in sorted(states.items())) or "no sites"


@command()
@option("--skip", multiple=True, metavar="SITE", help="With resume: go on without this site.")
@option("-d", "--detach", is_flag=True, help="With resume or rollback: do not wait for the sites.")
@option(
    "--withdraw", type=Between(1), metavar="REVISION", help="Roll back only if that is the newest."
)
@format_option
@argument("action", type=Choice("status", "pause", "resume", "rollback", "rm"), default="status")
@argument("stack", required=False)
@pass_app
def rollout(
    app: App,
    action: str,
    stack: str | None,
    skip: tuple[str, ...],
    detach: bool,
    withdraw: int | None,
    format_: str,
) -> None:
    """Show or steer rollouts. ACTION is status (the default), pause, resume, rollback or rm.

    `resume` has the sites that have failed try again. `rollback` returns all sites to the revision
    before. `rm` makes the hub forget the stack, which the sites keep running. The rollout of
    `fleet upgrade` has the name swarmlet, that of `fleet configure` swarmlet-settings, and that of
    `fleet reboot` swarmlet-reboot.

    swarmlet fleet rollout status shop
    swarmlet fleet rollout resume shop --skip shop12
    """
    if skip and action != "resume":
        raise Misuse("--skip goes with resume")
    if withdraw and action != "rollback":
        raise Misuse("--withdraw goes with rollback")
    if action == "status":
        return _show_status(app, stack, format_)
    if not stack:
        raise Misuse(f"give the name of the stack after {action}")
    if action == "rm":
        app.client.delete(f"{STACKS}/{stack}")
    else:
        app.client.post(
            f"{STACKS}/{stack}/{action}", {"Skip": list(skip)} if skip else None, revision=withdraw
        )
    emit(stack)
    if action in ("resume", "rollback") and not detach:
        watch(app, stack, app.client.get(f"{STACKS}/{stack}")["Revision"])
    return None


def _show_status(app: App, stack: str | None, format_: str) -> None:
    if stack:
        found = app.client.get(f"{STACKS}/{stack}")
        progress(f"The {_phase(found)}")
        sites = [site | {"Revision": str(site["Revision"] or "")} for site in found["Sites"]]
        sites = [one | ({"Message": due_text(one)} if one.get("DueAt") else {}) for one in sites]
        runs = ("VERSION", "Version") if found["Release"] else ("REVISION", "Revision")
        show(sites, (("SITE", "Name"), runs, ("STATE", "State"), ("MESSAGE", "Message")), format_)
        if not format_:
            sys.stdout.flush()
            _show_evidence(found)
        return
    rows = [
        {
            "Name": one["Name"],
            "Revision": one["Release"] or str(one["Revision"]),
            "Selector": ",".join(f"{key}={text}" for key, text in one["Selector"].items()) or "all",
            "Phase": one["Phase"],
            "Wave": f"{one['Wave']}/{len(one['Waves'])}",
            "Sites": _counts(one),
        }
        for one in app.client.get(STACKS)
    ]
    show(rows, COLUMNS, format_)
