"""Functions of the first release, for programs that call them. The daemon does not."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from swarmlet.setup import install, uninstall
from swarmlet.setup.doctor import firewalls, machine
from swarmlet.setup.doctor.findings import Finding


def places_of(unit_text: str, config_text: str) -> install.Places:
    options = install.options_in(install.command_of(unit_text))
    return install.places_in(install.settings_in(config_text) | options)


def firewall(port: int, data_path_port: int) -> Finding:
    return firewalls.firewall(machine.NETWORK, port, data_path_port)


# Today's functions take a list of names. Given a text, they would take each letter for one, and
# its "/" for all groups of the machine.


def groups(parent: str) -> Iterator[Path]:
    return uninstall.groups([parent.strip("/")])


def pids_in(parent: str) -> set[int]:
    return uninstall.pids_in([parent.strip("/")])


def thaw(parent: str) -> None:
    uninstall.thaw([parent.strip("/")])


def remove_folder(folder: Path, mounts: list[str], report: uninstall.Report) -> list[str]:
    """Remove a folder with all in it, except for entries that have a mount."""
    names = [path.name for path in folder.glob("*")]
    return uninstall.remove_folder(folder, names, mounts, report)
