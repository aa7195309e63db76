"""`swarmlet install` from a package: copies it to /opt/swarmlet and makes it the current version.

The Debian package runs this, too. dpkg owns only the unpacked package in /usr/lib/swarmlet, and no
daemon runs from there. So dpkg never changes files under a running process, and `swarmlet upgrade`
never changes files of dpkg's.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from swarmlet.client.sync import Client, ClientError
from swarmlet.model.versions import is_older
from swarmlet.setup import install as service
from swarmlet.setup.install import InstallError
from swarmlet.setup.netmanagers import text_of
from swarmlet.upgrade import trial
from swarmlet.upgrade.archive import copy_tree
from swarmlet.upgrade.layout import (
    CURRENT,
    MONITOR,
    TIMEOUT,
    Installation,
    UpgradeError,
    manifest_of,
    replace_link,
)

#: Where the manual has always had the virtual environment, so units and links made for it go on.
ROOT = Path("/opt/swarmlet")
LOCAL = Path("/usr/local")
PROGRAMS = ("bin/swarmlet", "bin/swarmlet-oci")
#: The man page and the shells' completions, which are linked from /usr/local.
SHARED = (
    "share/man/man1/swarmlet.1",
    "share/bash-completion/completions/swarmlet",
    "share/zsh/site-functions/_swarmlet",
    "share/fish/vendor_completions.d/swarmlet.fish",
)

Report = Callable[[str], None]


def install(
    tree: Path, options: Sequence[str], *, start: bool, force: bool, switch: bool, report: Report
) -> None:
    """Install the unpacked package *tree*, and the unit. Without *options* a unit keeps its own.

    Raises:
        InstallError: as in install.py, or the new version did not become healthy.
    """
    service.require_root()
    os.umask(0o022)
    installation = Installation(ROOT)
    try:
        ROOT.mkdir(parents=True, exist_ok=True)
        with installation.lock():
            is_moved = _make_current(tree, installation, start=start, switch=switch, report=report)
            _link()
    except (UpgradeError, OSError) as error:
        raise InstallError(str(error)) from error
    if service.UNIT.resolve() == Path(os.devnull) and not (start or force):
        return  # it is masked
    program, command = str(ROOT / PROGRAMS[0]), service.command_of(text_of(service.UNIT))
    if command[:1] == [program] and not options and not force:
        if start:
            service.systemctl("restart" if is_moved else "start", service.UNIT.name)
        return
    if command and not options and not force:  # of a pip installation in another place
        options, force = command[2:], True
    service.install(options, start=start, force=force, report=report, executable=program)


def reason_to_stay(installation: Installation, version: str) -> str:
    """Why installing *version* must not change the version that runs; "" if it may."""
    current = installation.version_at(CURRENT)
    if installation.rollback_version:
        return f"the swarm's upgrade to {current} is not finalized"
    return f"{current} is newer" if current and is_older(version, current) else ""


def _make_current(
    tree: Path, installation: Installation, *, start: bool, switch: bool, report: Report
) -> bool:
    """Return whether the link has moved while the daemon, if any, still has to follow it."""
    manifest, current = manifest_of(tree), installation.version_at(CURRENT)
    version = manifest.version
    if version == current:
        return False
    if not switch and (reason := reason_to_stay(installation, version)):
        report(f"{version} is not used, since {reason}; to use it anyway:")
        report(f"  {tree}/bin/swarmlet install --switch")
        return False
    if not installation.rollback_version:
        installation.finalize()  # of an upgrade that was cut off before it changed anything
    copy_tree(tree, manifest, installation)
    run_dir = service.configured_places().run_dir
    is_tried = bool(current) and start and service.BOOTED.is_dir() and _answers(run_dir)
    if is_tried:
        report(f"trying {version} in place of {current}")
        trial.switch(
            installation, version, run_dir, restart=_restart, timeout=TIMEOUT, monitor=MONITOR
        )
    else:
        installation.point(CURRENT, version)
    installation.prune()
    report(f"installed {version} in {ROOT}")
    return not is_tried


def _restart() -> None:
    service.systemctl("restart", "--no-block", service.UNIT.name)


def _answers(run_dir: Path) -> bool:
    try:
        Client(str(run_dir / "swarmlet.sock"), seconds=trial.ANSWER_SECONDS).head("/_ping")
    except ClientError:
        return False
    return True


def _link() -> None:
    links = {ROOT / name: Path("..", CURRENT, name) for name in PROGRAMS}
    links[LOCAL / PROGRAMS[0]] = ROOT / PROGRAMS[0]
    links |= {LOCAL / name: ROOT / CURRENT / name for name in SHARED}
    for path, target in links.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_link(path, target)
