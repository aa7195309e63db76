"""`swarmlet fleet provision | machine`: blank machines that enroll at the hub."""

from __future__ import annotations

import time
from urllib.parse import quote

from swarmlet.cli.app import App, Failure, Misuse, complain, emit, progress
from swarmlet.cli.common import for_each, format_option, quiet_option
from swarmlet.cli.declare import Choice, File, argument, command, option, pass_app
from swarmlet.cli.fleet import DURATION, PAIR, PATH, read_env_file
from swarmlet.cli.output import inspect_each, parse_time, show
from swarmlet.client.sync import ClientError, Refused
from swarmlet.client.waiting import looks
from swarmlet.docker.units import human_age
from swarmlet.util.texts import shortened
lazy from swarmlet.cli.archives import write_archive
lazy from swarmlet.model.enrollment import as_cloud_config

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

FILES, MACHINES = f"{PATH}/enrollment-files", f"{PATH}/machines"
COLUMNS = (
    ("CODE", "Code"),
    ("STATE", "State"),
    ("SITE", "Site"),
    ("SERIAL", "Serial"),
    ("MAC ADDRESSES", "MACs"),
    ("ARCH", "Architecture"),
    ("DISKS", "Disks"),
    ("LAN", "LAN"),
    ("REMARK", "Remark"),
)
FILE_COLUMNS = ("ID", "ID"), ("CREATED", "Created"), ("EXPIRES", "Expires"), ("FOR", "For")
#: For which a machine or the hub may be away before the command stops waiting.
AWAY_SECONDS = 600.0
_APPROVAL_OPTIONS = (
    option("--into", metavar="SITE", help="Join this site, as a worker by default."),
    option("--manager", is_flag=True, help="With --into: as a manager."),
    option("--witness", is_flag=True, help="With --into: as a manager that only votes."),
    option("--replace", metavar="NODE", help="With --into: take the place of this dead node."),
    option("--new-site", metavar="SITE", help="Create a swarm, which joins the fleet as SITE."),
    option("--restore", metavar="SITE", help="Restore this lost site from its newest backup."),
    option("--name", help="The node's name (default: its host name, made unique)."),
    option("--label", "labels", type=PAIR, multiple=True, help="Label the new site, or the node."),
    option("--env-file", type=File("rb"), metavar="FILE", help="The variables of the new site."),
)


def _approval_options[F: Callable[..., Any]](function: F) -> F:
    for one in reversed(_APPROVAL_OPTIONS):
        function = one(function)
    return function


def _approval(options: Mapping[str, Any]) -> dict[str, Any]:
    """Only what was given."""
    if options["manager"] and options["witness"]:
        raise Misuse("give --manager or --witness, not both")
    texts = {name: options[name] for name in ("into", "replace", "new_site", "restore", "name")}
    if empty := [name for name, text in texts.items() if text == ""]:
        raise Misuse(f"--{empty[0].replace('_', '-')} is empty")
    body = {name.title().replace("_", ""): text for name, text in texts.items()}
    body["Role"] = "witness" if options["witness"] else options["manager"] and "manager"
    body["Labels"] = dict(options["labels"])
    body["Variables"] = options["env_file"] and read_env_file(options["env_file"])
    return {name: value for name, value in body.items() if value}


@command()
@option("-o", "--output", metavar="FILE", help="Write it to this file, not to standard output.")
@option("--cloud-init", is_flag=True, help="Write it as user data for cloud-init.")
@option("--ttl", type=DURATION, help="How long it is valid (default: for ever; for one use, 720h).")
@option("--list", "lists", is_flag=True, help="List the files that are valid.")
@option("--revoke", metavar="ID", multiple=True, help="Revoke a file. Its machines stop waiting.")
@_approval_options
@pass_app
def provision(
    app: App,
    output: str | None,
    cloud_init: bool,
    ttl: int | None,
    lists: bool,
    revoke: tuple[str, ...],
    **options: Any,
) -> None:
    """Write the file with which blank machines find this hub, and wait for approval.

    It goes into their image as /etc/swarmlet/enroll.toml, or onto the boot partition. With --into,
    --new-site or --restore it is for one machine, which it approves beforehand.

    swarmlet fleet provision -o enroll.toml
    swarmlet fleet provision --into shop07 --replace till2 --cloud-init -o user-data
    """
    approval = _approval(options)
    if (lists or revoke) and (output or cloud_init or ttl or approval or (lists and revoke)):
        raise Misuse("--list and --revoke go with no other option")
    if ttl == 0 or output == "":
        raise Misuse("--ttl must be above 0" if ttl == 0 else "--output is empty")
    if lists:
        show([_file_row(one) for one in app.client.get(FILES)], FILE_COLUMNS, "")
    elif revoke:
        for_each(revoke, lambda id_: _delete(app, FILES, id_))
    else:
        made = app.client.post(FILES, {"TTL": ttl, "Approval": approval or None})
        for warning in made["Warnings"]:
            complain(f"swarmlet: {warning}")
        text = as_cloud_config(made["Text"]) if cloud_init else made["Text"]
        if output in (None, "-"):
            emit(text.rstrip())
            return
        try:
            write_archive(str(output), lambda: [text.encode()])
        except Failure:
            app.client.delete(f"{FILES}/{made['ID']}")  # nobody has it, and it may hold a name
            raise
        row = _file_row(made | {"CreatedAt": None})
        end = f" It expires {row['Expires']}." if made["ExpiresAt"] else ""
        emit(f"Wrote enrollment file {row['ID']} for {row['For']}.{end}")


