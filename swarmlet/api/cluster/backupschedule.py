"""/swarmlet/backup/schedule: the schedule of backups, and how its last run ended.

GET, PUT, DELETE            the schedule; no answer has its password or its variables
POST .../run                ask for a run now; the answer has the number of this request
POST .../update             include or exclude something, or note what a verification has found
POST .../result             how a run ended, from the manager that made it
"""

from __future__ import annotations

import posixpath
import re
import time
from collections.abc import Iterable
from dataclasses import replace
from itertools import islice
from typing import Any

from swarmlet.api.cluster.lookup import find_node
from swarmlet.api.convert.node import node_name
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import levels
from swarmlet.manager.kinds import Delete
from swarmlet.model import BackupResult, BackupSchedule, NodeId, Table, backups
from swarmlet.model.backups import Choice

MESSAGE_MAX = 2000
#: Volumes whose last backup is remembered.
SAVED_MAX = 5000
#: Entries of each list in the record, and characters of each.
NAMES_MAX, NAME_MAX = 1000, 1024
#: What is known of a repository, and stays when it is scheduled again.
_OF_REPOSITORY = (
    *("last", "complete_at", "saved", "size", "shares_read", "read_at", "verified_at"),
    *("damaged", "bad_packs", "undecided", "live", "other_swarms"),
)


def _stored(call: Call, id_: str = backups.SCHEDULE_ID) -> BackupSchedule | None:
    found: BackupSchedule | None = call.view.state.find(Table.BACKUP_SCHEDULE, id_)
    return found


def _find(call: Call) -> BackupSchedule:
    if (found := _stored(call)) is None:
        raise ApiError(404, "no backups are scheduled; see `swarmlet backup schedule`")
    return found


def _names(fields: Fields, key: str) -> list[str]:
    """Volumes, and directories by their absolute paths."""
    names = fields.texts(key)
    if len(names) > NAMES_MAX or not all(0 < len(one) <= NAME_MAX for one in names):
        fields.field(key).refuse("has an empty name, or is too long")
    if bad := [one for one in names if one == "/" or ("/" in one and not one.startswith("/"))]:
        fields.field(key).refuse(
            f"{bad[0]} is neither a volume nor the absolute path of a directory"
        )
    return list(map(posixpath.normpath, names))


def _with_choice(row: BackupSchedule, choice: Choice, fields: Fields) -> BackupSchedule:
    new = choice.changed(_names(fields, "Include"), _names(fields, "Exclude"))
    if max(len(new.included), len(new.excluded)) > NAMES_MAX:
        raise ApiError(400, f"a schedule includes or excludes at most {NAMES_MAX} names")
    return replace(
        row, included=new.included, excluded=new.excluded, saves_devices=new.saves_devices
    )


async def inspect(call: Call) -> Answer:
    row, nodes = _find(call), call.view.state.nodes
    runner, now = backups.runner_of(row, nodes, NodeId(call.node.status.node_id)), time.time()
    node, last = runner or row.node, row.last
    reading = backups.full_reading_seconds(row)
    return json_response(
        {
            "Repository": backups.without_passwords(row.repository),
            "Every": nanoseconds(row.every),
            "Keep": dict(row.keep),
            "Node": node_name(nodes.get(node), node),
            "NodeAvailable": runner is not None,
            "NextAt": timestamp(now + backups.seconds_until_due(row, now)),
            "CompleteAt": timestamp(row.complete_at) if row.complete_at else None,
            "VerifiedAt": timestamp(row.verified_at) if row.verified_at else None,
            "IsRequested": not row.is_paused and (last is None or last.request != row.request),
            "Paused": row.is_paused,
            "RepositoryID": row.repository_id,
            "Included": row.included,
            "Excluded": row.excluded,
            "SavesDevices": row.saves_devices,
            "Undecided": backups.undecided(
                row, call.view.state.bindings.values(), call.view.state.services.values()
            ),
            "Live": row.live,
            "Damaged": row.damaged,
            "OtherSwarms": row.other_swarms,
            "Size": row.size,
            "ReadLimit": row.read_limit,
            "FullReading": reading and nanoseconds(reading),
            "Last": last
            and {
                "ID": last.run,
                "Request": last.request,
                "StartedAt": timestamp(last.started_at),
                "Outcome": last.outcome,
                "Message": last.message,
            },
        }
    )


