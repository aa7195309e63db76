"""The limits of a stack's revisions, and the settings of a followed stack. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final
lazy from zoneinfo import ZoneInfo

from swarmlet.fields.errors import SpecError
from swarmlet.model.fleet import check_order
from swarmlet.model.gitsource import check_git

#: Seconds between two heartbeats of a client of 1.0.0 that deploys a stack by itself, and without
#: one until its deployment counts as interrupted.
HEARTBEAT_SECONDS: Final = 3.0
LEASE_SECONDS: Final = 20.0
#: The default time for a deployment's services to converge before it is rolled back.
TIMEOUT_SECONDS: Final = 600.0
#: Of the JSON that a caller submits.
SUBMISSION_BYTES_MAX: Final = 96 << 20
#: The failed tasks of which a revision keeps the exit code and the last lines.
FAILED_TASKS_MAX: Final = 5
#: Why a deployment is to end early. Each completes "the deployment was".
CANCELLED, REPLACED, REMOVED = "cancelled", "replaced by the next one", "ended by `stack rm`"
CHANGED_SINCE_PLAN: Final = "has changed since that plan was made, so nothing was deployed"
FOLLOWED_MAX: Final = 32
SETTINGS_BYTES_MAX: Final = 128 << 10
#: For each kind of source, what checks its settings and its credentials.
SOURCES: Mapping[str, Callable[[Mapping[str, str], Mapping[str, str]], None]] = frozendict(
    git=check_git, fleet=check_order
)
EVERY_MIN, EVERY_MAX = 1.0, 86400.0
#: A grant is KIND=NAME. A stack that 1.0.0 has followed may also have those of hostaccess.py.
GRANT_KINDS: Final = "secret", "config", "volume", "network", "service"
GRANTS_MAX: Final = 500
#: Where a followed stack's first grants are still to come from: the file as it is now, or for one
#: that 1.0.0 has followed, its services. After that it is nowhere.
FROM_FILE, FROM_SERVICES, FROM_NOWHERE = "file", "services", ""
_WINDOW: Final = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9])-([01]?[0-9]|2[0-4]):([0-5][0-9])")


def short_id(source: str) -> str:
    """A commit's ID, or that of a hub's order (fleet.py), as people quote it."""
    if order := re.fullmatch(r"([0-9]+)\.[0-9]+\.[0-9]+", source):
        return f"fleet revision {order[1]}"
    return source[:12] if re.fullmatch("[0-9a-f]{40,64}", source) else source


def failed_task_lines(tasks: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """The `FailedTasks` of a revision, as people read them."""
    for task in tasks:
        where = f" on {task['Node']}" if task["Node"] else ""
        code = task["ExitCode"]
        yield f"{task['Name']}{where}: {task['Error'] if code is None else f'exit code {code}'}"
        yield from (f"  | {line}" for line in task["Log"])


def parse_window(text: str) -> tuple[int, int]:
    """Return the minutes of the day at which `02:00-04:00` begins and ends. Raises SpecError."""
    if found := _WINDOW.fullmatch(text):
        start, end = int(found[1]) * 60 + int(found[2]), int(found[3]) * 60 + int(found[4])
        if start != end and end <= 24 * 60:
            return start, end
    raise SpecError("Window", f"{text[:40]!r} is not two times of day, such as 02:00-04:00")


def parse_zone(name: str) -> ZoneInfo | None:
    """None is the zone of this host. Raises SpecError."""
    try:
        return ZoneInfo(name) if name else None
    except KeyError, ValueError, OSError:
        raise SpecError("TimeZone", f"{name[:60]!r} is not a zone such as Europe/Berlin") from None


def is_in_window(window: str, zone: str, now: float) -> bool:
    """A window may span midnight. Without one, any time is allowed."""
    if not window:
        return True
    start, end = parse_window(window)
    local = datetime.fromtimestamp(now, UTC).astimezone(parse_zone(zone))
    minute = local.hour * 60 + local.minute
    return start <= minute < end if start < end else not end <= minute < start


def next_opening(window: str, zone: str, now: float) -> float:
    """When the window next begins; 0.0 if it is open. It follows daylight saving time."""
    if is_in_window(window, zone, now):
        return 0.0
    hour, minute = divmod(parse_window(window)[0], 60)
    today = datetime.fromtimestamp(now, parse_zone(zone)).replace(second=0, microsecond=0)
    days = (today.replace(hour=hour, minute=minute) + timedelta(days) for days in range(3))
    return next(at for day in days if (at := day.timestamp()) > now)


def check_grants(grants: Collection[str]) -> tuple[str, ...]:
    """Return a user's grants in order. Raises SpecError."""
    for grant in grants:
        kind, _, name = grant.partition("=")
        if kind not in GRANT_KINDS or not 0 < len(name) < 256 or not name.isprintable():
            forms = ", ".join(f"{one}=NAME" for one in GRANT_KINDS)
            raise SpecError("Grants", f"{grant[:70]!r} is not one of {forms}")
    return tuple(sorted(set(grants)))


def check_source(kind: str, settings: Mapping[str, str], credentials: Mapping[str, str]) -> None:
    """Raises SpecError, which never quotes a credential."""
    texts = (*settings, *settings.values(), *credentials, *credentials.values())
    if sum(len(text.encode()) for text in texts) > SETTINGS_BYTES_MAX:
        raise SpecError(
            "Credentials", f"have more than {SETTINGS_BYTES_MAX >> 10} KB with the settings"
        )
    if kind not in SOURCES:
        raise SpecError("Source", f"{kind[:40]!r} is not a kind of source that this swarm knows")
    SOURCES[kind](settings, credentials)
