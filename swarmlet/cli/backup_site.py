"""`swarmlet backup restore-site | end-rehearsal`: a whole site from a repository of restic's."""

from __future__ import annotations

import json
from contextlib import contextmanager

from swarmlet.cli.app import App, Failure, Misuse, emit
from swarmlet.cli.backup import in_chosen_mode, mode_options, say_what_follows
from swarmlet.cli.backup_repository import id_option, opened, repository_options
from swarmlet.cli.declare import File, Parsed, command, option, pass_app
from swarmlet.cli.swarm import ADVERTISE, LISTEN
from swarmlet.util.numerals import parse_duration
lazy from swarmlet.addons.backups import contents, restoring
lazy from swarmlet.addons.backups.restic import BackupError, Restic
lazy from swarmlet.fields.errors import SpecError
lazy from swarmlet.fields.reader import Fields
lazy from swarmlet.model import backups
lazy from swarmlet.model.restores import REHEARSE

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import IO, Any


@contextmanager
def _repository(file: IO[bytes] | None, given: dict[str, Any]) -> Iterator[tuple[Restic, str]]:
    """Yield it, and the swarm's ID if *file* is given: several sites may share a repository."""
    if file is None:
        with opened(**given) as restic:
            yield restic, ""
        return
    try:
        fields = Fields(json.load(file))
        swarm = fields.text("Swarm")
        access = fields.text("Repository"), fields.text("Password"), fields.text_map("Variables")
        backups.check_access(*access)
    except ValueError, SpecError:
        raise Misuse("--access-file: is not from `swarmlet fleet backup-access`") from None
    try:
        yield Restic(*access), swarm
    except BackupError as exc:
        raise Failure(str(exc)) from None


@command()
@repository_options("--from", is_required=False)
@option(
    "--access-file",
    type=File("rb"),
    metavar="FILE",
    help="Output of `swarmlet fleet backup-access`, in place of --from and the password.",
)
@id_option
@mode_options
@option(
    "--replace-nodes",
    is_flag=True,
    help="All other nodes are lost too: take over, remove them, and run their replicas here.",
)
@option(
    "--timeout",
    type=Parsed(parse_duration, "duration"),
    default="5m",
    help="How long to wait for the services to run (default: 5m).",
)
@ADVERTISE
@LISTEN
@pass_app
def restore_site(
    app: App,
    access_file: IO[bytes] | None,
    run: str | None,
    rehearse: bool,
    take_over: bool,
    force: bool,
    replace_nodes: bool,
    timeout: int,
    advertise_addr: str,
    listen_addr: str,
    **access: Any,
) -> None:
    """Restore the data and the swarm from a repository, on a host that is in no swarm.

    The host becomes the manager that made the backup, as with `swarmlet restore`. The command
    fails unless all data is back and all services run.

    swarmlet backup restore-site --from /mnt/usb/site --password-file password --rehearse
    """
    if bool(access_file) == bool(access["repository"]):
        raise Misuse("give either --from with --password-file, or --access-file")
    query = {"advertise": advertise_addr or None, "listen": listen_addr or None, "force": force}
    with _repository(access_file, access) as (it, swarm):
        manifest = contents.find_backup(it, run, swarm)

        def checked(mode: str) -> restoring.SiteRestore:
            site = restoring.SiteRestore(app.client, it, manifest, query | {"mode": mode}, emit)
            site.check()
            return site

        mode, site = in_chosen_mode(checked, rehearse, take_over or replace_nodes)
        site.run(replace_nodes=replace_nodes)
    emit(f"The swarm is restored from backup {manifest.run}. Waiting for its services.")
    say_what_follows(app, mode)
    missing = site.missing
    for name, fault in restoring.wait_for_services(app.client, timeout / 1e9).items():
        if fault:
            missing.append(f"service {name} {fault}")
        else:
            emit(f"Service {name} runs.")
    if missing:
        resume = "\nNo backups are made until you have seen to that, and run `swarmlet backup now`."
        lines = "".join(f"\n  {one}" for one in missing)
        raise Failure(f"the restore is incomplete:{lines}{'' if mode == REHEARSE else resume}")
    if mode != REHEARSE:
        app.client.post("/swarmlet/backup/schedule/run")
    emit("The data is back, and the services run.")


@command()
@pass_app
def end_rehearsal(app: App) -> None:
    """Remove the rehearsal on this host, with its volumes and directories. Images stay.

    swarmlet backup end-rehearsal
    """
    try:
        left = restoring.end_rehearsal(app.client)
    except BackupError as exc:
        raise Failure(str(exc)) from None
    if left:
        raise Failure(f"the rehearsal has ended, but containers still use {', '.join(left)}")
    emit("The rehearsal is removed.")
