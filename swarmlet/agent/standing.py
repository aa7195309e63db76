"""What the checks have found of a running container, left for the next daemon.

Without it a restart of the daemon would send clients to a task that is not ready, and proxies would
drop a healthy container until its next check. The note lies in the container's run folder, so it
costs the disk nothing and goes with the container.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import trio

from swarmlet.agent.health import Health
from swarmlet.agent.notes import leave_note, read_note
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.util.records import dataclass

NOTE = "standing"


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The defaults are those of a container that has nothing to pass, and needs no note."""

    health: Health = Health.NONE
    is_closed: bool = False  # these three as in Gate
    has_started: bool = False
    was_ready: bool = False
    is_opening: bool = False  # its ports are waited for
    is_starting: bool = False  # its task has never counted as running
    message: str = "started"  # its task's
    owes_hooks: bool = False  # as in Part
    held: float | None = None  # these two as in Entry
    ready_since: float | None = None  # in the file by the container's age: Trio's clock is per run


def keep_standing(supervisor: Supervisor, container: str, standing: Standing) -> None:
    if standing.ready_since is not None and (state := supervisor.state_of(container)):
        standing = replace(standing, ready_since=standing.ready_since - _made_at(state))
    leave_note(_note_of(supervisor, container), None if standing == Standing() else standing)


def recall_standing(supervisor: Supervisor, state: ContainerState) -> Standing:
    found = read_note(_note_of(supervisor, state.id), Standing) if state.status.running else None
    if found is not None and found.ready_since is not None:
        return replace(found, ready_since=found.ready_since + _made_at(state))
    return found or Standing()


def _made_at(state: ContainerState) -> float:
    return trio.current_time() - state.seconds_up


def _note_of(supervisor: Supervisor, container: str) -> Path:
    return Path(supervisor.table.place_of(container).run, NOTE)
