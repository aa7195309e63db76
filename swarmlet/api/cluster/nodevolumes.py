"""A manager's way to the volumes of other nodes: `volume ls --all-nodes` and `volume ... --node`.

The manager that is asked calls the nodes itself, so nothing is stored and no leader is needed.
These paths are apart from Docker's, so that a daemon which does not know them refuses, and never
takes its own volume of the same name.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import replace
from typing import Any
from urllib.parse import quote

import trio

from swarmlet.api.backend import LocalNode
from swarmlet.api.cluster import replicatedvolumes, volumelist
from swarmlet.api.cluster.lookup import find_node
from swarmlet.api.cluster.volumelist import Volume
from swarmlet.api.convert.node import node_name
from swarmlet.api.host import volumes as local
from swarmlet.api.http.call import Call, Handler, Route
from swarmlet.api.http.filters import parse_filters
from swarmlet.api.http.forwarding import forward, look_at_leader
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.cluster.state import ClusterState
from swarmlet.docker.times import parse_timestamp
from swarmlet.fields.errors import SpecError
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, Response, json_object_response
from swarmlet.http.upstream import CALL_ROUND_TRIPS, Broken, fetch
from swarmlet.manager.errors import ControlError, NotFound, Unavailable, Unclear
from swarmlet.manager.view import View
from swarmlet.model import NodeId, NodeState
from swarmlet.model.hostaccess import is_of_host
from swarmlet.util import errorcodes

#: Seconds that a node has to list its volumes, and then to measure them, besides the round trips.
LIST_SECONDS, MEASURE_SECONDS = 8.0, 20.0
ASKED_AT_ONCE = 64
#: For all nodes together. The command line waits for two minutes.
ALL_SECONDS = 90.0
ANSWER_BYTES_MAX = 16 << 20

_FAILURES = (ControlError, SpecError, OSError, Broken)
_IN_USE = "/volumes?filters=" + quote(json.dumps({"dangling": ["false"]}), safe="")
_SIZES = "/system/df?type=volume"


async def current_state(node: LocalNode) -> ClusterState:
    """This manager's copy, brought up to date if there is a leader. Raises Unavailable."""
    if not await node.catch_up() or (view := node.own_view) is None:
        raise Unavailable("this manager has not caught up with the swarm; try again in a moment")
    return view.state


# The list.


async def list_all(call: Call) -> Answer:
    """The volumes of all nodes, measured if `size` is set. `Warnings` says what is missing."""
    filters = parse_filters(call.request.query, volumelist.FILTERS)
    volumelist.filter_rows([], filters)  # a wrong filter is refused before any node is asked
    state = await current_state(call.node)
    owners = volumelist.owners_by_node(state)
    names = {
        id_: node_name(state.nodes.get(id_), NodeId(one.hostname or id_))
        for id_, one in owners.items()
    }
    if "node" in filters:
        chosen = {id_ for one in filters["node"] for id_ in _nodes_meant(state, names, one)}
        names = {id_: name for id_, name in names.items() if id_ in chosen}
    survey = _Survey(call.node, measures=call.request.query.flag("size"))
    # Without a leader nobody notes that a node has come back.
    is_current = call.node.last_known is None
    ready = {id_ for id_, row in state.nodes.items() if row.state is NodeState.READY}
    asked = names.keys() & ({*ready, call.node.status.node_id} if is_current else state.nodes)
    await survey.ask(asked)

    rows: list[dict[str, Any]] = []
    warnings = []
    for id_, name in sorted(names.items(), key=lambda item: item[1]):
        absence, only_known = "", "only the volumes that services have there are listed"
        if id_ not in state.nodes:
            absence = volumelist.REMOVED
        elif id_ not in asked:
            absence = volumelist.DOWN
            warnings.append(f"node {name} is down; {only_known}")
        elif id_ not in survey.volumes:
            absence = volumelist.UNREACHABLE
            reason = survey.reasons.get(id_, "timed out")
            reason = reason.removeprefix(f"node {name} cannot be reached: ")
            warnings.append(f"node {name} did not answer ({reason}); {only_known}")
        elif id_ in survey.unmeasured:
            warnings.append(f"node {name} did not tell the sizes of its volumes in time")
        rows += volumelist.write_rows(state, id_, name, owners[id_], absence or survey.volumes[id_])
        await trio.lowlevel.checkpoint()
    for row in map(volumelist.write_replicated_row, await _replicated(call.node, state)):
        if "node" not in filters or any(copy["NodeID"] in names for copy in row["Copies"]):
            rows.append(row)
    rows = volumelist.filter_rows(rows, filters)
    return await json_object_response({"Volumes": rows, "Warnings": warnings})


