"""The conditions of a swarm that was restored from a backup. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.manager.view import View
from swarmlet.model import Table
from swarmlet.model.backups import SCHEDULE_ID


def restore_conditions(view: View) -> Iterator[Condition]:
    if view.state.cluster is not None and view.state.cluster.rehearsal is not None:
        yield Condition(
            "rehearsal",
            "",
            Severity.NOTE,
            "this swarm is a rehearsal of a restore",
            "nothing in it reaches outside this host; one command removes it with its data",
            "swarmlet backup end-rehearsal",
        )
    if (schedule := view.state.find(Table.BACKUP_SCHEDULE, SCHEDULE_ID)) and schedule.is_paused:
        yield Condition(
            "restore-unfinished",
            "",
            Severity.WARNING,
            "no backups are made, since the restore of this swarm has not finished",
            "once the data is back and the services run, the next backup resumes the schedule",
            "swarmlet backup now",
        )
