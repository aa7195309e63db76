"""Describes a user's change for the history: which objects it touches, and which of their fields.

Pure. Objects are compared as the API shows them, by the fields that users set. So a change of a
status alone makes no entry. The values that are kept are the redacted ones, as a viewer sees them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any, Final

from swarmlet.api.cluster.redaction import MASK, redact
from swarmlet.api.convert.node import write_node_spec
from swarmlet.api.convert.service import write_service_spec
from swarmlet.api.convert.swarm import write_cluster_spec
from swarmlet.cluster.state import Draft
from swarmlet.docker.times import timestamp
from swarmlet.manager import history
from swarmlet.model import (
    Alert,
    BackupSchedule,
    Cluster,
    Config,
    Difference,
    EnrollmentFile,
    Fleet,
    FleetMachine,
    FleetSite,
    FleetToken,
    FloatingIp,
    FollowedStack,
    HistoryEntry,
    Invitation,
    IssuerKey,
    JoinToken,
    Network,
    Node,
    Proxy,
    Reboot,
    ReplicatedVolume,
    Rollout,
    Secret,
    Service,
    UpdatePhase,
    Upgrade,
    User,
    VolumeOperation,
)
from swarmlet.model.backups import SCHEDULE_ID
from swarmlet.model.fleet import SOURCE, parse_order_id
from swarmlet.model.proxies import write_proxy
from swarmlet.model.users import Caller, Via
from swarmlet.util.records import dataclass
lazy from swarmlet.model import enrollment

#: Differences of one entry, and the characters of a field's path or value.
DIFFERENCES_MAX: Final = 24
CHARACTERS_MAX: Final = 160
_ROLLING_BACK: Final = (UpdatePhase.ROLLBACK_STARTED, UpdatePhase.ROLLBACK_COMPLETED)


@dataclass(frozen=True, slots=True)
class _Hidden:
    """A value of which the history only says that it has changed."""

    value: object


def _describe(row: object) -> tuple[str, dict[str, Any]] | None:
    """The name and the settings of *row*; None if the history does not tell of it."""
    match row:
        case Service(spec=spec):
            return spec.name, write_service_spec(spec)
        case Node(spec=node):
            return node.name or row.facts.hostname, write_node_spec(node) | {"Witness": row.witness}
        case Network(spec=network):
            return network.name, {"Driver": network.driver}
        case Secret(removed=False) | Config(removed=False):
            return row.name, {"Labels": dict(row.labels)}
        case Cluster():
            keys = {"JoinTokens": dict(row.token_generation), "UnlockKey": row.unlock_key}
            keys["RecoveryKey"] = row.recovery_key if row.seals_managers else b""
            hidden = {name: _Hidden(value) for name, value in keys.items()}
            return "swarm", write_cluster_spec(row.spec) | hidden
        case ReplicatedVolume(removed=False):
            return row.name, {"Size": row.size, "Copies": row.copies, "MoveTo": row.moving_to}
        case VolumeOperation(is_active=True):
            is_cancelled = row.state != "running" and not row.error
            return row.volume, {
                "Action": row.action,
                **row.arguments,
                "Cancel": is_cancelled or None,
            }
        case BackupSchedule():
            access = _Hidden((row.repository, row.password, dict(row.variables)))
            if row.id != SCHEDULE_ID:
                return None
            choice = {"Included": list(row.included), "Excluded": list(row.excluded)}
            return "backups", {
                "Repository": access,
                "Every": row.every,
                "Keep": dict(row.keep),
                **choice,
            }
        case Proxy():
            return row.id, write_proxy(row)
        case Alert():
            silences = {what or "all": timestamp(end) for what, end in row.silences.items()}
            return row.id, {"Receiver": _Hidden(row.url), "SilencedUntil": silences}
        case Upgrade():
            return "swarmlet", {"Version": row.release, "Phase": str(row.phase), "Hold": row.hold}
        case Reboot():
            hosts = len(row.pending) + len(row.done)
            name = f"of {hosts} host{'s' * (hosts != 1)}"
            return name, {"StartedAt": timestamp(row.created_at), "Step": str(row.step)}
        case FollowedStack() if row.source == SOURCE:  # its credentials are the order's files
            revision, _, serial = parse_order_id(row.settings["ID"])
            return row.id, {"HubRevision": revision, "Variables": _Hidden(serial)}
        case FollowedStack():
            hidden = {"Credentials": _Hidden(dict(row.credentials))} if row.credentials else {}
            timing = {"Every": row.every, "Window": row.window, "CorrectDrift": row.corrects_drift}
            grants = {"Grants": dict.fromkeys(row.grants, "granted")}
            return row.id, {**row.settings, **timing, **hidden, **grants}
        case Fleet():
            settings = {"Addresses": list(row.addresses), "ViewOnly": row.view_only}
            settings |= {"DNSSecret": row.dns_secret} if row.dns_secret else {}
            return row.site or "hub", settings | {"JoinTokens": _Hidden(row.token_key)}
        case FleetSite():
            variables = {name: _Hidden(value) for name, value in row.variables.items()}
            settings = {"Labels": dict(row.labels), "Variables": variables}
            settings |= {"Domains": dict.fromkeys(row.domains, "granted")} if row.domains else {}
            return row.id, settings | ({"Takeover": row.takeover} if row.takeover else {})
        case FleetToken():
            limits = {"Site": row.site, "Labels": dict(row.labels), "Uses": row.uses_max or None}
            return row.short_id, limits | {"ExpiresAt": timestamp(row.expires_at)}
        case EnrollmentFile():
            until = timestamp(row.expires_at) if row.expires_at else ""
            becomes = enrollment.describe(row.approval) if row.approval else ""
            return row.id[:8], {"Becomes": becomes, "ExpiresAt": until}
        case FleetMachine():
            done = "done" if row.done_at else "approved"
            return row.code, {"Becomes": enrollment.describe(row.approval), "State": done}
        case Rollout():
            skipped = sorted(site for site, at in row.reverted.items() if at <= row.serial)
            settings = {"Revision": row.number, "Phase": str(row.phase), "Reason": row.message}
            return row.id, settings | {"Skipped": ", ".join(skipped)}
        case IssuerKey():
            until = timestamp(row.valid_until) if row.valid_until else ""
            return row.id, {"Root": _Hidden(row.certificate), "ValidUntil": until}
        case FloatingIp():
            return row.id, {}
        case Invitation():
            return str(row.role), {"ExpiresAt": timestamp(row.expires_at), "Sites": row.sites}
        case JoinToken():
            return str(row.role), {"ExpiresAt": timestamp(row.expires_at)}
        case User():
            tokens = {token.name: "active" for token in row.tokens}
            password = _Hidden(row.password_hash) if row.password_hash else None
            rights = {"Role": str(row.role), "Sites": row.sites}
            return row.id, rights | {"Password": password, "Tokens": tokens}
    return None


def recorder(caller: Caller) -> Callable[[Draft, float], None]:
    """Return what adds the entries for a change of *caller* to its draft."""
    return lambda draft, now: history.record(draft, _entries(draft, caller, now))


def _entries(draft: Draft, caller: Caller, now: float) -> Iterator[HistoryEntry]:
    for table, id_ in draft.written:
        old, new = draft.state.find(table, id_), draft.find(table, id_)
        before, after = _describe(old), _describe(new)
        differences: list[Difference] = []
        if before and after:
            action, differences = _verb(old, new), differences_between(before[1], after[1])
            if not differences:
                continue
        elif after:
            action, differences = "create", differences_between({}, _summary(new, after[1]))
        elif before and not _has_run_out(old, caller, now):
            action = "remove"
        else:
            continue
        if caller.via is Via.SITE:
            action = "join" if after else "leave"
        yield HistoryEntry(
            id="",
            created_at=now,
            updated_at=now,
            by=caller.name,
            via=caller.via,
            detail=caller.detail,
            action=action,
            kind=table.value,
            object_id="" if isinstance(new or old, Invitation) else id_,
            name=(after or before or ("", {}))[0],
            differences=tuple(differences[:DIFFERENCES_MAX]),
            omitted=max(0, len(differences) - DIFFERENCES_MAX),
        )


def _has_run_out(old: object, caller: Caller, now: float) -> bool:
    """Whether a token was deleted because it is used up or has expired."""
    if isinstance(old, Invitation):
        return caller.via is Via.ANONYMOUS or old.expires_at <= now
    if isinstance(old, EnrollmentFile):
        return 0 < old.expires_at < now
    return isinstance(old, FleetToken) or (isinstance(old, FleetMachine) and bool(old.done_at))


def _verb(old: object, new: object) -> str:
    if not (isinstance(old, Service) and isinstance(new, Service)) or new.update == old.update:
        return "update"
    return "rollback" if new.update and new.update.phase in _ROLLING_BACK else "update"


def _summary(row: object, settings: dict[str, Any]) -> dict[str, Any]:
    """A new service has dozens of fields, most with their defaults."""
    if not isinstance(row, Service):
        return settings
    container = {"Image": row.spec.task.container.image}
    return {"TaskTemplate": {"ContainerSpec": container}, "Mode": settings["Mode"]}


def differences_between(before: dict[str, Any], after: dict[str, Any]) -> list[Difference]:
    old, new = dict(_fields(before)), dict(_fields(after))
    shown_old, shown_new = dict(_fields(redact(before))), dict(_fields(redact(after)))
    return [
        Difference(_cut(path), _text(old, shown_old, path), _text(new, shown_new, path))
        for path in old | new
        if old.get(path) != new.get(path)
    ]


def _fields(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Yield each value that says something, with its path. A variable is a field of its own."""
    if isinstance(value, dict):
        for name, member in value.items():
            yield from _fields(member, f"{path}.{name}" if path else name)
    elif isinstance(value, list) and path.endswith(".Env"):
        yield from ((f"{path}.{entry.partition('=')[0]}", _Hidden(entry)) for entry in value)
    elif isinstance(value, list) and value and isinstance(value[0], dict):
        for place, member in enumerate(value):
            yield from _fields(member, f"{path}.{place}")
    elif value not in (None, "", []):
        yield path, value


def _text(fields: dict[str, Any], redacted: dict[str, Any], path: str) -> str:
    if path not in fields:
        return ""
    if isinstance(value := redacted.get(path, MASK), _Hidden):
        return MASK
    return _cut(value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))


def _cut(text: str) -> str:
    return text if len(text) <= CHARACTERS_MAX else f"{text[: CHARACTERS_MAX - 1]}…"