async def put(call: Call) -> Answer:
    row = checked(call, await call.request.body.json())
    warnings = warnings_of(call, row)
    await store(call, row)
    return json_response({"Warnings": warnings})


def warnings_of(call: Call, row: BackupSchedule) -> list[str]:
    before = _stored(call)
    is_left = before and row.repository_id != before.repository_id and before.last
    return [left_behind(before.repository)] if before and is_left else []


def left_behind(repository: str) -> str:
    return (
        f"earlier backups stay in {backups.without_passwords(repository)}, and the swarm no longer "
        "keeps what opens them; keep that repository's password"
    )


def checked(call: Call, document: Any) -> BackupSchedule:
    """Raises ApiError, ControlError and SpecError."""
    fields, before = Fields(document), _stored(call)
    keep = fields.within("Keep")
    row = BackupSchedule(
        id=backups.SCHEDULE_ID,
        repository=fields.text("Repository"),
        repository_id=fields.field("RepositoryID").filled_text(),
        password=fields.text("Password"),
        variables=frozendict(fields.text_map("Variables")),
        every=fields.seconds("Every"),
        keep=frozendict({rule: keep.integer(rule) for rule in keep.names()}),
        node=find_node(call.view.state, fields.field("Node").filled_text()).id,
        request=before.request + 1 if before else 0,
        read_limit=fields.field("ReadLimit").integer_or_none(least=0, most=2**62),
    )
    state, former = call.view.state, _stored(call, backups.FORMER_ID)
    is_new = Choice(saves_devices=levels.has(state, levels.RELEASE_1_1))
    row = _with_choice(row, Choice.of(before) if before else is_new, fields)
    fields.done()
    has_news = row.included or row.excluded or row.read_limit is not None or not row.keep
    if has_news or any(map(backups.is_new_variable, row.variables)):
        levels.require(state, levels.RELEASE_1_1, "backups of directories, and these options,")
    backups.check_access(row.repository, row.password, row.variables)
    backups.check_timing(row.every, row.keep)
    if (known := before or former) and known.repository_id == row.repository_id:
        row = replace(row, **{name: getattr(known, name) for name in _OF_REPOSITORY})
    if before and (before.repository, before.password, before.variables) == (
        row.repository,
        row.password,
        row.variables,
    ):
        row = replace(row, shares_with_hub=before.shares_with_hub)  # what the hub has still holds
    if before and before.is_paused and before.repository_id == row.repository_id:
        row = replace(row, paused_request=row.request)
    return row


async def store(call: Call, row: BackupSchedule | None) -> None:
    """None removes the schedule."""
    if row is None:
        await remove(call)
        return
    await call.control.put(row)
    if former := _stored(call, backups.FORMER_ID):
        await call.control.delete(Delete(table=Table.BACKUP_SCHEDULE, ids=(former.id,)))


async def remove(call: Call) -> Answer:
    row = _find(call)
    if (row.saved or row.complete_at) and levels.has(call.view.state, levels.RELEASE_1_1):
        kept = {name: getattr(row, name) for name in _OF_REPOSITORY if name != "last"}
        former = BackupSchedule(id=backups.FORMER_ID, repository_id=row.repository_id, **kept)
        await call.control.put(former)
    await call.control.delete(Delete(table=Table.BACKUP_SCHEDULE, ids=(row.id,)))
    return Response(204)


