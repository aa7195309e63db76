"""What to do next with a stack, from its status and the ID that its source wants. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Any

from swarmlet.model.fleet import ORDER_ID, SOURCE, parse_order_id
from swarmlet.model.stacks import is_in_window, short_id
from swarmlet.util.records import dataclass

type Document = Mapping[str, Any]

#: An ID whose deployment was interrupted so often in a row has failed: it may be the cause.
INTERRUPTIONS_MAX = 3


@dataclass(frozen=True)
class Wait:
    reason: str = ""  # "": there is nothing to do


@dataclass(frozen=True)
class Prefetch:
    """Fetch the images of the wanted revision, which may not be deployed yet."""

    reason: str


@dataclass(frozen=True)
class Deploy:
    """Fetch the images of the wanted revision, and deploy it."""

    is_resumed: bool = False


@dataclass(frozen=True)
class Abort:
    """End the interrupted revision *number* in this *state*. The leader then begins a rollback."""

    number: int
    state: str = "interrupted"
    message: str = ""


@dataclass(frozen=True)
class CorrectDrift:
    """Ask for a rollback to the revision that the source has deployed."""

    target: int


type Action = Wait | Prefetch | Deploy | Abort | CorrectDrift


def decide_locally(status: Document) -> Action | None:
    """What has to be done whatever the source wants, so that it need not be asked first."""
    newest = status["Revisions"][-1] if status["Revisions"] else None
    if newest is None or newest["Finished"]:
        return None
    if newest["State"] == "deploying":
        return Wait(f"revision {newest['Number']} is being deployed")
    if newest["Atomic"] and not (newest["Followed"] and status["Follow"]):
        return Abort(newest["Number"])
    return None


def decide(status: Document, wanted: str, now: float) -> Action:
    """*status* is the answer of /swarmlet/stacks/NAME. *wanted* is "" if the source did not say."""
    if action := decide_locally(status):
        return action
    follow, revisions = status["Follow"], status["Revisions"]
    if follow is None:
        return Wait()
    if revisions and revisions[-1]["Followed"] and not revisions[-1]["Finished"]:
        return _after_interruption(revisions, wanted)
    is_open = is_in_window(follow["Window"], follow["TimeZone"], now)
    if wanted and wanted != follow["Applied"] and wanted not in follow["Rejected"]:
        if is_open:
            return Deploy()
        return Prefetch(f"{short_id(wanted)} waits for the window {follow['Window']}")
    if follow["CorrectDrift"] and follow["Drift"] and not _has_failed_rollback(revisions):
        if is_open:
            return CorrectDrift(follow["Revision"])
        return Wait(f"the correction of its drift waits for the window {follow['Window']}")
    return Wait()


def _after_interruption(revisions: Sequence[Document], wanted: str) -> Action:
    """A stack between two revisions does not wait for its window."""
    newest = revisions[-1]
    if wanted != newest["Source"]:
        return Abort(newest["Number"])

    def is_same(row: Document) -> bool:
        return bool(row["State"] == "interrupted" and row["Source"] == wanted)

    if (count := len(list(takewhile(is_same, reversed(revisions))))) >= INTERRUPTIONS_MAX:
        return Abort(newest["Number"], "failed", f"its deployment was interrupted {count} times")
    return Deploy(is_resumed=True)


def _has_failed_rollback(revisions: Sequence[Document]) -> bool:
    """Another one would restart the same tasks in each round."""
    return any(row["Action"] == "rollback" and row["State"] == "failed" for row in revisions[-1:])


def returns_to(revisions: Sequence[Document], wanted: str) -> int | None:
    """If the hub's order *wanted* goes back: the revision that had it, or 0 if none is kept."""
    number = parse_order_id(wanted)[0]
    orders = [(row, parse_order_id(row["Source"])[0]) for row in revisions if _is_order(row)]
    if not orders or orders[-1][1] <= number:
        return None
    return max(
        (row["Number"] for row, of in orders if of == number and row["Restorable"]), default=0
    )


def may_be_unset(status: Document, wanted: str) -> set[str] | None:
    """The variables that *wanted* may leave unset: those that the running revision did, or that it
    did itself when it ran. None allows any, as for a rollback, or after a revision of 1.0.0.
    """
    revisions = status["Revisions"]
    if status["Follow"]["Source"] == SOURCE and returns_to(revisions, wanted) is not None:
        return None
    deployed = [row for row in revisions if row["State"] == "deployed"]
    if deployed and deployed[-1]["Unset"] is None:
        return None
    rows = (*deployed[-1:], *(row for row in deployed if row["Source"] == wanted))
    return {name for row in rows for name in row["Unset"] or ()}


def _is_order(row: Document) -> bool:
    return ORDER_ID.fullmatch(row["Source"]) is not None
