"""`swarmlet compose`: the Compose program that this machine has, at this node's socket.

What Compose does on one host it does well; written again it would only be another one.
"""

from __future__ import annotations

import os
lazy import signal
lazy import subprocess

from swarmlet.cli.app import App, Failure
from swarmlet.cli.declare import argument, command, pass_app
lazy from swarmlet.client.remote import local_socket

TYPE_CHECKING = False
if TYPE_CHECKING:
    from swarmlet.client.sync import Transport

#: Where Docker's client looks for its plugins, in its order; ~ is added.
PLUGINS = (
    "/usr/local/lib/docker/cli-plugins",
    "/usr/local/libexec/docker/cli-plugins",
    "/usr/lib/docker/cli-plugins",
    "/usr/libexec/docker/cli-plugins",
)
PROGRAM = "docker-compose"


@command(options_first=True, any_options=True, help_flags=("--help",))
@argument("arguments", metavar="[ARG...]", nargs=-1)
@pass_app
def compose(app: App, arguments: tuple[str, ...]) -> int:
    """Run Docker's Compose with the containers of this node. `compose -h` lists its commands.

    swarmlet compose up --build --wait
    """
    program = find_program(os.environ.get("PATH", ""), os.path.expanduser("~/.docker/cli-plugins"))
    if not program:
        raise Failure(
            "Docker's Compose is not on this machine; install the package docker-compose (Debian "
            "13 and newer; Ubuntu: docker-compose-v2) or docker-compose-plugin (Docker's own). It "
            "needs no Docker daemon. For the whole swarm use `swarmlet stack deploy`"
        )
    try:
        if app.transport is not None:
            app.client.get("/version")  # Compose could not say why the daemon is out of reach
            return _run_through(app.transport, program, arguments)
        host = app.host if "://" in app.host else f"unix://{app.host}"
        os.execve(program, [PROGRAM, *arguments], {**os.environ, "DOCKER_HOST": host})
    except OSError as exc:
        raise Failure(f"{program}: {exc.strerror}") from None


def _run_through(transport: Transport, program: str, arguments: tuple[str, ...]) -> int:
    """Run Compose at a socket that leads to another machine's daemon; return its exit code."""
    with local_socket(transport) as path:
        variables = {"DOCKER_HOST": f"unix://{path}"}
        words = [PROGRAM, *arguments]
        with subprocess.Popen(words, executable=program, env=os.environ | variables) as child:
            # Compose gets a Ctrl-C from the terminal itself, and needs the socket to clean up.
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, lambda number, _: child.send_signal(number))
    return child.returncode if child.returncode >= 0 else 128 - child.returncode


def find_program(path: str, own: str) -> str:
    """The plugin, which is the newer one where there are two; "" if there is none."""
    for folder in (own, *PLUGINS, *path.split(":")):
        found = os.path.join(folder, PROGRAM)
        if folder and os.access(found, os.X_OK):
            return found
    return ""
