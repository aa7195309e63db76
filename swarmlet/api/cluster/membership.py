"""POST /swarm/init, join, leave and unlock: this host's membership in a swarm.

Loaded before the swarm's other calls, which a host that joins as a worker may never get.
"""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address

from swarmlet.agent.validation import check_defaults
from swarmlet.api.backend import LocalState, LocalStatus
from swarmlet.api.convert.swarm import read_init, read_join
from swarmlet.api.http.call import Call, Route, outliving
from swarmlet.api.http.rights import Right
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_response, with_warning


async def init_swarm(call: Call) -> Answer:
    request = read_init(await call.request.body.json())
    here = call.node.status
    if request.recovers and here.in_swarm:
        _refuse_moving(here, request.advertise)
        # Docker's manual has it after a restore, and when one of two managers is lost. Here such
        # a manager leads by its own vote, so no majority can stay behind as a second swarm.
        raft = call.node.recovery.state()
        await call.node.recovery.recover(force=raft.role == "leader" and raft.voters == 1)
        return json_response(here.node_id)
    _refuse_second(here, "init")
    check_defaults(request.spec)
    return json_response(await call.node.init(request))


async def join_swarm(call: Call) -> Answer:
    request = read_join(await call.request.body.json())
    _refuse_second(call.node.status, "join")
    warnings = await call.node.join(request)
    return with_warning(Response(200), ". ".join(warnings)) if warnings else Response(200)


async def leave_swarm(call: Call) -> Answer:
    if not call.node.status.in_swarm:
        raise ApiError(503, "This node is not part of a swarm.")
    await call.node.leave(force=call.request.query.flag("force"))
    return Response(200)


async def unlock_swarm(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    key = fields.text("UnlockKey")
    await call.node.unlock(key)
    return Response(200)


def _refuse_moving(here: LocalStatus, advertise: str) -> None:
    """Docker's manual has the node's address in this command, with a port or as an interface."""
    for host in (advertise, advertise.rpartition(":")[0].strip("[]")):
        with suppress(ValueError):
            if ip_address(host) != ip_address(here.address):
                raise ApiError(
                    400,
                    f"This node is reached at {here.address}, and a recovery keeps that. Leave "
                    "--advertise-addr out; the daemon's setting `advertise` moves a node.",
                )
            return


def _refuse_second(here: LocalStatus, verb: str) -> None:
    if here.state in (LocalState.ACTIVE, LocalState.ERROR, LocalState.LOCKED):
        raise ApiError(
            503,
            f"This node is already part of a swarm, so it cannot {verb} another one; "
            "`swarmlet leave` takes it out (--force on a manager).",
        )
    if here.state is LocalState.PENDING:
        raise ApiError(
            503,
            "This node is already joining a swarm or looking for its managers; see "
            "`swarmlet info`, or `swarmlet leave --force` to give that up.",
        )


ROUTES = (
    Route("POST", "/swarm/init", outliving(init_swarm), Right.HOST),
    Route("POST", "/swarm/join", join_swarm, Right.HOST),
    Route("POST", "/swarm/leave", outliving(leave_swarm), Right.HOST),
    Route("POST", "/swarm/unlock", outliving(unlock_swarm), Right.HOST),
)
