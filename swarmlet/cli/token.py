"""`swarmlet token`: the standing join tokens of both roles, and tokens with an end."""

from __future__ import annotations

import time

from swarmlet.cli.app import App, Failure, emit
from swarmlet.cli.base import for_each, format_option, quiet_option
from swarmlet.cli.changing import change_swarm
from swarmlet.cli.declare import Between, Choice, Parsed, argument, command, option, pass_app
from swarmlet.cli.output import label_fields, parse_time, show
from swarmlet.cli.parsing import parse_duration, parse_pair
from swarmlet.cli.swarm import join_command
from swarmlet.docker.ages import human_age

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping
    from typing import Any


COLUMNS = (
    ("ID", "ID"),
    ("ROLE", "Role"),
    ("USES LEFT", "UsesLeft"),
    ("ENDS IN", "EndsIn"),
    ("LABELS", "Labels"),
)

_rotate = option("--rotate", is_flag=True, help="Revoke the old token, and create a new one.")
_quiet = option("-q", "--quiet", is_flag=True, help="Show the token only.")


@command()
@_rotate
@_quiet
@pass_app
def worker(app: App, rotate: bool, quiet: bool) -> None:
    """Show the command with which workers join.

    swarmlet token worker
    """
    _show(app, "worker", rotate, quiet)


@command()
@_rotate
@_quiet
@pass_app
def manager(app: App, rotate: bool, quiet: bool) -> None:
    """Show the command with which managers join.

    swarmlet token manager
    """
    _show(app, "manager", rotate, quiet)


@command()
@_rotate
@_quiet
@argument("role", type=Choice("worker", "manager"))
@pass_app
def join_token(app: App, role: str, rotate: bool, quiet: bool) -> None:
    """Show or rotate the token with which workers or managers join.

    swarmlet swarm join-token worker
    """
    _show(app, role, rotate, quiet)


def _show(app: App, role: str, rotate: bool, quiet: bool) -> None:
    if rotate:
        change_swarm(app, dict, **{f"rotate{role.capitalize()}Token": True})
    _tell(app, role, "", quiet, rotated=rotate)


def _tell(app: App, role: str, made: str, quiet: bool, *, rotated: bool = False) -> None:
    if quiet:
        emit(made or app.client.get("/swarm")["JoinTokens"][role.capitalize()])
        return
    command = join_command(app, role, made)
    if rotated:
        emit(f"Successfully rotated {role} join token; the old one no longer works.\n")
        tell_open(app)
    emit(f"To add a {role} to this swarm, run on that machine:\n")
    emit(f"    {command}\n")


def tell_open(app: App) -> None:
    """Say which tokens a rotation leaves as they were."""
    rows = [_row(document) for document in app.client.get("/swarmlet/tokens")]
    if not rows:
        return
    emit("Tokens of `token create` that still let nodes in (`swarmlet token rm ID` ends one):\n")
    for row in rows:
        uses = f"{row['UsesLeft']} use{'' if row['UsesLeft'] == '1' else 's'} left"
        emit(f"    {row['ID']}  {row['Role']}, {uses}, ends in {row['EndsIn']}")
    emit("")


def _row(document: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "ID": document["ID"],
        "Role": document["Role"],
        "UsesLeft": str(document["UsesLeft"]),
        "EndsIn": human_age(parse_time(document["ExpiresAt"]) - time.time()).lower(),
        **label_fields(document["Labels"]),
    }


@command()
@format_option
@quiet_option
@pass_app
def ls(app: App, format_: str, quiet: bool) -> None:
    """List the tokens of `token create` that are still valid.

    swarmlet token ls
    """
    show([_row(d) for d in app.client.get("/swarmlet/tokens")], COLUMNS, format_, quiet=quiet)


@command()
@argument("tokens", metavar="ID...", nargs=-1, required=True)
@pass_app
def rm(app: App, tokens: tuple[str, ...]) -> None:
    """Revoke tokens of `token create`. Nodes that have joined stay.

    swarmlet token rm ID
    """

    def act(name: str) -> None:
        if name in ("worker", "manager"):
            raise Failure(
                f"there is always a {name} token: `swarmlet token {name} --rotate` makes another "
                "one, and this one no longer works"
            )
        id_ = _id_of(name)
        app.client.delete(f"/swarmlet/tokens/{id_}")
        emit(id_)

    for_each(tokens, act)


def _id_of(name: str) -> str:
    """Whoever has a token, and not its id, may name the whole of it."""
    parts = name.split("-")
    return parts[2] if len(parts) == 4 else name


@command()
@option(
    "--role",
    type=Choice("worker", "manager"),
    default="worker",
    help="Role of the nodes that join (default worker).",
)
@option(
    "--ttl",
    type=Parsed(parse_duration, "duration"),
    default="1h",
    help="How long it is valid (default 1h).",
)
@option(
    "--uses",
    type=Between(1, 10_000),
    default=1,
    help="How many nodes may join with it (default 1).",
)
@option(
    "--label",
    "labels",
    type=Parsed(parse_pair, "key=value"),
    multiple=True,
    help="Set a label on the nodes that join with it, such as zone=north.",
)
@_quiet
@pass_app
def create(app: App, role: str, ttl: int, uses: int, labels: Any, quiet: bool) -> None:
    """Create a join token for a limited time and a limited number of nodes.

    swarmlet token create --role worker --ttl 1h --uses 3
    """
    body = {"Role": role, "TTL": ttl, "Uses": uses, "Labels": dict(labels)}
    made = app.client.post("/swarmlet/tokens", body)["Token"]
    _tell(app, role, made, quiet)
