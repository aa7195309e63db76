"""`swarmlet fleet deploy`: checks a Compose project for each site, and rolls it out."""

from __future__ import annotations

import copy
import errno
import os
import re
import stat
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.fleet import DURATION, PATH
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
from swarmlet.cli.pull import pull
from swarmlet.cli.stack import files_options, read_compose_file
from swarmlet.client.sync import Refused
from swarmlet.fields.errors import SpecError
from swarmlet.model.fleet import SETTINGS, SITE_NAME
from swarmlet.stack.compose.binds import FILES_MAX, TOO_MUCH
from swarmlet.stack.plantext import plan_lines, write_differences
from swarmlet.stack.sidecars import all_containers
from swarmlet.stack.unattended import check_content, hide_values, unset_faults
lazy from swarmlet.addons.fleet.project import Project, Unusable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from swarmlet.stack.compose.translate import Stack


@command()
@files_options
@option("--timeout", type=DURATION, help="For a site's services to start (default: 10m).")
@option("--pull", "pulls", is_flag=True, help="Pull the images even if the hub has them.")
@option("--backup-first", is_flag=True, help="Have each site make a scheduled backup first.")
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
    """Roll a Compose file out to sites, in waves. Exit with 1 if a site fails or is unhealthy.

    swarmlet fleet deploy -c compose.yaml shop --to region=north --waves 1,25%,100%
    """
    if stack == SETTINGS:
        raise Failure(f"the name {stack} is that of `swarmlet fleet configure`; choose another")
    selector = read_selector(to)
    project = Project(
        stack=stack, directory=os.getcwd(), paths=files, env_files=env_files, profiles=profiles
    )
    orders = app.client.get(f"{PATH}/orders")
    known = [name for name in selected_sites(app, selector) if name in orders["Sites"]]
    variables = {name: orders["Sites"][name]["Variables"] for name in known}
    project, stacks = _read(project, variables)
    running = cache(partial(_running, orders, stack))
    _check_unset(stacks, running)
    containers = (one for read in stacks.values() for one in _containers(read))
    images = sorted({one["Image"] for one in containers})
    for image in images:
        if pulls or not _has_image(app, image):
            pull(app, image, quiet=True, out=progress)
    body = rollout_body(selector, options) | {"Project": project.pack(), "Images": images}
    if plan:
        planned = app.client.post(f"{STACKS}/{stack}/plan", body)
        _show_changes(stacks, running, planned["Images"], variables)
        for image in planned["Images"].values():
            emit(f"Image:   {image}")
        show_waves(planned)
        return
    number = app.client.post(f"{STACKS}/{stack}", body)["Revision"]
    emit(f"Revision {number} of {stack} is being rolled out.")
    if not detach:
        watch(app, stack, number)


class _Disk:
    """Reads the files of a project once, since one may be standard input, and keeps them."""

    def __init__(self) -> None:
        self.files: dict[str, str] = {}
        self.listings: dict[str, dict[str, bool]] = {}

    def read(self, path: str) -> bytes:
        if path not in self.files:
            self.files[path] = check_content(read_compose_file(path)).decode("latin-1")
        return self.files[path].encode("latin-1")

    def list_files(self, path: str) -> dict[str, bool]:
        found, names = dict[str, bool](), [""]
        while names:
            whole = os.path.join(path, name).rstrip("/") if (name := names.pop()) else path
            mode = (os.lstat if name else os.stat)(whole).st_mode
            if stat.S_ISDIR(mode):
                names += (os.path.join(name, one) for one in os.listdir(whole))
            elif not stat.S_ISREG(mode):  # a link may lead to a file that no site is to get
                raise OSError(errno.EINVAL, f"{name or 'it'} is a link or a special file")
            elif len(found) == FILES_MAX:
                raise OSError(errno.EFBIG, TOO_MUCH)
            else:
                found[name] = bool(mode & stat.S_IXUSR)
        return self.listings.setdefault(path, found)


