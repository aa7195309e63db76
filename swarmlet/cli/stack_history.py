"""`swarmlet stack history | rollback`: the revisions of a stack."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.common import format_option, no_trunc_option
from swarmlet.cli.declare import Between, argument, command, option, pass_app
from swarmlet.cli.history import when, who
from swarmlet.cli.output import clean_texts, show, show_documents
from swarmlet.model.stacks import short_id
from swarmlet.stack.revisions import PATH, wait_for_revision

COLUMNS = (
    ("REVISION", "Revision"),
    ("WHEN", "When"),
    ("WHO", "Who"),
    ("STATE", "State"),
    ("ACTION", "Action"),
    ("CHANGES", "Changes"),
)
CHANGES_SHOWN, MESSAGE_CHARACTERS = 3, 70


@command()
@format_option
@no_trunc_option
@argument("stack")
@pass_app
def history(app: App, stack: str, format_: str, no_trunc: bool) -> None:
    """Show the revisions of a stack. The newest is last.

    swarmlet stack history shop
    """
    revisions = app.client.get(path_of(stack))["Revisions"]
    if format_ == "json":
        show_documents(revisions, format_)
    else:
        show([clean_texts(_row(one, no_trunc)) for one in revisions], COLUMNS, format_)


def path_of(stack: str) -> str:
    """Raises Failure for a name that would make it another path."""
    if not stack or "/" in stack:
        raise Failure(f"{stack!r} is not the name of a stack")
    return f"{PATH}/{stack}"


def _row(revision: Mapping[str, Any], no_trunc: bool) -> dict[str, str]:
    changes, source = revision["Changes"], revision["Source"]
    if not no_trunc and len(changes) > CHANGES_SHOWN:
        changes = [*changes[:CHANGES_SHOWN], "..."]
    message = " ".join(revision["Message"].split())
    if not no_trunc and len(message) > MESSAGE_CHARACTERS:
        message = f"{message[:MESSAGE_CHARACTERS]}..."
    action = {
        "deploy": f"deploy {source if no_trunc else short_id(source)}".strip(),
        "rollback": f"rollback to {revision['Restores'] or 'nothing'}",
        "found": "changed without a deployment",
    }
    return {
        "Revision": str(revision["Number"]),
        "When": when(revision["At"]),
        "Who": "(followed)" if revision["Followed"] else who(revision["By"]),
        "State": revision["State"],
        "Action": action[revision["Action"]],
        "Changes": message or ", ".join(changes),
    }


@command()
@option(
    "--to",
    type=Between(1),
    metavar="REVISION",
    help="Default: the last good one before the newest.",
)
@option("-d", "--detach", is_flag=True, help="Do not wait until all tasks run.")
@argument("stack")
@pass_app
def rollback(app: App, stack: str, to: int | None, detach: bool) -> None:
    """Return a stack to an earlier revision. Its volumes stay as they are.

    swarmlet stack rollback --to 3 shop
    """
    number = app.client.post(f"{path_of(stack)}/rollback", to=to)["Number"]
    if detach:
        emit(f"Stack {stack} is being rolled back, as revision {number}.")
    else:
        emit(await_rollback(app, stack, number))


def await_rollback(app: App, stack: str, number: int) -> str:
    """Return the sentence that says how revision *number* has succeeded. Raises Failure."""
    progress(f"Rolling back stack {stack}...")
    try:
        revision = wait_for_revision(app.client, stack, number)
    except KeyboardInterrupt:
        progress(f"The rollback continues; see `swarmlet stack history {stack}`.")
        raise
    if revision["State"] != "deployed":
        reason = revision["Message"] or "it was interrupted"
        raise Failure(
            f"the rollback has failed, so stack {stack} is between two revisions: {reason}"
        )
    if not revision["Restores"]:
        return f"Stack {stack} had no earlier revision, so it was removed. Its volumes stay."
    return f"Stack {stack} is back at revision {revision['Restores']}, as revision {number}."
