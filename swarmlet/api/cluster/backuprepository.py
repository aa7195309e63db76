"""POST /swarmlet/backup/repository: opens or creates a repository on the manager that is asked.

A process does it (addons/backups/preparing.py). The leader asks, for the settings of a site file.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

from swarmlet.api.convert.node import node_name
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.forwarding import forward
from swarmlet.api.http.rights import Right
from swarmlet.docker.wellknown import API_SOCKET
from swarmlet.http.exchange import Answer, ApiError, Body, Response, json_response
from swarmlet.model import NodeId, Role, Table, backups
from swarmlet.util.modules import ModuleFailed, run_module

PATH = "/swarmlet/backup/repository"
#: Below the time for which a node waits for the leader's answer.
SECONDS_MAX = 50.0


async def open_repository(
    call: Call, schedule: dict[str, Any], *, creates: bool, on_root_disk: bool
) -> dict[str, Any]:
    """Return `RepositoryID`, `Node`, `Include` and `Warnings` for a schedule. Raises ApiError.

    A directory is on the manager that has a repository there, or else the first that can take one.
    """
    view, own = call.view, NodeId(call.node.status.node_id)
    before = view.state.find(Table.BACKUP_SCHEDULE, backups.SCHEDULE_ID)
    access = {key: schedule[key] for key in ("Repository", "Password", "Variables")}
    if before and [*access.values()] == [
        before.repository,
        before.password,
        dict(before.variables),
    ]:
        known = {"RepositoryID": before.repository_id, "Node": before.node}
        return known | {"Include": [], "Warnings": []}
    nodes = [own]
    if backups.is_directory(schedule["Repository"]):
        managers = (one for one in view.state.nodes.values() if one.role is Role.MANAGER)
        nodes += (
            one.id for one in managers if one.id != own and view.is_up(one.id) and not one.witness
        )
    asked = access | {"OnRootDisk": on_root_disk, "IsNew": before is None}
    found = {node: await _ask(call, node, asked) for node in nodes}
    node = max(nodes, key=lambda one: (found[one].get("Exists", False), "Error" not in found[one]))
    answer = found[node]
    if creates and "Error" not in answer and not answer["Exists"]:
        answer = await _ask(call, node, asked | {"Create": True})
    if "Error" in answer:
        where = f" (on {node_name(view.state.nodes[node], node)})" if len(nodes) > 1 else ""
        raise ApiError(400, f"{answer['Error']}{where}")
    return {key: answer[key] for key in ("RepositoryID", "Include", "Warnings")} | {"Node": node}


async def _ask(call: Call, node: NodeId, asked: dict[str, Any]) -> dict[str, Any]:
    data = json.dumps(asked).encode()
    if node == call.node.status.node_id:
        return await _run(call, data)
    headers = {"content-type": "application/json", "content-length": str(len(data))}
    request = replace(call.request, headers=headers, lines=(), body=Body.of(data))
    answer = await forward(request, call.node, to=node, target=PATH)
    if not isinstance(answer, Response) or answer.status != 200:
        return {"Error": "its release cannot open a repository for the leader; upgrade it"}
    return dict(json.loads(answer.body))


async def _run(call: Call, data: bytes) -> dict[str, Any]:
    socket = str(call.node.supervisor.run_dir / API_SOCKET)
    try:
        module = "swarmlet.addons.backups.preparing"
        done = await run_module(module, socket, stdin=data, seconds=SECONDS_MAX)
    except ModuleFailed as exc:
        return {"Error": f"the repository cannot be opened: {exc}"}
    if done.code:
        return {"Error": f"the manager's process has failed with code {done.code}"}
    return dict(json.loads(done.stdout))


async def answer(call: Call) -> Answer:
    return json_response(await _run(call, await call.request.body.read()))


ROUTES = (Route("POST", PATH, answer, Right.NODE),)
