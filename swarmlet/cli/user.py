"""`swarmlet user`: add, ls, update, passwd, rm, and their API tokens."""

from __future__ import annotations

import sys
import time

from swarmlet.cli.app import App, Failure, Misuse, emit, progress
from swarmlet.cli.common import for_each, format_option, prompt, quiet_option, read_password
from swarmlet.cli.declare import Choice, Parsed, argument, command, option, pass_app
from swarmlet.cli.output import ago, parse_time, show
lazy from swarmlet.client.sync import Refused
lazy from swarmlet.util.numerals import parse_duration

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

PATH = "/swarmlet/users"
ROLES = Choice("viewer", "operator", "admin")
COLUMNS = (
    ("NAME", "Name"),
    ("ROLE", "Role"),
    ("SITES", "Sites"),
    ("PASSWORD", "Password"),
    ("TOKENS", "Tokens"),
    ("CREATED", "Created"),
)
TOKEN_COLUMNS = (("USER", "User"), ("NAME", "Name"), ("CREATED", "Created"), ("EXPIRES", "Expires"))


def _parse_name(text: str) -> str:
    """It becomes a part of a path. The daemon checks the rest."""
    if not text or "/" in text:
        raise ValueError(f"{text!r} is not a name")
    return text


NAME = Parsed(_parse_name, "name")


def _stdin_option[F: Callable[..., Any]](function: F) -> F:
    text = "Read the password from standard input."
    return option("--password-stdin", is_flag=True, help=text)(function)


def _parse_sites(text: str) -> str:
    """To the daemon an empty one means no limit. It checks the rest."""
    if not text:
        raise ValueError("is empty; write `all`, names or labels")
    return text


def sites_option[F: Callable[..., Any]](function: F) -> F:
    text = "On a hub: allow only these sites (all, names or labels), and nothing on the hub."
    return option("--sites", type=Parsed(_parse_sites, "selector"), help=text)(function)


def rights(role: str | None, sites: str | None) -> dict[str, str]:
    """Only what was given, since a daemon that runs 1.0.0 refuses `Sites`."""
    return {key: text for key, text in (("Role", role), ("Sites", sites)) if text is not None}


def read_secret(
    from_stdin: bool, title: str, *, twice: bool = False, flag: str = "--password-stdin"
) -> str:
    """Return a password or token that is piped in or typed. Raises Failure, Misuse."""
    if not from_stdin:
        if not sys.stdin.isatty():
            raise Misuse(f"there is no terminal to ask at; use {flag}")
        return prompt(title, hidden=True, twice=twice)
    if not (password := read_password(sys.stdin.buffer, flag)):
        raise Failure(f"{flag}: standard input is empty")
    return password


@command()
@option("--role", type=ROLES, default="viewer", help="What the user may do.")
@sites_option
@_stdin_option
@option("--no-password", is_flag=True, help="For a program, which only uses API tokens.")
@argument("name", type=NAME)
@pass_app
def add(
    app: App, name: str, role: str, sites: str | None, password_stdin: bool, no_password: bool
) -> None:
    """Add a user, and ask for the password.

    A viewer sees state and logs. An operator also scales, restarts, rolls back and drains. An admin
    may do everything, and so is root on every node.

    swarmlet user add anna --role operator
    """
    if no_password and password_stdin:
        raise Misuse("--no-password and --password-stdin exclude each other")
    # Whatever can be refused without the password is refused before it is typed.
    if any(user["Name"] == name for user in app.client.get(PATH)):
        raise Failure(f"user {name} already exists; choose another name")
    password = "" if no_password else read_secret(password_stdin, "Password", twice=True)
    user = {"Name": name, "Password": password, **rights(role, sites)}
    emit(app.client.post(PATH, user)["Name"])


@command(help="List users.\n\nswarmlet user ls")
@format_option
@quiet_option
@pass_app
def ls(app: App, format_: str, quiet: bool) -> None:
    rows = [
        {
            "Name": user["Name"],
            "Role": user["Role"],
            "Sites": user.get("Sites", ""),
            "Password": "yes" if user["HasPassword"] else "no",
            "Tokens": str(len(user["Tokens"])),
            "Created": ago(parse_time(user["CreatedAt"]), time.time()),
        }
        for user in app.client.get(PATH)
    ]
    show(rows, COLUMNS, format_, quiet=quiet, key="Name")


