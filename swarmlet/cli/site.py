"""`swarmlet site apply | export | schema`: all settings of a swarm as one file."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import Any

from swarmlet.cli.app import App, Failure, complain, emit
from swarmlet.cli.declare import command, option, pass_app
from swarmlet.cli.proxies import troubles_of, wait_for_nodes
from swarmlet.cli.secret import STDIN, read_content
from swarmlet.files.bounded import read_file
from swarmlet.model.fleet import SITE_NAME
from swarmlet.sitefile.loading import Mistakes, export_file, load_settings
from swarmlet.sitefile.schema import write_schema
from swarmlet.sitefile.settings import write_settings
from swarmlet.stack.compose.environment import Sources
from swarmlet.stack.document import Unreadable
lazy from swarmlet.cli.dashboard import show_enabled

PATH = "/swarmlet/site/settings"

file_option = option(
    "-f", "--file", default="site.yaml", help="The site file, or - (default: site.yaml)."
)
env_file_option = option(
    "--env-file",
    "env_files",
    metavar="FILE",
    multiple=True,
    help="File with variables for it (default: .env beside it).",
)


def read_site_file(file: str, env_files: tuple[str, ...]) -> tuple[bytes, Mapping[str, str]]:
    """Return its content, and the variables of the shell and of the env files. Raises Failure."""
    sources = Sources(read_file, dict(os.environ), os.getcwd())
    try:
        if env_files:
            sources = sources.join("", *env_files, wanted=True)
        else:
            sources = sources.join(os.path.dirname(file), ".env", wanted=False)
        return read_content(file) if file == STDIN else read_file(file), sources.variables
    except Unreadable as exc:
        raise Failure(str(exc.finding)) from None
    except OSError as exc:
        raise Failure(f"{file}: {exc.strerror}") from None


@command()
@file_option
@env_file_option
@option("--plan", is_flag=True, help="Only check the file, and show what would change.")
@pass_app
def apply(app: App, file: str, env_files: tuple[str, ...], plan: bool) -> None:
    """Give the swarm the settings of a site file. Sections that it lacks stay as they are.

    swarmlet site apply -f site.yaml --plan
    """
    data, variables = read_site_file(file, env_files)
    if SITE_NAME.encode() in data and (name := app.client.get("/swarmlet/fleet")["Name"]):
        variables = {**variables, SITE_NAME: name}
    try:
        settings = load_settings(data, file, variables, keeps_secrets=True)
    except Mistakes as exc:
        raise Failure(str(exc)) from None
    found = app.client.post(PATH, write_settings(settings), plan=plan or None)
    for line in (line for lines in found["Changes"].values() for line in lines):
        emit(line)
    if not found["Changes"]:
        emit("Nothing would change." if plan else "Nothing has changed.")
    for warning in found["Warnings"]:
        complain(f"swarmlet: {warning}")
    if not plan:
        _check_proxies(app, settings, found["Changes"])


def _check_proxies(app: App, settings: Mapping[str, Any], changes: Mapping[str, Any]) -> None:
    """The settings are stored by now, but a port may be taken."""
    if settings.get("ingress"):
        nodes = wait_for_nodes(app, "/swarmlet/proxies/ingress")["Nodes"]
        for trouble in troubles_of("the ingress", nodes):
            complain(trouble)
        if any(node["State"] == "failed" for node in nodes):
            raise Failure("the ingress stays enabled, and keeps trying; choose another port")
    if settings.get("dashboard") and "dashboard" in changes:
        show_enabled(app)


@command()
@pass_app
def export(app: App) -> None:
    """Print the settings of this swarm as a site file, with variables in place of secrets.

    swarmlet site export > site.yaml
    """
    emit(export_file(app.client.get(PATH)).rstrip())


@command()
def schema() -> None:
    """Print the JSON Schema of the site file, for an editor.

    swarmlet site schema > site.schema.json
    """
    emit(json.dumps(write_schema(), indent=2, ensure_ascii=False))
