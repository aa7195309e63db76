"""Has a node fetch an image before any of its tasks needs it.

POST /swarmlet/nodes/NODE/prefetch?image=NAME@DIGEST    on a manager, which asks that node for:
POST /swarmlet/prefetch?image=NAME@DIGEST

The answer is a stream of JSON lines as that of a pull, since it may take long. The node collects
the image like any other that no user has asked for.
"""

from __future__ import annotations

from swarmlet.api.cluster.nodevolumes import on_node
from swarmlet.api.host.progress import Say, progress
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import Right
from swarmlet.http.exchange import Answer, ApiError
from swarmlet.images.reference import parse_reference

PATH = "/swarmlet/prefetch"


async def prefetch(call: Call) -> Answer:
    image, login = call.request.query.text("image"), call.request.headers.get("x-registry-auth", "")
    if parse_reference(image).digest is None:
        raise ApiError(400, "image: name it with its digest")

    async def take(say: Say) -> None:
        await call.node.sharing.prefetch(image, login, lambda text: say([{"status": text}]))

    return progress(call, take, {"status": f"fetching {image}"})


ROUTES = (
    Route("POST", PATH, prefetch, Right.NODE),
    Route("POST", "/swarmlet/nodes/{node}/prefetch", on_node(prefetch, PATH), Right.RELAY),
)
