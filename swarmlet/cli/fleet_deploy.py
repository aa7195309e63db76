"""`swarmlet fleet deploy`, and `fleet rollout`, which shows and steers its rollout."""

from __future__ import annotations

import os
import re
import time
from collections import Counter
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.common import format_option
from swarmlet.cli.declare import Choice, Parsed, argument, command, option, pass_app
from swarmlet.cli.fleet import DURATION, PAIR, PATH
from swarmlet.cli.output import show
from swarmlet.cli.pull import pull
from swarmlet.cli.stack import files_options, read_compose_file
from swarmlet.client.sync import ClientError, Refused, Unreachable
from swarmlet.docker.units import parse_size
from swarmlet.stack.sidecars import all_containers
lazy from swarmlet.addons.fleet.project import Project, Unusable

if TYPE_CHECKING:
    from collections.abc import Mapping

STACKS = f"{PATH}/stacks"
COLUMNS = (
    ("STACK", "Name"),
    ("REVISION", "Revision"),
    ("TO", "Selector"),
    ("PHASE", "Phase"),
    ("WAVE", "Wave"),
    ("SITES", "Sites"),
)
SITE_COLUMNS = (
    ("SITE", "Name"),
    ("REVISION", "Revision"),
    ("STATE", "State"),
    ("MESSAGE", "Message"),
)
LOOK_SECONDS = 1.0
#: For how long the hub may be without a leader before the command gives up watching.
PATIENCE_SECONDS = 120.0


@command()
@files_options
@option("--to", type=PAIR, multiple=True, help="Only sites with this label, or name=SITE.")
@option(
    "--waves", default="1,25%,100%", help="Sites that have it after each (default: 1,25%,100%)."
)
@option(
    "--soak", type=DURATION, default="1m", help="How long a wave must be healthy (default: 1m)."
)
@option("--timeout", type=DURATION, help="For a site's services to start (default: 10m).")
@option(
    "--bandwidth", type=Parsed(parse_size, "bytes"), help="Bytes a second for each site's images."
)
@option("--pull", "pulls", is_flag=True, help="Pull the images even if the hub has them.")
@option("--plan", is_flag=True, help="Only check the files, and show the images and the waves.")
@option("-d", "--detach", is_flag=True, help="Do not wait for the rollout.")
@argument("stack")
@pass_app
def deploy(
    app: App,
    stack: str,
    files: tuple[str, ...],
    env_files: tuple[str, ...],
    profiles: tuple[str, ...],
    to: tuple[tuple[str, str], ...],
    pulls: bool,
    plan: bool,
    detach: bool,
    **options: Any,
) -> None:
    """Roll a Compose file out to sites, in waves. Exit with 1 if the rollout halts.

    swarmlet fleet deploy -c compose.yaml shop --to region=north --waves 1,25%,100%
    """
    if len(dict(to)) < len(set(to)):
        raise Misuse("--to: a site must have all of the labels, so a key can have only one value")
    project = Project(
        stack=stack, directory=os.getcwd(), paths=files, env_files=env_files, profiles=profiles
    )
    project, images = _read(project, _variables_of_sites(app, dict(to)))
    for image in images:
        if pulls or not _has_image(app, image):
            pull(app, image, quiet=True, out=progress)
    body = {name.title(): value for name, value in options.items()}
    body |= {"Project": project.pack(), "Images": images, "Selector": dict(to)}
    if plan:
        _show_plan(app.client.post(f"{STACKS}/{stack}/plan", body))
        return
    number = app.client.post(f"{STACKS}/{stack}", body)["Revision"]
    emit(f"Revision {number} of {stack} is being rolled out.")
    if not detach:
        _watch(app, stack, number)


def _variables_of_sites(app: App, selector: Mapping[str, str]) -> dict[str, dict[str, str]]:
    sites = [
        site["Name"]
        for site in app.client.get(f"{PATH}/sites")
        if selector.items() <= {**site["Labels"], "name": site["Name"]}.items()
        and not site["ViewOnly"]
    ]
    if not sites:
        which = "has those labels" if selector else "has joined"
        raise Failure(f"no site that accepts deployments {which}; see `swarmlet fleet ls`")
    known = app.client.get(f"{PATH}/orders")["Sites"]
    return {name: known[name]["Variables"] for name in sites if name in known}


