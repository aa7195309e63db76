"""`swarmlet stack deploy | config | diff`: Compose files as services.

stack_show.py has the commands that only look, and rm.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.declare import add_options, argument, command, option, pass_app
from swarmlet.cli.deployment import IMAGE_OPTIONS, PLAN_FORMAT, ShownDeployment, deploy_options
from swarmlet.cli.secret import STDIN, read_content
from swarmlet.files.bounded import read_file
from swarmlet.stack.compose.environment import PROJECT_NAME, NoFile, Sources
from swarmlet.stack.compose.interpolation import escaped, unfilled
from swarmlet.stack.compose.loader import load
from swarmlet.stack.compose.translate import Stack, write_stack
from swarmlet.stack.document import Findings, Unreadable
from swarmlet.stack.keptsecrets import with_kept_secrets
from swarmlet.stack.sidecars import mounts
from swarmlet.stack.submitting import plan_id, stack_version
from swarmlet.stack.survey import survey
lazy from swarmlet.stack.yamlfile import write_documents

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


_no_build = option(
    "--no-build", is_flag=True, help="Do not build the images of `build:`; use those that exist."
)
_keep_secrets = option(
    "--keep-secrets",
    is_flag=True,
    help="Leave the stack's secrets as they are, so that their files are not needed.",
)


def files_options[F: Callable[..., Any]](function: F) -> F:
    function = option(
        "--profile", "profiles", multiple=True, help="Include the services of this profile."
    )(function)
    text = "File with variables for the Compose file (default: .env beside it)."
    function = option("--env-file", "env_files", metavar="FILE", multiple=True, help=text)(function)
    text = "Compose file, or - for standard input (default: compose.yaml in this directory)."
    return option("-c", "--compose-file", "files", metavar="FILE", multiple=True, help=text)(
        function
    )


@command()
@files_options
@option("--plan", is_flag=True, help="Only show what would change.")
@option("--confirm", metavar="ID", help="Deploy only if the plan is still the one with this ID.")
@option(
    "--prune",
    is_flag=True,
    help="Remove services, networks, secrets and configs that the file no longer has.",
)
@_no_build
@_keep_secrets
@add_options(PLAN_FORMAT)
@deploy_options
@argument("stack", required=False)
@pass_app
def deploy(
    app: App,
    stack: str | None,
    files: tuple[str, ...],
    env_files: tuple[str, ...],
    profiles: tuple[str, ...],
    plan: bool,
    confirm: str | None,
    **options: Any,
) -> None:
    """Create the services, networks, secrets and configs of a Compose file, or update them.

    swarmlet stack deploy -c compose.yaml shop
    """
    if options["format"] and not plan:
        raise Misuse("--format goes with --plan")
    read = _read(app, stack, files, env_files, profiles, options["keep_secrets"])
    version = stack_version(app.client, read.name) if plan or confirm else ""
    prune = options["prune"]
    wanted, changes = survey(app.client, read, prune=prune, note=progress, asks_nodes=True)
    deployment = ShownDeployment(app, wanted, changes, options)
    if plan:
        deployment.show_plan(options["format"], partial(plan_id, version, read))
        return
    if confirm:
        deployment.confirm(confirm, version, read)
    deployment.run()


@command()
@files_options
@option("--prune", is_flag=True, help="Show what --prune would remove, too.")
@_no_build
@_keep_secrets
@add_options(PLAN_FORMAT)
@add_options(*IMAGE_OPTIONS)
@argument("stack", required=False)
@pass_app
def diff(
    app: App,
    stack: str | None,
    files: tuple[str, ...],
    env_files: tuple[str, ...],
    profiles: tuple[str, ...],
    prune: bool,
    **options: Any,
) -> None:
    """Show what `stack deploy` would change. The exit code is 1 if there is anything.

    swarmlet stack diff -c compose.yaml shop
    """
    read = _read(app, stack, files, env_files, profiles, options["keep_secrets"])
    wanted, changes = survey(app.client, read, prune=prune, note=progress, asks_nodes=True)
    options |= {"quiet": True, "detach": True, "prune": prune}
    if ShownDeployment(app, wanted, changes, options).show_plan(options["format"]).changes:
        raise Failure("")


@command()
@files_options
@option("--skip-interpolation", is_flag=True, help="Leave the variables as they are written.")
def config(
    files: tuple[str, ...],
    env_files: tuple[str, ...],
    profiles: tuple[str, ...],
    skip_interpolation: bool,
) -> None:
    """Show the Compose files as one, with all variables filled in, or what is wrong with them.

    swarmlet stack config -c compose.yaml -c production.yaml
    """
    with _reported() as findings:
        project = load(files, _sources(env_files, fills=not skip_interpolation), findings, profiles)
        if not skip_interpolation:  # else the values are not known yet
            write_stack(project.name or "stack", project, findings)
    # So that it can be deployed:
    document = unfilled(project.tree) if skip_interpolation else escaped(project.tree)
    emit(write_documents(document).rstrip())


def _read(
    app: App,
    name: str | None,
    files: tuple[str, ...],
    env_files: tuple[str, ...],
    profiles: tuple[str, ...],
    keeps_secrets: bool,
) -> Stack:
    sources = replace(_sources(env_files, name or ""), keeps_secrets=keeps_secrets)
    with _reported() as findings:
        project = load(files, sources, findings, profiles)
        if not project.name:
            raise Misuse("the stack needs a name: give it last, or write `name:` in the file")
        stack = write_stack(project.name, project, findings)
    binds = (mount for spec in stack.services.values() for mount in mounts(spec, "bind"))
    if relative := sorted({one.get("Source", "") for one in binds}.intersection(project.mounted)):
        advice = "use a config or a volume, or give an absolute path that the nodes have"
        app.require_local(f"a relative bind mount ({relative[0]})", advice)
    return with_kept_secrets(app.client, stack) if keeps_secrets else stack


def _sources(env_files: tuple[str, ...], name: str = "", *, fills: bool = True) -> Sources:
    variables = {**os.environ, **({PROJECT_NAME: name} if name else {})}
    # A file is read more than once, and may be standard input.
    return Sources(cache(read_compose_file), variables, os.getcwd(), fills, env_files)


def read_compose_file(path: str) -> bytes:
    return read_content(path) if path == STDIN else read_file(path)


@contextmanager
def _reported() -> Iterator[Findings]:
    """Show what the block finds in the files. Raises Failure if they cannot be used."""
    findings = Findings()
    try:
        yield findings
    except NoFile as exc:
        raise Misuse(str(exc)) from None
    except Unreadable as exc:
        findings.add(exc.finding)
    for remark in findings.remarks:
        progress(f"{remark}")
    if findings.refusals:
        raise Failure("\n".join(map(str, findings.refusals)))