async def host_volumes(node: LocalNode, state: ClusterState) -> set[str]:
    """The volumes that are directories or disks of their hosts, on the nodes that answer."""
    survey = _Survey(node, measures=False)
    await survey.ask({id_ for id_, row in state.nodes.items() if row.state is NodeState.READY})
    volumes = (item for found in survey.volumes.values() for item in found.items())
    return {name for name, volume in volumes if is_of_host(volume.options)}


async def _replicated(node: LocalNode, state: ClusterState) -> list[dict[str, Any]]:
    """The replicated volumes. Only the leader knows what the nodes report about their copies."""
    if not state.volumes:
        return []
    if node.control is not None:
        return replicatedvolumes.describe_all(node.control.view)
    status, found = await look_at_leader(
        node, replicatedvolumes.PATH, seconds=LIST_SECONDS, bytes_max=ANSWER_BYTES_MAX
    )
    if status == 200:
        return list(found)
    return replicatedvolumes.describe_all(
        node.last_known[0] if node.last_known else View(state=state)
    )


def _nodes_meant(state: ClusterState, names: dict[NodeId, str], reference: str) -> list[NodeId]:
    """As find_node(), but a removed node can be named too. Raises NotFound, Ambiguous."""
    try:
        return [find_node(state, reference).id]
    except NotFound:
        if removed := [id_ for id_, name in names.items() if reference in (id_, name)]:
            return removed
        raise


class _Survey:
    """Asks nodes for their volumes. A node that is slow to measure them still gets them listed."""

    def __init__(self, own: LocalNode, *, measures: bool) -> None:
        self._own = own
        self._measures = measures
        self.volumes: dict[NodeId, dict[str, Volume]] = {}
        self.reasons: dict[NodeId, str] = {}
        self.unmeasured: set[NodeId] = set()

    async def ask(self, nodes: set[NodeId]) -> None:
        turns = trio.CapacityLimiter(ASKED_AT_ONCE)
        with trio.move_on_after(ALL_SECONDS):
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    nursery.start_soon(self._ask_one, node, turns)

    async def _ask_one(self, node: NodeId, turns: trio.CapacityLimiter) -> None:
        on_the_wire = CALL_ROUND_TRIPS * self._own.round_trip(node)
        async with turns:
            try:
                with trio.move_on_after(LIST_SECONDS + on_the_wire):
                    self.volumes[node] = await self._list(node)
            except _FAILURES as exc:
                self.reasons[node] = str(exc)
            if not (self._measures and (volumes := self.volumes.get(node))):
                return
            self.unmeasured.add(node)
            with trio.move_on_after(MEASURE_SECONDS + on_the_wire), suppress(*_FAILURES):
                for name, size in (await self._measure(node)).items():
                    if name in volumes and size >= 0:  # a mounted file system is not measured
                        volumes[name] = replace(volumes[name], size=size)
                self.unmeasured.remove(node)

    async def _list(self, node: NodeId) -> dict[str, Volume]:
        if node == self._own.status.node_id:
            rows = _rows({"Volumes": await local.find_volumes(self._own, {})})
            used = set(self._own.engine.volume_users.all())
        else:
            rows = _rows(await self._get(node, "/volumes"))
            used = set(_rows(await self._get(node, _IN_USE))) if rows else set()
        return {
            name: Volume(
                row.text_map("Labels"),
                name in used,
                options=row.text_map("Options"),
                created_at=parse_timestamp(row.text("CreatedAt") or "0", "CreatedAt"),
            )
            for name, row in rows.items()
        }

    async def _measure(self, node: NodeId) -> dict[str, int]:
        if node == self._own.status.node_id:
            rows = _rows({"Volumes": await local.measured_volumes(self._own)})
        else:
            rows = _rows(await self._get(node, _SIZES))
        usages = {name: row.child("UsageData") for name, row in rows.items()}
        sizes = {name: usage.take("Size") for name, usage in usages.items() if usage is not None}
        return {name: size for name, size in sizes.items() if isinstance(size, int)}

    async def _get(self, node: NodeId, target: str) -> Any:
        stream = await self._own.dial_api(node, looks=True)
        status, document = await fetch(stream, target, bytes_max=ANSWER_BYTES_MAX)
        if status != 200:
            raise Broken(f"status {status}")
        return document


