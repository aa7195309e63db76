"""`swarmlet backup schedule` and its companions: backups in a repository of restic's."""

from __future__ import annotations

import time

from swarmlet.cli.app import App, Failure, emit
from swarmlet.cli.backup_repository import id_option, opened, repository_options
from swarmlet.cli.backup_site import restore_site as restore_site
from swarmlet.cli.common import document_format_option, format_option, quiet_option
from swarmlet.cli.declare import Parsed, argument, command, option, pass_app
from swarmlet.cli.output import ago, date_of, facts, parse_time, show, show_documents
from swarmlet.docker.times import duration
from swarmlet.util.numerals import parse_duration
lazy from swarmlet.addons.backups import catalog, contents
lazy from swarmlet.model import backups

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import IO, Any

PATH = "/swarmlet/backup/schedule"
KEEP = "last=24,daily=7,weekly=4"
COLUMNS = (("ID", "ID"), ("CREATED", "CreatedAt"), ("OUTCOME", "Outcome"), ("SWARM", "Swarm"))


def _parse_keep(text: str) -> dict[str, int]:
    rules = (word.rpartition("=") for word in text.split(","))
    try:
        return {rule.strip() or "last": int(count) for rule, _, count in rules}
    except ValueError:
        raise ValueError(f"{text!r} is neither a number nor a list such as {KEEP}") from None


@command()
@repository_options("--to")
@option(
    "--every",
    type=Parsed(parse_duration, "duration"),
    default="1h",
    help="Time between two backups (default: 1h).",
)
@option(
    "--keep",
    type=Parsed(_parse_keep, "rules"),
    default=KEEP,
    help=f"Backups to keep, by last, hourly, daily, weekly, monthly, yearly (default: {KEEP}).",
)
@option("--allow-root-disk", is_flag=True, help="Allow a new directory on the root file system.")
@pass_app
def schedule(
    app: App,
    repository: str,
    password_file: IO[bytes],
    env_file: IO[bytes] | None,
    every: int,
    keep: dict[str, int],
    allow_root_disk: bool,
) -> None:
    """Back up the swarm and the volumes of all nodes regularly, with restic. Run it on a manager.

    This replaces the present schedule, and creates the repository if there is none.

    swarmlet backup schedule --to /mnt/usb/site --every 1h --keep daily=7 --password-file password
    """
    if backups.is_directory(repository):  # it would be created here, and used there
        app.require_local("a schedule to a directory", "run this on the manager that has it")
    with opened(repository, password_file, env_file) as restic:
        backups.check_timing(every / 1e9, keep)
        swarm = app.client.get("/info")["Swarm"]
        if not swarm["ControlAvailable"]:
            raise Failure("this node is not a swarm manager; run this on a manager")
        body = {
            "Repository": repository,
            "RepositoryID": restic.open_or_create(on_root_disk=allow_root_disk),
            "Password": restic.password,
            "Variables": restic.variables,
            "Every": every,
            "Keep": keep,
            "Node": swarm["NodeID"],
        }
    app.client.call("PUT", PATH, body)
    emit("The first backup starts now; see `swarmlet backup status`.")
    emit("Keep the password outside the swarm too: nothing can be restored without it.")


@command()
@pass_app
def unschedule(app: App) -> None:
    """Remove the schedule. The repository and its backups stay.

    swarmlet backup unschedule
    """
    app.client.delete(PATH)
    emit("No more backups are made.")


@command()
@document_format_option
@pass_app
def status(app: App, format_: str) -> None:
    """Show the schedule and its last result. Fails if that is not a complete, recent backup.

    swarmlet backup status
    """
    found, now = app.client.get(PATH), time.time()
    last, due = found["Last"], parse_time(found["NextAt"])

    def since(text: str | None) -> str:
        return ago(parse_time(text), now) if text else "none yet"

    if format_:
        show_documents([found], format_)
    else:
        outcome = f", {last['Outcome']} ({last['ID']})" if last else ""
        rows = (
            ("Repository", found["Repository"]),
            ("Every", duration(found["Every"] / 1e9)),
            ("Keep", ",".join(f"{rule}={count}" for rule, count in found["Keep"].items())),
            ("Manager", found["Node"]),
            ("Last run", since(last and last["StartedAt"]) + outcome),
            ("Last complete", since(found["CompleteAt"])),
            ("Next run", date_of(due) if due > now else "now"),
        )
        emit("\n".join(facts(rows)))
    _check(found, last)
    if now - due > found["Every"] / 1e9:
        raise Failure(f"the next backup is overdue; see the daemon's log on {found['Node']}")


def _check(found: dict[str, Any], last: dict[str, Any] | None) -> None:
    if not found["NodeAvailable"]:
        raise Failure(
            f"no backups are made: the directory is on {found['Node']}, which is down or no "
            "manager; bring it back, or run `swarmlet backup schedule` on another manager"
        )
    if last and (last["Outcome"] != "complete" or last["Message"]):
        raise Failure(f"backup {last['ID']}: {last['Outcome']}: {last['Message']}")


@command()
@pass_app
def now(app: App) -> None:
    """Make a scheduled backup now, wait for it, and print its ID. Fails if it is not complete.

    swarmlet backup now
    """
    _check(app.client.get(PATH), None)
    request = app.client.post(f"{PATH}/run")["Request"]
    while not (last := (found := app.client.get(PATH))["Last"]) or last["Request"] < request:
        _check(found, None)
        time.sleep(0.5)  # noqa: TID251 (the command line)
    _check(found, last)
    emit(last["ID"])


@command()
@repository_options("--from")
@format_option
@quiet_option
def ls(
    repository: str, password_file: IO[bytes], env_file: IO[bytes] | None, format_: str, quiet: bool
) -> None:
    """List the backups in a repository, the oldest first.

    swarmlet backup ls --from /mnt/usb/site --password-file password
    """
    with opened(repository, password_file, env_file) as restic:
        restic.identify()
        found = catalog.manifests(restic.snapshots())
    rows = [
        {
            "ID": one.value("run"),
            "CreatedAt": date_of(one.at),
            "Outcome": one.value("outcome"),
            "Swarm": one.value("cluster"),
        }
        for one in found
    ]
    show(rows, COLUMNS, format_, quiet=quiet, key="ID")


@command()
@repository_options("--from")
@id_option
@option("--of-node", metavar="NODE", help="Node that had the volume, if several had that name.")
@option("--as", "new_name", metavar="NAME", help="Restore it under another name.")
@argument("name", metavar="VOLUME")
@pass_app
def restore_volume(
    app: App,
    name: str,
    repository: str,
    password_file: IO[bytes],
    env_file: IO[bytes] | None,
    run: str | None,
    of_node: str | None,
    new_name: str | None,
) -> None:
    """Restore a volume from a repository to this host. It must be new or empty here.

    On a manager, a replicated volume is restored as one, also in the place of one that is lost.

    swarmlet backup restore-volume data --from /mnt/usb/site --password-file password
    """
    with opened(repository, password_file, env_file) as restic:
        manifest = contents.find_backup(restic, run)
        saved = [one for one in manifest.volumes if one.name == name and one.snapshot]
        found = [one for one in saved if of_node in (None, one.node, one.hostname)]
        if len(found) != 1:
            nodes = ", ".join(one.hostname for one in saved)
            hint = f"it of {nodes}: choose with --of-node" if saved else "no files of it"
            raise Failure(f"volume {name}: backup {manifest.run} has {hint}")
        contents.restore_volume(app.client, restic, found[0], new_name or name)
    emit(f"Restored volume {new_name or name} from backup {found[0].run}.")
