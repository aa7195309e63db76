"""The volumes of a swarm, as the command line and the process that moves them ask for them."""

from __future__ import annotations

from swarmlet.client.sync import Refused

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from swarmlet.client.sync import Client

REPLICATED = "/swarmlet/replicated-volumes"
OPERATIONS = "/swarmlet/volume-operations"


def find_replicated(client: Client, name: str) -> Any:
    """Return the leader's document of the replicated volume *name*; None if there is none."""
    try:
        return client.get(f"{REPLICATED}/{name}")
    except Refused as exc:
        if exc.status != 404:
            raise
        return None


def list_volumes(client: Client, node: str = "") -> Any:
    filters = f'{{"node": ["{node}"]}}' if node else None
    return client.get("/swarmlet/nodes/volumes", filters=filters)["Volumes"]
