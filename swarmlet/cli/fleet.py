"""`swarmlet fleet`: the hub, its sites, and the link between them."""

from __future__ import annotations

import json
import sys
import time
lazy from functools import partial

from swarmlet.cli.app import App, Failure, Misuse, complain, emit, progress
from swarmlet.cli.common import (
    document_format_option,
    for_each,
    format_option,
    quiet_option,
    read_password,
)
from swarmlet.cli.declare import Between, Choice, File, Parsed, argument, command, option, pass_app
from swarmlet.cli.output import inspect_each, parse_time, show
from swarmlet.client.waiting import looks
from swarmlet.docker.parsing import parse_pair
from swarmlet.docker.units import human_age
from swarmlet.util.numerals import parse_duration
from swarmlet.util.texts import shortened
lazy from swarmlet.files.textfiles import decode
lazy from swarmlet.model.fleet import REBOOT, REBOOT_REQUIRED, UPGRADE
lazy from swarmlet.stack.compose.interpolation import read_variables

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import IO, Any

    Pairs = tuple[tuple[str, str], ...]

FAILED = "failed", "unhealthy"
PATH = "/swarmlet/fleet"
COLUMNS = (
    ("NAME", "Name"),
    ("VERDICT", "Verdict"),
    ("NODES", "Nodes"),
    ("STACKS", "Stacks"),
    ("SETTINGS", "Settings"),
    ("BACKUP", "LastBackup"),
    ("VERSION", "Version"),
    ("LAST SEEN", "LastSeen"),
    ("LABELS", "Labels"),
    ("PROBLEM", "Problem"),
)
PAIR, DURATION = Parsed(parse_pair, "key=value"), Parsed(parse_duration, "duration")
#: For the fleet's process to start on a small host, and to listen or connect.
START_SECONDS = 20.0
_sites = argument("names", metavar="SITE...", nargs=-1, required=True)


@command()
@option(
    "--address",
    "addresses",
    multiple=True,
    required=True,
    metavar="HOST[:PORT]",
    help="Where sites reach this swarm's managers (default port: 7951). They try each in turn.",
)
@option("--listen", metavar="[ADDRESS:]PORT", help="Default: the port of the first address.")
@pass_app
def init(app: App, addresses: tuple[str, ...], listen: str | None) -> None:
    """Make this swarm the hub of a fleet. On a hub, change the addresses that new tokens have.

    swarmlet fleet init --address hq.example.com
    """
    app.client.post(f"{PATH}/init", {"Addresses": list(addresses), "Listen": listen})
    if error := _wait_for_process(app):
        raise Failure(f"the hub accepts no sites yet: {error}")
    emit("This swarm is the hub of a fleet.")
    _show_token(app.client.post(f"{PATH}/token"))


def _wait_for_process(app: App) -> str:
    """Return "" once the hub listens or the site has its link, and otherwise why not."""
    for _ in looks(app.client, "fleet", seconds=START_SECONDS):
        if not (error := app.client.get(PATH)["Error"]):
            break
    return str(error)


def _show_token(made: Mapping[str, str], name: str | None = None) -> None:
    left = human_age(parse_time(made["ExpiresAt"]) - time.time() + 30).lower()
    emit(f"To add {name or 'a site'} within {left}, run this on one of its managers:\n")
    emit(f"    swarmlet fleet join {made['Token']} --name {name or 'NAME'}")


@command()
@option("--ttl", type=DURATION, default="24h", help="How long it is valid (default: 24h).")
@option("--name", help="Admit only a site of this name.")
@option("--label", "labels", type=PAIR, multiple=True, help="Give its sites this label.")
@option("--uses", type=Between(1), help="How many sites may join (default: any number).")
@option("--rotate", is_flag=True, help="Revoke all earlier tokens. Sites that have joined stay.")
@option("-q", "--quiet", is_flag=True, help="Print only the token.")
@pass_app
def token(
    app: App, ttl: int, name: str | None, labels: Pairs, uses: int | None, rotate: bool, quiet: bool
) -> None:
    """Print a token with which sites can join, until it expires.

    With --name or --label, a site cannot choose any labels of its own.

    swarmlet fleet token --name shop07 --label region=north --uses 1
    """
    limits = {"Name": name, "Labels": dict(labels), "Uses": uses}
    body = {"TTL": ttl, "Rotate": rotate} | {key: value for key, value in limits.items() if value}
    if name == "":
        raise Misuse("--name is empty")
    made = app.client.post(f"{PATH}/token", body)
    if quiet:
        emit(made["Token"])
    else:
        _show_token(made, name)


