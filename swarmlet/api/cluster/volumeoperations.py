"""/swarmlet/volume-operations: moves and conversions of volumes, which the leader carries out.

A client submits one, and follows it with GET and /swarmlet/watch?kind=volume_operation.
"""

from __future__ import annotations

import secrets
from functools import partial
from typing import Any

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.docker.times import timestamp
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response
from swarmlet.manager import levels
from swarmlet.manager.errors import BadRequest
from swarmlet.model import VolumeOperation
from swarmlet.util import errorcodes
lazy from swarmlet.manager import volumeoperations

PATH = "/swarmlet/volume-operations"
NAME_CHARACTERS_MAX = 255


def _read(fields: Fields) -> VolumeOperation:
    action, volume = fields.text("Action"), fields.text("Volume")
    if action in ("move", "cancel-move"):
        arguments = {"Node": fields.text("Node"), "From": fields.text("From")}
        if not arguments["Node"]:
            raise ApiError(400, "Node: name the node that the volume moves to")
    elif action == "update":
        arguments = {"Size": fields.text("Size"), "Failover": fields.text("Failover")}
        arguments["Copies"] = str(fields.integer("Copies", least=0)) if fields.has("Copies") else ""
        if arguments["Copies"] == "0" and (arguments["Size"] or arguments["Failover"]):
            raise ApiError(400, "Copies: 0 makes a plain volume, which has no Size or Failover")
    else:
        raise ApiError(400, "Action: is not one of move, cancel-move, update")
    fields.done()
    if not volume:
        raise ApiError(400, "Volume: give the name of a volume")
    for name, word in {"Volume": volume, **arguments}.items():
        if "/" in word or len(word) > NAME_CHARACTERS_MAX or not word.isprintable():
            raise ApiError(400, f"{name}: {word[:80]!r} is not valid")
    given = frozendict({name: word for name, word in arguments.items() if word})
    return VolumeOperation(id=secrets.token_hex(8), volume=volume, action=action, arguments=given)


def _write(one: VolumeOperation) -> dict[str, Any]:
    return {
        "ID": one.id,
        "CreatedAt": timestamp(one.created_at),
        "UpdatedAt": timestamp(one.updated_at),
        "Volume": one.volume,
        "Action": one.action,
        "Arguments": dict(one.arguments),
        "State": one.state,
        "Error": one.error,
        "SourceID": one.source,
        "TargetID": one.target,
        "Volumes": list(one.volumes),
        "Notes": list(one.notes),
        "Warnings": list(one.warnings),
        "Copied": one.copied,
        "Size": one.size,
    }


async def submit(call: Call) -> None:
    asked = _read(Fields(await call.request.body.json()))
    try:
        levels.require(call.view.state, levels.RELEASE_1_1, "moves and conversions by the leader")
    except BadRequest as exc:
        raise ApiError(400, str(exc), errorcodes.UPGRADE_UNFINISHED) from None
    await call.control.change(partial(volumeoperations.submit, asked=asked))


async def list_operations(call: Call) -> Answer:
    return json_response([_write(one) for one in volumeoperations.in_order(call.view.state)])


async def inspect(call: Call) -> Answer:
    return json_response(_write(volumeoperations.find(call.view.state, call.params["id"])))


async def cancel(call: Call) -> None:
    await call.control.change(partial(volumeoperations.cancel, id_=call.params["id"]))


async def report(call: Call) -> Answer:
    """For the leader's own process."""
    fields = Fields(await call.request.body.json())
    news: dict[str, Any] = {"note": fields.text("Note"), "warning": fields.text("Warning")}
    news |= {"copied": fields.integer("Copied", least=0), "size": fields.integer("Size", least=0)}
    if fields.has("SourceID"):
        news |= {"source": fields.text("SourceID"), "target": fields.text("TargetID")}
        news["volumes"] = tuple(fields.texts("Volumes"))
    await call.control.change(partial(volumeoperations.report, id_=call.params["id"], **news))
    return Response(204)


ROUTES = (
    Route("GET", PATH, list_operations, Right.MANAGE, VIEWER),
    Route("POST", PATH, Once(submit, 202, lambda id_: {"ID": id_}), Right.MANAGE),
    Route("GET", f"{PATH}/{{id}}", inspect, Right.MANAGE, VIEWER),
    Route("POST", f"{PATH}/{{id}}/cancel", Once(cancel, 204, idempotent=True), Right.MANAGE),
    Route("POST", f"{PATH}/{{id}}/report", report, Right.MANAGE),
)
