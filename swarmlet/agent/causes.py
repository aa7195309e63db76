"""Why a container was ended, which its exit status does not tell. Kept for the next daemon."""

from __future__ import annotations

from pathlib import Path

import trio

from swarmlet.agent.notes import leave_note, read_note
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass

#: Beside the log of a container that did not end by itself, and kept as long.
CAUSE_NOTE = "cause"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cause:
    """The fields are those of lifecycle.Exit."""

    fault: str = ""
    by_hand: bool = False
    with_host: bool = False


NO_CAUSE, WITH_HOST = Cause(), Cause(with_host=True)


async def leave_cause(supervisor: Supervisor, container: str, cause: Cause) -> None:
    await trio.to_thread.run_sync(leave_note, _note(supervisor, container), cause)


def read_cause(supervisor: Supervisor, container: str) -> Cause | None:
    return read_note(_note(supervisor, container), Cause)


def _note(supervisor: Supervisor, container: str) -> Path:
    return Path(supervisor.table.place_of(container).state, CAUSE_NOTE)
