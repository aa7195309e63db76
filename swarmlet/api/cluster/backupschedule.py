"""/swarmlet/backup/schedule: the schedule of backups, and how its last run ended.

GET, PUT, DELETE            the schedule; no answer has its password or its variables
POST .../run                ask for a run now; the answer has the number of this request
POST .../result             how a run ended, from the manager that made it
"""

from __future__ import annotations

import time
from dataclasses import replace
from itertools import islice

from swarmlet.api.cluster.lookup import find_node
from swarmlet.api.convert.node import node_name
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.docker.times import nanoseconds, timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager.kinds import Delete
from swarmlet.model import BackupResult, BackupSchedule, NodeId, Table, backups

MESSAGE_MAX = 2000
#: Volumes whose last backup is remembered.
SAVED_MAX = 5000


def _stored(call: Call) -> BackupSchedule | None:
    found: BackupSchedule | None = call.view.state.find(Table.BACKUP_SCHEDULE, backups.SCHEDULE_ID)
    return found


def _find(call: Call) -> BackupSchedule:
    if (found := _stored(call)) is None:
        raise ApiError(404, "no backups are scheduled; see `swarmlet backup schedule`")
    return found


async def inspect(call: Call) -> Answer:
    row, nodes = _find(call), call.view.state.nodes
    runner, now = backups.runner_of(row, nodes, NodeId(call.node.status.node_id)), time.time()
    node, last = runner or row.node, row.last
    return json_response(
        {
            "Repository": backups.without_passwords(row.repository),
            "Every": nanoseconds(row.every),
            "Keep": dict(row.keep),
            "Node": node_name(nodes.get(node), node),
            "NodeAvailable": runner is not None,
            "NextAt": timestamp(now + backups.seconds_until_due(row, now)),
            "CompleteAt": timestamp(row.complete_at) if row.complete_at else None,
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
    fields, before = Fields(await call.request.body.json()), _stored(call)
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
    )
    fields.done()
    backups.check_access(row.repository, row.password, row.variables)
    backups.check_timing(row.every, row.keep)
    if before is not None and before.repository_id == row.repository_id:
        row = replace(row, last=before.last, complete_at=before.complete_at, saved=before.saved)
    await call.control.put(row)
    return Response(200)


async def remove(call: Call) -> Answer:
    await call.control.delete(Delete(table=Table.BACKUP_SCHEDULE, ids=(_find(call).id,)))
    return Response(204)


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
        started_at=fields.number("StartedAt"),
        outcome=fields.text("Outcome"),
        message=fields.text("Message")[:MESSAGE_MAX],
    )
    saved = row.saved
    if fields.has("Saved"):  # the keys of this run's volumes, and of those it has an older copy of
        kept = {key: saved[key] for key in fields.texts("Kept") if key in saved}
        new = dict.fromkeys((key[:12] for key in fields.texts("Saved")), last.started_at)
        saved = frozendict(islice((new | kept).items(), SAVED_MAX))
    fields.done()
    if last.outcome not in (backups.COMPLETE, backups.PARTIAL, backups.FAILED):
        raise ApiError(400, "Outcome: is not complete, partial or failed")
    if not 0 < last.started_at < 2**35:
        raise ApiError(400, "StartedAt: is not a time in seconds since 1970")
    complete_at = last.started_at if last.outcome == backups.COMPLETE else row.complete_at
    await call.control.put(replace(row, last=last, complete_at=complete_at, saved=saved))
    return Response(200)


_PATH = "/swarmlet/backup/schedule"

ROUTES = (
    Route("GET", _PATH, inspect, Right.MANAGE),
    Route("PUT", _PATH, put, Right.MANAGE),
    Route("DELETE", _PATH, remove, Right.MANAGE),
    Route("POST", f"{_PATH}/run", request_run, Right.MANAGE),
    Route("POST", f"{_PATH}/result", record_result, Right.MANAGE),
)
