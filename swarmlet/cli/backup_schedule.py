"""`swarmlet backup schedule` and its companions: when backups are made, and of what."""

from __future__ import annotations

import posixpath
import time

from swarmlet.cli.app import App, Failure, Misuse, complain, emit
from swarmlet.cli.backup_repository import opened, repository_options
from swarmlet.cli.common import document_format_option
from swarmlet.cli.declare import argument, command, option, pass_app
from swarmlet.cli.output import (
    ago,
    date_of,
    facts,
    parse_time,
    render_table,
    show_documents,
)
from swarmlet.cli.settings import setting_options
from swarmlet.client.sync import Refused
from swarmlet.docker.times import duration
from swarmlet.docker.units import human_size
from swarmlet.sitefile.table import SCHEDULE
lazy from swarmlet.addons.backups import catalog
lazy from swarmlet.addons.backups.sources import Source, survey, undecided
lazy from swarmlet.model import backups
lazy from swarmlet.stack.backupnow import back_up_now, check_schedule

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from typing import Any

PATH = "/swarmlet/backup/schedule"
SOURCES = tuple((key.upper(), key) for key in ("Name", "Node", "Services", "Size", "Backup"))


@command()
@repository_options("--to")
@setting_options(*SCHEDULE)
@option("--dry-run", is_flag=True, help="Only list what would be saved.")
@pass_app
def schedule(
    app: App,
    every: int,
    keep: dict[str, int],
    include: tuple[str, ...],
    exclude: tuple[str, ...],
    read_limit: int | None,
    share_with_hub: bool,
    allow_root_disk: bool,
    dry_run: bool,
    **access: Any,
) -> None:
    """Regularly back up the swarm and all that services write, with restic. Run it on a manager.

    This creates the repository if there is none. It replaces the present schedule, but keeps what
    that includes and excludes.

    swarmlet backup schedule --to /mnt/usb/site --every 1h --keep daily=7 --password-file password
    """
    repository = access["repository"]
    if backups.is_directory(repository):  # it would be created here, and used there
        app.require_local("a schedule to a directory", "run this on the manager that has it")
        if share_with_hub:
            raise Misuse("--share-with-hub is for a remote repository, which outlives the site")
    with opened(**access) as restic:
        backups.check_timing(every / 1e9, keep)
        swarm = app.client.get("/info")["Swarm"]
        if not swarm["ControlAvailable"]:
            raise Failure("this node is not a swarm manager; run this on a manager")
        sources, present = _sources(app, repository, measures=True), _present_choice(app)
        exclude = _known(exclude, sources, present)
        choice = (present or backups.Choice(saves_devices=True)).changed((), exclude)
        include = (*include, *(() if present else undecided(sources, choice)))
        _show_sources(sources, choice.changed(include, ()))
        if dry_run:
            return
        body = {
            "Repository": repository,
            "RepositoryID": restic.open_or_create(on_root_disk=allow_root_disk),
            "Password": restic.password,
            "Variables": restic.variables,
            "Every": every,
            "Keep": keep,
            "Node": swarm["NodeID"],
        }
        others = catalog.other_swarms(restic.snapshots(), app.client.get("/swarm")["ID"])
    more = {"Include": include, "Exclude": exclude, "ReadLimit": read_limit}
    answer = app.client.call(
        "PUT", PATH, body | {key: it for key, it in more.items() if it or it == 0}
    )
    for warning in (answer or {}).get("Warnings", ()):
        complain(f"swarmlet: {warning}")
    if share_with_hub:
        app.client.post("/swarmlet/fleet/backup-access")
    emit("The first backup starts now; see `swarmlet backup status`.")
    emit("Keep the password outside the swarm too: nothing can be restored without it.")
    if others:
        complain(f"swarmlet: the repository is shared with {_other_swarms(len(others))}")


def _inspect(app: App) -> dict[str, Any]:
    """A leader of the first release, as during an upgrade, answers with fewer fields."""
    lists = dict.fromkeys(("Included", "Excluded", "Undecided", "Live", "Damaged"), ())
    others = dict.fromkeys(("VerifiedAt", "Paused", "SavesDevices", "OtherSwarms", "FullReading"))
    return {**lists, **others, **app.client.get(PATH)}


def _other_swarms(count: int) -> str:
    return f"{count} other swarm{'s' * (count > 1)}; each can read the others' backups and secrets"


def _sources(app: App, repository: str, *, measures: bool = False) -> list[Source]:
    without = [repository] if backups.is_directory(repository) else []
    found = survey(app.client, without, measures=measures)
    for warning in found.warnings:
        complain(f"swarmlet: {warning}")
    return found.sources


def _choice_in(found: dict[str, Any]) -> backups.Choice:
    return backups.Choice(tuple(found["Included"]), tuple(found["Excluded"]), found["SavesDevices"])


def _present_choice(app: App) -> backups.Choice | None:
    try:
        return _choice_in(_inspect(app))
    except Refused as exc:
        if exc.status == 404:
            return None
        raise


