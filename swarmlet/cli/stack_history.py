"""`swarmlet stack history | rollback`: the revisions of a stack."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from swarmlet.cli.app import App, Failure, emit, progress
from swarmlet.cli.common import format_option, no_trunc_option
from swarmlet.cli.declare import Between, argument, command, option, pass_app
from swarmlet.cli.history import when, who
from swarmlet.cli.output import clean_texts, show, show_documents
from swarmlet.model.stacks import failed_task_lines, short_id
from swarmlet.stack.revisions import PATH, find_revision, wait_for_revision
from swarmlet.util.texts import printable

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
    if format_ in ("", "table", None):
        for line in _details(revisions, no_trunc):
            emit(printable(line))


def _details(revisions: list[Any], no_trunc: bool) -> Iterator[str]:
    """The warnings and failed tasks of the last two, which are a failure and its rollback."""
    for one in revisions if no_trunc else revisions[-2:]:
        backup = [f"backup {one['Backup']} was made first"] if one.get("Backup") else []
        failed = failed_task_lines(one.get("FailedTasks", ()))
        if lines := [*failed, *backup, *one.get("Warnings", ())]:
            yield from ("", f"Revision {one['Number']}:", *(f"  {line}" for line in lines))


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
@option("--withdraw", type=Between(1), metavar="REVISION", help="Only if this is still the newest.")
@option("-d", "--detach", is_flag=True, help="Do not wait until all tasks run.")
@argument("stack")
@pass_app
def rollback(app: App, stack: str, to: int | None, withdraw: int | None, detach: bool) -> None:
    """Return a stack to an earlier revision. Its volumes stay as they are.

    swarmlet stack rollback --to 3 shop
    """
    number = app.client.post(f"{path_of(stack)}/rollback", to=to, withdraw=withdraw)["Number"]
    if detach:
        _show_warnings(find_revision(app.client, stack, number))
        emit(f"Stack {stack} is being rolled back, as revision {number}.")
    else:
        emit(await_rollback(app, stack, number))


def await_rollback(app: App, stack: str, number: int) -> str:
    """Return the sentence that says how revision *number* has succeeded. Raises Failure."""
    progress(f"Rolling back stack {stack} from revision {number - 1}...")
    try:
        revision = wait_for_revision(app.client, stack, number)
    except KeyboardInterrupt:
        progress(f"The rollback continues; see `swarmlet stack history {stack}`.")
        raise
    _show_warnings(revision)
    if revision["State"] != "deployed":
        reason = revision["Message"] or "it was interrupted"
        raise Failure(
            f"the rollback has failed, so stack {stack} is between two revisions: {reason}"
        )
    if not revision["Restores"]:
        return f"Stack {stack} had no earlier revision, so it was removed. Its volumes stay."
    return f"Stack {stack} is back at revision {revision['Restores']}, as revision {number}."


def _show_warnings(revision: Mapping[str, Any]) -> None:
    for text in revision.get("Warnings", ()):
        progress(printable(text))