@command(help="Change the role or the sites of a user.\n\nswarmlet user update anna --role admin")
@option("--role", type=ROLES, help="What the user may do.")
@sites_option
@option("--unlimited", is_flag=True, help="Remove the limit to some sites.")
@argument("name", type=NAME)
@pass_app
def update(app: App, name: str, role: str | None, sites: str | None, unlimited: bool) -> None:
    if sites and unlimited:
        raise Misuse("--sites and --unlimited exclude each other")
    if not (changes := rights(role, "" if unlimited else sites)):
        raise Misuse("give --role, --sites or --unlimited")
    app.client.post(f"{PATH}/{name}/update", changes)
    emit(name)


@command()
@_stdin_option
@argument("name", type=NAME)
@pass_app
def passwd(app: App, name: str, password_stdin: bool) -> None:
    """Change the password of a user, which ends that user's sessions.

    Users who change their own password give the current one first; with --password-stdin, on a
    line of its own.

    swarmlet user passwd anna
    """
    app.client.get(f"{PATH}/{name}")
    current = ""
    if _signed_in_as(app) == name and not password_stdin:
        current = read_secret(False, "Current password")
    password = read_secret(password_stdin, "New password", twice=True)
    if "\n" in password:
        current, _, password = password.partition("\n")
    app.client.post(f"{PATH}/{name}/password", {"Password": password, "CurrentPassword": current})
    emit(name)


def _signed_in_as(app: App) -> str:
    """The user whose token the client has; "" at a daemon's own socket."""
    try:
        return str(app.client.get("/swarmlet/sessions/current")["User"]["Name"])
    except Refused:
        return ""


@command(help="Remove users, with their sessions and tokens.\n\nswarmlet user rm anna")
@argument("names", metavar="NAME...", type=NAME, nargs=-1, required=True)
@pass_app
def rm(app: App, names: tuple[str, ...]) -> None:
    def remove(name: str) -> None:
        app.client.delete(f"{PATH}/{name}")
        emit(name)

    for_each(names, remove)


@command()
@option(
    "--ttl",
    type=Parsed(lambda text: parse_duration(text), "duration"),
    help="How long a new token is valid, such as 720h (default: until it is revoked).",
)
@format_option
@quiet_option
@argument("action", metavar="create|ls|revoke", type=Choice("create", "ls", "revoke"))
@argument("names", metavar="[USER [NAME]]", type=NAME, nargs=-1)
@pass_app
def token(
    app: App, action: str, names: tuple[str, ...], ttl: int | None, format_: str, quiet: bool
) -> None:
    """Create, list or revoke API tokens. A token has the role of its user, and is shown only once.

    swarmlet user token create anna laptop --ttl 720h
    swarmlet user token ls anna
    swarmlet user token revoke anna laptop
    """
    if ttl is not None and (action != "create" or not ttl):
        raise Misuse("--ttl is for `create`, and must be above 0")
    if action == "ls":
        if len(names) > 1:
            raise Misuse("`ls` takes one user, or none for all")
        users = [app.client.get(f"{PATH}/{names[0]}")] if names else app.client.get(PATH)
        rows = [_token_row(user["Name"], one) for user in users for one in user["Tokens"]]
        show(rows, TOKEN_COLUMNS, format_, quiet=quiet, key="Name")
        return
    if len(names) != 2:
        raise Misuse(f"name the user and the token, such as `{action} anna laptop`")
    path, name = f"{PATH}/{names[0]}/tokens", names[1]
    if action == "revoke":
        app.client.delete(f"{path}/{name}")
        emit(name)
        return
    emit(app.client.post(path, {"Name": name, "TTL": ttl or 0})["Token"])
    if sys.stdout.isatty():
        progress("Keep this token safe. It is not shown again.")


def _token_row(user: str, token: Any) -> dict[str, str]:
    now, end = time.time(), parse_time(token["ExpiresAt"] or "")
    expires = time.strftime("%Y-%m-%d %H:%M", time.localtime(end)) if end > now else "expired"
    return {
        "User": user,
        "Name": token["Name"],
        "Created": ago(parse_time(token["CreatedAt"]), now),
        "Expires": expires if end else "never",
    }