async def update(call: Call) -> Answer:
    fields, row = Fields(await call.request.body.json()), _find(call)
    levels.require(call.view.state, levels.RELEASE_1_1, "backups of directories")
    damaged = {*row.damaged, *fields.texts("Damaged")} - {*fields.texts("Removed")}
    new = replace(
        _with_choice(row, Choice.of(row), fields),
        verified_at=_moment(fields, "VerifiedAt") if fields.has("VerifiedAt") else row.verified_at,
        damaged=_limited(damaged),
        bad_packs=_limited({*row.bad_packs, *_packs(fields)}),
    )
    fields.done()
    if new != row:
        await call.control.put(new)
    return Response(200)


def _moment(fields: Fields, key: str) -> float:
    if not 0 < (seconds := fields.number(key)) < 2**35:
        fields.field(key).refuse("is not a time in seconds since 1970")
    return seconds


def _limited(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(one[:NAME_MAX] for one in sorted(names)[:NAMES_MAX])


def _packs(fields: Fields) -> tuple[str, ...]:
    if not all(re.fullmatch("[0-9a-f]{64}", one) for one in fields.texts("BadPacks")):
        fields.field("BadPacks").refuse("are not IDs of restic's")
    return fields.texts("BadPacks")


def _findings(fields: Fields, started_at: float) -> dict[str, Any]:
    """The fields of the record that a run has news of."""
    lists = {"Undecided": "undecided", "Damaged": "damaged", "Live": "live"}
    numbers = {"Size": "size", "SharesRead": "shares_read", "OtherSwarms": "other_swarms"}
    found: dict[str, Any] = {"read_at": started_at} if fields.has("SharesRead") else {}
    found |= {it: _limited(fields.texts(key)) for key, it in lists.items() if fields.has(key)}
    found |= {it: fields.integer(key, least=0) for key, it in numbers.items() if fields.has(key)}
    return found | ({"bad_packs": _limited(_packs(fields))} if fields.has("BadPacks") else {})


async def request_run(call: Call) -> Answer:
    row = _find(call)
    await call.control.put(replace(row, request=row.request + 1))
    return json_response({"Request": row.request + 1})


async def record_result(call: Call) -> Answer:
    fields, row = Fields(await call.request.body.json()), _find(call)
    if fields.text("RepositoryID") != row.repository_id:
        raise ApiError(409, "the schedule has another repository now")
    last = BackupResult(
        run=fields.text("ID")[:64],
        request=fields.integer("Request", least=0),
        started_at=_moment(fields, "StartedAt"),
        outcome=fields.text("Outcome"),
        message=fields.text("Message")[:MESSAGE_MAX],
    )
    saved = row.saved
    if fields.has("Saved"):  # the keys of this run's volumes, and of those it has an older copy of
        kept = {key: saved[key] for key in fields.texts("Kept") if key in saved}
        new = dict.fromkeys((key[:12] for key in fields.texts("Saved")), last.started_at)
        saved = frozendict(islice((new | kept).items(), SAVED_MAX))
    row = replace(row, **_findings(fields, last.started_at))
    fields.done()
    if last.outcome not in (backups.COMPLETE, backups.PARTIAL, backups.FAILED):
        raise ApiError(400, "Outcome: is not complete, partial or failed")
    complete_at = last.started_at if last.outcome == backups.COMPLETE else row.complete_at
    await call.control.put(replace(row, last=last, complete_at=complete_at, saved=saved))
    return Response(200)


_PATH = "/swarmlet/backup/schedule"

ROUTES = (
    Route("GET", _PATH, inspect, Right.MANAGE, VIEWER),
    Route("PUT", _PATH, put, Right.MANAGE),
    Route("DELETE", _PATH, remove, Right.MANAGE),
    Route("POST", f"{_PATH}/run", request_run, Right.MANAGE),
    Route("POST", f"{_PATH}/update", update, Right.MANAGE),
    Route("POST", f"{_PATH}/result", record_result, Right.MANAGE),
)