def _read(
    project: Project, sites: Mapping[str, Mapping[str, str]]
) -> tuple[Project, dict[str, Stack]]:
    """Check the files with the variables of each site. Return them, and the stack of each site."""
    disk, project = _Disk(), replace(project, variables=dict(os.environ))
    stacks: dict[str, Stack] = {}
    checked: dict[frozenset[tuple[str, str]], Stack] = {}
    for name, own in sites.items():
        # Sites with the same variables differ only if the files use their names.
        uses_name = any(SITE_NAME in text for text in disk.files.values())
        if (key := frozenset(own.items())) not in checked or uses_name:
            try:
                checked[key] = project.translate(name, own, disk)
            except Unusable as exc:
                raise Failure(f"for site {name}: {exc}") from None
        stacks[name] = checked[key]
    for warning in dict.fromkeys(one for stack in stacks.values() for one in stack.warnings):
        progress(warning)
    # The rest of this environment is none of the sites' business.
    named = set(re.findall(r"\$\{?(\w+)", "\n".join(disk.files.values()).replace("$$", "")))
    variables = {name: os.environ[name] for name in named & os.environ.keys()}
    project = replace(project, files=disk.files, listings=disk.listings, variables=variables)
    if fault := project.share_of(name := next(iter(sites)), sites[name])[0].fault:
        advice = "sites get only those variables of this environment that are written as ${NAME}"
        raise Failure(f"{fault}; {advice}")
    return project, stacks


def _containers(stack: Stack) -> Iterator[dict[str, Any]]:
    return (one for spec in stack.services.values() for one in all_containers(spec))


def _pinned(stack: Stack, digests: Mapping[str, str]) -> Stack:
    stack = replace(stack, services=copy.deepcopy(stack.services))
    for container in _containers(stack):
        container["Image"] = digests.get(container["Image"], container["Image"])
    return stack


def _running(orders: Mapping[str, Any], stack: str, site: str) -> Stack | None:
    """What the hub has ordered *site* to run; None if nothing that it can use."""
    own = orders["Sites"][site]
    if stack not in own["Orders"]:
        return None
    order = orders["Revisions"][own["Orders"][stack]["Revision"]]
    try:
        read = Project.unpack(order["Project"]).translate(site, own["Variables"])
    except Unusable:
        return None
    return _pinned(read, order["Images"])


def _check_unset(stacks: Mapping[str, Stack], running: Callable[[str], Stack | None]) -> None:
    """Each site would refuse this itself, but only when its wave has come."""
    sites: dict[str, list[str]] = {}
    for site, stack in stacks.items():
        old = running(site) if stack.unset else None
        for fault in unset_faults(stack, old.unset if old else ()):
            sites.setdefault(fault, []).append(site)
    if sites:
        raise Failure("\n".join(f"for {_sites(names)}: {fault}" for fault, names in sites.items()))


def _sites(names: list[str]) -> str:
    return f"site{'s' * (len(names) > 1)} {', '.join(names)}"


def _show_changes(
    stacks: Mapping[str, Stack],
    running: Callable[[str], Stack | None],
    digests: Mapping[str, str],
    variables: Mapping[str, Mapping[str, str]],
) -> None:
    """The output may end up in a CI log, so it has the sites' variables only in names of images."""
    changes = {}
    for site, stack in sorted(stacks.items()):
        try:
            rows = write_differences(running(site), _pinned(stack, digests))
        except SpecError as exc:
            raise Failure(f"for site {site}: {hide_values(str(exc), variables[site])}") from None
        for row in rows:
            row["Lines"] = [
                line if line.startswith("image: ") else hide_values(line, variables[site])
                for line in row["Lines"]
            ]
        changes[site] = list(plan_lines(rows))
    show_groups(changes)


def _has_image(app: App, image: str) -> bool:
    try:
        app.client.get(f"/images/{image}/json")
    except Refused as exc:
        if exc.status != 404:
            raise
        return False
    return True
