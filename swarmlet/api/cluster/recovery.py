"""Disaster recovery: /swarmlet/raft, /swarmlet/recovery, /swarmlet/backup and /swarmlet/restore.

GET  /swarmlet/epoch      which history of the swarm this node is in; a recovery begins a new one
GET  /swarmlet/raft       how this manager's server of Raft stands
GET  /swarmlet/raft/key   the recovery key in its state, for a manager on a new machine
GET  /swarmlet/recovery   the same, and what the other managers say
POST /swarmlet/recovery   make this manager the only one; ?force=1 also beside a leader
"""

from __future__ import annotations

import base64
from dataclasses import asdict
from typing import Any

import trio

from swarmlet.api.backend import RestoreRequest
from swarmlet.api.http.call import Call, Route, outliving
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.api.raftstate import RaftState
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import (
    Answer,
    ApiError,
    Response,
    Send,
    Streamed,
    json_response,
    maybe_old,
)
from swarmlet.model.restores import REHEARSE, TAKE_OVER, TAKEOVER_MAX


def write_state(state: RaftState) -> dict[str, Any]:
    return {_name_of(field): value for field, value in asdict(state).items()}


def _name_of(field: str) -> str:
    return "".join(word.capitalize() for word in field.split("_"))


def read_state(document: Any) -> RaftState:
    """Return what write_state() wrote, on another node perhaps. Raises ValueError, KeyError."""
    if not isinstance(document, dict):
        raise ValueError("not an object")
    return RaftState(
        server=int(document["Server"]),
        role=str(document["Role"]),
        leader=bool(document["Leader"]),
        term=int(document["Term"]),
        commit_index=int(document["CommitIndex"]),
        last_index=int(document["LastIndex"]),
        last_term=int(document["LastTerm"]),
        voters=int(document["Voters"]),
        recovering=bool(document["Recovering"]),
        disk_full=bool(document["DiskFull"]),
        diverged=bool(document.get("Diverged")),
        log_key=int(document.get("LogKey", 0)),
        log_key_changing=bool(document.get("LogKeyChanging")),
        fault=str(document["Fault"]),
    )


async def inspect_epoch(call: Call) -> Answer:
    return json_response({"Epoch": call.node.recovery.epoch()})


async def inspect_raft(call: Call) -> Answer:
    return json_response(write_state(call.node.recovery.state()))


async def hand_out_key(call: Call) -> Answer:
    """It needs no leader: there is none while the manager that asks is needed for a quorum."""
    peer, here = call.request.peer, call.node.status
    # Without a leader, a node that is not listed is admitted in the role of its certificate.
    if peer is not None and all(manager.node != peer.node for manager in here.managers):
        raise ApiError(403, f"node {peer.node} is not a manager of this swarm")
    return json_response({"Key": call.node.recovery.recovery_key()})


async def survey(call: Call) -> Answer:
    found = await call.node.recovery.survey()
    others = [
        {
            "Name": other.name,
            "Addr": other.address,
            "Error": other.error,
            "Raft": None if other.error else write_state(other.state),
        }
        for other in found.others
    ]
    document = {"Here": write_state(found.here), "Damage": found.damage, "Others": others}
    return json_response(document)


async def recover(call: Call) -> Answer:
    await call.node.recovery.recover(force=call.request.query.flag("force"))
    return Response(200)


ROUTES = (
    # Public, because the recovered swarm takes the old leader that asks for a worker.
    Route("GET", "/swarmlet/epoch", inspect_epoch, Right.PUBLIC, VIEWER),
    Route("GET", "/swarmlet/raft", inspect_raft, Right.NODE, VIEWER),
    Route("GET", "/swarmlet/raft/key", hand_out_key, Right.NODE),
    Route("GET", "/swarmlet/recovery", survey, Right.HOST),
    Route("POST", "/swarmlet/recovery", outliving(recover), Right.HOST),
)


# /swarmlet/backup and /swarmlet/restore: the whole swarm in one sealed file.
#
# POST /swarmlet/backup    {"Passphrase": …, "AllowStale": false}; answers with the file
# POST /swarmlet/restore   the file; X-Passphrase in base64, ?listen=&advertise= as in /swarm/init
#                          ?mode=rehearse|take-over; without one, 428 if the swarm reaches outside
#                          ?force=1&check=1&pause=1&after=&kept= as in RestoreRequest
# GET /swarmlet/restore    {"Takeover", "Rehearsal": {"Volumes"} or null}


PASSPHRASE_HEADER = "x-passphrase"


async def make_backup(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    phrase, allow_stale = fields.text("Passphrase"), fields.flag("AllowStale")
    fields.done()
    if not phrase:
        raise ApiError(400, "Passphrase: is missing; the backup holds all secrets of the swarm")
    pieces, doubt = await call.node.backup(phrase)
    if doubt and not allow_stale:
        raise ApiError(
            503,
            "no leader confirms that this manager has the latest changes; with --allow-stale "
            f"the backup saves what it has: {doubt}",
        )

    async def produce(send: Send) -> None:
        while piece := await trio.to_thread.run_sync(next, pieces, b""):
            await send(piece)

    answer = Streamed(200, produce, (("Content-Type", "application/octet-stream"),))
    return maybe_old(answer, call.node.status.name, doubt) if doubt else answer


async def restore(call: Call) -> Answer:
    try:
        text = call.request.headers.get(PASSPHRASE_HEADER, "")
        phrase = base64.b64decode(text, validate=True).decode()
    except ValueError:
        raise ApiError(400, f"{PASSPHRASE_HEADER}: is not base64 of UTF-8") from None
    query = call.request.query
    if (mode := query.text("mode")) not in ("", REHEARSE, TAKE_OVER):
        raise ApiError(400, "mode: give rehearse or take-over")
    if not 0 <= (after := query.number("after", 0)) < TAKEOVER_MAX:
        raise ApiError(400, "after: is not the number of a take-over")
    request = RestoreRequest(
        listen=query.text("listen"),
        advertise=query.text("advertise"),
        rehearses=mode == REHEARSE,
        takes_over=mode == TAKE_OVER,
        force=query.flag("force"),
        only_checks=query.flag("check"),
        pauses_backups=query.flag("pause"),
        after=after,
        kept=tuple(filter(None, query.text("kept").split(","))) if query.has("kept") else None,
    )
    done = await call.node.restore(call.request.body.as_file(), phrase, request)
    return json_response({"Excluded": done.excluded} if request.only_checks else done.node)


async def inspect_restore(call: Call) -> Answer:
    state, rehearsal = call.view.state, None
    assert state.cluster is not None
    if (one := state.cluster.rehearsal) is not None:
        made = {name for binding in state.bindings.values() for name in binding.volumes}
        rehearsal = {"Volumes": sorted(made.union(one.volumes).difference(one.kept))}
    return json_response({"Takeover": state.cluster.takeover, "Rehearsal": rehearsal})


BACKUP_ROUTES = (
    Route("POST", "/swarmlet/backup", make_backup, Right.HOST),
    Route("POST", "/swarmlet/restore", restore, Right.HOST),
    Route("GET", "/swarmlet/restore", inspect_restore, Right.MANAGE),
)
