"""POST /swarmlet/backup/requests: lists, verifies or restores from the schedule's repository.

A process on a manager does it (addons/backups/requests.py), so the password never leaves the swarm.
That is the manager which is asked, or for a directory the one that has it. The answer is blanks
while the work goes on, and then a document, which has `Error` after a failure.
"""

from __future__ import annotations

import json
from functools import partial

import trio

from swarmlet.api.cluster.nodevolumes import current_state
from swarmlet.api.convert.node import node_name
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.rights import Right
from swarmlet.docker.wellknown import API_SOCKET
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Send, Streamed
from swarmlet.manager.errors import Unavailable
from swarmlet.model import BackupSchedule, Table, backups
from swarmlet.util.codec import pack
from swarmlet.util.modules import ModuleFailed, run_module
from swarmlet.util.waiting import run_until

PATH = "/swarmlet/backup/requests"
#: Seconds between two blanks, which keep proxies and NAT routers from closing the connection.
BLANK_SECONDS = 15.0
#: Each restic needs much memory.
_turns = trio.CapacityLimiter(2)


async def _schedule(call: Call) -> BackupSchedule:
    state = await current_state(call.node)
    found: BackupSchedule | None = state.find(Table.BACKUP_SCHEDULE, backups.SCHEDULE_ID)
    if found is None:
        raise ApiError(404, "no backups are scheduled; give --from and --password-file")
    return found


async def relay(call: Call) -> Answer:
    schedule, own = await _schedule(call), call.node.status.node_id
    if schedule.node == own or not backups.is_directory(schedule.repository):
        return await answer(call)
    try:
        return await forward(
            call.request, call.node, to=schedule.node, target=f"{PATH}/here?of={own}"
        )
    except Unavailable as exc:
        node = node_name((await current_state(call.node)).nodes.get(schedule.node), schedule.node)
        raise ApiError(503, f"the repository is on {node}, which cannot be reached") from exc


async def answer(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    keep = fields.within("Keep")
    request = backups.BackupRequest(
        action=fields.text("Action"),
        run=fields.text("ID"),
        name=fields.text("Name"),
        path=fields.text("Path"),
        of_node=fields.text("OfNode"),
        new_name=fields.text("As"),
        node=fields.text("Node"),
        asked_node=call.request.query.text("of"),
        runs=fields.texts("IDs"),
        keep=frozendict({rule: keep.integer(rule) for rule in keep.names()}),
    )
    fields.done()
    backups.check_keep(request.keep)
    if request.action not in backups.ACTIONS:
        raise ApiError(400, f"Action: is not one of {', '.join(backups.ACTIONS)}")
    socket, schedule = str(call.node.supervisor.run_dir / API_SOCKET), await _schedule(call)
    order = backups.BackupOrder(socket=socket, schedule=schedule, request=request)

    async def produce(send: Send) -> None:
        await send(await run_until(partial(_work, order), partial(_send_blanks, send)))

    return Streamed(200, produce, (("Content-Type", "application/json"),))


async def _work(order: backups.BackupOrder) -> bytes:
    try:
        async with _turns:
            done = await run_module("swarmlet.addons.backups", stdin=pack(order))
    except ModuleFailed as exc:
        return json.dumps({"Error": str(exc)}).encode()
    failure = {"Error": f"the manager's process has failed: {done.last_error or done.code}"}
    return json.dumps(failure).encode() if done.code else done.stdout


async def _send_blanks(send: Send) -> None:
    while True:
        with trio.CancelScope(shield=True):  # half a chunk would spoil the answer
            await send(b" ")
        await trio.sleep(BLANK_SECONDS)


ROUTES = (
    Route("POST", PATH, relay, Right.RELAY),
    Route("POST", f"{PATH}/here", answer, Right.NODE),
)