@command()
@option("--name", default="", help="The name of this site in the fleet, unless the token has one.")
@option("--label", "labels", type=PAIR, multiple=True, help="Set a label, such as region=north.")
@option("--view-only", is_flag=True, help="Allow the hub only to view this site.")
@argument("token")
@pass_app
def join(app: App, token: str, name: str, labels: Pairs, view_only: bool) -> None:
    """Make this swarm a site of a fleet. With - the token is read from standard input.

    Without --view-only, the hub's admins are root on all nodes of this site.

    swarmlet fleet join TOKEN --name shop07 --label region=north
    """
    token = read_password(sys.stdin.buffer, "TOKEN") if token == "-" else token
    body = {"Token": token, "Name": name, "Labels": dict(labels), "ViewOnly": view_only}
    app.client.post(f"{PATH}/join", body)
    error = _wait_for_process(app)
    emit(f"This swarm has joined the fleet as {app.client.get(PATH)['Name']}.")
    if error:
        complain(f"swarmlet: it has no link to the hub yet: {error}")


@command()
@pass_app
def leave(app: App) -> None:
    """Take this site out of its fleet, or end a hub that has no sites. All services go on.

    swarmlet fleet leave
    """
    for warning in app.client.post(f"{PATH}/leave")["Warnings"]:
        complain(f"swarmlet: {warning}")
    emit("This swarm has left the fleet.")


@command()
@argument("level", type=Choice("view", "full"), metavar="view|full")
@pass_app
def access(app: App, level: str) -> None:
    """On a site: allow the hub only to view it, or give the hub's users their own roles.

    swarmlet fleet access view
    """
    app.client.post(f"{PATH}/access", {"ViewOnly": level == "view"})
    emit(level)


@command()
@pass_app
def status(app: App) -> int:
    """Show this swarm's part in a fleet. Exit with 1 if its link or its port does not work.

    swarmlet fleet status
    """
    fleet = app.client.get(PATH)
    addresses, error = ", ".join(fleet["Addresses"]), fleet["Error"]
    if fleet["Role"] == "hub":
        emit(f"This swarm is the hub of a fleet, at {addresses}.")
        emit(f"It accepts no sites: {error}" if error else f"It listens at {fleet['Listen']}.")
    elif fleet["Role"]:
        emit(f"This swarm is the site {fleet['Name']} of the hub at {addresses}.")
        emit(f"The hub has {'view' if fleet['ViewOnly'] else 'full'} access.")
        emit(f"The link is down: {error}" if error else "The link is up.")
    else:
        emit("This swarm is not in a fleet.")
    return int(bool(error))


@command(help="List the sites, those with problems first.\n\nswarmlet fleet ls")
@format_option
@quiet_option
@pass_app
def ls(app: App, format_: str, quiet: bool) -> None:
    rows = [_row(site, time.time()) for site in app.client.get(f"{PATH}/sites")]
    show(rows, COLUMNS, format_, quiet=quiet, key="Name")


def _row(site: Mapping[str, Any], now: float) -> dict[str, str]:
    seen, is_silent = site["LastSeen"], site["Verdict"] == "silent"
    ago = f"{human_age(now - parse_time(seen))} ago" if seen else "unknown"
    problems = [one["Summary"] for one in site["Conditions"] if one["Severity"] != "note"]
    # A hub that runs 1.0.0 does not send the next two, nor the state of the settings.
    saved, missing = site.get("LastBackup"), site.get("Missing")
    problems += [", ".join(f"no {what}" for what in missing)] if missing else []
    problems += [one["Summary"] for one in site["Conditions"] if one["ID"] == REBOOT_REQUIRED]
    return {
        "Name": site["Name"],
        "Verdict": site["Verdict"],
        "Nodes": f"{site['ReadyNodes']}/{site['Nodes']}" if site["Nodes"] else "",
        "Stacks": ", ".join(
            f"{name} {one['Revision']}{_unless_deployed(one)}"
            for name, one in sorted(site["Stacks"].items())
        ),
        "Settings": site.get("SettingsState", ""),
        "LastBackup": f"{human_age(now - parse_time(saved))} ago" if saved else "",
        "Version": site["Version"] + _unless_deployed(site["Upgrade"]),
        "LastSeen": ago if is_silent else "now",
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(site["Labels"].items())),
        "Problem": shortened(problems[0], 60) if problems and not is_silent else "",
    }


def _unless_deployed(rollout: Mapping[str, Any] | None) -> str:
    return f" ({rollout['State']})" if rollout and rollout["State"] != "deployed" else ""


