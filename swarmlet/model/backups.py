"""The rules of the backup schedule: what may be stored, and where and when it runs. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
lazy import hashlib

from swarmlet.fields.errors import SpecError
from swarmlet.model.objects import BackupSchedule, Node, NodeId, NodeState
from swarmlet.model.specs import Role

#: A swarm has one schedule, with this id.
SCHEDULE_ID = "default"
EVERY_MIN, EVERY_MAX = 60.0, 366 * 86_400.0
#: Seconds after which a run that failed is repeated, unless the next one is due earlier.
RETRY_SECONDS = 600.0
#: The rules of `restic forget --keep-RULE`.
KEEP_RULES = ("last", "hourly", "daily", "weekly", "monthly", "yearly")
COMPLETE, PARTIAL, FAILED = "complete", "partial", "failed"

_REMOTE = re.compile(r"(s3|sftp|rest|b2|azure|gs|swift|rclone):[^\0\n]+")
#: Credentials and proxies. Other variables could redirect restic, or make it run a program.
_VARIABLE = re.compile(r"(AWS|B2|AZURE|GOOGLE|OS|ST|RESTIC_REST)_[A-Z0-9_]+|(HTTPS?|NO)_PROXY")
_URL_PASSWORD = re.compile(r"(://[^/:@\s]*:)\S*@")


def is_directory(repository: str) -> bool:
    return repository.startswith("/")


def without_passwords(text: str) -> str:
    """Hide the passwords of the URLs in *text*."""
    return _URL_PASSWORD.sub(r"\1***@", text)


def check_access(repository: str, password: str, variables: Mapping[str, str]) -> None:
    """Raises SpecError, whose text has no secret in it."""
    if "\0" in repository or not (is_directory(repository) or _REMOTE.fullmatch(repository)):
        raise SpecError("repository", "give an absolute path, or an address such as s3:… or sftp:…")
    if not password or "\0" in password:
        raise SpecError("password", "is empty, or is not text")
    if not all(_VARIABLE.fullmatch(name) and "\0" not in it for name, it in variables.items()):
        reason = "only credentials of restic's storage, such as AWS_ACCESS_KEY_ID, may be set"
        raise SpecError("variables", reason)


def check_timing(every: float, keep: Mapping[str, int]) -> None:
    """Raises SpecError."""
    if not EVERY_MIN <= every <= EVERY_MAX:
        raise SpecError("every", "must be between one minute and one year")
    if not keep or not all(rule in KEEP_RULES and 0 < n < 10**6 for rule, n in keep.items()):
        reason = f"give a number above 0 for some of {', '.join(KEEP_RULES)}, as in daily=7"
        raise SpecError("keep", reason)


def bound_directory(options: Mapping[str, str]) -> str:
    """Return the directory that a volume with these options is a bind mount of, or ""."""
    is_bind = not {"bind", "rbind"}.isdisjoint(options.get("o", "").split(","))
    return options.get("device", "") if is_bind else ""


def volume_key(node: str, name: str) -> str:
    """A short key for a volume in the schedule's record. A replicated one has no *node*."""
    return hashlib.blake2b(f"{node}/{name}".encode(errors="replace"), digest_size=6).hexdigest()


def saved_at(schedules: Iterable[BackupSchedule], node: str, name: str) -> float:
    """When the run began that saved the volume last; 0.0 if none has."""
    return next((one.saved.get(volume_key(node, name), 0.0) for one in schedules), 0.0)


def runner_of(
    schedule: BackupSchedule, nodes: Mapping[NodeId, Node], leader: NodeId | None
) -> NodeId | None:
    """Return the manager that makes the backups now, if any can.

    It is the one where the schedule was checked. The leader stands in for it, but not for a
    directory: the same path on another host is another place.
    """
    own = nodes.get(schedule.node)
    if own is not None and own.role is Role.MANAGER and own.state is NodeState.READY:
        return own.id
    return None if is_directory(schedule.repository) else leader


def seconds_until_due(schedule: BackupSchedule, now: float) -> float:
    """Negative if the next run is late. Runs that were missed are made up for by one."""
    last = schedule.last
    if last is None or last.request != schedule.request:
        return min(schedule.updated_at - now, 0.0)
    if last.started_at > now + schedule.every:  # the clock was set back
        return 0.0
    pause = min(schedule.every, RETRY_SECONDS) if last.outcome == FAILED else schedule.every
    return last.started_at + pause - now
