"""Has the ACME client's process change the record of a DNS-01 challenge, for a swarm or a site."""

from __future__ import annotations

import json
from typing import Any

from swarmlet.cluster.state import ClusterState
from swarmlet.model import Table
from swarmlet.model.acmesecrets import read_provider
from swarmlet.util.modules import ModuleFailed, run_module

ACTIONS = "add", "look", "remove"


async def change_record(
    state: ClusterState, secret: str, change: dict[str, str], seconds: float
) -> dict[str, Any]:
    """*change* has an Action, a Domain and a Value. Return IsVisible, or an Error."""
    try:
        provider = read_provider(state.rows(Table.SECRET).values(), secret)
    except ValueError as exc:
        return {"Error": f"the secret {secret} for DNS-01 {exc}"}
    request = json.dumps(change | {"Provider": provider}).encode()
    try:
        done = await run_module("swarmlet.addons.acme", "dns", stdin=request, seconds=seconds)
        return dict(json.loads(done.stdout))
    except ModuleFailed as exc:
        return {"Error": f"the DNS provider was not reached: {exc}"}
    except ValueError:
        return {"Error": f"the DNS client has ended with code {done.code}"}