def _file_row(file: Mapping[str, Any]) -> dict[str, str]:
    def age(at: str) -> str:
        return human_age(abs(parse_time(at) - time.time())).lower()

    return {
        "ID": file["ID"][:8],
        "Created": file["CreatedAt"] and f"{age(file['CreatedAt'])} ago",
        "Expires": f"in {age(file['ExpiresAt'])}" if file["ExpiresAt"] else "never",
        "For": f"one {file['Becomes']}" if file["Becomes"] else "any number of machines",
    }


def _delete(app: App, path: str, name: str) -> None:
    app.client.delete(f"{path}/{quote(name, safe='')}")
    emit(name)


@command()
@_approval_options
@option("-d", "--detach", is_flag=True, help="Do not wait until the machine is done.")
@format_option
@quiet_option
@argument("action", type=Choice("ls", "inspect", "approve", "rm"), default="ls")
@argument("codes", metavar="[CODE...]", nargs=-1)
@pass_app
def machine(
    app: App,
    action: str,
    codes: tuple[str, ...],
    detach: bool,
    format_: str,
    quiet: bool,
    **options: Any,
) -> None:
    """List or approve blank machines. ACTION is ls (the default), inspect, approve or rm.

    Approve only a machine whose console shows the code: all else in the list is its own word.
    `approve` exits with 1 if a step fails, and the machine tries again. `rm` withdraws an approval.

    swarmlet fleet machine approve 7F3K --into shop07 --replace till2
    swarmlet fleet machine approve 9QX2 --new-site shop31 --label region=north
    swarmlet fleet machine approve 2HD5 --restore shop07
    """
    approval = _approval(options)
    if (approval or detach) and action != "approve":
        raise Misuse(f"`fleet machine {action}` takes none of the options of approve")
    if (action == "ls") == bool(codes) or not all(codes):
        raise Misuse("ls takes no code" if action == "ls" else "give the code of a machine")
    if action == "ls":
        rows = [_row(one) for one in app.client.get(MACHINES)]
        show(rows, COLUMNS, format_, quiet=quiet, key="Code")
    elif action == "inspect":
        inspect_each(
            codes, lambda one: app.client.get(f"{MACHINES}/{quote(one, safe='')}"), format_
        )
    elif action == "rm":
        for_each(codes, lambda code: _delete(app, MACHINES, code))
    elif len(codes) > 1:
        raise Misuse("approve one machine at a time")
    else:
        made = app.client.post(f"{MACHINES}/{quote(codes[0], safe='')}/approve", approval)
        for warning in made["Warnings"]:
            complain(f"swarmlet: {warning}")
        emit(f"Machine {codes[0]} is approved.")
        if not detach:
            _follow(app, made["ID"])


def _row(one: Mapping[str, Any]) -> dict[str, str]:
    return {
        name: one[name] for name in ("ID", "Code", "State", "Serial", "Architecture", "LAN")
    } | {
        "Site": one["Site"] or (one["Suggested"] and f"{one['Suggested']}?"),
        "MACs": ",".join(one["MACs"]),
        "Disks": ", ".join(one["Disks"]),
        "Remark": shortened(one["Error"] or one["Step"] or one["Becomes"], 70),
    }


def _follow(app: App, id_: str) -> None:
    said, seen_at = "", time.monotonic()
    for _ in looks(app.client, "fleet_machine", every=0.5):
        if time.monotonic() - seen_at > AWAY_SECONDS:
            raise Failure("the machine is not connected; it goes on when it is back")
        try:
            one = app.client.get(f"{MACHINES}/{id_}")
        except ClientError as exc:
            if isinstance(exc, Refused) and exc.status < 500:
                raise
            continue  # the hub changes its leader
        state, code = one["State"], one["Code"]
        if state == "done":
            emit(f"Machine {code} is done: {one['Becomes']}.")
            return
        if state == "waiting":
            raise Failure("the approval has been withdrawn")
        if state == "failed":
            raise Failure(
                f"{one['Error']}\nThe machine tries again. See `swarmlet fleet machine ls`, or "
                f"withdraw the approval with `swarmlet fleet machine rm {code}`."
            )
        seen_at = seen_at if state == "offline" else time.monotonic()
        if (step := "it is not connected" if state == "offline" else one["Step"]) not in ("", said):
            progress(f"{code}: {(said := step)}")
