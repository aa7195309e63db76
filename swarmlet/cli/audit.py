"""`swarmlet audit`: try the ways out of a container, on this machine."""

from __future__ import annotations

import os
import sys
from urllib.parse import quote

from swarmlet.cli.app import App, Misuse
from swarmlet.cli.declare import argument, command, option, pass_app

#: The program that enters containers: no daemon's, since it becomes what it audits.
PROGRAM = "swarmlet.runtime.audit.command"


@command()
@argument("container", required=False)
@option("--privileged", is_flag=True, help="Show what a privileged container could do.")
@option("--problems", is_flag=True, help="Show only the escape routes that are open.")
@option("--json", "as_json", is_flag=True, help="Print one JSON object with all findings.")
@pass_app
def audit(
    app: App, container: str | None, *, privileged: bool, problems: bool, as_json: bool
) -> None:
    """Check whether a process could break out of a container, or exceed its limits.

    It runs a process in the container, confined like the container's own, which tries what an
    attacker would try and changes nothing. Without CONTAINER it makes a container with the default
    settings of a service. Run it as root, on the container's host. The exit code is 1 if there is
    a way out.

    swarmlet audit --problems
    """
    words = [sys.executable, "-Pm", PROGRAM]
    for flag, given in (
        ("--privileged", privileged),
        ("--problems", problems),
        ("--json", as_json),
    ):
        words += [flag] if given else []
    if container:
        if privileged:
            raise Misuse("--privileged is for a container that the audit makes")
        found = app.client.get(f"/containers/{quote(container)}/json")
        root = app.client.get("/info")["DockerRootDir"]
        words += ["--state-dir", root, "--container", found["Id"]]
    sys.stdout.flush()
    os.execv(words[0], words)