@command(help="Show sites, their reports and their incidents.\n\nswarmlet fleet inspect shop07")
@document_format_option
@_sites
@pass_app
def inspect(app: App, names: tuple[str, ...], format_: str) -> None:
    inspect_each(names, lambda name: app.client.get(f"{PATH}/sites/{name}"), format_)


@command()
@option("--label-add", "added", type=PAIR, multiple=True, help="Set a label, such as region=north.")
@option("--label-rm", "removed", multiple=True, metavar="KEY", help="Remove a label, by its key.")
@option("--env-add", type=PAIR, multiple=True, help="Set a variable for the site's Compose files.")
@option("--env-file", type=File("rb"), metavar="FILE", help="Set those of a file; - is stdin.")
@option("--env-rm", multiple=True, metavar="NAME", help="Remove a variable.")
@option("-d", "--detach", is_flag=True, help="Do not wait until the sites have followed.")
@_sites
@pass_app
def update(
    app: App,
    names: tuple[str, ...],
    added: Pairs,
    removed: tuple[str, ...],
    env_add: Pairs,
    env_file: IO[bytes] | None,
    env_rm: tuple[str, ...],
    detach: bool,
) -> None:
    """Change the labels and variables of sites. They deploy what follows from that at once.

    It waits for that, and exits with 1 if it fails at a site.
    Give secrets with --env-file: other users of this host can read a command line.

    swarmlet fleet update --label-add ring=canary --env-file shop07.env shop07
    """
    variables = (read_env_file(env_file) if env_file else {}) | dict(env_add)
    changes = {"variables": (variables, env_rm), "labels": (dict(added), removed)}
    if not any(map(any, changes.values())):
        raise Misuse("give a label or a variable to add or remove")

    def change(name: str) -> None:
        for kind, (add, remove) in changes.items():
            if add or remove:
                app.client.post(f"{PATH}/sites/{name}/{kind}", {"Add": add, "Remove": list(remove)})
        emit(name)
        changed.append(name)

    changed: list[str] = []
    try:
        for_each(names, change)
    finally:  # all sites work at the same time, and a failure at one hides no other
        if not detach:
            for_each(tuple(changed), partial(_await_orders, app))


def _await_orders(app: App, site: str) -> None:
    """Raises Failure unless the site runs all that it is to run, or will when it can."""
    for _ in looks(app.client, every=0.5):
        orders = app.client.get(f"{PATH}/sites/{site}/orders")
        orders.pop(UPGRADE, None)
        orders.pop(REBOOT, None)
        if all(one["State"] != "deploying" for one in orders.values()):
            break
    for name, one in orders.items():
        if one["State"] not in FAILED:
            progress(f"{site}: {name}: {one['State']}")
    if failed := [
        f"{site}: {name}: {one['Message']}"
        for name, one in orders.items()
        if one["State"] in FAILED
    ]:
        raise Failure("\n".join(failed))


def read_env_file(file: IO[bytes]) -> dict[str, str]:
    """As Compose reads `.env`."""
    try:
        return dict(read_variables(decode(file.read(1 << 20)), {}, {}, progress, lambda *_: None))
    except ValueError as exc:
        raise Failure(f"--env-file: {exc}") from None


@command()
@argument("name", metavar="SITE")
@pass_app
def unlock_key(app: App, name: str) -> None:
    """Show the recovery key that a site has sent to this hub. The site may be off.

    `swarmlet unlock` needs it there if all of the site's managers are on new machines.

    swarmlet fleet unlock-key shop07
    """
    if not (key := app.client.get(f"{PATH}/sites/{name}/recovery-key")["Key"]):
        raise Failure(
            f"site {name} has sent no key: it has autolock, an older release or `view` access, or "
            "has not been connected yet"
        )
    emit(key)


@command()
@argument("name", metavar="SITE")
@pass_app
def backup_access(app: App, name: str) -> None:
    """Print all that opens a site's backups, for `backup restore-site --access-file`.

    The site may be off. Whoever has the output can read all of its data and secrets.

    swarmlet fleet backup-access shop07
    """
    if (access := app.client.get(f"{PATH}/sites/{name}/backup-access")["Access"]) is None:
        raise Failure(f"site {name} has shared no backups; its schedule needs --share-with-hub")
    emit(json.dumps(access))


@command()
@_sites
@pass_app
def rm(app: App, names: tuple[str, ...]) -> None:
    """Remove sites at once, and revoke all join tokens. The sites' services go on.

    swarmlet fleet rm shop07
    """

    def remove(name: str) -> None:
        app.client.delete(f"{PATH}/sites/{name}")
        emit(name)

    for_each(names, remove)
    progress("All join tokens are revoked; `swarmlet fleet token` prints a new one.")
