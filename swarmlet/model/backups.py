"""The rules of the backup schedule: what may be stored, and where and when it runs. Pure."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from posixpath import normpath
from typing import Any
lazy import hashlib

from swarmlet.fields.errors import SpecError
from swarmlet.model.objects import BackupSchedule, Binding, Node, NodeId, NodeState, Service
from swarmlet.model.specs import Role
from swarmlet.util.records import dataclass

#: A swarm has one schedule, with this id.
SCHEDULE_ID = "default"
#: The id of what is left of a schedule that was removed: when it saved what, and no secret.
FORMER_ID = "former"
EVERY_MIN, EVERY_MAX = 60.0, 366 * 86_400.0
#: Seconds after which a run that failed is repeated, unless the next one is due earlier.
RETRY_SECONDS = 600.0
#: The rules of `restic forget --keep-RULE`.
KEEP_RULES = ("last", "hourly", "daily", "weekly", "monthly", "yearly")
COMPLETE, PARTIAL, FAILED = "complete", "partial", "failed"
#: The end of the warning of a run that has repaired the repository.
REPAIRED = ", and this run has stored its data again: check the disk or the server"
#: Restic divides a repository's packs into at most so many shares.
SHARES_MAX = 256
#: All shares are read within the first; they are not read faster than within the second.
READ_SECONDS_MAX, READ_SECONDS_MIN = 28 * 86_400.0, 7 * 86_400.0
#: A share need not be smaller than this: of a directory, and of a server.
LOCAL_SHARE_BYTES, REMOTE_SHARE_BYTES = 64 << 20, 1 << 20

#: Variables that restic does not get as such (addons/backups/restic.py). Being part of the
#: schedule, they are on every manager.
CA, SSH_KEY, KNOWN_HOSTS, OPTIONS = SETTINGS = (
    *("SWARMLET_CACERT", "SWARMLET_SSH_KEY", "SWARMLET_SSH_KNOWN_HOSTS", "SWARMLET_OPTIONS"),
)
_KEYS = frozendict(cacert=CA, ssh_key=SSH_KEY, known_hosts=KNOWN_HOSTS)
PROXIES = ("HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY")

_REMOTE = re.compile(r"(s3|sftp|rest|b2|azure|gs|swift|rclone):[^\0\n]+")
#: Credentials and proxies. Other variables could redirect restic, or make it run a program.
_VARIABLE = re.compile(r"(AWS|B2|AZURE|GOOGLE|OS|ST|RESTIC_REST)_[A-Z0-9_]+|(HTTPS?|NO)_PROXY")
_RCLONE = re.compile(r"RCLONE_CONFIG_[A-Z0-9]+_[A-Z0-9_]+(?<!_SSH)(?<!_COMMAND)")
_OPTION = re.compile(
    r"(?!sftp\.(command|args)=|rclone\.(program|args)=)[a-z0-9]+\.[a-z-]+=[\w.:-]+"
)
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
    known = (_VARIABLE.fullmatch(name) or is_new_variable(name) for name in variables)
    if not all(known) or any("\0" in it for it in variables.values()):
        reason = "only credentials of restic's storage, such as AWS_ACCESS_KEY_ID, may be set"
        raise SpecError("variables", reason)
    if not all(map(_OPTION.fullmatch, variables.get(OPTIONS, "").split())):
        raise SpecError("option", "give one such as s3.bucket-lookup=dns, which names no program")
    if SSH_KEY in variables and not (repository.startswith("sftp:") and KNOWN_HOSTS in variables):
        raise SpecError("SSH key", "is for an sftp: repository, and needs the server's host key")


def variables_of(access: Mapping[str, Any]) -> dict[str, str]:
    """A schedule's variables for the settings that open its repository (sitefile/table.py)."""
    own = {name: access.get(key) for key, name in _KEYS.items()}
    own |= dict.fromkeys(PROXIES[:2], access["proxy"]) | {OPTIONS: " ".join(access["options"])}
    return dict(access["env"]) | {name: text for name, text in own.items() if text}


def access_of(variables: Mapping[str, str]) -> dict[str, Any]:
    """The settings from which variables_of() makes *variables*."""
    env = dict(variables)
    access: dict[str, Any] = {key: env.pop(name, "").strip() for key, name in _KEYS.items()}
    access |= {"options": env.pop(OPTIONS, "").split(), "proxy": ""}
    if env.get(PROXIES[0], "") == env.get(PROXIES[1]):
        access["proxy"], _ = map(env.pop, PROXIES[:2])
    return access | {"env": env}


def is_new_variable(name: str) -> bool:
    """Whether it is allowed, but was not in 1.0.0."""
    return name in SETTINGS or bool(_RCLONE.fullmatch(name))