def _read(project: Project, sites: Mapping[str, Mapping[str, str]]) -> tuple[Project, list[str]]:
    """Check the files with the variables of each site. Return them, and the names of all images."""
    files: dict[str, str] = {}

    @cache  # a file may be standard input
    def read(path: str) -> bytes:
        data = read_compose_file(path)
        files[path] = data.decode("latin-1")
        return data

    project = replace(project, variables=dict(os.environ))
    alike = {frozenset(variables.items()): name for name, variables in sites.items()}
    images: set[str] = set()
    remarks: dict[str, None] = {}
    for name in alike.values():
        try:
            stack, found = project.translate(name, sites[name], read)
        except Unusable as exc:
            raise Failure(f"for site {name}: {exc}") from None
        remarks |= dict.fromkeys(found)
        images |= {one["Image"] for spec in stack.services.values() for one in all_containers(spec)}
    for remark in remarks:
        progress(remark)
    # The rest of this environment is none of the sites' business.
    named = set(re.findall(r"\$\{?(\w+)", "\n".join(files.values()).replace("$$", "")))
    variables = {name: os.environ[name] for name in named & os.environ.keys()}
    project = replace(project, files=files, variables=variables)
    try:
        project.translate(name := next(iter(sites)), sites[name])
    except Unusable as exc:
        advice = "sites get only those variables of this environment that are written as ${NAME}"
        raise Failure(f"{exc}; {advice}") from None
    return project, sorted(images)


def _has_image(app: App, image: str) -> bool:
    try:
        app.client.get(f"/images/{image}/json")
    except Refused as exc:
        if exc.status != 404:
            raise
        return False
    return True


def _show_plan(plan: Mapping[str, Any]) -> None:
    for image in plan["Images"].values():
        emit(f"Image:   {image}")
    for number, sites in enumerate(plan["Waves"], 1):
        if sites:
            emit(f"Wave {number}:  {' '.join(sites)}")
    if plan["Offline"]:
        emit(f"Offline: {' '.join(plan['Offline'])}")


def _watch(app: App, stack: str, number: int) -> None:
    """Until the rollout has ended. Raises Failure unless it is complete."""
    shown: dict[str, str] = {}
    answered_at = time.monotonic()
    while True:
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
                if site["State"] != "waiting" and shown.get(site["Name"]) != line:
                    progress(line)
                    shown[site["Name"]] = line
            if rollout["Phase"] == "complete":
                return emit(f"The rollout is complete: {_counts(rollout)}.")
            if rollout["Phase"] != "rolling":
                raise Failure(_phase(rollout))
        time.sleep(LOOK_SECONDS)  # noqa: TID251 (the command line has no event loop)


def _phase(rollout: Mapping[str, Any]) -> str:
    text = f"the rollout of revision {rollout['Revision']} is {rollout['Phase']}"
    return f"{text}: {rollout['Message']}" if rollout["Message"] else text


def _counts(rollout: Mapping[str, Any]) -> str:
    states = Counter(site["State"] for site in rollout["Sites"])
    return ", ".join(f"{count} {state}" for state, count in sorted(states.items())) or "no sites"


@command()
@option("--skip", multiple=True, metavar="SITE", help="With resume: go on without this site.")
@option("-d", "--detach", is_flag=True, help="With resume: do not wait for the rollout.")
@format_option
@argument("action", type=Choice("status", "pause", "resume", "rollback", "rm"), metavar="ACTION")
@argument("stack", required=False)
@pass_app
def rollout(
    app: App, action: str, stack: str | None, skip: tuple[str, ...], detach: bool, format_: str
) -> None:
    """Show or steer rollouts. ACTION is status, pause, resume, rollback or rm.

    `resume` has the sites that have failed try again. `rollback` returns all sites to the revision
    before. `rm` makes the hub forget the stack, which the sites keep running.

    swarmlet fleet rollout status shop
    swarmlet fleet rollout resume shop --skip shop12
    """
    if skip and action != "resume":
        raise Misuse("--skip goes with resume")
    if action == "status":
        return _show_status(app, stack, format_)
    if not stack:
        raise Misuse(f"give the name of the stack after {action}")
    if action == "rm":
        app.client.delete(f"{STACKS}/{stack}")
    else:
        app.client.post(f"{STACKS}/{stack}/{action}", {"Skip": list(skip)} if skip else None)
    emit(stack)
    if action == "resume" and not detach:
        _watch(app, stack, app.client.get(f"{STACKS}/{stack}")["Revision"])
    return None


def _show_status(app: App, stack: str | None, format_: str) -> None:
    if stack:
        found = app.client.get(f"{STACKS}/{stack}")
        progress(f"{stack}: {_phase(found)}")
        sites = [site | {"Revision": str(site["Revision"] or "")} for site in found["Sites"]]
        show(sites, SITE_COLUMNS, format_)
        return
    rows = [
        {
            "Name": one["Name"],
            "Revision": str(one["Revision"]),
            "Selector": ",".join(f"{key}={text}" for key, text in one["Selector"].items()) or "all",
            "Phase": one["Phase"],
            "Wave": f"{one['Wave']}/{len(one['Waves'])}",
            "Sites": _counts(one),
        }
        for one in app.client.get(STACKS)
    ]
    show(rows, COLUMNS, format_)
