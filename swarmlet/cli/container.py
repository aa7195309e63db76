"""`swarmlet ps | logs`: the containers of this node."""

from __future__ import annotations

import sys
import time

from swarmlet.cli.app import App, Misuse
from swarmlet.cli.common import (
    filter_option,
    filters_query,
    format_option,
    moment,
    no_trunc_option,
    quiet_option,
)
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import (
    ago,
    date_of,
    label_fields,
    port_texts,
    short_id,
    short_image,
    show,
)
from swarmlet.docker.units import human_size
from swarmlet.util.texts import shortened
lazy from swarmlet.cli.logstream import print_log
lazy from swarmlet.cli.service_logs import show_logs
lazy from swarmlet.cli.tasks import container_or_service

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


COLUMNS = (
    ("CONTAINER ID", "ID"),
    ("IMAGE", "Image"),
    ("COMMAND", "Command"),
    ("CREATED", "RunningFor"),
    ("STATUS", "Status"),
    ("PORTS", "Ports"),
    ("NAMES", "Names"),
)
RAW = (
    ("container_id", "ID"),
    ("image", "Image"),
    ("command", "Command"),
    ("created_at", "CreatedAt"),
    ("state", "State"),
    ("status", "Status"),
    ("names", "Names"),
    ("labels", "Labels"),
    ("ports", "Ports"),
)
COMMAND_CHARACTERS = 20


@command()
@option(
    "-a", "--all", "all_", is_flag=True, help="Show all containers (default: only those that run)."
)
@option("-n", "--last", type=int, default=-1, help="Show the newest N containers, running or not.")
@option("-l", "--latest", is_flag=True, help="Show the newest container, running or not.")
@option("-s", "--size", is_flag=True, help="Show sizes.")
@filter_option
@format_option
@quiet_option
@no_trunc_option
@pass_app
def ps(
    app: App,
    all_: bool,
    last: int,
    latest: bool,
    size: bool,
    filters: Any,
    format_: str,
    quiet: bool,
    no_trunc: bool,
) -> None:
    """List the containers of this node.

    swarmlet ps --all --filter name=web
    """
    wants_size = size or ".Size" in format_
    query = {
        "all": all_ or None,
        "limit": last if last > 0 else 1 if latest else None,
        "size": wants_size or None,
        "shortids": not no_trunc or None,
        "filters": filters_query(filters),
    }
    containers = app.client.get("/containers/json", **query)
    rows = [container_row(document, no_trunc) for document in containers]
    columns = (*COLUMNS, ("SIZE", "Size")) if wants_size else COLUMNS
    format_ = "" if quiet else format_  # of this list alone, Docker's --quiet comes first
    show(rows, columns, format_, quiet=quiet, raw=(*RAW, *columns[len(COLUMNS) :]))


def container_row(document: dict[str, Any], no_trunc: bool) -> dict[str, Any]:
    command = shortened(document["Command"], COMMAND_CHARACTERS, no_trunc)
    mounts = document["Mounts"] or ()
    # Others are those of links to it, such as /web/db: scripts pass this column on as a name.
    names = document["Names"] if no_trunc else document["Names"][:1]
    platform = document.get("ImageManifestDescriptor", {}).get("platform", {})
    return {
        "ID": short_id(document["Id"], no_trunc),
        "Image": short_image(document["Image"], no_trunc),
        "Command": _quoted(command),
        "Platform": "/".join(filter(None, map(platform.get, ("os", "architecture", "variant")))),
        "CreatedAt": date_of(document["Created"]),
        "RunningFor": ago(document["Created"], time.time()),
        "State": document["State"],
        "Status": document["Status"],
        "Ports": ", ".join(port_texts(document["Ports"] or ())),
        "Names": ",".join(name.removeprefix("/") for name in names),
        **label_fields(document["Labels"]),
        "Networks": ",".join(document["NetworkSettings"]["Networks"]),
        "Mounts": ",".join(mount.get("Name") or mount.get("Source") or "" for mount in mounts),
        "LocalVolumes": str(sum(mount.get("Driver") == "local" for mount in mounts)),
        "Size": _size_text(document),
    }


def _quoted(text: str) -> str:
    """In one line, and with no escape codes for the terminal."""
    inner = "".join(c if c.isprintable() and c != "\\" else ascii(c)[1:-1] for c in text)
    return '"' + inner.replace('"', '\\"') + '"'


def _size_text(document: dict[str, Any]) -> str:
    own, whole = document.get("SizeRw"), document.get("SizeRootFs")
    if own is None:
        return ""
    return f"{human_size(own)} (virtual {human_size(whole or own)})"


@command()
@option("-f", "--follow", is_flag=True, help="Follow the log.")
@option("-n", "--tail", default="all", help="Number of lines to show from the end of the log.")
@option(
    "--since", default="", help="Show what came after a time, such as 2026-01-02T13:23:37Z or 10m."
)
@option(
    "--until", default="", help="Show what came before a time, such as 2026-01-02T13:23:37Z or 10m."
)
@option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
@option("--details", is_flag=True, help="Show what --log-opt labels, env and tag name.")
@option(
    "-c", "--container", "part", default="", metavar="NAME", help="Only this container of a task."
)
@argument("container", metavar="CONTAINER|SERVICE")
@pass_app
def logs(
    app: App,
    container: str,
    follow: bool,
    tail: str,
    since: str,
    until: str,
    timestamps: bool,
    details: bool,
    part: str,
) -> None:
    """Show the logs of a container, or of all tasks of a service.

    swarmlet logs --follow --tail 20 web
    """
    asked: dict[str, Any] = {"follow": follow, "tail": tail, "timestamps": timestamps, "part": part}
    asked |= {"since": since, "until": until}
    found = container_or_service(
        app, container, lambda: app.client.get(f"/containers/{container}/json"), lambda one: one
    )
    if (config := found.get("Config")) is None:
        show_logs(app, f"/services/{found['ID']}/logs", found["Spec"]["TaskTemplate"], **asked)
        return
    if part:
        task = (config["Labels"] or {}).get("com.docker.swarm.task.id")
        if not task:
            raise Misuse(f"--container chooses one of a task's, and {container} is of no task")
        template = app.client.get(f"/tasks/{task}")["Spec"]
        show_logs(app, f"/tasks/{task}/logs", template, raw=True, **asked)
        return
    query = {
        "stdout": True,
        "stderr": True,
        "follow": follow or None,
        "tail": tail,
        "since": moment(since),
        "until": moment(until),
        "details": details or None,
        "joined": not follow or None,  # a follower counts lines, to find its place again
    }
    path = f"/containers/{container}/logs"
    if config["Tty"]:
        for piece in app.client.stream("GET", path, query={**query, "timestamps": timestamps}):
            sys.stdout.buffer.write(piece)
            sys.stdout.buffer.flush()
        return
    print_log(app.client, path, query, timestamps=timestamps)