def check_timing(every: float, keep: Mapping[str, int]) -> None:
    """Raises SpecError."""
    if not EVERY_MIN <= every <= EVERY_MAX:
        raise SpecError("every", "must be between one minute and one year")
    check_keep(keep)


def check_keep(keep: Mapping[str, int]) -> None:
    """Without rules all backups are kept. Raises SpecError."""
    if not all(rule in KEEP_RULES and 0 < n < 10**6 for rule, n in keep.items()):
        reason = f"give a number above 0 for some of {', '.join(KEEP_RULES)}, as in daily=7"
        raise SpecError("keep", reason)


@dataclass(frozen=True, slots=True)
class Choice:
    """What a schedule saves. Directories are named by their paths."""

    included: tuple[str, ...] = ()
    excluded: tuple[str, ...] = ()
    saves_devices: bool = False

    @classmethod
    def of(cls, schedule: BackupSchedule) -> Choice:
        return cls(schedule.included, schedule.excluded, schedule.saves_devices)

    def saves(self, name: str, *, is_device: bool = True) -> bool | None:
        """None if nobody has decided. A directory goes with the nearest one that is named."""
        named = (
            one for one in (*self.included, *self.excluded) if f"{name}/".startswith(f"{one}/")
        )
        if nearest := max(named, key=len, default=""):
            return nearest not in self.excluded
        return None if name.startswith("/") or (is_device and not self.saves_devices) else True

    def changed(self, include: Iterable[str], exclude: Iterable[str]) -> Choice:
        include, exclude = set(include), set(exclude)
        included = {*self.included, *include} - exclude
        excluded = {*self.excluded} - include | exclude
        return Choice(tuple(sorted(included)), tuple(sorted(excluded)), self.saves_devices)


def undecided(
    schedule: BackupSchedule, bindings: Iterable[Binding], services: Iterable[Service]
) -> list[str]:
    """What is neither included nor excluded. Bindings tell of it before the next run finds it."""
    since, names = schedule.last.started_at if schedule.last else 0.0, {*schedule.undecided}
    if new := [one for one in bindings if one.directories and one.updated_at > since]:
        existing = {one.spec.name for one in services}
        names |= {
            normpath(path) for one in new if one.service in existing for path in one.directories
        }
    choice = Choice.of(schedule)
    return sorted(name for name in names if choice.saves(name) is None)


def undecided_text(names: Sequence[str]) -> str:
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return (
        f"the schedule leaves out {', '.join(names[:5])}{more}; decide with `swarmlet backup "
        "include` or `swarmlet backup exclude`"
    )


def reading_plan(schedule: BackupSchedule) -> tuple[int, float]:
    """Return into how many shares the repository is divided, and the least time between two.

    The number is a power of two, so that it seldom changes in the middle of a round.
    """
    least = LOCAL_SHARE_BYTES if is_directory(schedule.repository) else REMOTE_SHARE_BYTES
    size, limit, shares = schedule.size, schedule.read_limit, 1
    if limit == 0:
        return 1, math.inf

    def limited() -> float:
        return size / shares / limit * 86_400 if limit else 0.0

    while shares < SHARES_MAX:
        has_time = 2 * shares * schedule.every <= READ_SECONDS_MAX
        if not ((has_time and size / shares > least) or limited() > schedule.every):
            break
        shares *= 2
    return shares, max(limited(), READ_SECONDS_MIN / SHARES_MAX if shares == SHARES_MAX else 0.0)


def is_reading_due(schedule: BackupSchedule, now: float) -> bool:
    _, pause = reading_plan(schedule)
    return pause < math.inf and not 0 <= now - schedule.read_at < pause


def full_reading_seconds(schedule: BackupSchedule) -> float | None:
    """How long it takes until all of the repository has been read back. None if it never is."""
    shares, pause = reading_plan(schedule)
    if pause == math.inf:
        return None
    return shares * max(math.ceil(pause / schedule.every), 1) * schedule.every


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupRequest:
    """What a user asks of a repository (addons/backups/requests.py)."""

    action: str  # one of ACTIONS
    run: str = ""  # the backup; the newest if it is empty
    name: str = ""  # of a volume, or the path of a directory
    path: str = ""  # in that
    of_node: str = ""
    new_name: str = ""
    node: str = ""  # to restore to
    asked_node: str = ""  # which the user has called, if another one answers
    runs: tuple[str, ...] = ()  # to remove, besides those that *keep* does not keep
    keep: Mapping[str, int] = frozendict()


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupOrder:
    """What a manager hands to the process of addons/backups."""

    socket: str
    schedule: BackupSchedule
    request: BackupRequest | None = None  # None asks for a scheduled run
    is_upgraded: bool = False  # the swarm has the level after that of 1.0.0


ACTIONS = ("list", "files", "verify", "restore", "remove")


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