def _known(
    names: Iterable[str], sources: Sequence[Source], choice: backups.Choice | None
) -> tuple[str, ...]:
    """Refuse a name that is mistyped. A directory may lie in a mounted one, or around it."""
    known = [one.volume.name for one in sources]
    known += filter(None, (backups.bound_directory(one.volume.options) for one in sources))
    known += (*choice.included, *choice.excluded) if choice else ()
    names = tuple(map(posixpath.normpath, names))
    for name in names:
        if not any(
            f"{a}/".startswith(f"{b}/") for it in known for a, b in ((name, it), (it, name))
        ):
            raise Misuse(f"{name} is neither a volume nor a directory that services write to")
    return names


def _show_sources(sources: Sequence[Source], choice: backups.Choice) -> None:
    words = {True: "saved", False: "excluded", None: "not saved: include or exclude it"}
    rows = [
        {
            "Name": one.volume.name,
            "Node": one.volume.hostname,
            "Services": ", ".join(one.services),
            "Size": "" if one.size is None else human_size(one.size),
            "Backup": one.fault
            or (words[one.is_saved(choice)] if one.has_files else "not saved: no local data"),
        }
        for one in sources
    ]
    if rows:
        emit("\n".join(render_table(rows, SOURCES)))


def _decide(app: App, key: str, names: Sequence[str], is_all: bool) -> None:
    found = _inspect(app)
    sources = _sources(app, found["Repository"], measures=not (names or is_all))
    choice = _choice_in(found)
    chosen = [*_known(names, sources, choice), *(undecided(sources, choice) if is_all else ())]
    chosen += found["Undecided"] if is_all else ()
    if chosen:
        app.client.post(f"{PATH}/update", {key: chosen})
    _show_sources(sources, _choice_in(_inspect(app)))


@command()
@option("-a", "--all", "is_all", is_flag=True, help="All that is neither included nor excluded.")
@argument("names", metavar="VOLUME|DIRECTORY", nargs=-1)
@pass_app
def include(app: App, names: tuple[str, ...], is_all: bool) -> None:
    """Save these from the next scheduled backup on. Without names it lists what is saved.

    swarmlet backup include /srv/photos
    """
    _decide(app, "Include", names, is_all)


@command()
@option("-a", "--all", "is_all", is_flag=True, help="All that is neither included nor excluded.")
@argument("names", metavar="VOLUME|DIRECTORY", nargs=-1)
@pass_app
def exclude(app: App, names: tuple[str, ...], is_all: bool) -> None:
    """Leave these out of scheduled backups, on all nodes. Without names it lists what is saved.

    swarmlet backup exclude cache /srv/photos/thumbnails
    """
    _decide(app, "Exclude", names, is_all)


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
    found, now = _inspect(app), time.time()
    last, due = found["Last"], parse_time(found["NextAt"])

    def since(text: str | None) -> str:
        return ago(parse_time(text), now) if text else "none yet"

    if format_:
        show_documents([found], format_)
    else:
        outcome = f", {last['Outcome']} ({last['ID']})" if last else ""
        paused = "when the restore is finished, or with `swarmlet backup now`"
        rows = (
            ("Repository", found["Repository"]),
            ("Every", duration(found["Every"] / 1e9)),
            ("Keep", ",".join(f"{rule}={count}" for rule, count in found["Keep"].items()) or "all"),
            ("Manager", found["Node"]),
            ("Last run", since(last and last["StartedAt"]) + outcome),
            ("Last complete", since(found["CompleteAt"])),
            ("Last verified", since(found["VerifiedAt"])),
            ("Next run", paused if found["Paused"] else date_of(due) if due > now else "now"),
            ("Read back", _reading(found)),
            ("Directories", ", ".join(one for one in found["Included"] if one.startswith("/"))),
            ("Excluded", ", ".join(found["Excluded"])),
            ("Undecided", ", ".join(found["Undecided"])),
            ("Read live", ", ".join(found["Live"])),
            ("Damaged", ", ".join(found["Damaged"])),
            ("Shared with", _other_swarms(found["OtherSwarms"]) if found["OtherSwarms"] else ""),
        )
        emit("\n".join(facts(row for row in rows if row[1])))
    _check(found, last)
    if last and last["ID"] in found["Damaged"]:
        raise Failure(f"backup {last['ID']} is damaged; make another with `swarmlet backup now`")
    if found["Undecided"]:
        raise Failure(backups.undecided_text(found["Undecided"]))
    if now - due > found["Every"] / 1e9:
        raise Failure(f"the next backup is overdue; see the daemon's log on {found['Node']}")


def _reading(found: dict[str, Any]) -> str:
    if found["FullReading"] is None:
        return "never"
    size = f" ({human_size(found['Size'])})" if found["Size"] else ""
    limit = f", at most {human_size(found['ReadLimit'])} a day" if found["ReadLimit"] else ""
    return f"all data{size} within {duration(found['FullReading'] / 1e9)}{limit}"


def _check(found: dict[str, Any], last: dict[str, Any] | None) -> None:
    if warning := check_schedule(found, last):
        complain(f"swarmlet: {warning}")


@command()
@pass_app
def now(app: App) -> None:
    """Make a scheduled backup now, wait for it, and print its ID. Fails if it is not complete.

    swarmlet backup now
    """
    made = back_up_now(app.client)
    if made["Warning"]:
        complain(f"swarmlet: {made['Warning']}")
    emit(made["ID"])
