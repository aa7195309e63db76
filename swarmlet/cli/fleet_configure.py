"""`swarmlet fleet configure`: checks a site file for each site, and rolls it out."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from swarmlet.addons.fleet.project import Project
from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.declare import command, pass_app
from swarmlet.cli.fleet import PATH
from swarmlet.cli.fleet_rollout import (
    STACKS,
    read_selector,
    rollout_body,
    selected_sites,
    show_groups,
    show_waves,
    watch,
    wave_options,
)
from swarmlet.cli.site import env_file_option, file_option, read_site_file
from swarmlet.files.textfiles import NotText, decode
from swarmlet.model.fleet import SETTINGS, SITE_NAME
from swarmlet.sitefile.changes import find_changes
from swarmlet.sitefile.loading import Mistakes, load_for_site
from swarmlet.sitefile.settings import Settings


@command()
@file_option
@env_file_option
@wave_options
@pass_app
def configure(
    app: App,
    file: str,
    env_files: tuple[str, ...],
    to: tuple[tuple[str, str], ...],
    plan: bool,
    detach: bool,
    **options: Any,
) -> None:
    """Roll a site file out to sites, in waves. Exit with 1 if a site fails or is unhealthy.

    `fleet rollout` steers it under the name swarmlet-settings.

    swarmlet fleet configure -f site.yaml --to region=north
    """
    selector, (data, variables) = read_selector(to), read_site_file(file, env_files)
    try:  # the rest of this environment is not for the hub to keep
        named = set(re.findall(r"\$\{?(\w+)", decode(data).replace("$$", "")))
    except NotText as exc:
        raise Failure(f"{file}: {exc}") from None
    project = Project(
        stack=SETTINGS,
        directory="/",
        paths=[file],
        files={file: data.decode("latin-1")},
        variables={name: variables[name] for name in named if name in variables},
    )
    orders = app.client.get(f"{PATH}/orders")
    known = {name: orders["Sites"][name] for name in selected_sites(app, selector)}
    settings = _read_all(project, known)
    body = rollout_body(selector, options) | {"Project": project.pack()}
    if plan:
        planned = app.client.post(f"{STACKS}/{SETTINGS}/plan", body)
        show_groups({name: _changes(orders, name, one) for name, one in settings.items()})
        show_waves(planned)
        return
    number = app.client.post(f"{STACKS}/{SETTINGS}", body)["Revision"]
    emit(f"Revision {number} of the settings is being rolled out.")
    if not detach:
        watch(app, SETTINGS, number)


def _read(project: Project, site: str, variables: Mapping[str, str]) -> Settings:
    (path,) = project.paths
    return load_for_site(
        project.read(path), path, project.variables, {**variables, SITE_NAME: site}
    )


def _read_all(project: Project, sites: Mapping[str, Any]) -> dict[str, Settings]:
    settings, faults = {}, dict[str, list[str]]()
    for name, site in sites.items():
        try:
            settings[name] = _read(project, name, site["Variables"])
        except Mistakes as exc:
            for line in str(exc).splitlines():
                faults.setdefault(line, []).append(name)
    if faults:
        raise Failure("\n".join(f"{text} (for {', '.join(at)})" for text, at in faults.items()))
    repositories = [one["backups"]["to"] for one in settings.values() if one.get("backups")]
    remote = [one for one in repositories if not one.startswith("/")]
    if len(set(remote)) < len(remote):
        text = "sites share a repository, so each can read the backups and secrets of the others"
        progress(f"backups.to: {text}; put ${{{SITE_NAME}}} into it")
    return settings


def _changes(orders: Mapping[str, Any], site: str, new: Settings) -> list[str]:
    """From what the hub has ordered so far. The first revision shows all that it sets."""
    own, old = orders["Sites"][site], dict[str, Any]()
    if order := own["Orders"].get(SETTINGS):
        project = Project.unpack(orders["Revisions"][order["Revision"]]["Project"])
        try:
            old = _read(project, site, own["Variables"])
        except Mistakes:
            progress(f"{site}: its present settings cannot be read with its variables")
    lines = [line for some in find_changes(old, new).values() for line in some]
    before, after = old.get("backups"), new.get("backups", old.get("backups"))
    if before and (not after or after["to"] != before["to"]):
        lines.append("! earlier backups stay in the old repository; keep what opens it")
    return lines