def _rows(document: Any) -> dict[str, Fields]:
    """The volumes in a node's answer, by name. Raises SpecError."""
    return {row.text("Name"): row for row in Fields(document).children("Volumes")}


# One volume of one node.


def on_node(handler: Handler, path: str) -> Handler:
    """Run *handler* on the node that the call names. That node serves it at *path*."""

    async def handle(call: Call) -> Answer:
        node = find_node(await current_state(call.node), call.params["node"])
        if node.id == call.node.status.node_id:
            return await handler(call)
        name = node_name(node, node.id)
        _, separator, query = call.request.target.partition("?")
        target = path.format(quote(call.params.get("name", ""), safe="")) + separator + query
        try:
            answer = await forward(call.request, call.node, to=node.id, target=target)
        except Unavailable as exc:
            text = str(exc).replace(node.id, name)
            if node.state is NodeState.DOWN and not isinstance(exc, Unclear):
                text = f"node {name} is down, so its volumes cannot be reached"
            raise ApiError(exc.status, text) from exc
        if isinstance(answer, Response) and answer.status >= 400:
            raise _refusal_of(name, answer)
        return answer

    return handle


def _refusal_of(node: str, answer: Response) -> ApiError:
    """Say whose refusal it is. Its advice must not lead to this node's volume of the same name."""
    message, code = f"status {answer.status}", ""
    with suppress(ValueError, KeyError, TypeError):
        document = json.loads(answer.body)
        message, code = str(document["message"]), str(document.get("code", ""))
    text = f"node {node}: " + message.replace("volume rm`", f"volume rm --node {node}`")
    return ApiError(answer.status, text, code or errorcodes.infer_code(message))


_VOLUME, _ARCHIVE = "/volumes/{}", "/swarmlet/volumes/{}/archive"
_CONTENTS, _ADOPT = "/swarmlet/volumes/{}/contents", "/swarmlet/volumes/{}/adopt"
_PATH = "/swarmlet/nodes/{node}/volumes/{name}"

ROUTES = (
    Route("GET", "/swarmlet/nodes/volumes", list_all, Right.RELAY, VIEWER),
    Route("GET", _PATH, on_node(local.inspect_volume, _VOLUME), Right.RELAY, VIEWER),
    Route("DELETE", _PATH, on_node(local.remove_volume, _VOLUME), Right.RELAY),
    Route("GET", f"{_PATH}/archive", on_node(local.send_volume, _ARCHIVE), Right.RELAY),
    Route("PUT", f"{_PATH}/archive", on_node(local.receive_volume, _ARCHIVE), Right.RELAY),
    Route("GET", f"{_PATH}/contents", on_node(local.describe_contents, _CONTENTS), Right.RELAY),
    Route("POST", f"{_PATH}/adopt", on_node(local.adopt_copy, _ADOPT), Right.RELAY),
    Route(
        "POST",
        "/swarmlet/nodes/{node}/volumes",
        on_node(local.create_volume, "/volumes/create"),
        Right.RELAY,
    ),
)
