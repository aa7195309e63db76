"""When a job with a schedule is due: cron's five fields, in the time of a place. Pure.

A sixth field in front counts seconds. cronsim finds the times; it does in the two nights in which
clocks are changed what Debian's cron does. It is loaded where there is a schedule, and only there.
"""

from __future__ import annotations

from datetime import UTC, datetime, tzinfo
from functools import lru_cache
lazy from zoneinfo import ZoneInfo

lazy from cronsim import CronSim, CronSimError

from swarmlet.fields.errors import SpecError
from swarmlet.model.specs import Schedule

#: Words in place of the fields.
NAMED = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}


def check_schedule(schedule: Schedule, path: str) -> None:
    """Raise SpecError for a schedule that names no time."""
    try:
        _zone(schedule.time_zone)
    except OSError, ValueError, LookupError:  # zoneinfo's own is a LookupError
        raise SpecError(
            f"{path}.time_zone",
            f"{schedule.time_zone[:60]!r} is not known here; write for example Europe/Berlin, and "
            "see that the managers have the package tzdata",
        ) from None
    try:
        next_due(schedule, 0.0)
    except (CronSimError, StopIteration) as exc:
        raise SpecError(
            f"{path}.cron",
            f"{schedule.cron[:60]!r} is not a schedule ({exc or 'it names no day'}); write for "
            "example '0 3 * * *', each night at three",
        ) from None


@lru_cache(maxsize=1024)
def next_due(schedule: Schedule, after: float) -> float:
    """When it is due for the first time after *after*."""
    return _find(schedule, after, backwards=False)


def last_due(schedule: Schedule, now: float) -> float:
    """When it was due last, at *now* or before."""
    return _find(schedule, now + 1.0, backwards=True)


def _find(schedule: Schedule, start: float, *, backwards: bool) -> float:
    at = datetime.fromtimestamp(int(start), _zone(schedule.time_zone))
    fields = NAMED.get(schedule.cron, schedule.cron).replace("?", "*")  # as in Kubernetes
    times = (found.timestamp() for found in CronSim(fields, at, reverse=backwards))
    # In the hour that is repeated in autumn, cronsim may name a time of its first round.
    return next(time for time in times if backwards or time > start)


def _zone(name: str) -> tzinfo:
    if not name:
        return UTC
    return ZoneInfo(name)
