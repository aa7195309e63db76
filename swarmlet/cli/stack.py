"""`swarmlet stack deploy | config | diff`: Compose files as services.

stack_show.py has the commands that only look, and rm.
"""

from __future__ import annotations

import os
from functools import cache
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.declare import add_options, argument, command, option, pass_app
from swarmlet.cli.deployment import IMAGE_OPTIONS, ShownDeployment, deploy_options
from swarmlet.cli.secret import read_content
from swarmlet.stack.compose.interpolation import escaped, unfilled
from swarmlet.stack.compose.loader import PROJECT_NAME, Project, Sources, load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.survey import survey
lazy from swarmlet.stack.yamlfile import write_documents

if TYPE_CHECKING:
    from collections.abc import Callable


#: Where a file is looked for if none is named, as Compose does; then the one that changes it.
NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
STDIN = "-"


_no_build = option(
    "--no-build", is_flag=True, help="Do not build the images of `build:`; use those that exist."
)


def _files_options[F: Callable[..., Any]](function: F) -> F:
    function = option(
        "--profile", "profiles", multiple=True, help="Include the services of this profile."
    )(function)
    text = "Compose file, or - for standard input (default: compose.yaml in this directory)."
    return option("-c", "--compose-file", "files", metavar="FILE", multiple=True, help=text)(
        function
    )


@command()
@_files_options
@option("--plan", is_flag=True, help="Only show what would change.")
@option(
    "--prune",
    is_flag=True,
    help="Remove services, networks, secrets and configs that the file no longer has.",
)
@_no_build
@deploy_options
@argument("stack", required=False)
@pass_app
def deploy(
    app: App,
    stack: str | None,
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    plan: bool,
    prune: bool,
    **options: Any,
) -> None:
    """Create the services, networks, secrets and configs of a Compose file, or update them.

    swarmlet stack deploy -c compose.yaml shop
    """
    read = _read(stack, files, profiles)
    wanted, changes = survey(app.client, read, prune=prune, note=progress, asks_nodes=True)
    deployment = ShownDeployment(app, wanted, changes, options)
    if plan:
        deployment.show_plan()
        return
    deployment.prepare()
    deployment.run()


@command()
@_files_options
@option("--prune", is_flag=True, help="Show what --prune would remove, too.")
@_no_build
@add_options(*IMAGE_OPTIONS)
@argument("stack", required=False)
@pass_app
def diff(
    app: App,
    stack: str | None,
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    prune: bool,
    **options: Any,
) -> None:
    """Show what `stack deploy` would change. The exit code is 1 if there is anything.

    swarmlet stack diff -c compose.yaml shop
    """
    read = _read(stack, files, profiles)
    wanted, changes = survey(app.client, read, prune=prune, note=progress, asks_nodes=True)
    if ShownDeployment(
        app, wanted, changes, {**options, "quiet": True, "detach": True}
    ).show_plan():
        raise Failure("")


@command()
@_files_options
@option("--skip-interpolation", is_flag=True, help="Leave the variables as they are written.")
def config(files: tuple[str, ...], profiles: tuple[str, ...], skip_interpolation: bool) -> None:
    """Show the Compose files as one, with all variables filled in, or what is wrong with them.

    swarmlet stack config -c compose.yaml -c production.yaml
    """
    findings = Findings()
    project = _load(files, profiles, findings, fills=not skip_interpolation)
    if not skip_interpolation:  # else the values are not known yet
        write_stack(project.name or "stack", project, findings)
    _tell(findings)
    # So that it can be deployed:
    document = unfilled(project.tree) if skip_interpolation else escaped(project.tree)
    emit(write_documents(document).rstrip())


def _read(name: str | None, files: tuple[str, ...], profiles: tuple[str, ...]) -> Stack:
    findings = Findings()
    project = _load(files, profiles, findings, name or "")
    if not (name or project.name):
        raise Misuse("the stack needs a name: give it last, or write `name:` in the file")
    found = write_stack(name or "", project, findings)
    _tell(findings)
    return found


def _load(
    files: tuple[str, ...],
    profiles: tuple[str, ...],
    findings: Findings,
    name: str = "",
    *,
    fills: bool = True,
) -> Project:
    variables = {PROJECT_NAME: name} if name else {}
    # A file is read more than once, and may be standard input.
    sources = Sources(cache(_read_file), {**variables, **os.environ}, os.getcwd(), fills)
    try:
        return load(files or _find_files(), sources, findings, profiles)
    except Unreadable as exc:
        findings.add(exc.finding)
        _tell(findings)
        raise AssertionError("what cannot be read is refused") from exc


def _find_files() -> tuple[str, ...]:
    for name in NAMES:
        if os.path.exists(name):
            # Of several, the one that is spelled as the file is.
            others = (one.replace(".", ".override.") for one in (name, *NAMES))
            other = next(filter(os.path.exists, others), None)
            return (name, other) if other else (name,)
    raise Misuse(f"there is no {NAMES[0]} here; name the file with -c")


def _read_file(path: str) -> bytes:
    if path == STDIN:
        return read_content(path)
    with open(path, "rb") as file:
        return file.read()


def _tell(findings: Findings) -> None:
    """Raises Failure if the file cannot be used."""
    for remark in findings.remarks:
        progress(f"{remark}")
    if findings.refusals:
        raise Failure("\n".join(map(str, findings.refusals)))
