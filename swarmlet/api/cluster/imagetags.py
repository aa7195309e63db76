"""/swarmlet/registry: what the swarm's registry keeps in the cluster's state, asked by its nodes.

The registry that clients see is at each node (api/distribution).
"""

from __future__ import annotations

from swarmlet.api.backend import write_nodes
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.images.manifest import BLOB_BYTES_MAX
from swarmlet.images.reference import parse_digest, parse_reference
from swarmlet.manager import kinds
from swarmlet.model import ImageTag, Role, Table

#: The length of a media type that a client gives.
TYPE_LENGTH_MAX = 200


async def list_tags(call: Call) -> Answer:
    """All tags, or those of one repository with the nodes that have them."""
    repository = call.params.get("name", "")
    rows = kinds.listed(call.view.state, Table.IMAGE_TAG).values()
    tags = [tag for tag in rows if not repository or tag.id.rpartition(":")[0] == repository]
    listed = [
        {"Name": tag.id, "Digest": tag.digest, "Size": tag.size, "MediaType": tag.media_type}
        for tag in sorted(tags, key=lambda tag: tag.id)
    ]
    holders = call.node.sharing.holders({tag.digest for tag in tags} if repository else ())
    return json_response({"Tags": listed, "Nodes": write_nodes(holders)})


async def put_tag(call: Call) -> None:
    fields = Fields(await call.request.body.json())
    name = f"{call.params['name']}:{fields.text('Tag')}"
    parse_reference(f"localhost:5000/{name}")
    media_type = fields.text("MediaType")
    if len(media_type) > TYPE_LENGTH_MAX:
        raise ApiError(400, f"MediaType: longer than {TYPE_LENGTH_MAX} characters")
    size = fields.integer("Size")
    if not 0 < size <= BLOB_BYTES_MAX:
        raise ApiError(400, f"Size: {size} bytes are not a manifest's")
    peer = call.request.peer
    tag = ImageTag(
        id=name,
        digest=parse_digest(fields.text("Digest")),
        size=size,
        media_type=media_type,
        node=peer.node if peer is not None else call.node.status.node_id,
        role=_role_of(call),
    )
    await call.control.put(tag)


async def remove_tags(call: Call) -> None:
    names = tuple(f"{call.params['name']}:{tag}" for tag in call.request.query.all("tag"))
    await call.control.delete(kinds.Delete(table=Table.IMAGE_TAG, ids=names, role=_role_of(call)))


def _role_of(call: Call) -> Role:
    """The role of the node that asks."""
    peer = call.request.peer
    return peer.role if peer is not None else Role.MANAGER


# A worker may know only an old index of the log, by which a new leader of a busy swarm cannot tell
# whether it has forgotten the first try.
PUT, REMOVE = Once(put_tag, 204, idempotent=True), Once(remove_tags, 204, idempotent=True)

ROUTES = (
    Route("GET", "/swarmlet/registry", list_tags, Right.READ, VIEWER),
    Route("GET", "/swarmlet/registry/{name...}", list_tags, Right.READ, VIEWER),
    Route("PUT", "/swarmlet/registry/{name...}", PUT, Right.OWN),
    Route("DELETE", "/swarmlet/registry/{name...}", REMOVE, Right.OWN),
)
