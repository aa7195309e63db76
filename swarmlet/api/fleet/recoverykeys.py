"""The recovery keys that a hub keeps for its sites (manager/autolock.py).

GET /swarmlet/fleet/sites/{name}/recovery-key   {"Key"}, for admins; "" if the site has sent none
PUT /swarmlet/fleet/sites/{name}/recovery-key   {"Key"}, from the fleet's process
"""

from __future__ import annotations

from dataclasses import replace

from swarmlet.api.fleet.records import the_site
from swarmlet.api.http.call import Call, Route
from swarmlet.api.http.idempotency import Once
from swarmlet.api.http.rights import Right
from swarmlet.cluster.state import Draft
from swarmlet.fields.reader import Fields
from swarmlet.http.exchange import Answer, json_response
from swarmlet.manager import autolock, levels
from swarmlet.manager.view import View


async def inspect_key(call: Call) -> Answer:
    return json_response({"Key": the_site(call).recovery_key})


async def keep_key(call: Call) -> None:
    key = Fields(await call.request.body.json()).text("Key")
    autolock.read_key(key)
    key = "".join(key.split())

    def keep(view: View, draft: Draft) -> None:
        levels.require(view.state, levels.RELEASE_1_1, "recovery keys")
        site = the_site(call)
        if site.recovery_key != key:
            draft.put(replace(site, recovery_key=key))

    await call.control.change(keep)


_PATH = "/swarmlet/fleet/sites/{name}/recovery-key"
ROUTES = (
    Route("GET", _PATH, inspect_key, Right.MANAGE),
    Route("PUT", _PATH, Once(keep_key, 204), Right.MANAGE),
)
