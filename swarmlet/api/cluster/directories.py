"""A manager's way to the directories that services write to through bind mounts, on any node."""

from __future__ import annotations

from swarmlet.api.cluster.nodevolumes import current_state, on_node
from swarmlet.api.cluster.volumelist import bind_mounts
from swarmlet.api.convert.node import node_name
from swarmlet.api.host import directories as local
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.http.exchange import Answer, json_response


async def list_all(call: Call) -> Answer:
    """The sources of writable bind mounts. Only its node can tell whether one holds data."""
    state = await current_state(call.node)
    return json_response(
        [
            {"Name": path, "NodeID": node, "Node": node_name(state.nodes[node], node)}
            | {"Services": sorted(services)}
            for (node, path), services in sorted(bind_mounts(state).items())
        ]
    )


_PATH, _ARCHIVE = "/swarmlet/nodes/{node}/directories", f"{local.PATH}/archive"

ROUTES = (
    Route("GET", "/swarmlet/nodes/directories", list_all, Right.RELAY),
    Route("GET", _PATH, on_node(local.inspect, local.PATH), Right.RELAY),
    Route("GET", f"{_PATH}/archive", on_node(local.send_directory, _ARCHIVE), Right.RELAY),
    Route("PUT", f"{_PATH}/archive", on_node(local.receive_directory, _ARCHIVE), Right.RELAY),
)
