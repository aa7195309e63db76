"""/swarmlet/watch: waits until objects of some kinds change, so that clients need not poll.

It is a long poll, as Consul's blocking queries are. The answer is only a cursor: the client lists
what it needs, and passes the cursor as `since` to wait for the next change. So no event can be
lost, and the leader keeps nothing for a client.
"""

from __future__ import annotations

from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.rights import VIEWER, Right
from swarmlet.http.exchange import Answer, ApiError, json_response
from swarmlet.model import Table

#: Well below the time that a node waits for the leader's answer (forwarding.py).
WAIT_SECONDS_MAX = 30.0


async def watch(call: Call) -> Answer:
    query = call.request.query
    kinds = query.all("kind")
    if not kinds or not all(kind in Table for kind in kinds):
        raise ApiError(400, f"kind: give one or more of {', '.join(Table)}")
    tables, since = sorted(set(map(Table, kinds))), query.text("since")
    try:
        seconds = float(query.text("wait") or WAIT_SECONDS_MAX)
    except ValueError:
        seconds = -1.0
    if not 0 <= seconds <= WAIT_SECONDS_MAX:
        raise ApiError(400, f"wait: give 0 to {WAIT_SECONDS_MAX:g} seconds")
    return json_response({"Cursor": await call.control.watch(tables, since, seconds)})


ROUTES = (Route("GET", "/swarmlet/watch", watch, Right.READ, VIEWER),)
