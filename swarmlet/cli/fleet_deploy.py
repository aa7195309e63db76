"""`swarmlet fleet deploy`: checks a Compose project for each site, and rolls it out."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.fleet import DURATION, PATH
from swarmlet.cli.fleet_rollout import (
    STACKS,
    read_selector,
    selected_sites,
    show_waves,
    watch,
    wave_options,
)
from swarmlet.cli.pull import pull
from swarmlet.cli.stack import files_options, read_compose_file
from swarmlet.client.sync import Refused
from swarmlet.stack.sidecars import all_containers
lazy from swarmlet.addons.fleet.project import SITE_NAME, Project, Unusable

if TYPE_CHECKING:
    from collections.abc import Mapping


@command()
@files_options
@option("--timeout", type=DURATION, help="For a site's services to start (default: 10m).")
@option("--pull", "pulls", is_flag=True, help="Pull the images even if the hub has them.")
@wave_options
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
    selector = read_selector(to)
    project = Project(
        stack=stack, directory=os.getcwd(), paths=files, env_files=env_files, profiles=profiles
    )
    project, images = _read(project, _variables_of_sites(app, selector))
    for image in images:
        if pulls or not _has_image(app, image):
            pull(app, image, quiet=True, out=progress)
    body = {name.title(): value for name, value in options.items()}
    body |= {"Project": project.pack(), "Images": images, "Selector": selector}
    if plan:
        planned = app.client.post(f"{STACKS}/{stack}/plan", body)
        for image in planned["Images"].values():
            emit(f"Image:   {image}")
        show_waves(planned)
        return
    number = app.client.post(f"{STACKS}/{stack}", body)["Revision"]
    emit(f"Revision {number} of {stack} is being rolled out.")
    if not detach:
        watch(app, stack, number)


def _variables_of_sites(app: App, selector: Mapping[str, str]) -> dict[str, dict[str, str]]:
    sites = selected_sites(app, selector)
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
    images: set[str] = set()
    remarks: dict[str, None] = {}
    checked: set[frozenset[tuple[str, str]]] = set()
    for name, own in sites.items():
        # Sites with the same variables differ only if the files use their names.
        uses_name = any(SITE_NAME in text for text in files.values())
        if frozenset(own.items()) in checked and not uses_name:
            continue
        checked.add(frozenset(own.items()))
        try:
            stack, found = project.translate(name, own, read)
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
    if fault := project.share_of(name := next(iter(sites)), sites[name])[0].fault:
        advice = "sites get only those variables of this environment that are written as ${NAME}"
        raise Failure(f"{fault}; {advice}")
    return project, sorted(images)


def _has_image(app: App, image: str) -> bool:
    try:
        app.client.get(f"/images/{image}/json")
    except Refused as exc:
        if exc.status != 404:
            raise
        return False
    return True
