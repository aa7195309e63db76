"""`swarmlet stop | restart | kill | pause | unpause | wait | rm | rename | update`."""

from __future__ import annotations

import json

from swarmlet.cli.app import App, Misuse, emit, progress
from swarmlet.cli.common import for_each
from swarmlet.cli.container_options import HOST, LIMITS, read_fields
from swarmlet.cli.declare import (
    Parsed,
    add_options,
    argument,
    command,
    option,
    pass_app,
)
from swarmlet.docker.parsing import parse_restart
lazy from swarmlet.client.sync import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


_signal = option(
    "-s", "--signal", default=None, help="Signal to stop them with (default: the container's own)."
)
_timeout = option(
    "-t",
    "--timeout",
    "--time",
    type=int,
    default=None,
    help="Seconds to wait before SIGKILL; -1 to wait for ever.",
)
_containers = argument("containers", metavar="CONTAINER...", nargs=-1, required=True)


@command()
@_signal
@_timeout
@_containers
@pass_app
def stop(app: App, containers: tuple[str, ...], signal: str | None, timeout: int | None) -> None:
    """Stop running containers: first with their stop signal, after the timeout with SIGKILL.

    swarmlet stop --timeout 30 web
    """
    _end(app, "stop", containers, signal, timeout)


@command()
@_signal
@_timeout
@_containers
@pass_app
def restart(app: App, containers: tuple[str, ...], signal: str | None, timeout: int | None) -> None:
    """Stop containers, and start them again.

    swarmlet restart web
    """
    _end(app, "restart", containers, signal, timeout)


def _end(
    app: App, verb: str, containers: tuple[str, ...], signal: str | None, timeout: int | None
) -> None:
    def act(name: str) -> None:
        # However long it takes: the daemon answers when it has ended.
        query = {"signal": signal, "t": timeout}
        for _ in app.client.stream("POST", f"/containers/{name}/{verb}", query=query):
            pass
        emit(name)

    for_each(containers, act)


@command()
@option("-s", "--signal", default="KILL", help="Signal to send.")
@_containers
@pass_app
def kill(app: App, containers: tuple[str, ...], signal: str) -> None:
    """Kill running containers, or send them another signal.

    swarmlet kill --signal HUP web
    """

    def act(name: str) -> None:
        app.client.post(f"/containers/{name}/kill", signal=signal)
        emit(name)

    for_each(containers, act)


@command()
@_containers
@pass_app
def pause(app: App, containers: tuple[str, ...]) -> None:
    """Pause all processes of containers.

    swarmlet pause web
    """
    _each(app, containers, "pause")


@command()
@_containers
@pass_app
def unpause(app: App, containers: tuple[str, ...]) -> None:
    """Resume the processes of paused containers.

    swarmlet unpause web
    """
    _each(app, containers, "unpause")


def _each(app: App, containers: tuple[str, ...], verb: str) -> None:
    def act(name: str) -> None:
        app.client.post(f"/containers/{name}/{verb}")
        emit(name)

    for_each(containers, act)


@command()
@_containers
@pass_app
def wait(app: App, containers: tuple[str, ...]) -> None:
    """Wait until containers stop, and print their exit codes.

    swarmlet wait job
    """

    def act(name: str) -> None:
        pieces = app.client.stream("POST", f"/containers/{name}/wait")
        emit(str(json.loads(b"".join(pieces))["StatusCode"]))

    for_each(containers, act)


@command()
@option(
    "-f", "--force", is_flag=True, help="Remove running containers, too; they are killed first."
)
@option("-v", "--volumes", is_flag=True, help="Remove their anonymous volumes, too.")
@option("-l", "--link", is_flag=True, help="Remove the link of that name, such as web/db.")
@_containers
@pass_app
def rm(app: App, containers: tuple[str, ...], force: bool, volumes: bool, link: bool) -> None:
    """Remove containers.

    swarmlet rm --force web
    """

    def act(name: str) -> None:
        flags = {"force": force or None, "v": volumes or None, "link": link or None}
        try:
            app.client.delete(f"/containers/{name}", **flags)
        except Refused as exc:
            if not (force and exc.status == 404):
                raise
            # As Docker: with --force the container is not there, as it should be.
            progress(f"swarmlet: {exc}")
            return
        emit(name)

    for_each(containers, act)


@command()
@argument("container")
@argument("new_name")
@pass_app
def rename(app: App, container: str, new_name: str) -> None:
    """Rename a container.

    swarmlet rename web old-web
    """
    app.client.post(f"/containers/{container}/rename", name=new_name)


@command()
@add_options(*LIMITS)
@option(
    "--restart",
    type=Parsed(parse_restart, "policy"),
    metavar="TEXT",
    help="When to restart them: no, always, unless-stopped or on-failure[:N].",
)
@_containers
@pass_app
def update(app: App, containers: tuple[str, ...], restart: Any, **options: Any) -> None:
    """Change the limits and the restart policy of containers, also of running ones.

    swarmlet container update --memory 256m --restart always web
    """
    body = read_fields(options, LIMITS).get("HostConfig", {})
    for name in ("NetworkIn", "NetworkOut"):
        if body.get(name) == 0:  # no limit, as for a service; the API takes 0 for "not said"
            body[name] = -1
    for flag in LIMITS:
        name = flag.at.removeprefix(HOST)
        if body.get(name) in (0, "") and name not in ("MemorySwappiness", "PidsLimit"):
            progress(f"WARNING: {flag.flags[-1]} {body[name]!r} leaves that limit as it is")
    if restart is not None:
        body["RestartPolicy"] = restart
    if not body:
        raise Misuse("you must provide one or more flags when using this command")

    def act(name: str) -> None:
        answer = app.client.post(f"/containers/{name}/update", body)
        for warning in answer.get("Warnings") or ():
            progress(f"WARNING: {warning}")
        emit(name)

    for_each(containers, act)
