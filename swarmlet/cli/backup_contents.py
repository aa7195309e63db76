"""`swarmlet backup ls | verify | restore-volume | rm`: the backups that a repository has."""

from __future__ import annotations

import json

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.backup_repository import (
    id_option,
    opened,
    repository_options,
)
from swarmlet.cli.common import format_option, quiet_option
from swarmlet.cli.declare import Parsed, argument, command, option, pass_app
from swarmlet.cli.output import date_of, show
from swarmlet.docker.units import human_size
from swarmlet.sitefile.table import KEEP_HELP, parse_keep
lazy from swarmlet.addons.backups.requests import Repository
lazy from swarmlet.model import backups

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

BACKUPS = (("ID", "ID"), ("CREATED", "CreatedAt"), ("OUTCOME", "Outcome"), ("SWARM", "Swarm"))
PARTS = (("NAME", "Name"), ("NODE", "Node"), ("STATUS", "Status"))
FILES = (("MODE", "Mode"), ("SIZE", "Size"), ("MODIFIED", "ModifiedAt"), ("NAME", "Name"))
#: The API's name for each field of a request.
_KEYS = {
    "action": "Action",
    "run": "ID",
    "name": "Name",
    "path": "Path",
    "of_node": "OfNode",
    "new_name": "As",
    "node": "Node",
    "runs": "IDs",
    "keep": "Keep",
}

_from_options = repository_options("--from", is_required=False)
_of_node_option = option(
    "--of-node", metavar="NODE", help="Node that had the volume, if several had that name."
)


def _ask(app: App, access: dict[str, Any], **given: Any) -> dict[str, Any]:
    """Have a manager answer from the schedule's repository, unless *access* names one."""
    request = {key: value for key, value in given.items() if value}
    if access["repository"]:
        with opened(**access) as restic:
            backups.check_keep(request.get("keep", {}))
            return Repository(lambda: app.client, restic).answer(backups.BackupRequest(**request))
    if any(access.values()):
        raise Misuse("give --from too, or no such option for the repository of the schedule")
    body = json.dumps({_KEYS[key]: value for key, value in request.items()}).encode()
    found: dict[str, Any] = json.loads(
        b"".join(app.client.stream("POST", "/swarmlet/backup/requests", body=body))
    )
    if "Error" in found:
        raise Failure(found["Error"])
    return found


@command()
@_from_options
@id_option
@_of_node_option
@format_option
@quiet_option
@argument("name", metavar="VOLUME|DIRECTORY", required=False)
@argument("path", required=False)
@pass_app
def ls(
    app: App,
    name: str | None,
    path: str | None,
    run: str | None,
    of_node: str | None,
    format_: str,
    quiet: bool,
    **access: Any,
) -> None:
    """List the backups, the oldest first; with --id what one has; or the files of a saved volume.

    Without --from, this and its companions use the repository of the schedule.

    swarmlet backup ls

    swarmlet backup ls uploads photos/2026
    """
    action = "files" if name else "list"
    found = _ask(app, access, action=action, run=run, name=name, path=path, of_node=of_node)
    shown = {"CreatedAt": date_of, "ModifiedAt": date_of, "Size": human_size}
    rows = [
        {key: shown[key](value) if key in shown else value for key, value in row.items()}
        for row in found["Rows"]
    ]
    columns = FILES if name else PARTS if run else BACKUPS
    show(rows, columns, format_, quiet=quiet, key="Name" if name or run else "ID")
    if found.get("IsCut"):
        complain(f"swarmlet: only the first {len(rows)} entries are listed")


@command()
@_from_options
@id_option
@pass_app
def verify(app: App, run: str | None, **access: Any) -> None:
    """Read all of a backup and open the swarm's state in it. Fails if it would not restore.

    Nothing is changed in the repository or restored.

    swarmlet backup verify
    """
    found = _ask(app, access, action="verify", run=run)
    for row in found["Rows"]:
        emit(f"{row['Name']}: {row['Result']}")
    if lacking := [row["Name"] for row in found["Rows"] if not row["IsWhole"]]:
        raise Failure(f"backup {found['ID']} would not restore {', '.join(lacking)}")
    emit(f"All that is in backup {found['ID']} can be restored.")


@command()
@_from_options
@id_option
@_of_node_option
@option(
    "--as", "new_name", metavar="NAME", help="Restore to another volume, or another /directory."
)
@option("--node", metavar="NODE", help="Restore on this node. Run it on a manager.")
@argument("name", metavar="VOLUME|DIRECTORY")
@argument("path", required=False)
@pass_app
def restore_volume(
    app: App,
    name: str,
    path: str | None,
    run: str | None,
    of_node: str | None,
    new_name: str | None,
    node: str | None,
    **access: Any,
) -> None:
    """Restore a volume, the directory of a bind mount, or one PATH in them. No file is replaced.

    A whole volume goes to this host, where it must be new or empty. On a manager, a replicated one
    is restored as one, also in the place of one that is lost. A directory or a PATH goes back to
    the node that it came from.

    swarmlet backup restore-volume data --from /mnt/usb/site --password-file password

    swarmlet backup restore-volume uploads photos/2026/cat.jpg
    """
    choice = {"run": run, "name": name, "path": path, "of_node": of_node}
    found = _ask(app, access, action="restore", new_name=new_name, node=node, **choice)
    emit(f"Restored {found['What']} from backup {found['ID']}.")
    if found["IsLive"]:
        complain("swarmlet: it was read while it was in use, so its files are not of one moment")


@command()
@_from_options
@option("--keep", type=Parsed(parse_keep, "rules"), help=f"{KEEP_HELP}; all others are removed.")
@argument("runs", metavar="ID", nargs=-1)
@pass_app
def rm(app: App, runs: tuple[str, ...], keep: dict[str, int] | None, **access: Any) -> None:
    """Remove backups, and free their space. With --from, --keep applies to each swarm there.

    swarmlet backup rm 3f9a0c51d2e7

    swarmlet backup rm --keep daily=7 --from /srv/restic/site --password-file password
    """
    if not (runs or keep):
        raise Misuse("name a backup, or give --keep")
    for run in _ask(app, access, action="remove", runs=tuple(runs), keep=keep)["Removed"]:
        emit(run)
