"""When a job with a schedule is due: cron's five fields, in the time of a place. Pure.

A sixth field in front counts seconds, and `@every 90m` is due at the multiples of that duration in
Unix time. cronsim finds the minutes; in the two nights in which clocks are changed it does what
Debian's cron does. It is loaded where there is a schedule, and only there.
"""

from __future__ import annotations

from datetime import UTC, datetime, tzinfo
from functools import lru_cache
lazy from zoneinfo import ZoneInfo

lazy from cronsim import CronSim, CronSimError

from swarmlet.fields.errors import SpecError
from swarmlet.model.specs import Schedule
from swarmlet.util.numerals import parse_duration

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
EVERY = "@every "
#: Seconds by which a clock goes back at most.
CLOCK_CHANGE_MAX = 7200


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
    except (CronSimError, StopIteration, ValueError) as exc:
        raise SpecError(
            f"{path}.cron",
            f"{schedule.cron[:60]!r} is not a schedule ({str(exc) or 'it names no day'}); write "
            "for example '0 3 * * *', each night at three",
        ) from None


@lru_cache(maxsize=1024)
def next_due(schedule: Schedule, after: float) -> float:
    """When it is due for the first time after *after*."""
    return _find(schedule, after, backwards=False)


def last_due(schedule: Schedule, now: float) -> float:
    """When it was due last, at *now* or before."""
    return _find(schedule, now + 1.0, backwards=True)


def _find(schedule: Schedule, start: float, *, backwards: bool) -> float:
    """Return the first time after the second *start*, or going *backwards* the last before it."""
    start = int(start)
    if schedule.cron.startswith(EVERY):
        period = _period(schedule.cron.removeprefix(EVERY).strip())
        return float(((start - 1) // period if backwards else start // period + 1) * period)
    fields = NAMED.get(schedule.cron, schedule.cron).replace("?", "*").split()  # as in Kubernetes
    zone, seconds = _zone(schedule.time_zone), [0]
    if len(fields) == 6:  # cronsim follows a change of the clock only for five fields
        parsed = CronSim(f"{fields.pop(0)} * * * * *", datetime.fromtimestamp(0, UTC))
        seconds = sorted(parsed.seconds, reverse=backwards)
    # cronsim goes by the wall clock, which in autumn shows an hour twice. So it starts early
    # enough, and the times on the wrong side of *start* are skipped.
    margin = CLOCK_CHANGE_MAX * datetime.fromtimestamp(start, zone).fold if backwards else -60
    minutes = CronSim(" ".join(fields), datetime.fromtimestamp(start + margin, zone), backwards)
    times = (minute.timestamp() + second for minute in minutes for second in seconds)
    return next(time for time in times if (time < start if backwards else time > start))


def _period(text: str) -> int:
    """Return the whole seconds of a duration. Raises ValueError."""
    seconds = parse_duration(text) // 10**9
    if not 1 <= seconds <= 10 * 365 * 86_400:
        raise ValueError("its duration must be from a second to ten years")
    return seconds


def _zone(name: str) -> tzinfo:
    if not name:
        return UTC
    return ZoneInfo(name)
