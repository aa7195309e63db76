"""`swarmlet install` and `swarmlet uninstall`: the daemon as a service of this machine."""

from __future__ import annotations

import os
import shlex
import sys
from dataclasses import replace
from pathlib import Path

from swarmlet.cli.app import Failure, emit
from swarmlet.cli.common import ask
from swarmlet.cli.declare import command, option
lazy from swarmlet.setup import install as service
lazy from swarmlet.setup import package
lazy from swarmlet.setup import uninstall as remover
lazy from swarmlet.upgrade.layout import own_tree

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any


#: Where docker clients look when nobody tells them anything.
DOCKER_SOCKET = "/var/run/docker.sock"
#: Options that mean the directory of this shell if they are relative, which systemd does not know.
PATHS = ("config", "state_dir", "run_dir")


def places[F: Callable[..., Any]](command: F) -> F:
    """The options that say where a daemon has its things."""
    for name, metavar, text in (
        ("--cgroup-parent", "NAME", "Control group in which to create those of containers."),
        ("--run-dir", "DIRECTORY", "Directory for sockets."),
        ("--state-dir", "DIRECTORY", "Directory for all that must survive a reboot."),
    ):
        command = option(name, metavar=metavar, help=text)(command)
    return command


def say(text: str) -> None:
    emit(text)
    sys.stdout.flush()


@command()
@option("--no-start", is_flag=True, help="Do not start it now, only at the next boot.")
@option("--force", is_flag=True, help="Replace a service that was installed with other options.")
@option(
    "--switch",
    is_flag=True,
    help="Use this package's version even if it is older, or an upgrade is not finalized.",
)
@option("--config", metavar="FILE", help="TOML file with the daemon's options.")
@option("--name", metavar="NAME", help="Name of the node (default: the host's name).")
@option("--listen", metavar="ADDRESS:PORT", help="Address to listen on for other nodes.")
@option("--advertise", metavar="ADDRESS", help="Address by which other nodes reach this one.")
@option("--data-path-port", metavar="PORT", help="UDP port for traffic between containers.")
@places
def install(*, no_start: bool, force: bool, switch: bool, **options: str | None) -> None:
    """Install the daemon as a systemd service, and start it now and at every boot.

    The options are the daemon's own and become part of the service. Run from an unpacked package,
    it first copies that to /opt/swarmlet.

    swarmlet install --advertise 10.0.0.5
    """
    words: list[str] = []
    for name, value in options.items():
        if value is not None:
            given = str(Path(value).absolute()) if value and name in PATHS else value
            words += [f"--{name.replace('_', '-')}", given]
    tree = own_tree()
    is_upgrade = tree is not None and service.UNIT.exists()
    try:
        if tree is None:
            service.install(words, start=not no_start, force=force, report=say)
        else:
            package.install(tree, words, start=not no_start, force=force, switch=switch, report=say)
    except service.InstallError as error:
        raise Failure(str(error)) from error
    if is_upgrade:
        return
    say("next: `swarmlet init` for a new swarm, or `swarmlet join` with a token for one there is")
    if not os.path.exists(DOCKER_SOCKET):
        folder = service.configured_places().run_dir
        say(f"docker clients need DOCKER_HOST=unix://{folder}/swarmlet.sock")


@command()
@option("--purge", is_flag=True, help="Remove all data as well: keys, images, volumes.")
@option("-y", "--yes", is_flag=True, help="Do not ask for confirmation of --purge.")
@places
def uninstall(
    *, purge: bool, yes: bool, state_dir: str | None, run_dir: str | None, cgroup_parent: str | None
) -> None:
    """Stop the daemon and its containers, and remove the service from this machine.

    Images, volumes and keys stay, unless --purge is given: a later install finds them again. Run
    `swarmlet leave` first, or the swarm keeps this node on its list.

    swarmlet uninstall --purge
    """
    known = service.configured_places()
    where = replace(
        known,
        state_dir=Path(state_dir).absolute() if state_dir else known.state_dir,
        run_dir=Path(run_dir).absolute() if run_dir else known.run_dir,
        cgroup_parent=cgroup_parent or known.cgroup_parent,
    )
    try:
        remover.check(where)
        found = remover.inventory(where, purge=purge)
        is_here = bool(found) or remover.has_state(where)
        if found and purge:
            warning = "\n  ".join(["This removes from this machine:", *found])
            if yes:
                say(warning)
            else:
                ask(warning, unasked="--yes")
        left = remover.uninstall(where, purge=purge, report=say)
    except service.InstallError as error:
        raise Failure(str(error)) from error
    if left:
        again = f"when that is solved, run it again: {shlex.join(sys.argv)}"
        raise Failure("\n  ".join(["could not be removed:", *left, again]))
    if not purge and remover.has_state(where):
        # The unit is gone, which may have been all that knew the directory.
        is_known = service.configured_places().state_dir == where.state_dir
        more = [] if is_known else ["--state-dir", str(where.state_dir)]
        again = shlex.join(["swarmlet", "uninstall", "--purge", *more])
        say(f"kept {where.state_dir}; `{again}` removes it")
    if is_here:
        say("swarmlet was removed from this machine")
    else:
        say(f"there is no service here and no data in {where.state_dir}; --state-dir names another")
