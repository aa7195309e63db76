"""/swarmlet/backup and /swarmlet/restore: the whole swarm in one sealed file.

POST /swarmlet/backup    {"Passphrase": …, "AllowStale": false}; answers with the file
POST /swarmlet/restore   the file; X-Passphrase in base64, ?listen=&advertise= as in /swarm/init
"""

from __future__ import annotations

import base64

from swarmlet.api.calls.call import Call, Route
from swarmlet.api.calls.exchange import Answer, ApiError, Response, json_response, maybe_old
from swarmlet.api.calls.rights import Right
from swarmlet.fields.reader import Fields

#: As much as a manager takes from its leader (raft/snapshots.py).
FILE_BYTES_MAX = 1 << 30
PASSPHRASE_HEADER = "x-passphrase"


async def make_backup(call: Call) -> Answer:
    fields = Fields(await call.request.body.json())
    phrase, allow_stale = fields.text("Passphrase"), fields.flag("AllowStale")
    fields.done()
    if not phrase:
        raise ApiError(400, "Passphrase: is missing; the backup holds all secrets of the swarm")
    data, doubt = await call.node.backup(phrase)
    if doubt and not allow_stale:
        raise ApiError(
            503,
            "no leader confirms that this manager has the latest changes; `swarmlet backup "
            f"--allow-stale` saves what it has: {doubt}",
        )
    if len(data) > FILE_BYTES_MAX:
        raise ApiError(
            409,
            f"the backup would have {len(data)} bytes, and `swarmlet restore` takes at most"
            f" {FILE_BYTES_MAX}: remove configs, secrets or services that are not needed",
        )
    answer = Response(200, data, (("Content-Type", "application/octet-stream"),))
    return maybe_old(answer, call.node.status.name, doubt) if doubt else answer


async def restore(call: Call) -> Answer:
    try:
        text = call.request.headers.get(PASSPHRASE_HEADER, "")
        phrase = base64.b64decode(text, validate=True).decode()
    except ValueError:
        raise ApiError(400, f"{PASSPHRASE_HEADER}: is not base64 of UTF-8") from None
    query = call.request.query
    node = await call.node.restore(
        await call.request.body.read(FILE_BYTES_MAX),
        phrase,
        listen=query.text("listen"),
        advertise=query.text("advertise"),
    )
    return json_response(node)


ROUTES = (
    Route("POST", "/swarmlet/backup", make_backup, Right.HOST),
    Route("POST", "/swarmlet/restore", restore, Right.HOST),
)
